"""Nodes with the same problem share a line. The messages are those that nodes really make."""

import datetime as dt
from collections.abc import Callable, Iterable
from dataclasses import replace
from pathlib import Path
from string import Formatter
from types import SimpleNamespace
from typing import Any

import pytest

from penstock.cli.nodes.health import advice_lines
from penstock.client import HealthProblem
from penstock.node.cluster.vitals import conditions
from penstock.node.process.counters import NodeCounters
from penstock.node.services.health import cluster_health
from penstock.node.services.health.cluster_health import silent
from penstock.node.services.health.problems import problems, unfinished, warnings
from penstock.protocol.health_advice import CONDITIONS
from penstock.protocol.health_lines import health_lines
from penstock.v1 import common_pb2 as common
from tests.raft.metadata.metadata_world import World

pytestmark = pytest.mark.long

NOW = dt.datetime(2026, 1, 10, tzinfo=dt.UTC)
FREE = "delete or trim topics, or add space"


def texts(found: Iterable[Any]) -> list[str]:
    return [line.text for line in health_lines(found)]


@pytest.mark.parametrize(
    ("change", "line"),
    [
        (
            {"store_state": common.STORE_STATE_FULL},
            f"the stores of brokers [1, 2, 3] are full, refuse writes and lead only if no other broker can: {FREE}",
        ),
        ({"store_state": common.STORE_STATE_NEARLY_FULL}, f"the stores of brokers [1, 2, 3] are nearly full: {FREE}"),
        ({"fenced": True}, "brokers [1, 2, 3] are fenced: they have stopped or do not respond (broker 1: "),
        ({"draining": True}, "brokers [1, 2, 3] are draining"),
        ({"voter": True, "may_vote": False}, "brokers [1, 2, 3] came back with new disks and do not vote yet; until"),
        ({"open_listeners": ("x has no TLS",)}, "other machines can reach brokers [1, 2, 3]: x has no TLS"),
    ],
)
def test_what_the_metadata_says_of_all_nodes_is_one_line(change: dict[str, Any], line: str) -> None:
    image = World.with_nodes(3).image
    image = replace(image, nodes={node_id: replace(node, **change) for node_id, node in image.nodes.items()})
    found = [*problems(image, 1), *warnings(image), *unfinished(image)]
    assert len(found) == 3  # programs get each
    (text,) = texts(found)
    assert text.startswith(line)


def test_moves_that_wait_for_two_nodes_are_one_line() -> None:
    world = World.with_nodes(5)
    world.create("t")
    world.reassign([1, 4, 5])
    world.fence(4)
    world.fence(5)
    assert texts(unfinished(world.image)) == ["partitions cannot move to brokers [4, 5], which are down: 1 partition"]


def pace(*, slow: bool) -> Any:
    return SimpleNamespace(is_slow=slow, text=lambda: "figures")


def certificate(days: int, refusal: str = "") -> Any:
    life = (NOW - dt.timedelta(days=365), NOW + dt.timedelta(days=days))
    return [SimpleNamespace(validities={Path("n.pem"): life}, refusal=refusal, flaw="", further={})]


def clock(ahead_ms: int) -> Any:
    return SimpleNamespace(ahead_ms=ahead_ms, has_jumped=False)


def told(node_ids: Iterable[int], of: Callable[[int], Iterable[Any]]) -> list[HealthProblem]:
    found = [(str(node), one) for node in node_ids for one in of(node)]
    return [HealthProblem(one.reason, one.message, {"node_id": node}, details=dict(one.details)) for node, one in found]


FAULTY = NodeCounters()
FAULTY.note_fault("__offsets", 4, 0)


@pytest.mark.parametrize(
    ("of", "line"),
    [
        (
            lambda node: conditions.of_pace(node, pace(slow=False), pace(slow=True)),
            "the disks of brokers [1, 2] are slow: figures",
        ),
        (
            lambda node: conditions.of_pace(node, pace(slow=True), pace(slow=False)),
            "brokers [1, 2] are overloaded: figures",
        ),
        (
            lambda node: conditions.of_clock(node, clock(node * 7_200_000)),
            "the clocks of brokers [1, 2] are off (broker 1: is 2 hours ahead of those of most brokers; broker 2: is 4",
        ),
        (
            lambda node: conditions.of_certificates(node, certificate(5), NOW),
            "certificates of brokers [1, 2] end soon: n.pem in 5 days, on 2026-01-15 00:00 UTC",
        ),
        (
            lambda node: conditions.of_certificates(node, certificate(-1), NOW),
            "certificates of brokers [1, 2] have ended: n.pem on 2026-01-09 00:00 UTC",
        ),
        (
            lambda node: conditions.of_certificates(node, certificate(300, "wrong key"), NOW),
            "new certificates of brokers [1, 2] cannot be used, so the former ones are: wrong key",
        ),
        (
            lambda node: conditions.of_files(node, 900, 1024),
            "brokers [1, 2] can soon open no more files and connections: 900 of 1024",
        ),
        (lambda node: [silent(node, 3)], "brokers [1, 2] do not answer, so nothing is known of their partitions"),
        (
            lambda node: cluster_health.failed_coordinators(node, FAULTY, 0),
            "coordinators have failed on brokers [1, 2] in the last 10 minutes, because of unexpected errors: part",
        ),
    ],
)
def test_what_nodes_know_of_themselves_is_one_line(of: Callable[[int], Iterable[Any]], line: str) -> None:
    (text,) = texts(told((1, 2), of))
    assert text.startswith(line)
    (alone,) = told((1,), of)
    assert texts([alone]) == [alone.message]
    first, second = told((1, 2), of)
    assert texts([replace(first, message="other words"), second]) == [text]


def test_the_statistics_of_many_nodes_are_cut_short() -> None:
    (text,) = texts(told(range(1, 6), lambda node: conditions.of_files(node, 900 + node, 1024)))
    assert text.endswith("(broker 1: 901 of 1024; broker 2: 902 of 1024; broker 3: 903 of 1024; and 2 more)")


@pytest.mark.parametrize("details", [{"speed": "low"}, {"figures": "low", "case": "of a later version"}])
def test_other_details_of_a_newer_node_keep_their_lines(details: dict[str, str]) -> None:
    found = [HealthProblem("DISK_SLOW", f"{node} is slow", {"node_id": str(node)}, details=details) for node in (1, 2)]
    assert texts(found) == ["1 is slow", "2 is slow"]
    assert "`penstock broker drain 1`" in advice_lines(found)[-1]


def test_a_shared_line_says_only_what_the_message_does() -> None:
    def names(text: str) -> set[str]:
        return {name for _, name, _, _ in Formatter().parse(text) if name}

    for reason, row in CONDITIONS.items():
        assert names(row.each) <= names(row.one), reason
        assert names(row.many) == ({"nodes"} if row.many else set()), reason


def test_the_advice_is_for_all_nodes_of_the_line() -> None:
    remedy = advice_lines(told((2, 4, 5), lambda node: conditions.of_clock(node, clock(7_200_000))))[-1]
    assert "set the clock of node 2 right" in remedy
    assert remedy.endswith(". The same for nodes [4, 5]")
