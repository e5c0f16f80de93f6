"""The tests of rules 126 to 131 notice the deliberate bugs that are too rare for the worlds of keys."""

from functools import partial

import pytest

from penstock.node.partitions.keys import conditional_append, led_log
from penstock.node.partitions.keys.led_log import LedLog
from penstock.node.partitions.keys.lookup import KeyLookup
from penstock.node.partitions.replication.leader import LeaderCore
from penstock.node.requests.keys.confirmation import LeaderConfirmer
from penstock.node.requests.keys.decisions import DecisionReader
from penstock.node.services.records.key_repeats import KeyRequest
from penstock.storage.keys.entries import KeyEntries
from tests.mutation import SourceMutant
from tests.node.requests.keys import test_request_ids as ids
from tests.node.requests.keys import test_rules as rules
from tests.node.requests.keys import test_unreadable_batches as unreadable

REPLACED = rules.test_rule_128_a_replaced_leader_tells_no_value_and_no_conflict
ALL_ARE_ASKED = rules.test_rule_128_all_are_asked_who_may_lead_next
GOES = rules.test_rule_129_a_record_that_goes_during_the_lookup_is_not_taken_for_absence
LEFT_OUT = rules.test_rule_130_neither_a_replaced_coordinator_nor_a_replaced_leader_leaves_a_transaction_out


def mutant(test, *edit, **arguments):
    def run():
        try:
            test(**arguments)
        except pytest.fail.Exception as error:  # a call that must be refused was not
            raise AssertionError from error

    return SourceMutant(run, *edit)


of_compaction = partial(mutant, GOES, KeyLookup, "_is_in_doubt", "self.log.was_compacted_beyond(self.view)", "False")
MUTANTS = {
    "a barrier confirms": mutant(
        REPLACED,
        *(LeaderConfirmer, "finish", "self._check_metadata(leaderships)", "pass"),
        is_silent=True,
        has_controller=True,
    ),
    "a later epoch confirms": mutant(
        rules.test_rule_128_only_a_follower_of_this_very_epoch_confirms,
        *(LeaderConfirmer, "_follows", "== leadership.leader_epoch", "is not None"),
    ),
    "eligible replicas are not asked": mutant(
        ALL_ARE_ASKED,
        *(LeaderCore, "possible_successors", "self._members()", "(self._members() - self._view.elr)"),
        elr={2},
        is_unclean=False,
        is_asked=True,
    ),
    "unclean successors are not asked": mutant(
        ALL_ARE_ASKED,
        *(LeaderCore, "possible_successors", "if is_unclean else", "if False else"),
        elr=set(),
        is_unclean=True,
        is_asked=True,
    ),
    "compaction during a read": of_compaction(removal="compaction", call="get"),
    "compaction during a history": of_compaction(removal="compaction", call="history"),
    "retention during a read": mutant(
        GOES, KeyLookup, "_is_in_doubt", "is_absent and", "False and", removal="retention", call="get"
    ),
    "cached batches outlast compaction": mutant(
        rules.test_rule_129_no_cached_batch_brings_a_deleted_key_back,
        *(LedLog, "_version", "self.partition.compaction.finished_rewrites", "0"),
    ),
    "only markers commit": mutant(
        rules.test_rule_130_an_open_transaction_is_left_out_and_a_commit_is_seen_before_its_marker,
        *(DecisionReader, "is_committed", "return bool(decision)", "return False"),
    ),
    "an ended transaction is open": mutant(
        rules.test_rule_130_a_transaction_that_has_ended_meanwhile_counts_by_its_marker,
        *(DecisionReader, "is_committed", "raise ViewOutdatedError", "pass"),
        committed=True,
    ),
    "a commit keeps the view": mutant(
        rules.test_rule_130_a_commit_after_the_view_shows_all_records_of_the_transaction,
        *(KeyLookup, "_counts", "raise ViewOutdatedError", "return True"),
    ),
    "a replaced coordinator decides": mutant(
        LEFT_OUT,
        *(DecisionReader, "answer", "await self._confirmer.confirm(coordinator.partition)", "pass"),
        replaced=rules.TRANSACTIONS,
    ),
    "a replaced leader lacks the marker": mutant(
        LEFT_OUT,
        *(DecisionReader, "is_committed", "await self._confirmer.confirm(log.partition)", "pass"),
        replaced=rules.KEY,
    ),
    "an uncommitted abort counts": mutant(
        rules.test_rule_130_an_abort_counts_only_when_its_marker_is_committed,
        *(led_log, "_open_from", " and not view.is_undecided(batches[0])", ""),
    ),
    "what threads find does not count": mutant(
        rules.test_rule_131_an_uncommitted_record_of_any_producer_keeps_an_append_out,
        *(conditional_append, "later_records", "found |= offsets", "pass"),
        kafka=False,
        filler=2 * led_log.IN_LOOP_BYTES,
    ),
    "repeats are checked only at first": mutant(
        rules.test_rule_131_a_retry_whose_original_is_committed_during_its_lookup_is_no_conflict,
        *(conditional_append, "try_append", "if append.is_repeat():", "if False:"),
    ),
    "other values count as a repeat": mutant(
        ids.test_rule_131_another_change_with_a_used_id_is_refused,
        *(KeyRequest, "repeats", "if expects_later and not is_same:", "if False:"),
        stored="now",
    ),
    "ids of an older version are forgotten": mutant(
        ids.test_rule_131_an_honest_repeat_gets_its_first_result,
        *(KeyRequest, "original", "found = self._stored(self._of_publish)", "found = None"),
        stored="before",
    ),
    "an unreadable batch has no keys": mutant(
        unreadable.test_rule_126_an_unreadable_batch_hides_no_newer_value,
        *(KeyEntries, "add", "self._add_for_any_key(batch.last_offset)", "pass"),
        kind="cut short",
    ),
}


@pytest.mark.parametrize("name", MUTANTS)
def test_a_mutant_is_found(name):
    MUTANTS[name].check()
