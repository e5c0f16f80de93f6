"""The size of a queue's state and of its log, and the pages of a backup."""

from dataclasses import replace
from functools import partial
from itertools import islice

import pytest

from penstock.node.coordinators.queue import core, operations
from penstock.node.coordinators.queue.messages import AGAIN, DONE, EXTEND, GIVE_UP, OK, Settlement, WorkerRequest
from penstock.node.coordinators.queue.operations import JobPosition, StatePosition
from penstock.protocol.errors import PenstockError
from penstock.protocol.limits import MAX_REASON_BYTES
from penstock.v1.queue_service_pb2 import ListLeasesRequest
from tests.node.coordinators.queue.stand import DEAD, MAILS, QUEUE, QUEUE_ID, Stand, offsets_of


@pytest.mark.parametrize(
    ("jobs", "restate_bytes"),
    [(20_000, 30_000), pytest.param(1_000_000, core.RESTATE_BYTES, marks=pytest.mark.nightly)],
)
def test_rule_55_one_stuck_job_keeps_one_entry_and_a_short_log(monkeypatch, jobs, restate_bytes):
    monkeypatch.setattr(core, "RESTATE_BYTES", restate_bytes)
    stand = Stand(1 + jobs)
    stuck = stand.take(1)
    while (taken := stand.take()).jobs:
        stand.settle(taken)
        assert list(stand.partition.entries) == [0]
        assert sum(map(len, stand.log)) < restate_bytes + 30_000
        assert stand.core.context.cached_bytes < 1 << 20
        assert len(stand.core.context.leases._times) < 2_000
    assert stand.log_start_offset > 0
    stand.replace_coordinator()
    assert (stand.partition.cursor, list(stand.partition.entries)) == (1 + jobs, [0])
    assert stand.settle(stuck, EXTEND) == [OK]


def test_rule_55_a_state_with_long_reasons_is_not_written_again_without_end(monkeypatch):
    monkeypatch.setattr(core, "RESTATE_BYTES", 50_000)
    stand = Stand(100, dead_letter_topic="dead")
    taken = stand.take()
    said = [Settlement(MAILS, 0, n, taken.lease, GIVE_UP, 0, str(n).ljust(MAX_REASON_BYTES)) for n in range(100)]
    stand.call(WorkerRequest(QUEUE, QUEUE_ID, "ada", said))
    stand.wait(250)
    end = stand.log_start_offset + len(stand.log)
    stand.wait(250)
    assert stand.log_start_offset + len(stand.log) == end
    stand.replace_coordinator()
    assert stand.partition.dying == 100


@pytest.mark.parametrize("lost", [slice(0, 2), slice(-4, -2), slice(-2, None), slice(0, -1)])
def test_rule_77_no_job_is_forgotten_with_records_that_were_given_up(lost):
    stand = Stand(40)
    stand.settle(stand.take(10))
    stand.settle(stand.take(20), AGAIN, delay_ms=20_000)
    stand.settle(stand.take(10))
    stand.log[lost] = [b""] * len(stand.log[lost])
    stand.replace_coordinator()
    stand.wait(20_000)
    taken = stand.take()
    assert set(range(10, 30)) <= set(offsets_of(taken))
    assert lost.start == 0 or 0 not in offsets_of(taken)
    stand.settle(taken)
    stand.replace_coordinator()
    assert not stand.take().jobs


def test_rule_77_a_lost_piece_of_a_restatement_forgets_no_job(monkeypatch):
    monkeypatch.setattr(core, "RESTATED_ENTRIES", 5)
    stand = Stand(30)
    stand.settle(stand.take(20), AGAIN, delay_ms=20_000)
    stand.core.must_restate = True
    stand.wait(1)
    stand.settle(stand.take(10))
    stand.log[:2] = [stand.log[-1], b""]  # as if a worker's step had come before the pieces with the oldest jobs
    stand.replace_coordinator()
    stand.wait(20_000)
    assert set(range(20)) <= set(offsets_of(stand.take()))


def test_rule_77_a_gap_that_a_successor_finds_repeats_no_later_job():
    stand = Stand(10)
    stand.settle(stand.take())
    stand.log[-1] = b""
    stand.replace_coordinator()
    stand.settle(stand.take())
    stand.alter_topic(MAILS, partitions=2)
    stand.wait(1_000)
    taken = stand.take()
    assert len(taken.jobs) == 10
    done = [Settlement(MAILS, job.partition, job.offset, taken.lease, DONE) for job in taken.jobs]
    stand.call(WorkerRequest(QUEUE, QUEUE_ID, "ada", done))
    stand.replace_coordinator()
    assert not stand.take().jobs


def test_rule_77_a_coordinator_that_still_knows_all_repeats_no_job():
    stand = Stand(30)
    stand.settle(stand.take(30))
    stand.log[1], stand.core.must_restate = b"", True
    stand.wait(1)
    stand.replace_coordinator()
    assert not stand.take().jobs


# ---- pages


def pages_of(stand, between=lambda: None):
    pages, position = [], StatePosition()
    while position is not None:
        page, position = operations.read_state(stand.queue, position)
        pages.append(page)
        between()
    return pages


