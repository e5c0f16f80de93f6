"""What an operator does to single jobs."""

from dataclasses import replace
from functools import partial

import pytest

from penstock.node.coordinators.queue import operations
from penstock.node.coordinators.queue.messages import AGAIN, DONE, EXTEND, GIVE_UP, GONE, LOST, OK
from penstock.node.coordinators.queue.operations import JobPosition
from penstock.node.coordinators.queue.partition import Total
from penstock.node.coordinators.queue.queue import LETTER_BATCH_PAUSE_MS, Queue
from penstock.node.coordinators.queue.reads import QueueRead, ReadKind, ReadResult
from penstock.protocol.errors import PenstockError
from penstock.protocol.reasons import Reason
from penstock.v1 import queue_service_pb2 as v1
from tests.mutation import Edit
from tests.node.coordinators.queue import test_copies
from tests.node.coordinators.queue.stand import DEAD, MAILS, WALL_MS, Stand, offsets_of, topic
from tests.node.coordinators.queue.test_copies import refusal
from tests.node.coordinators.queue.test_letters import PLACE, Letters, with_letters
from tests.node.coordinators.queue.test_state import pages_of

HOUR_MS = 3_600_000


def job_at(offset):
    return v1.QueueOffset(topic="mails", topic_id=MAILS, offset=offset)


def change(stand, action, *offsets, **fields):
    """Return the former state of each job, and whether it was changed."""
    request = v1.ChangeJobsRequest(action=action, jobs=map(job_at, offsets), **fields)
    response = stand.operate(partial(operations.change_jobs, request, {PLACE: getattr(stand, "letters", [])}))
    return list(zip(response.states, response.changed, strict=True))


def in_each_state():
    """Jobs 0 to 6 are finished, dying, leased, delayed, waiting, blocked by 3, and unread."""
    stand = Stand(7, key_of=lambda offset: b"%d" % (3 if offset == 5 else offset), ordered=True, max_open=5)
    stand.alter(dead_letter_topic="dead")
    taken = stand.take(5)
    stand.settle(taken, DONE, [0])
    assert not stand.take().jobs
    stand.settle(taken, GIVE_UP, [1])
    stand.settle(taken, AGAIN, [3], delay_ms=HOUR_MS)
    stand.settle(taken, AGAIN, [4])
    return stand, taken


@pytest.mark.parametrize(
    ("action", "worker", "changed"),
    [
        ("drop", "", [3, 4, 5]),
        ("drop", "ada", [2, 3, 4, 5]),
        ("retry", "ada", [3]),
        ("release", "ada", [2]),
        ("release", "bob", []),
    ],
)
def test_the_answer_says_what_became_of_each_job(action, worker, changed):
    stand, _ = in_each_state()
    states = "finished", "dying", "leased", "delayed", "waiting", "blocked", "unread"
    expected, steps = [(state, offset in changed) for offset, state in enumerate(states)], len(stand.log)
    assert change(stand, action, *range(7), worker=worker, validate_only=True) == expected
    assert len(stand.log) == steps
    assert change(stand, action, *reversed(range(7)), worker=worker) == expected[::-1]
    stand.replace_coordinator()
    assert not any(again for _, again in change(stand, action, *range(7), worker=worker))
    assert stand.partition.totals[Total.PURGED] == (len(changed) if action == "drop" else 0)
    stand.wait(1)


def test_all_open_jobs_are_listed_with_their_states():
    stand, _ = in_each_state()
    jobs = list(
        operations.leases(stand.queue, v1.ListLeasesRequest(all_open=True), JobPosition("", 0, -1), stand.now_ms)
    )
    assert [(job.offset, job.state, job.deliveries, job.worker) for job in jobs] == [
        (1, "dying", 1, ""),
        (2, "leased", 1, "ada"),
        (3, "delayed", 1, ""),
        (4, "waiting", 1, ""),
        (5, "blocked", 0, ""),
    ]
    assert [job.due_ms for job in jobs] == [0, 0, WALL_MS + stand.now_ms + HOUR_MS, 0, 0]


def test_a_dropped_job_frees_its_key_and_a_retried_one_comes_now():
    for action, offset in (("drop", 5), ("retry", 3)):
        stand, _ = in_each_state()
        change(stand, action, 3)
        stand.replace_coordinator()
        assert offset in offsets_of(stand.take())


def test_rule_48_an_operator_ends_only_the_lease_of_the_worker_that_was_named():
    stand = Stand(2)
    taken = stand.take()
    change(stand, "release", 0, worker="ada")
    change(stand, "drop", 1, worker="ada")
    again = stand.take(worker="bob")
    assert [(job.offset, job.deliveries) for job in again.jobs] == [(0, 2)]
    assert change(stand, "release", 0, worker="ada") == [("leased", False)]
    assert stand.settle(taken, AGAIN) == [LOST, GONE]
    assert stand.settle(again, EXTEND, worker="bob") == [OK]


