"""Worlds of the mirror: a scripted one for each rule, each deliberate bug, and some that are drawn."""

import pytest

from tests.mutation import caught
from tests.simulation import mirror
from tests.simulation.mirror import mutants
from tests.simulation.mirror.scripts import SCRIPTS, SEEDS

pytestmark = pytest.mark.long

FIRST_DRAWN = 100


def facts_of(seed):
    """The audit has found nothing. Return what happened."""
    result = mirror.run(seed)
    assert result.failure is None, f"replay: make replay WORLD=mirror SEED={seed}"
    return result.facts.keys()


def shows(script, *facts):
    return facts_of(SEEDS[script]) >= set(facts)


def test_rule_59_only_committed_records_are_copied():
    assert shows("transactions", "aborted transactions", "committed transactions", "records", "promotions")


def test_rule_60_a_source_that_has_run_away_stops_the_partition():
    assert shows("retention passes", "reports of stops: gap", "refused promotions", "forced promotions")


def test_rule_60_an_accepted_gap_is_stored():
    assert shows("a gap is accepted", "accepted gaps", "promotions")


@pytest.mark.parametrize(
    ("script", "cause"),
    [
        ("an unclean election", "diverged"),
        ("a group reads another history", "diverged"),
        ("a promotion after an unclean election", "diverged"),
        ("a topic is made again", "recreated"),
    ],
)
def test_rule_61_another_history_stops_the_partition(script, cause):
    assert shows(script, f"reports of stops: {cause}", "refused promotions", "forced promotions")


def test_rule_62_a_copy_goes_on_through_an_election():
    assert shows("an election", "promotions")


def test_rule_63_a_replaced_mirror_writes_nothing():
    assert shows("a replaced mirror wakes", "fenced: batches")
    assert shows("a replaced mirror hears late", "fenced: state", "fenced: offsets", "fenced: settings")


def test_rule_64_a_deposed_leader_tells_no_end():
    assert shows("a deposed leader", "promotions")


def test_rule_65_an_offset_beyond_the_end_is_copied_as_the_end():
    assert shows("an offset beyond the end", "copied offsets")


def test_rule_66_what_a_group_commits_here_or_moves_with_stays():
    assert shows("a group runs on both sides", "copied offsets", "commits here")
    assert shows("a group moves", "moved groups")


def test_rule_67_records_wait_for_their_schemas():
    assert shows("new schemas", "records")


def test_rule_68_a_copy_that_was_overdue_is_promoted_unless_it_has_a_stale_key():
    assert shows("a tombstone is missed", "refused promotions", "forced promotions")
    facts = facts_of(SEEDS["a mirror is late for no tombstone"])
    assert "overdue copies" in facts
    assert "forced promotions" not in facts


def test_rule_68_the_deadline_allows_for_a_report_that_was_late():
    assert shows("a late report hides a missed tombstone", "overdue copies", "refused promotions")


def test_a_mirror_goes_on_although_a_killed_one_takes_its_topic_late():
    assert "replaced mirrors" not in facts_of(SEEDS["a killed mirror takes its topic late"])


def test_the_lag_counts_the_time_that_the_stored_state_was_on_its_way():
    assert shows("a new mirror reads its state late", "promotions")


def test_an_offset_is_copied_again_when_its_group_comes_back_to_it():
    assert shows("a group is reset twice", "promotions")


def test_rule_61_a_promotion_tells_of_a_log_that_was_cut_and_has_grown_to_the_same_end():
    assert shows("an unclean election at the end of a promotion", "promotions with late records")


@pytest.mark.parametrize(
    "script",
    ["outputs wait behind a transaction", "outputs go to a new topic", "inputs are promoted before their outputs"],
)
def test_rule_78_no_input_lacks_its_output(script):
    assert shows(script, "outputs before their offsets")


def test_rule_78_a_promotion_copies_no_offsets_once_its_own_topics_have_grown():
    assert shows("a program wakes during a promotion", "refused promotions")


def test_rule_78_a_deletion_is_copied():
    assert shows("a group is deleted", "offsets deleted here")


def test_rule_79_each_command_counts_what_an_open_transaction_holds_up():
    facts = facts_of(SEEDS["a transaction hangs"])
    assert facts >= {"waits that ended badly", "checks: behind", "dry runs of the mirror", "dry runs of --force"}
    assert "dry runs that would promote" not in facts


def test_rule_79_a_new_topic_counts_before_it_is_here():
    assert shows("a new topic is not copied yet", "statuses", "waits that ended badly")


def test_the_dry_run_of_a_promotion_finds_a_gap_that_no_mirror_has_reported():
    assert "dry runs that would promote" not in facts_of(SEEDS["a dry run meets a gap"])


@pytest.mark.nightly
def test_a_lost_site_loses_only_what_is_said():
    assert shows("a site is lost", "records that were said to be missing", "producers that kept their id")


@pytest.mark.nightly
def test_a_planned_switch_loses_nothing_and_repeats_nothing_there_and_back():
    facts = facts_of(SEEDS["a planned switch"])
    assert facts >= {"ways back", "records of the old site", "single outputs", "single jobs"}
    assert not facts & {"repeated outputs", "repeated jobs"}


@pytest.mark.nightly
@pytest.mark.parametrize("mutant", mutants.MUTANTS, ids=lambda mutant: mutant.name)
def test_a_deliberate_bug_is_caught(mutant):
    assert caught(mutant, [mutant.first_seed]) is not None


@pytest.mark.nightly
@pytest.mark.parametrize("seed", [9050, 9054, 9089, 9097])
def test_worlds_that_have_failed(seed):
    assert facts_of(seed)


@pytest.mark.nightly
def test_drawn_worlds():
    assert len(SCRIPTS) <= FIRST_DRAWN
    facts = {fact for seed in range(FIRST_DRAWN, FIRST_DRAWN + 4) for fact in facts_of(seed)}
    assert facts >= {"records", "copied offsets", "promotions", "processes lost"}
