"""Which dead letters a retry may use (rule 81)."""

from dataclasses import replace
from functools import partial

import pytest

from penstock.node.coordinators.queue import operations
from penstock.node.coordinators.queue.letters import DyingJob, LetterOrigin, letter_of
from penstock.node.coordinators.queue.messages import AGAIN, DONE, GIVE_UP
from penstock.node.coordinators.queue.operations import Letter, RetryPiece
from penstock.node.coordinators.queue.queue import IDLE_MS, Queue
from penstock.node.coordinators.queue.reads import ReadResult
from penstock.protocol.reasons import Reason
from penstock.v1 import queue_service_pb2 as v1
from tests.mutation import Edit
from tests.node.coordinators.queue.stand import DEAD, MAILS, Stand, offsets_of, topic
from tests.node.coordinators.queue.test_copies import mirror, refusal
from tests.node.coordinators.queue.test_state import pages_of

PLACE = DEAD, 0
COPY = b"c" * 16


class Letters(Stand):
    """A stand with the one partition of a dead-letter topic."""

    start, compacted = 0, ()
    """The records below `start` are deleted, and so are those that are `compacted`."""

    def __init__(self, end, **settings):
        super().__init__(end, dead_letter_topic="dead", **settings)
        self.letters = []

    @property
    def ends(self):
        return {(): {PLACE: len(self.letters)}}

    def work(self, failing=()):
        """Do all jobs, give these up, and return the offsets of all."""
        offsets = []
        while (taken := self.take()).jobs:
            offsets += offsets_of(taken)
            for offset in offsets_of(taken):
                self.settle(taken, GIVE_UP if offset in failing else DONE, [offset])
        while self.letter_batches:
            order = self.letter_batches.pop(0)
            for job in order.jobs:
                self.letters.append(Letter(len(self.letters), order.origin.source, 0, job.offset, 100, 0))
            self.core.on_letter_batch(order, None)
        self.wait(IDLE_MS)
        return sorted(offsets)

    def retry(self):
        """Retry all letters at another coordinator, and return the offsets of the jobs that come."""
        self.core.must_restate = True
        self.wait(1)
        self.replace_coordinator()
        self.open_jobs()
        return self.work()

    def open_jobs(self):
        position = self.queue.retried.get(PLACE, 0)
        self.operate(
            partial(operations.retry, RetryPiece(PLACE, position, self.letters[position:], len(self.letters), 99))
        )

    def purge(self):
        below = [v1.QueueOffset(topic_id=MAILS, offset=self.end)]
        purged = self.operate(partial(operations.purge, below, validate_only=False))
        assert self.operate(partial(operations.purge_retried, below))
        return purged

    def reset(self, offset):
        offsets = [v1.QueueOffset(topic="mails", topic_id=MAILS, offset=offset)]
        starts = {(MAILS, 0): self.start}
        self.operate(partial(operations.reset, offsets, (), self.ends, starts=starts, validate_only=False))

    def restore(self, pages):
        for page in pages:
            self.operate(partial(operations.restore_state, page, self.ends))

    def _result(self, read):
        if read.letter is not None:
            return ReadResult(0, len(self.letters), [*map(self._letter, self.letters)], len(self.letters))
        result = super()._result(read)
        if isinstance(result, ReadResult):
            kept = [one for one in result.contents if one.offset >= self.start and one.offset not in self.compacted]
            return result._replace(log_start_offset=self.start, contents=kept)
        return result

    def _letter(self, letter):
        content = self._content(letter.offset)
        record = letter_of(LetterOrigin("mailing", "mails", letter.source, 0), DyingJob(letter.offset, 1, "", content))
        headers = [(one.key, one.value) for one in record.headers]
        return content._replace(offset=letter.letter_offset, headers=headers, size=1_000)


def with_letters():
    """Jobs 1, 3 and 5 of six are dead letters."""
    stand = Letters(6)
    stand.work(failing=[1, 3, 5])
    return stand


stand = pytest.fixture(with_letters, name="stand")


def test_rule_81_a_reset_retires_the_letters_of_the_records_that_it_reopens(stand):
    stand.reset(2)
    assert stand.work(failing=[4]) == [2, 3, 4, 5]
    assert stand.retry() == [1, 4]


def test_rule_81_only_the_later_letter_of_a_job_counts(stand):
    stand.reset(0)
    stand.work(failing=[3])
    stand.operate(partial(operations.retry, RetryPiece(PLACE, 0, stand.letters[:3], 3, 99)))
    assert stand.work() == []
    assert stand.retry() == [3]


def test_a_reset_forwards_neither_retires_letters_nor_revives_them(stand):
    stand.reset(4)
    stand.work()
    stand.reset(6)
    assert stand.retry() == [1, 3]


def test_a_purge_leaves_the_letters(stand):
    stand.end = 8
    assert stand.purge() == 2
    assert stand.retry() == [1, 3, 5]


def test_a_job_that_was_retried_after_a_purge_outlasts_a_restore(stand):
    stand.purge()
    stand.open_jobs()
    stand.restore(pages_of(stand))
    assert stand.work() == [1, 3, 5]


def test_each_purge_drops_the_jobs_that_were_retried_before_it(stand):
    stand.purge()
    stand.open_jobs()
    taken = stand.take(1)
    assert stand.purge() == 2
    stand.replace_coordinator()
    stand.settle(taken, AGAIN)
    assert (stand.work(), stand.retry(), stand.queue.context.by_letter) == ([], [], {})


@pytest.mark.parametrize("deletion", ["start", "compaction"])
def test_a_retried_job_comes_from_its_letter_whenever_its_record_is_gone(stand, deletion):
    stand.start, stand.compacted = (4, ()) if deletion == "start" else (0, (1, 3))
    assert stand.retry() == [1, 3, 5]