def test_rule_81_a_letter_that_was_retried_or_dropped_alone_is_not_used_again():
    stand = with_letters()
    assert change(stand, "retry", 3, 2, 3) == [("dead", True), ("finished", False), ("waiting", False)]
    assert change(stand, "drop", 5) == [("dead", True)]
    assert stand.work() == [3]
    assert change(stand, "retry", 3, 5) == [("finished", False)] * 2
    other = Letters(6)
    other.letters = stand.letters
    other.restore(pages_of(stand))
    assert stand.retry() == other.retry() == [1]
    assert change(stand, "retry", 1) == [("finished", False)]


@pytest.mark.parametrize("name", ["a single retry keeps its letter"])
def test_the_mutant_of_rule_81_is_caught(name, monkeypatch):
    Edit(operations, "change_jobs", "letter.letter_offset + 1", "0").apply_with(monkeypatch)
    with pytest.raises(AssertionError):
        test_rule_81_a_letter_that_was_retried_or_dropped_alone_is_not_used_again()


def test_a_job_that_fails_again_after_a_single_retry_comes_once_by_its_new_letter():
    stand = with_letters()
    change(stand, "retry", 3)
    stand.work(failing=[3])
    assert stand.retry() == [1, 3, 5]


def test_a_full_queue_keeps_the_letter_that_it_cannot_retry():
    stand = with_letters()
    stand.alter(max_open=1)
    assert change(stand, "retry", 1, 3) == [("dead", True), ("dead", False)]
    stand.work()
    stand.alter(max_open=9)
    assert stand.retry() == [3, 5]


def test_no_letter_is_changed_that_could_not_be_remembered(monkeypatch):
    monkeypatch.setattr(operations, "MAX_RETIRED", 2)
    stand = with_letters()
    assert refusal(change, stand, "retry", 1, 3, 5) is Reason.QUEUE_LIMIT
    assert stand.retry() == [1, 3, 5]


def test_records_up_to_an_unread_job_become_open_and_none_is_lost():
    stand = Stand(10)
    read = QueueRead(stand.partition, stand.partition.generation, ReadKind.AHEAD, 0, -1, 1)
    found = ReadResult(0, 10, [stand._content(offset) for offset in range(10)], 10, 0)
    stand.operate(partial(operations.open_through, job_at(4), read, found))
    assert change(stand, "drop", 4, 5) == [("waiting", True), ("unread", False)]
    stand.operate(partial(operations.open_through, job_at(9), read, found))  # it is too old
    assert stand.partition.cursor == 5
    stand.replace_coordinator()
    assert sorted(offsets_of(stand.take()) + offsets_of(stand.take())) == [0, 1, 2, 3, 5, 6, 7, 8, 9]


def test_jobs_that_were_opened_to_reach_another_take_turns_and_repeats_go_first():
    stand = Stand(100)
    stand.alter_topic(MAILS, partitions=2)
    read = QueueRead(stand.partition, stand.partition.generation, ReadKind.AHEAD, 0, -1, 1)
    stand.operate(partial(operations.open_through, job_at(99), read, stand._result(read)))
    assert len(stand.partition.entries) == 100
    stand.replace_coordinator()
    answers = [stand.take(10) for _ in range(6)]
    assert sum(job.partition == 1 for taken in answers for job in taken.jobs) >= 20
    last = next(taken for taken in reversed(answers) if taken.jobs[0].partition == 0)
    stand.settle(last, AGAIN)
    assert [job.deliveries for _ in range(2) for job in stand.take(5).jobs] == [2] * 10


def test_letters_without_room_go_lowest_first_and_their_jobs_can_be_dropped():
    stand = Stand(3, dead_letter_topic="dead")
    taken = stand.take()
    for offsets in ([2], [0, 1]):
        stand.settle(taken, GIVE_UP, offsets)
    orders, stand.letter_batches = stand.letter_batches, []
    for order in orders:
        stand.core.on_letter_batch(order, PenstockError(Reason.STORE_FULL, ""))
    assert change(stand, "drop", 0) == [("refused", True)]
    stand.wait(LETTER_BATCH_PAUSE_MS)
    assert [[job.offset for job in order.jobs] for order in stand.letter_batches] == [[1], [2]]
    assert stand.letter_batches[0].letter_batch is orders[1].letter_batch
    assert change(stand, "drop", 2) == [("refused", True)]
    assert [*stand.partition.entries] == [1]


