"""Calls that lease nothing, and wait until there are jobs."""

import pytest

from penstock.node.coordinators.queue.messages import WorkerRequest, decode_request, encode_request
from penstock.node.coordinators.queue.operations import describe
from penstock.node.coordinators.queue.queue import IDLE_MS, WAKE_MS
from tests.node.coordinators.queue.stand import MAILS, QUEUE, QUEUE_ID, WALL_MS, Stand, offsets_of

WATCH = WorkerRequest(QUEUE, QUEUE_ID, "ada", (), (MAILS,), wait_ms=30_000, is_watch=True)


def watched(stand, count):
    """Begin so many watches. Return a function that counts those which have ended."""
    answers = [stand.submit(WATCH._replace(worker=f"worker {number}")) for number in range(count)]
    stand.run()
    return lambda: sum(map(len, answers))


@pytest.mark.parametrize("cache_bytes", [0, 1 << 27])
def test_a_job_ends_one_watch_and_is_not_leased(cache_bytes):
    stand = Stand(0, cache_bytes=cache_bytes)
    ended = watched(stand, 50)
    stand.wait(2 * IDLE_MS)
    for offset in range(3):
        stand.end += 1
        stand.run()
        assert (ended(), len(stand.partition.leased)) == (offset + 1, offset)
        assert offsets_of(stand.take()) == [offset]
        stand.wait(WAKE_MS)
        assert ended() == offset + 1


def test_a_job_that_nobody_takes_ends_twice_as_many_watches_each_time():
    stand = Stand(1)
    ended = watched(stand, 50)
    for count in (1, 2, 4, 8, 16, 32):
        assert (ended(), stand.core.next_step_ms()) == (count, stand.now_ms + WAKE_MS)
        stand.wait(WAKE_MS)
    assert ended() == 50


def test_each_job_ends_a_watch():
    assert watched(Stand(7), 50)() == 7


def test_a_delayed_job_ends_a_watch_when_it_is_due():
    stand = Stand(1)
    stand.due_of = lambda _: WALL_MS + 20_000
    assert not stand.take().jobs
    ended = watched(stand, 1)
    stand.wait(10_000)
    assert not ended()
    stand.wait(10_000)
    assert ended()


def test_a_watch_without_jobs_ends_after_its_wait():
    stand = Stand(0)
    ended = watched(stand, 2)
    stand.wait(WATCH.wait_ms - 1)
    assert not ended()
    stand.wait(1)
    assert (ended(), stand.queue.waiting_calls()) == (2, [])


def test_a_new_coordinator_says_that_it_may_not_know_all_workers():
    def knows_workers():
        return describe(stand.queue, stand.now_ms, WALL_MS, with_details=True).knows_workers

    stand = Stand(0)
    assert knows_workers()
    stand.replace_coordinator()
    stand.wait(IDLE_MS - 1)
    assert not knows_workers()
    stand.wait(1)
    assert knows_workers()


def test_a_watch_passes_between_nodes():
    assert decode_request(encode_request(WATCH)).is_watch
