"""Each shipped alert fires when it should, and only then: promtool runs the rules on what a real node exports.

A case is a job of its own, whose nodes are scraped once a minute. Its pages are those of a real node. A case may change
their values. It can add series only through the functions with which nodes make them.
"""

import json
import re
import shutil
import subprocess
from collections.abc import Iterable, Iterator, Mapping, Sequence
from pathlib import Path
from typing import Any, NamedTuple
from urllib.request import urlopen

import pytest
import yaml
from prometheus_client import Metric
from prometheus_client.parser import text_string_to_metric_families

from penstock.client import blocking
from penstock.client.local import security
from penstock.client.local.plan import HOST, make_plan
from penstock.client.local.ports import free_ports
from penstock.node.listeners.metrics import families
from penstock.node.network.tls.credentials import CertificateFiles, CertificatePaths
from penstock.node.process.counters import GRPC, KAFKA, NodeCounters
from penstock.protocol.health_advice import ADVICE
from penstock.protocol.prefix_quotas import QuotaUsage
from penstock.storage.durations import DurationHistogram
from penstock.v1 import mirror_service_pb2 as mirror
from penstock.v1.cluster_service_pb2 import HealthProblem
from tests.docs.repository import ROOT
from tests.nodes import formatted, running
from tests.simulation.lasting.promql import ALERTS
from tests.waiting import wait_until

pytestmark = pytest.mark.long

RULES = {rule["alert"]: rule for group in yaml.safe_load(ALERTS.read_text())["groups"] for rule in group["rules"]}
USED = {name for rule in RULES.values() for name in re.findall(r"\b(?:penstock|process)_\w+", rule["expr"])}
END = 75
"""The minutes that a case lasts."""

Page = dict[str, float]
"""The values of a scrape by their series, as in `name{label="value"}`."""
DOWN: Page = {"up{}": 0}
GONE: Page = {}
"""The node is no target any more."""


class Case(NamedTuple):
    """What the nodes of one cluster show, and the alerts that follow."""

    nodes: Sequence[Mapping[int, Page]]
    """The pages of each node, by the minute from which they are shown."""
    alerts: Mapping[str, Sequence[int]]
    """The minutes in which each alert fires. No other one may."""


def since(minute: int) -> range:
    return range(minute, END)


# ---- pages


def page_of(metrics: Iterable[Metric]) -> Page:
    """Return the series that the rules use."""
    return {
        one.name + "{" + ",".join(f'{name}="{value}"' for name, value in sorted(one.labels.items())) + "}": one.value
        for family in metrics
        for one in family.samples
        if one.name in USED
    }


def changed(page: Page, **values: float) -> Page:
    """Give all series of these metrics another value."""
    assert values.keys() <= {series.partition("{")[0] for series in page}
    return {series: values.get(series.partition("{")[0], value) for series, value in page.items()}


def with_series(page: Page, series: str, value: float) -> Page:
    assert series in page
    return page | {series: value}


@pytest.fixture(scope="module")
def well(tmp_path_factory: pytest.TempPathFactory) -> Page:
    """The page of a healthy controller that has a group and a queue, and has run for an hour."""
    ports = free_ports(3)
    plan = make_plan(ports[:2]).with_metrics(ports[2:])

    def scrape() -> Page:
        with urlopen(f"http://127.0.0.1:{ports[2]}/metrics") as answer:
            return page_of(text_string_to_metric_families(answer.read().decode()))

    with running(formatted(tmp_path_factory.mktemp("alerts"), plan)) as cluster:
        with blocking.Admin(cluster.bootstrap) as admin:
            admin.create_topic("orders", partitions=1)
            admin.create_queue("work", ["orders"])
        with blocking.Producer(cluster.bootstrap) as producer:
            producer.send("orders", b"first")
        with blocking.Consumer(cluster.bootstrap, topics="orders", group="bills", start="earliest") as consumer:
            next(iter(consumer))
            consumer.commit()
        late = {'penstock_group_lag_seconds{group="bills",topic="orders"}', 'penstock_queue_waiting_jobs{queue="work"}'}
        wait_until(lambda: late <= scrape().keys(), what="the lag and the jobs are counted")
        wait_until(lambda: scrape()['penstock_group_finished{group="bills"}'], what="the group's run has ended")
        page = scrape()
    # A busy machine may cause warnings. The clock of promtool begins at 0.
    calm = {series: value for series, value in page.items() if not series.startswith("penstock_health_problems")}
    return changed(calm, process_start_time_seconds=-3_600) | {"up{}": 1}


