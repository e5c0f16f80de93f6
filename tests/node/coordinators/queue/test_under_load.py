"""What holds when steps are late or refused, and when the cache is small."""

from penstock.node.coordinators.queue import core, reads
from penstock.node.coordinators.queue.contents import JobContent
from penstock.node.coordinators.queue.messages import DONE, OK, WorkerRequest
from penstock.node.coordinators.queue.reads import ReadKind
from tests.node.coordinators.queue.stand import QUEUE, QUEUE_ID, Stand, offsets_of, settlements

LEASE_MS = 30_000


def test_settlements_that_came_in_time_count_although_their_steps_are_late(monkeypatch):
    monkeypatch.setattr(core, "STEP_CHANGES", 1)
    stand = Stand(3)
    taken = stand.take()
    requests = [WorkerRequest(QUEUE, QUEUE_ID, "ada", settlements(taken, DONE, [offset])) for offset in range(3)]
    answers = [stand.submit(request) for request in requests]
    stand.wait(2 * LEASE_MS)
    assert [answer.results for (answer,) in answers] == [[OK]] * 3


def test_leases_begin_anew_after_nobody_could_settle():
    stand = Stand(2)
    taken = stand.take()
    stand.now_ms += 2 * LEASE_MS
    stand.core.restart_leases()
    stand.core.on_committed(stand.now_ms)
    stand.wait(LEASE_MS)
    assert stand.settle(taken, offsets=[0]) == [OK]
    stand.wait(200)
    assert offsets_of(stand.take()) == [1]


def test_a_read_is_cut_to_the_cache_and_no_job_is_skipped():
    class Large(Stand):
        def _content(self, offset):
            return JobContent(offset, 0, None, b"", (), 0, 50_000, 0)

    stand, offsets = Large(100, cache_bytes=200_000), []
    while len(offsets) < 100:
        taken = stand.take(2)
        offsets += offsets_of(taken)
        assert stand.core.context.cached_bytes <= 200_000 + reads.TAIL_BYTES
        stand.settle(taken)
    assert offsets == list(range(100))


def test_a_coordinator_with_many_partitions_watches_each_less_often():
    stand = Stand(0)
    stand.core.context.partitions += 999
    watches = []
    for _ in range(100):
        stand.end += 1
        stand.now_ms += 200
        stand.core.tick()
        watches += [read for read in stand.step().reads if read.kind is ReadKind.WATCH]
        stand.run()
    assert len(watches) == 2
