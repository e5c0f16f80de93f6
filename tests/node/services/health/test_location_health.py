"""What health makes of the report of the last backup."""

import pytest

from penstock.node.services.admin.backup_service import MAX_TIME_MS
from penstock.node.services.health.location_health import DAY_MS, LocationHealthMonitor
from penstock.raft.metadata.image import MetadataImage, TopicConfig, TopicInfo
from penstock.v1.backup_service_pb2 import TierLocationState
from penstock.v1.cluster_service_pb2 import GetHealthResponse

pytestmark = pytest.mark.long

UNSAVED_MS = 1_000
NOW_MS = 1_800_000_000_000
"""2027-01-15 08:00 UTC."""


def image(*, is_tiered=True, **report):
    topic = TopicInfo(bytes(16), "t", TopicConfig(remote_storage=is_tiered), ())
    state = TierLocationState(report={"reported_ms": NOW_MS, **report})
    return MetadataImage(topics={topic.topic_id: topic}, tier_location=state)


def reasons(health):
    return [one.reason for one in health.problems], [one.reason for one in health.warnings]


def seen(**fields):
    return LocationHealthMonitor(UNSAVED_MS).observe(image(**fields), 0)


def test_a_cluster_without_a_report_shows_nothing():
    assert LocationHealthMonitor(UNSAVED_MS).observe(MetadataImage(), 0) == GetHealthResponse()


def test_a_good_report_shows_only_when_all_was_read():
    assert seen() == GetHealthResponse(tiers_verified_ms=0, tiers_verify_began_ms=0)
    health = seen(pruned_ms=NOW_MS - DAY_MS, verified_ms=NOW_MS - 400 * DAY_MS, verify_began_ms=NOW_MS)
    assert health == GetHealthResponse(tiers_verified_ms=NOW_MS - 400 * DAY_MS, tiers_verify_began_ms=NOW_MS)


def test_failures_are_a_warning_until_they_have_lasted_and_a_success_begins_the_count_anew():
    monitor, warned, failed = LocationHealthMonitor(UNSAVED_MS), ([], ["TIER_NOT_SAVED"]), (["TIER_NOT_SAVED"], [])
    assert reasons(monitor.observe(image(failure="one"), 0)) == warned
    assert reasons(monitor.observe(image(failure="two", reported_ms=MAX_TIME_MS), UNSAVED_MS - 1)) == warned
    health = monitor.observe(image(failure="three"), UNSAVED_MS)
    assert (reasons(health), health.problems[0].age_ms, health.problems[0].is_older) == (failed, UNSAVED_MS, True)
    assert health.problems[0].message == "the last backup has failed, at 2027-01-15 08:00 UTC: three"
    assert reasons(monitor.observe(image(), 2 * UNSAVED_MS)) == ([], [])
    health = monitor.observe(image(failure="four"), 3 * UNSAVED_MS)
    assert (reasons(health), health.warnings[0].is_older) == (warned, False)


def test_a_failure_does_not_count_without_tiered_topics():
    assert reasons(seen(is_tiered=False, failure="denied")) == ([], [])


@pytest.mark.parametrize(
    ("report", "text"),
    [
        ({"prune_failure": "denied"}, "has never been pruned: denied"),
        ({"prune_failure": "denied", "pruned_ms": NOW_MS}, "has not been pruned since 2027-01-15 08:00 UTC: denied"),
        ({"pruned_ms": NOW_MS - DAY_MS - 1}, "has not been pruned since 2027-01-14 07:59 UTC, although backups go on"),
    ],
)
def test_pruning_that_has_stopped_is_a_warning(report, text):
    health = seen(**report)
    assert reasons(health) == ([], ["TIER_NOT_PRUNED"])
    assert health.warnings[0].message == f"the folder or bucket in tier.location {text}"


def test_backups_that_fail_are_not_said_to_go_on():
    assert reasons(seen(failure="denied", pruned_ms=1)) == ([], ["TIER_NOT_SAVED"])


def test_damage_is_a_problem_that_names_the_first_object():
    health = seen(damaged=["a/b", "c", "d"])
    assert reasons(health) == (["TIER_UNREADABLE"], [])
    assert "'a/b' (and at least 2 more)" in health.problems[0].message


@pytest.mark.parametrize("field", ["verified_ms", "verify_began_ms"])
def test_a_pass_that_takes_over_400_days_is_a_warning(field):
    assert reasons(seen(**{field: NOW_MS - 400 * DAY_MS - 1})) == ([], ["TIER_BEHIND"])


def test_the_texts_of_a_report_are_made_printable():
    text = "a\x1b[2J\n\u202eb"
    health = seen(failure=text, prune_failure=text, damaged=[text])
    messages = [one.message for one in (*health.problems, *health.warnings)]
    assert [r"a\x1b[2J\n\u202eb" in one and one.isprintable() for one in messages] == [True] * 3