def restored(pages, **settings):
    stand = Stand(20, **settings)
    for page in pages:
        for _ in range(2):  # as after an unknown outcome
            stand.operate(partial(operations.restore_state, page, {}))
    stand.replace_coordinator()
    return stand


@pytest.mark.parametrize("page_jobs", [1, 2, 3, 7, 100])
def test_the_pages_of_a_state_restore_it_without_its_leases(monkeypatch, page_jobs):
    monkeypatch.setattr(operations, "STATE_PAGE_JOBS", page_jobs)
    stand = Stand(20, dead_letter_topic="dead")
    taken = stand.take(10)
    stand.settle(taken, DONE, [0, 4, 9])
    stand.settle(taken, AGAIN, [1, 2])
    stand.settle(taken, AGAIN, [3], delay_ms=60_000)
    stand.settle(taken, GIVE_UP, [5], reason="no such address")
    pages = pages_of(stand)
    assert len(pages) == -(-7 // page_jobs)
    other = restored(pages, dead_letter_topic="dead")
    assert [(job.offset, job.reason) for job in other.letter_batches[-1].jobs] == [(5, "no such address")]
    jobs = {job.offset: job.deliveries for _ in range(2) for job in other.take().jobs}
    assert jobs == {1: 2, 2: 2} | dict.fromkeys((6, 7, 8, *range(10, 20)), 1)
    other.wait(10_000)
    assert other.partition.delayed == 1


def test_jobs_that_are_taken_between_two_pages_are_not_lost(monkeypatch):
    monkeypatch.setattr(operations, "STATE_PAGE_JOBS", 2)
    stand = Stand(20)
    stand.take(5)
    other = restored(pages_of(stand, lambda: stand.take(3)))
    assert sorted(offsets_of(other.take()) + offsets_of(other.take())) == list(range(20))


def test_pages_out_of_order_are_refused(monkeypatch):
    monkeypatch.setattr(operations, "STATE_PAGE_JOBS", 2)
    stand = Stand(20)
    stand.take(5)
    with pytest.raises(PenstockError, match="not in order"):
        restored(pages_of(stand)[1:])


def test_a_retry_that_its_deleted_topic_has_overtaken_leaves_the_state_readable():
    stand = Stand(1)
    stand.image = replace(stand.image, topics={MAILS: stand.image.topics[MAILS]}, topic_ids={"mails": MAILS})
    stand.operate(partial(operations.retry, operations.RetryPiece((DEAD, 0), 0, [], 5, 10)))
    assert not pages_of(stand)[0].retried


def test_leases_are_listed_page_by_page():
    stand = Stand(7)
    stand.take(4)
    stand.take(3, worker="bob")
    for worker, expected in (("", range(7)), ("bob", range(4, 7))):
        listed, after = [], JobPosition("", 0, -1)
        request = ListLeasesRequest(worker=worker)
        while page := list(islice(operations.leases(stand.queue, request, after, stand.now_ms), 2)):
            listed += [lease.offset for lease in page]
            after = JobPosition("mails", 0, listed[-1])
        assert listed == list(expected)


def test_the_open_jobs_are_sorted_once_for_all_pages(monkeypatch):
    stand, sizes = Stand(100), []
    stand.take()
    monkeypatch.setattr(operations, "STATE_PAGE_JOBS", 10)
    monkeypatch.setattr(operations, "sorted", lambda items: sizes.append(len(items)) or sorted(items), raising=False)
    assert [job.offset for page in pages_of(stand) for job in page.partitions[0].jobs] == list(range(100))
    for after in range(-1, 99, 10):
        found = operations.leases(stand.queue, ListLeasesRequest(), JobPosition("mails", 0, after), stand.now_ms)
        assert [job.offset for job in islice(found, 11)][:10] == list(range(after + 1, after + 11))
    assert [size for size in sizes if size > 1] == [100, 100]
    assert stand.queue.listing == (None, [])


def test_a_listing_that_was_left_does_not_hide_newer_jobs_from_the_next(monkeypatch):
    monkeypatch.setattr(operations, "STATE_PAGE_JOBS", 2)
    stand = Stand(20)
    stand.take(5)
    operations.read_state(stand.queue, StatePosition())
    stand.take(5)
    assert [job.offset for page in pages_of(stand) for job in page.partitions[0].jobs] == list(range(10))


@pytest.mark.parametrize("stored_floor", [5, 8], ids=["as it is read", "as earlier versions have stored it"])
def test_a_backup_can_be_restored_although_the_queue_was_purged_between_its_pages(monkeypatch, stored_floor):
    monkeypatch.setattr(operations, "STATE_PAGE_JOBS", 3)
    stand, restored = Stand(8), Stand(8)
    stand.take(5)
    first, position = operations.read_state(stand.queue, operations.StatePosition())
    stand.operate(lambda _: stand.partition.purge(8))
    second, _ = operations.read_state(stand.queue, position)
    assert (second.partitions[0].cursor, second.partitions[0].floor) == (5, 5)
    second.partitions[0].floor = stored_floor
    for page in (first, second):
        restored.operate(partial(operations.restore_state, page, {}))
    assert sorted(restored.partition.entries) == [0, 1, 2, 3, 4]
