"""The lines of `penstock cluster health`."""

from collections.abc import Sequence
from dataclasses import replace

import pytest

from penstock.cli.nodes import health
from penstock.cli.nodes.health import as_seen_here, health_table
from penstock.client import (
    BrokerDescription,
    BrokerUsage,
    HealthProblem,
    HealthReport,
    RequestTimeoutError,
    UnavailableError,
)
from penstock.protocol.reasons import Reason
from tests.mutation import SourceMutant

pytestmark = pytest.mark.long


def health_rows(problems):
    return [(reason, text) for reason, _, text in health_table(problems).rows]


def of_partition(topic: str, partition: int, text: str, reason: str = "UNDER_REPLICATED") -> HealthProblem:
    where = {"topic": topic, "partition": str(partition)}
    return HealthProblem(reason, f"partition {partition} of {topic!r} {text}", where)


def test_one_dead_node_is_a_few_lines_however_many_partitions_it_has() -> None:
    lacks = "is not in sync on brokers [3]; [3] are down"
    problems = [HealthProblem("BROKER_FENCED", "broker 3 is fenced", {"node_id": "3"})]
    problems += [of_partition(f"t{topic}", index, lacks) for topic in range(40) for index in range(12)]
    problems.append(of_partition("t7", 12, "has no leader; ISR [], ELR [3]", "OFFLINE_PARTITION"))
    assert health_rows(problems) == [
        ("BROKER_FENCED", "broker 3 is fenced"),
        (
            "UNDER_REPLICATED",
            "480 partitions of 't0', 't1', 't2' and 37 more topics are not in sync on brokers [3]; [3] are down",
        ),
        ("OFFLINE_PARTITION", "partition 12 of 't7' has no leader; ISR [], ELR [3]"),
    ]


def test_what_differs_has_lines_of_its_own() -> None:
    problems = [
        of_partition("t", index, f"refuses writes: only brokers [{index % 2}] are in sync") for index in range(3)
    ]
    assert health_rows(problems) == [
        ("UNDER_REPLICATED", "2 partitions of 't' refuse writes: only brokers [0] are in sync"),
        ("UNDER_REPLICATED", "partition 1 of 't' refuses writes: only brokers [1] are in sync"),
    ]


def test_messages_of_newer_nodes_stay_as_they_are() -> None:
    problems = [HealthProblem("NEW", "something", {"topic": "t", "partition": "1"}), HealthProblem("NEW", "else", {})]
    assert health_rows(problems) == [("NEW", "something"), ("NEW", "else")]


def test_a_line_is_as_old_as_its_oldest_problem() -> None:
    problems = [replace(of_partition("t", index, "is not in sync"), age_ms=index * 90_000) for index in range(3)]
    problems += [HealthProblem("BROKER_FENCED", "fenced", {}, 4_000, is_older=True), HealthProblem("NEW", "else", {})]
    assert [row[1] for row in health_table(problems).rows] == ["3.0 min", "> 4.0 s", None]


def seen_here(problems: Sequence[HealthProblem], *silent: int) -> list[tuple[str, str | None]]:
    error = UnavailableError(Reason.NOT_SERVING, "this is node 1, but the call is for node 2")
    usage = [BrokerUsage(node_id, None, None, None, error if node_id in silent else None) for node_id in (1, 2, 3)]
    report = as_seen_here(HealthReport(not problems, tuple(problems), 1), usage)
    assert report.healthy == (not report.problems)
    return [(one.reason, one.metadata.get("node_id")) for one in report.problems]


def test_the_command_adds_what_only_a_client_sees() -> None:
    fenced = HealthProblem("BROKER_FENCED", "", {"node_id": "2"})
    assert seen_here([]) == []
    assert seen_here([], 2) == [("BROKER_UNREACHABLE", "2")]
    assert seen_here([fenced], 2) == [("BROKER_FENCED", "2")]
    assert seen_here([fenced]) == [("BROKER_CUT_OFF", "2")]
    assert seen_here([HealthProblem("NO_CONTROLLER", "", {})], 2, 3) == [("NO_CONTROLLER", None)]


@pytest.mark.parametrize("change", [(" and node_id not in known", ""), (" and errors[node_id] is None", "")])
def test_a_broken_rule_is_noticed(change: tuple[str, str]) -> None:
    SourceMutant(test_the_command_adds_what_only_a_client_sees, health, "as_seen_here", *change).check()


@pytest.mark.parametrize("text", ["it does not use TLS", "the broker's certificate is not for host"])
def test_other_errors_of_tls_get_no_advice(text: str) -> None:
    assert health.with_advice(RequestTimeoutError(Reason.NOT_SERVING, text)).message == text


def test_nodes_whose_certificates_have_expired_are_not_to_be_started() -> None:
    error = RequestTimeoutError(Reason.NOT_SERVING, "the certificate of host:1 has expired")
    assert "First: renew" in health.with_advice(error).message


def test_an_address_that_fails_is_a_problem_unless_the_caller_is_behind_a_proxy() -> None:
    report = HealthReport(healthy=True, problems=(), metadata_version=1)
    error = UnavailableError(Reason.NOT_SERVING, "cannot connect")
    usage = [BrokerUsage(node_id, 0, 0, 0, address_error=error) for node_id in (1, 2, 3)]
    assert [one.metadata["node_id"] for one in as_seen_here(report, usage).problems] == ["1", "2", "3"]
    assert as_seen_here(report, usage, behind_proxy=True).healthy


@pytest.mark.parametrize(
    ("nodes", "failing", "bootstrap", "is_tunnel"),
    [
        (3, {1, 2, 3}, ["localhost:7000"], True),
        (1, {1}, ["localhost:7000"], True),
        (3, {2, 3}, ["host:9001"], True),
        (3, {2, 3}, ["another-name:9001"], True),
        (3, {3}, ["host:9001"], False),
        (2, {2}, ["host:9001"], False),
        (5, {4, 5}, ["host:9001"], False),
        (3, {2, 3}, ["host:9001", "host:9002"], False),
        (3, {2, 3}, ["balancer:443"], False),
    ],
)
def test_a_tunnel_is_where_only_the_bootstrap_address_answers(nodes, failing, bootstrap, is_tunnel):
    error, blank = (
        UnavailableError(Reason.NOT_SERVING, "refused"),
        dict.fromkeys(BrokerDescription.__dataclass_fields__),
    )
    ids = range(1, nodes + 1)
    brokers = [BrokerDescription(**blank | {"node_id": one, "host": "host", "port": 9000 + one}) for one in ids]
    usage = [BrokerUsage(one, 0, 0, 0, address_error=error if one in failing else None) for one in ids]
    assert health.is_through_tunnel(brokers, usage, bootstrap, {}) is is_tunnel


def test_a_tunnel_excuses_no_other_problem():
    cut, broken = HealthProblem("BROKER_UNREACHABLE", "cut", {}), HealthProblem("LINK_BROKEN", "", {})
    report = health.with_unreachable_as_warnings(
        HealthReport(healthy=False, problems=(broken, cut), metadata_version=1)
    )
    assert (report.healthy, report.problems, report.warnings) == (False, (broken,), (cut,))