@pytest.mark.parametrize(("offset", "jobs"), [(4, [1, 3, 4, 5]), (5, [5])], ids=["to the log start", "beyond it"])
def test_a_reset_to_the_log_start_keeps_the_retried_jobs_before_it(stand, offset, jobs):
    stand.start = 4
    stand.open_jobs()
    stand.reset(offset)
    stand.replace_coordinator()
    assert stand.work() == jobs


def test_a_forgotten_topic_comes_back_without_letters(stand):
    stand.operate(partial(operations.reset, (), ["mails"], stand.ends, validate_only=False))
    stand.operate(lambda queue: queue.meet(stand.image.topics[MAILS]))
    assert stand.work() == list(range(6))
    assert stand.retry() == []


def test_rule_81_a_restore_retires_the_letters_that_are_newer_than_its_state():
    stand = Letters(2)
    stand.work(failing=[1])
    stand.end = 3
    stand.take(lease_ms=1_000)
    pages, stand.end = pages_of(stand), 4
    stand.wait(2_000)
    stand.work(failing=[2, 3])
    stand.restore(pages)
    assert stand.work() == [2, 3]
    assert stand.retry() == [1]


def test_the_notes_in_a_backup_do_not_revive_newer_letters(stand):
    stand.reset(2)
    pages = pages_of(stand)
    stand.work(failing=[4])
    stand.restore(pages)
    assert stand.work() == [2, 3, 4, 5]
    assert stand.retry() == [1]


def restore_beside(stand):
    """Restore a backup of the topic under another name, into the same queue."""
    (page,) = pages_of(stand)
    page.partitions[0].topic = "copy"
    topics, topic_ids = {**stand.image.topics, COPY: topic(COPY, "copy")}, {**stand.image.topic_ids, "copy": COPY}
    stand.image = replace(stand.image, topics=topics, topic_ids=topic_ids)
    stand.restore([page])


@pytest.mark.parametrize("is_forgotten", [False, True], ids=["read on", "forgotten and met again"])
def test_a_topic_keeps_its_later_letters_when_its_backup_is_restored_beside_it(stand, is_forgotten):
    restore_beside(stand)
    if is_forgotten:
        stand.operate(partial(operations.reset, (), ["mails"], stand.ends, validate_only=False))
        stand.operate(lambda queue: queue.meet(stand.image.topics[MAILS]))
    stand.end = 8
    stand.work(failing=[7])
    assert stand.retry() == [7]
    assert sorted(stand.queue.partitions[COPY][0].entries) == [1, 3, 5]


def test_the_copy_of_a_mirrored_topic_does_not_make_the_queue_follow_the_mirror(stand):
    mirror(stand, "one")
    restore_beside(stand)
    stand.end = 7
    assert stand.work() == [6]


def test_a_backup_knows_which_letters_are_retired(stand):
    stand.reset(2)
    stand.work()
    other = Letters(6)
    other.letters = stand.letters
    other.restore(pages_of(stand))
    assert other.retry() == [1]


def test_a_retry_forgets_what_was_noted_of_the_letters_that_it_has_passed(stand):
    stand.reset(2)
    stand.work()
    stand.retry()
    assert stand.queue.retried == {PLACE: 3}
    stand.replace_coordinator()
    assert stand.queue.retried == {PLACE: 3}


def test_a_reset_whose_notes_do_not_fit_is_refused_before_any_effect(stand, monkeypatch):
    monkeypatch.setattr(operations, "MAX_RETIRED", 1)
    stand.reset(4)
    stand.work()
    assert refusal(stand.reset, 0) is Reason.QUEUE_LIMIT
    assert stand.retry() == [1, 3]


def test_a_queue_warns_if_a_restore_has_left_notes_out(monkeypatch):
    def warnings():
        return " ".join(operations.describe(stand.queue, 0, 0, with_details=False).summary.warnings)

    monkeypatch.setattr(operations, "MAX_RETIRED", 4)
    stand = Letters(3)
    stand.take(lease_ms=1_000)
    pages = pages_of(stand)
    stand.wait(2_000)
    stand.work(failing=[0, 1, 2])
    assert not warnings()
    stand.restore(pages)
    assert "a retry may then repeat jobs" in warnings()


MUTANTS = {
    "letters outlive a reset": (
        "reset",
        "one.offset, _ends_of(search, queue, one.topic_id, one.partition)",
        "one.offset, {}",
    ),
    "letters outlive a restore": (
        "_restore_partition",
        "_ends_of(newer, queue, topic.topic_id, state.partition, job.offset)",
        "{}",
    ),
    "later letters are retired too": ("unretired", "letter.letter_offset >= max(ends)", "not max(ends)"),
}


@pytest.mark.parametrize("name", MUTANTS)
def test_each_mutant_of_rule_81_is_caught(name, monkeypatch):
    def run_tests():
        test_rule_81_a_reset_retires_the_letters_of_the_records_that_it_reopens(with_letters())
        test_rule_81_a_restore_retires_the_letters_that_are_newer_than_its_state()

    Edit(operations, *MUTANTS[name]).apply_with(monkeypatch)
    with pytest.raises(AssertionError):
        run_tests()


def test_a_copy_that_shares_its_id_with_the_original_is_caught(stand, monkeypatch):
    Edit(Queue, "own_source", "if is_used else", "if False else").apply_with(monkeypatch)
    with pytest.raises(AssertionError):
        test_a_topic_keeps_its_later_letters_when_its_backup_is_restored_beside_it(stand, is_forgotten=False)
