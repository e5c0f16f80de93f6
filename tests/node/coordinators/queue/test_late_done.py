"""Rule 49: the DONE of a delivery whose lease has ended."""

from functools import partial

import pytest

from penstock.node.coordinators.queue import operations
from penstock.node.coordinators.queue.messages import AGAIN, DONE, EXTEND, GIVE_UP, GONE, LOST, OK, UNTOUCHED
from penstock.node.coordinators.queue.partition import LOST_WORKERS, Entry, Total
from penstock.v1 import queue_service_pb2 as v1
from tests.mutation import Edit
from tests.node.coordinators.queue.stand import MAILS, Stand, offsets_of
from tests.node.coordinators.queue.test_jobs import change
from tests.node.coordinators.queue.test_rules import EXPIRED_MS
from tests.node.coordinators.queue.test_state import pages_of


def expired(stand, worker="ada"):
    """Take the first job, and let its lease run out. The coordinator changes."""
    taken = stand.take(1, worker)
    stand.wait(EXPIRED_MS)
    stand.replace_coordinator()
    return taken


def overtaken():
    """Two jobs have one key. Ada has done the first one late, and Bob holds it."""
    stand = Stand(2, key_of=lambda _: b"key", ordered=True)
    first, held = expired(stand), stand.take(worker="bob")
    assert (offsets_of(held), stand.settle(first)) == ([0], [OK])
    stand.replace_coordinator()
    assert stand.settle(first) == [GONE]
    return stand, held


def test_rule_49_a_late_done_counts_once():
    stand = Stand(1)
    taken = expired(stand)
    assert (stand.settle(taken), stand.settle(taken)) == ([OK], [GONE])
    assert (stand.partition.totals[Total.DONE], stand.take().jobs) == (1, ())


@pytest.mark.parametrize("which", [0, 1, 2])
def test_any_earlier_delivery_finishes_a_job_that_another_worker_holds(which):
    stand = Stand(1, max_deliveries=100)
    earlier = [expired(stand, f"worker {number}") for number in range(LOST_WORKERS + 3)]
    held = stand.take(worker="bob")
    assert stand.settle(earlier[which]) == [OK]
    assert stand.settle(held, EXTEND, worker="bob") == stand.settle(held, worker="bob") == [GONE]
    assert stand.partition.totals[Total.DONE] == 1


@pytest.mark.parametrize("end", [DONE, AGAIN, GIVE_UP, UNTOUCHED, "expiry", "drop"])
def test_rule_51_after_a_late_done_the_key_waits_for_the_present_holder(end):
    stand, held = overtaken()
    assert stand.settle(held, EXTEND, worker="bob") == [OK]
    assert not stand.take().jobs
    if end == "expiry":
        stand.wait(EXPIRED_MS)
    elif end == "drop":
        change(stand, "drop", 0, worker="bob")
    else:
        assert stand.settle(held, end, worker="bob") == [GONE]
    assert offsets_of(stand.take()) == [1]
    totals = stand.partition.totals
    assert (totals[Total.DONE], totals[Total.GIVEN_UP], totals[Total.PURGED]) == (1, 0, 0)


def test_a_backup_has_no_job_that_was_done_late():
    stand, _ = overtaken()
    stand.take()
    assert [job.offset for page in pages_of(stand) for one in page.partitions for job in one.jobs] == [1]


def test_rule_49_a_done_from_before_a_reset_does_not_count():
    stand = Stand(1)
    before = expired(stand)
    stand.wait(EXPIRED_MS)
    start = [v1.QueueOffset(topic="mails", topic_id=MAILS)]
    stand.operate(partial(operations.reset, start, [], {}, validate_only=False))
    after = expired(stand, "bob")
    assert stand.settle(before) == stand.settle(before._replace(lease=b""), by_member=True) == [LOST]
    assert stand.settle(after) == [OK]


def test_rule_49_a_done_from_before_a_retry_does_not_count():
    stand = Stand(1, dead_letter_topic="dead")
    before = expired(stand)
    stand.settle(stand.take(worker="bob"), GIVE_UP, worker="bob")
    assert stand.settle(before) == [LOST]  # its letter may be written already
    stand.core.on_letter_batch(stand.letter_batches.pop(), None)
    letter = operations.Letter(0, stand.queue.topics["mails"].source, 0, 0, 100, 0)
    assert stand.operate(partial(operations.retry, operations.RetryPiece((b"d" * 16, 0), 0, [letter], 1, 1))).retried
    assert stand.settle(before) == [LOST]
    after = expired(stand, "bob")
    assert (stand.settle(before), stand.settle(after)) == ([LOST], [OK])


def test_rule_49_a_member_without_a_session_finishes_only_a_job_that_it_has_had():
    stand = Stand(1)
    accepted = expired(stand)._replace(lease=b"")
    assert stand.settle(accepted, worker="bob", by_member=True) == [LOST]
    assert stand.settle(accepted, worker="ada", by_member=True) == [OK]


MUTANTS = {"any member finishes": Edit(Entry, "was_given", "member in self.lost_by", "True")}


@pytest.mark.parametrize("name", MUTANTS)
def test_each_mutant_is_caught(name):
    with MUTANTS[name].apply(), pytest.raises(AssertionError):
        test_rule_49_a_member_without_a_session_finishes_only_a_job_that_it_has_had()
