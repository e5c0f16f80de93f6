"""What a node says of its clock, its certificates and its files, and what its log gets of that."""

import datetime as dt
import logging
from pathlib import Path

import pytest

from penstock.node.cluster.clock_trust import SETTLE_MS, ClockSkewDetector
from penstock.node.cluster.vitals.conditions import of_certificates, of_clock, of_count, of_metadata, of_segments
from penstock.node.cluster.vitals.shell import FILES_INTERVAL_MS, HealthMonitorDependencies, NodeHealthMonitor
from penstock.node.cluster.vitals.slowness import EventLoopLagDetector
from penstock.node.network.tls.credentials import CertificateStatus, CertificateValidity
from penstock.node.process.usage import open_files
from penstock.protocol.count_limits import Count, CountLimit
from penstock.raft.metadata.image import ConsumerGroupMetadata, MetadataImage
from penstock.storage.durations import SlowCommitStats

NOW = dt.datetime(2030, 5, 1, tzinfo=dt.UTC)
WALL_MS, HOUR_MS = 1_900_000_000_000, 3_600_000


@pytest.mark.parametrize(
    ("life_days", "left_days", "reason"),
    [
        (365, 31, None),
        (365, 30, "CERTIFICATE_ENDS"),
        (90, 29, None),  # the program that renews it has only just begun to try
        (90, 17, "CERTIFICATE_ENDS"),
        (1, 0.5, None),
        (1, 0.1, "CERTIFICATE_ENDS"),
        (365, 0, "CERTIFICATE_ENDED"),
    ],
)
def test_a_certificate_is_warned_of_in_time(life_days: float, left_days: float, reason: str | None) -> None:
    ends = NOW + dt.timedelta(days=left_days)
    used = CertificateStatus({Path("node.pem"): CertificateValidity(ends - dt.timedelta(days=life_days), ends)}, "")
    found = list(of_certificates(2, [used], NOW))
    assert [one.reason for one in found] == ([reason] if reason else [])
    assert all(one.is_problem == (left_days == 0) for one in found)


def test_a_clock_that_nobody_has_compared_yet_is_not_off() -> None:
    trust = ClockSkewDetector()
    trust.observe(WALL_MS, 0)
    assert not trust.trusted
    assert not list(of_clock(2, trust))


def test_a_wrong_clock_is_named_until_it_is_trusted_again() -> None:
    trust = ClockSkewDetector()
    trust.on_cluster_time(WALL_MS, 0)

    def said(wall_ms: int, now_ms: int) -> list[str]:
        trust.observe(wall_ms + now_ms, now_ms)
        return [one.message for one in of_clock(2, trust)]

    assert said(WALL_MS - 3 * HOUR_MS, 0) == ["the clock of broker 2 is 3 hours behind those of most brokers"]
    assert said(WALL_MS - 2 * HOUR_MS + 900, 0) == ["the clock of broker 2 is 2 hours behind those of most brokers"]
    assert "has jumped" in said(WALL_MS, 1_000)[0]
    assert not said(WALL_MS, 1_000 + SETTLE_MS)
    assert trust.trusted


def test_the_log_has_the_beginning_and_the_end_of_a_condition(caplog: pytest.LogCaptureFixture) -> None:
    caplog.set_level(logging.INFO)
    files = [799, 1_000]
    parts = HealthMonitorDependencies(2, ClockSkewDetector(), SlowCommitStats, (), lambda: (files[0], files[1]))
    vitals = NodeHealthMonitor(parts, EventLoopLagDetector(FILES_INTERVAL_MS, 100))
    for step, files[0] in enumerate((799, 800, 900)):
        vitals.tick(step * FILES_INTERVAL_MS)
    (lasting,) = vitals.present(25_000)
    assert lasting.since_ms == FILES_INTERVAL_MS
    assert lasting.condition.message == "broker 2 has 900 files and connections open, and may open 1000"
    files[0] = 10
    assert not vitals.present(30_000)
    began, ended = caplog.records
    assert began.levelno == logging.WARNING
    assert began.getMessage().startswith("FILES_RUN_OUT: broker 2 has 800 files")
    assert (ended.levelno, ended.getMessage()) == (logging.INFO, "FILES_RUN_OUT is over after 20 s")


def test_refused_segments_are_a_warning_with_the_cause() -> None:
    assert not list(of_segments(2, ""))
    (found,) = of_segments(2, "no free inodes")
    assert (found.message, found.is_problem) == ("broker 2 cannot write segments: no free inodes", False)


def test_open_files_are_counted(tmp_path: Path) -> None:
    files = [(tmp_path / str(number)).open("w") for number in range(200)]
    opened, limit = open_files()
    for file in files:
        file.close()
    assert limit >= opened >= 200


def test_a_count_warns_from_80_percent_on_and_is_logged_once(caplog: pytest.LogCaptureFixture) -> None:
    counts: list[Count] = []
    parts = HealthMonitorDependencies(2, ClockSkewDetector(), SlowCommitStats, (), lambda: (0, 0), lambda: counts)
    vitals = NodeHealthMonitor(parts, EventLoopLagDetector(FILES_INTERVAL_MS, 100))
    near, reached = [("LIMIT_NEAR", False)] * 2, [("LIMIT_REACHED", True), ("LIMIT_NEAR", False)]
    for used, expected in [(79, []), (80, near), (75, near), (99, near), (100, reached), (98, reached), (74, [])]:
        counts[:] = Count(CountLimit.GROUPS, used, 100), Count(CountLimit.USERS, used, 100)
        assert [(one.condition.reason, one.condition.is_problem) for one in vitals.present(0)] == expected, used
    assert [
        record.getMessage().partition(": delete")[0] for record in caplog.records if record.levelname != "INFO"
    ] == [
        "LIMIT_NEAR: the cluster has 80 of at most 100 groups",
        "LIMIT_NEAR: the cluster has 80 of at most 100 users",
        "LIMIT_REACHED: the cluster has 100 of at most 100 groups",
    ]


@pytest.mark.parametrize(("emptied_ms", "reason"), [(5, "LIMIT_NEAR"), (6, "LIMIT_REACHED")])
def test_the_limit_of_groups_is_no_problem_while_an_idle_one_may_be_evicted(monkeypatch, emptied_ms, reason) -> None:
    monkeypatch.setattr("penstock.protocol.limits.MAX_GROUPS", 1)
    image = MetadataImage(groups={"g": ConsumerGroupMetadata("g", 1, 2, emptied_ms=emptied_ms)})
    assert [one.reason for one in of_count(next(of_metadata(image, idle_since_ms=5)), "")] == [reason]
