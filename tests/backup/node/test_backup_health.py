"""What health makes of the reports of backup services."""

from dataclasses import replace

import pytest

from penstock.node.services.health.backup_health import AFTER_START_MS, BackupServiceMonitor
from penstock.protocol.health_advice import advice_for
from penstock.raft.metadata.image import MetadataImage, TopicConfig, TopicInfo
from penstock.v1.backup_service_pb2 import BackupReport, TierLocationState

pytestmark = pytest.mark.long

NOW_MS = 1_800_000_000_000
"""2027-01-15 08:00 UTC."""
DAY_MS = 86_400_000
EVERY_MS = 300_000
SILENCE_MS = 2 * EVERY_MS + 20_000
SILENT = ["BACKUP_SERVICE_SILENT"]


def image(location="/b", **service):
    report = BackupReport(location=location, service={"every_ms": EVERY_MS, "reported_ms": NOW_MS, **service})
    return MetadataImage(backup_reports={location: report})


def monitor(wall_ms=None, tier_location=""):
    return BackupServiceMonitor(tier_location, lambda: wall_ms)


def reasons(warnings):
    return [one.reason for one in warnings]


def test_single_runs_cause_no_warning():
    single = MetadataImage(backup_reports={"/b": BackupReport(location="/b", failure="f", prune_failure="p")})
    watching = monitor(NOW_MS)
    assert watching.observe(single, 0) == watching.observe(single, 100 * DAY_MS) == []


def test_failures_are_named_with_their_causes_in_printable_text():
    failed, unpruned = monitor().observe(image("/b\x1b", failure="no\x1b[2J", prune_failure="denied\n"), 0)
    assert reasons([failed, unpruned]) == ["BACKUP_FAILED", "BACKUP_NOT_PRUNED"]
    assert failed.message.endswith(r"service for /b\x1b has failed (no complete backup was reported): no\x1b[2J")
    assert unpruned.message.endswith(r"/b\x1b could not delete old backups: denied\n")
    assert advice_for(failed).remedy.endswith(r"`penstock backup unregister $'/b\x1b'`")


@pytest.mark.parametrize(("runs", "expected"), [(3, []), (4, ["BACKUP_FAILED"])])
def test_a_service_whose_runs_are_cut_off_fails(runs, expected):
    assert reasons(monitor().observe(image(unended_runs=runs), 0)) == expected


def test_a_service_is_silent_after_two_intervals_and_a_little_until_it_reports():
    watching, failed = monitor(), image(failure="full")
    watching.observe(failed, 0)
    assert reasons(watching.observe(failed, SILENCE_MS)) == ["BACKUP_FAILED"]
    (warning,) = watching.observe(failed, SILENCE_MS + 1)
    assert (warning.reason, warning.age_ms, warning.is_older) == (*SILENT, 0, False)
    assert "should run every 5m, and is silent since 2027-01-15 08:00 UTC" in warning.message
    assert warning.message.endswith("its last run has failed: full")
    assert watching.observe(image(reported_ms=NOW_MS + 1), SILENCE_MS + 2) == []


@pytest.mark.parametrize("wall_ms", [NOW_MS - 100 * DAY_MS, NOW_MS + 100 * DAY_MS])
def test_no_wall_clock_counts_for_a_report_that_the_node_has_seen_arrive(wall_ms):
    watching = monitor(wall_ms)
    watching.observe(MetadataImage(), 0)
    assert watching.observe(image(), 1) == watching.observe(image(), SILENCE_MS + 1) == []
    assert reasons(watching.observe(image(), SILENCE_MS + 2)) == SILENT


@pytest.mark.parametrize(("wall_ms", "expected"), [(NOW_MS + 3 * DAY_MS, SILENT), (NOW_MS + DAY_MS, []), (None, [])])
def test_a_restart_does_not_hide_a_nightly_service_that_has_stopped(wall_ms, expected):
    watching, nightly = monitor(wall_ms), image(every_ms=DAY_MS)
    assert watching.observe(nightly, 0) == watching.observe(nightly, AFTER_START_MS - 1) == []
    assert reasons(watching.observe(nightly, AFTER_START_MS)) == expected


@pytest.mark.parametrize(
    ("location", "is_tiered", "failure", "expected"),
    [
        ("/b/", True, "f", []),
        ("/b", False, "f", ["BACKUP_FAILED"]),
        ("/b", True, "another", ["BACKUP_FAILED"]),
        ("/other", True, "f", ["BACKUP_FAILED", "BACKUP_NOT_PRUNED"]),
    ],
)
def test_only_what_the_warnings_of_tiers_say_is_left_out(location, is_tiered, failure, expected):
    topic = TopicInfo(bytes(16), "t", TopicConfig(remote_storage=is_tiered), ())
    state = TierLocationState(report={"failure": failure, "prune_failure": "p"})
    both = replace(image(failure="f", prune_failure="p"), topics={topic.topic_id: topic}, tier_location=state)
    assert reasons(monitor(tier_location=location).observe(both, 0)) == expected