def problem(reason: str) -> Page:
    return page_of(families.health_metrics([HealthProblem(reason=reason)]))


def counted(counters: NodeCounters, *names: str) -> Page:
    page = page_of(families.traffic_metrics(counters, DurationHistogram()))
    return {series: value for series, value in page.items() if series.startswith(names)}


def errors(count: int, protocol: str = GRPC, reason: str = "INTERNAL") -> Page:
    """Return the series after so many errors of requests, and as many failures of a coordinator."""
    counters = NodeCounters()
    for _ in range(count):
        counters.errors[protocol, "Produce", reason] += 1
        counters.note_fault("__groups", 0, 0)
    return counted(counters, "penstock_request_errors", "penstock_coordinator_restarts")


def latencies(count: int, seconds: float) -> Page:
    counters = NodeCounters()
    for _ in range(count):
        counters.acknowledging.add(seconds)
    return counted(counters, "penstock_produce_latency")


def mirrored(status: mirror.MirrorStatus) -> Page:
    return page_of(families.mirror_metrics([mirror.MirroredTopic(name="orders", status=status, behind_ms=301_000)]))


def quota(used: int | None, limit: int) -> Page:
    return page_of(families.quota_metrics([QuotaUsage("ads.", "stored_bytes", limit, used)]))


def certificate(home: Path) -> Page:
    security.prepare(home, HOST, [1])
    folder = home / security.FOLDER
    files = CertificateFiles(CertificatePaths(folder / "node-1.pem", folder / "node-1-key.pem", None))
    return page_of(families.certificate_metrics([files]))


# ---- promtool


def input_series(job: str, case: Case) -> Iterator[dict[str, str]]:
    for number, changes in enumerate(case.nodes, start=1):
        pages = [changes[max(begin for begin in changes if begin <= minute)] for minute in range(END)]
        for series in {series for page in changes.values() for series in page}:
            # Prometheus marks a series as stale at the first scrape that lacks it.
            values = [
                f"{page[series]:f}" if series in page else "stale" if series in before else "_"
                for before, page in zip([GONE, *pages], pages, strict=False)
            ]
            labelled = series.replace("{", f'{{job="{job}",instance="node-{number}",', 1)
            yield {"series": labelled, "values": " ".join(values)}


def expect(query: str, minute: int, counts: Mapping[str, int]) -> dict[str, Any]:
    samples = [{"labels": f'{{alertname="{name}"}}', "value": count} for name, count in counts.items()]
    return {"expr": query, "eval_time": f"{minute}m", "exp_samples": samples}


def expectations(job: str, case: Case) -> Iterator[dict[str, Any]]:
    """The case's alerts fire in their first and last minute, and in as many minutes as they should."""
    firing = f'ALERTS{{job="{job}",alertstate="firing"}}'
    lengths = {name: len(minutes) for name, minutes in case.alerts.items()}
    yield expect(f"max by (alertname) (count_over_time({firing}[{END}m]))", END - 1, lengths)
    for minute in {minute for minutes in case.alerts.values() for minute in (minutes[0], minutes[-1])}:
        yield expect(f"max by (alertname) ({firing})", minute, {n: 1 for n, m in case.alerts.items() if minute in m})