@pytest.mark.parametrize("deletes_finished", [False, True])
def test_the_letters_that_free_records_say_so_and_follow_each_other_without_a_pause(deletes_finished):
    def sent():
        orders, stand.letter_batches = stand.letter_batches, []
        return orders, [(order.jobs[0].offset, order.letter_batch.frees_records) for order in orders]

    def refuse(orders):
        for order in orders:
            stand.core.on_letter_batch(order, PenstockError(Reason.STORE_FULL, ""))
        stand.run()

    stand = Stand(3, dead_letter_topic="dead")
    stand.alter_topic(MAILS, **({"finished_retention_ms": 0} if deletes_finished else {}))
    taken = stand.take()
    for offset in (2, 1):
        stand.settle(taken, GIVE_UP, [offset])
    refuse(sent()[0])
    stand.wait(LETTER_BATCH_PAUSE_MS)
    orders, marks = sent()
    assert marks == [(1, False), (2, False)]  # job 0 keeps all records
    refuse(orders)
    stand.settle(taken, DONE, [0])
    stand.wait(LETTER_BATCH_PAUSE_MS)
    orders, marks = sent()
    assert marks == [(1, deletes_finished), (2, False)]
    refuse(orders[1:])
    stand.core.on_letter_batch(orders[0], None)
    stand.run()
    assert sent()[1] == [(2, True)] * deletes_finished


def test_rule_54_a_letter_batch_that_is_too_large_is_split_and_only_its_oversized_job_can_be_dropped():
    def answer(reasons):
        orders, stand.letter_batches = stand.letter_batches, []
        for order, reason in zip(orders, reasons, strict=True):
            stand.core.on_letter_batch(order, reason and PenstockError(reason, ""))
        stand.wait(0)

    def sent():
        return [[job.offset for job in order.jobs] for order in stand.letter_batches]

    stand = Stand(4, key_of=lambda offset: b"%d" % (offset % 3), ordered=True, dead_letter_topic="dead")
    stand.settle(stand.take(), GIVE_UP)
    first = stand.letter_batches[0].letter_batch.number
    answer([Reason.OUTCOME_UNKNOWN])
    stand.wait(LETTER_BATCH_PAUSE_MS)
    assert sent() == [[0, 1, 2]]
    answer([Reason.RECORD_TOO_LARGE])
    stand.letter_batches = []
    stand.replace_coordinator()
    assert sent() == [[0], [1], [2]]
    assert len({first, *(order.letter_batch.number for order in stand.letter_batches)}) == 4
    answer([Reason.RECORD_TOO_LARGE, Reason.OUTCOME_UNKNOWN, None])
    assert not stand.take().jobs
    stand.wait(LETTER_BATCH_PAUSE_MS)
    assert sent() == [[0], [1]]
    assert change(stand, "drop", 0, 1) == [("oversized", True), ("dying", False)]
    answer([Reason.RECORD_TOO_LARGE, None])  # the first was under way when its job was dropped
    stand.wait(LETTER_BATCH_PAUSE_MS)
    assert stand.queue.dead_letter_error is None
    stand.replace_coordinator()
    assert (sent(), offsets_of(stand.take())) == ([], [3])
    assert (stand.partition.totals[Total.GIVEN_UP], stand.partition.totals[Total.PURGED]) == (3, 0)


LETTER_BATCH_MUTANTS = {
    "any refusal splits": ("if letter_batch.is_oversized and", "if error and"),
    "any refused job is dropped": (
        " and error.reason is Reason.RECORD_TOO_LARGE",
        " and (len(letter_batch.entries) == 1 or error.reason is Reason.RECORD_TOO_LARGE)",
    ),
}


@pytest.mark.parametrize("name", LETTER_BATCH_MUTANTS)
def test_each_mutant_of_rule_54_is_caught(name, monkeypatch):
    Edit(Queue, "on_letter_batch", *LETTER_BATCH_MUTANTS[name]).apply_with(monkeypatch)
    with pytest.raises(AssertionError):
        test_rule_54_a_letter_batch_that_is_too_large_is_split_and_only_its_oversized_job_can_be_dropped()


def test_a_job_of_a_topic_that_was_made_again_is_not_taken_for_the_new_one():
    stand, new = Stand(1), b"n" * 16
    topics = {new: topic(new, "mails"), DEAD: stand.image.topics[DEAD]}
    stand.image = replace(stand.image, topics=topics, topic_ids={"mails": new, "dead": DEAD})
    assert refusal(change, stand, "drop", 0) is Reason.UNKNOWN_TOPIC


def test_a_queue_that_follows_a_mirror_refuses():
    stand = Stand(10)
    test_copies.mirror(stand, "one")
    test_copies.copy(stand, test_copies.progress(8, 1))
    assert refusal(change, stand, "drop", 1) is Reason.MIRROR_FENCED