def texts_have_their_labels() -> Iterator[dict[str, Any]]:
    for name, rule in RULES.items():
        for label in set(re.findall(r"{{ \$labels\.(\w+)", " ".join(rule["annotations"].values()))):
            yield expect(f'count_over_time(ALERTS{{alertname="{name}",{label}=""}}[{END}m])', END - 1, {})


def promtool(folder: Path, *tests: Mapping[str, Any]) -> None:
    program = shutil.which("promtool")
    if program is None:
        pytest.skip("promtool is not installed; Debian has it in the package prometheus")
    file = folder / "cases.json"
    file.write_text(json.dumps({"rule_files": [str(ALERTS)], "tests": [{"interval": "1m", **one} for one in tests]}))
    done = subprocess.run([program, "test", "rules", str(file)], capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout + done.stderr


def check(folder: Path, cases: Mapping[str, Case]) -> None:
    """Run all cases side by side, so that no cluster may hide the trouble of another."""
    jobs = {f"penstock: {name}": case for name, case in cases.items()}
    series = [one for job, case in jobs.items() for one in input_series(job, case)]
    queries = [one for job, case in jobs.items() for one in expectations(job, case)]
    promtool(folder, {"input_series": series, "promql_expr_test": [*queries, *texts_have_their_labels()]})


# ---- cases


def outages(well: Page) -> dict[str, Case]:
    follower = changed(well, penstock_controller=0)
    cut_off = changed(follower, penstock_serving=0)
    return {
        "all is well": Case([{0: well}, {0: follower}], {}),
        "the controller dies": Case([{0: well, 5: DOWN}, {0: follower, 6: well}], {"PenstockNodeDown": since(6)}),
        "one scrape fails": Case([{0: well, 5: DOWN, 6: well}], {}),
        "all die at once": Case(
            [{0: well, 5: DOWN}, {0: follower, 5: DOWN}],
            {"PenstockNodeDown": since(6), "PenstockClusterDown": since(6), "PenstockNoController": range(6, 10)},
        ),
        "the last one dies later": Case(
            [{0: well, 5: DOWN}, {0: follower, 20: DOWN}],
            {"PenstockNodeDown": since(6), "PenstockClusterDown": since(21), "PenstockNoController": range(6, 25)},
        ),
        "none has ever answered": Case([{0: DOWN}], {"PenstockNodeDown": since(1), "PenstockClusterDown": since(1)}),
        "all answer, and none serves": Case(
            [{0: well, 5: cut_off}], {"PenstockClusterDown": since(6), "PenstockNoController": since(6)}
        ),
        "the pods are gone": Case(
            [{0: well, 5: GONE}, {0: follower, 20: GONE}],
            {"PenstockNoTargets": since(21), "PenstockNoController": range(6, 25)},
        ),
        "a pod has a new address": Case([{0: well, 5: GONE}, {0: GONE, 6: well}], {}),
    }


def counters(well: Page) -> dict[str, Case]:
    def both(minutes: Sequence[int]) -> dict[str, Sequence[int]]:
        return {"PenstockCoordinatorFailed": minutes, "PenstockInternalErrors": minutes}

    def started(minute: int) -> Page:
        return changed(well, process_start_time_seconds=60 * minute)

    once = well | errors(1)
    return {
        "the first error": Case([{0: well, 20: once}], both(range(20, 30))),
        "the first forty": Case([{0: well, 20: well | errors(40, KAFKA, "UNKNOWN_SERVER_ERROR")}], both(range(20, 30))),
        "a second error": Case([{0: well, 20: once, 30: well | errors(2)}], both(range(20, 40))),
        "the same error after a restart": Case(
            [{0: well, 20: once, 29: DOWN, 30: started(30) | errors(1)}],
            both([*range(20, 29), *range(30, 40)]),
        ),
        "an error before the first scrape": Case(
            [{0: well, 19: DOWN, 20: started(20) | errors(1)}], both(range(20, 30))
        ),
        "an old error, and a failed scrape": Case([{0: well, 20: once, 40: DOWN, 41: once}], both(range(20, 30))),
        "a client's mistake": Case(
            [{0: well, 20: well | errors(1, GRPC, "TOPIC_EXISTS")}], {"PenstockCoordinatorFailed": range(20, 30)}
        ),
        "restarts": Case(
            [{0: well} | {minute: started(minute) for minute in range(20, 25)}], {"PenstockNodeRestarts": range(24, 30)}
        ),
        "slow batches": Case(
            [{minute: well | latencies(minute, 1.5) for minute in range(END)}], {"PenstockProduceSlow": since(11)}
        ),
        "fast batches": Case([{minute: well | latencies(minute, 0.9) for minute in range(END)}], {}),
    }


def gauges(well: Page, certificate: Page) -> dict[str, Case]:
    """In each case, the page is the same from minute 5 on."""
    old_jobs = changed(well, penstock_queue_oldest_job_seconds=601, penstock_queue_waiting_jobs=2)
    firing = {
        "PenstockPartitionsOffline": (6, changed(well, penstock_partitions_offline=1)),
        "PenstockWritesRefused": (6, changed(well, penstock_partitions_under_min_isr=1)),
        "PenstockUnderReplicated": (15, changed(well, penstock_partitions_under_replicated=1)),
        "PenstockStoreFull": (5, with_series(well, 'penstock_store_state{state="full"}', 1)),
        "PenstockStoreNearlyFull": (15, with_series(well, 'penstock_store_state{state="nearly_full"}', 1)),
        "PenstockCertificateEnded": (31, well | changed(certificate, penstock_certificate_end_time_seconds=30 * 60)),
        "PenstockGroupBehind": (20, changed(well, penstock_group_lag_seconds=601, penstock_group_finished=0)),
        "PenstockQueueBehind": (20, old_jobs),
        "PenstockMirrorBehind": (10, well | mirrored(mirror.MIRROR_STATUS_FOLLOWING)),
        "PenstockTransactionStuck": (6, changed(well, penstock_transaction_ending_seconds=11)),
        "PenstockTransactionOpen": (5, changed(well, penstock_transaction_open_seconds=901)),
        "PenstockRetentionPaused": (20, changed(well, penstock_retention_paused=1)),
        "PenstockFilesRunOut": (10, changed(well, process_open_fds=81, process_max_fds=100)),
        "PenstockLimitNear": (10, changed(well, penstock_limit_used=80, penstock_limit_max=100)),
        "PenstockQuotaNear": (6, well | quota(80, 100)),
        "PenstockMetricsLeftOut": (10, with_series(well, 'penstock_metrics_left_out{kind="groups"}', 1)),
    }
    quiet = {
        "a group that was used once falls behind": changed(well, penstock_group_lag_seconds=601),
        "all jobs are delayed": changed(old_jobs, penstock_queue_delayed_jobs=2),
        "a mirror's first copy": well | mirrored(mirror.MIRROR_STATUS_FIRST_COPY),
        "a quota has room": well | quota(79, 100),
        "a quota is not measured yet": well | quota(None, 100),
        "a quota of 0 that nothing uses": well | quota(0, 0),
    }
    return {name: Case([{0: well, 5: page}], {name: since(first)}) for name, (first, page) in firing.items()} | {
        name: Case([{0: well, 5: page}], {}) for name, page in quiet.items()
    }


def pauses(well: Page) -> dict[str, Case]:
    """A queue with old jobs is paused until minute 20."""

    def aged(age_s: float, *, paused: bool = False) -> Page:
        ages = {"penstock_queue_oldest_job_seconds": age_s, "penstock_queue_waiting_jobs": 2}
        return changed(well, **ages, penstock_queue_paused=int(paused))

    paused, quiet = {0: aged(9_000, paused=True)}, changed(well, penstock_queue_paused=0)
    elsewhere = {series: value for series, value in quiet.items() if not series.startswith("penstock_queue_")}
    follower = changed(elsewhere, penstock_controller=0)
    catching_up = {minute: aged(9_000 - minute) for minute in range(20, END)}
    return {
        "a queue stays paused": Case([paused], {}),
        "a resumed queue catches up": Case([paused | catching_up], {}),
        "a resumed queue stands still": Case([paused | {20: aged(9_000)}], {"PenstockQueueBehind": since(50)}),
        "a queue moves as it is resumed": Case([paused | {20: follower}, {0: follower} | catching_up], {}),
        "a queue catches up that was never paused": Case([{0: well} | catching_up], {"PenstockQueueBehind": since(35)}),
    }


def quotas(well: Page) -> dict[str, Case]:
    follower, near, full = changed(well, penstock_controller=0), well | quota(90, 100), well | quota(100, 100)
    return {
        "a quota fills while the controller changes": Case(
            [{0: well, 5: near, 10: follower}, {0: follower, 10: near, 20: full}],
            {"PenstockQuotaNear": since(6), "PenstockQuotaReached": since(20)},
        )
    }


SOONER = {
    "PenstockNoProgress": (1, "PARTITION_STALLED PARTITION_FLAPPING COORDINATOR_STALLED"),
    "PenstockRecordsDamaged": (1, "RECORDS_LOST REPLICA_DAMAGED"),
    "PenstockLinkBroken": (1, "LINK_BROKEN"),
    "PenstockNodeNotServing": (2, "BROKER_FENCED BROKER_CUT_OFF BROKER_NOT_SERVING BROKER_UNFIT"),
    "PenstockApplicationStalled": (5, "GROUP_STALLED REBALANCE_WAITS SUBSCRIBER_STALLED"),
    "PenstockNodeSlow": (5, "DISK_SLOW BROKER_OVERLOADED"),
    "PenstockNodeTrouble": (
        1,
        """AUDIT_LOG_FAILING BROKER_RESTARTS CERTIFICATE_ENDED CERTIFICATE_UNSUITABLE CLOCK_OFF CONNECTIONS_REFUSED
        NODE_ID_REUSED SEGMENTS_REFUSED STORE_RESERVE_USED_UP""",
    ),
    "PenstockTokenExpiring": (1, "TOKEN_EXPIRING"),
    "PenstockQueueStopped": (1, "QUEUE_CANNOT_READ QUEUE_CANNOT_WRITE"),
    "PenstockQueueFull": (5, "QUEUE_FULL"),
    "PenstockDeadLettersRefused": (5, "DEAD_LETTERS_REFUSED"),
    "PenstockJobsGivenUp": (5, "JOBS_GIVEN_UP"),
    "PenstockJobsHoldKeys": (5, "JOBS_HOLD_KEYS"),
    "PenstockPausedJobsExpire": (0, "PAUSED_JOBS_EXPIRE"),
    "PenstockJobsVanished": (0, "JOBS_VANISHED"),
    "PenstockMirrorNotRunning": (2, "MIRROR_NOT_RUNNING"),
    "PenstockMirrorIncomplete": (5, "MIRROR_INCOMPLETE"),
    "PenstockMirrorStopped": (0, "MIRROR_STOPPED"),
    "PenstockPromotionUnfinished": (10, "PROMOTION_UNFINISHED"),
    "PenstockTierUnreadable": (1, "TIER_UNREADABLE"),
    "PenstockTierBehind": (5, "TIER_NOT_SAVED TIER_BEHIND"),
    "PenstockBackupServiceFails": (10, "BACKUP_FAILED BACKUP_NOT_PRUNED BACKUP_SERVICE_SILENT"),
    "PenstockLimitReached": (1, "LIMIT_REACHED"),
}
"""The alerts that some problems of health raise within the first hour: after how many minutes, and the reasons."""

NOT_EXPORTED = {
    "NO_CONTROLLER": "PenstockNoController",
    "BROKER_SILENT": "PenstockNodeDown",
    "BROKER_UNREACHABLE": "PenstockNodeDown",
}
"""The problems that only a report has, and the alerts that stand for them."""
BY_OWN_METRIC = {
    "OFFLINE_PARTITION": "PenstockPartitionsOffline",
    "UNDER_MIN_ISR": "PenstockWritesRefused",
    "UNDER_REPLICATED": "PenstockUnderReplicated",
    "TRANSACTION_STUCK": "PenstockTransactionStuck",
    "STORE_FULL": "PenstockStoreFull",
    "STORE_NEARLY_FULL": "PenstockStoreNearlyFull",
}
CAN_WAIT = {"NO_KAFKA_LISTENER", "REPLICAS_SHARE_MACHINE", "VOTERS_SHARE_MACHINE", "TWO_VOTERS"}
CAN_WAIT |= {"VOTER_NOT_ADMITTED", "VOTER_OUTDATED"}
"""The problems whose first alert may take an hour."""


def problems() -> dict[str, Case]:
    exported = [reason for reason in (*ADVICE, "OF_A_LATER_VERSION") if reason not in NOT_EXPORTED]
    alerts = {reason: {"PenstockNeedsAttention": since(65)} for reason in exported}
    alerts["GROUPS_REMOVED"] = {}  # it is always on where programs make a group for each run
    for name, (minutes, reasons) in SOONER.items():
        for reason in reasons.split():
            alerts[reason][name] = since(5 + minutes)
    up = {"up{}": 1}
    failed = up | problem("BACKUP_FAILED")
    return {reason: Case([{0: up, 5: up | problem(reason)}], fired) for reason, fired in alerts.items()} | {
        "a backup between has succeeded": Case([{0: failed, 9: up, 10: failed, 19: up}], {})
    }


@pytest.fixture(scope="module")
def cases(well: Page, tmp_path_factory: pytest.TempPathFactory) -> dict[str, Case]:
    of_gauges = gauges(well, certificate(tmp_path_factory.mktemp("tls")))
    return outages(well) | counters(well) | of_gauges | pauses(well) | quotas(well) | problems()


def test_each_alert_has_a_case(cases: Mapping[str, Case]) -> None:
    assert {name for case in cases.values() for name in case.alerts} == RULES.keys()


def test_what_makes_a_cluster_unhealthy_has_an_early_alert_unless_it_can_wait() -> None:
    table = (ROOT / "docs/operations/monitoring.md").read_text().partition("## Problems")[2].partition("Warnings do")[0]
    sooner = {reason for _, reasons in SOONER.values() for reason in reasons.split()}
    by_others = NOT_EXPORTED | BY_OWN_METRIC
    assert set(re.findall(r"`([A-Z]+(?:_[A-Z]+)+)`", table)) - sooner - by_others.keys() == CAN_WAIT
    assert set(by_others.values()) <= RULES.keys()


def test_alerts_fire_when_they_should_and_only_then(cases: Mapping[str, Case], tmp_path: Path) -> None:
    check(tmp_path, cases)


def test_a_total_outage_is_critical_without_a_pause(well: Page) -> None:
    for name in ("all die at once", "the last one dies later", "all answer, and none serves", "the pods are gone"):
        alerts = outages(well)[name].alerts
        critical = [minutes for alert, minutes in alerts.items() if RULES[alert]["labels"]["severity"] == "critical"]
        assert set().union(*critical) == set(since(6)), name


def test_a_prometheus_that_has_never_found_a_node_says_so(tmp_path: Path) -> None:
    texts = RULES["PenstockNoTargets"]["annotations"] | {
        "summary": "Prometheus finds no node of any job that begins with penstock"
    }
    alert = {"exp_labels": {"severity": "critical"}, "exp_annotations": texts}
    query = {"eval_time": "1m", "alertname": "PenstockNoTargets"}
    of_another_name = [{"series": 'penstock_serving{job="log"}', "values": "1 1"}]
    promtool(
        tmp_path,
        {"alert_rule_test": [query | {"exp_alerts": [alert]}]},
        {"input_series": of_another_name, "alert_rule_test": [query | {"exp_alerts": []}]},
    )
