"""Wire forms against the generated classes; the tail, the waiters and the producers in memory."""

import pytest

from penstock.internal.v1 import replication_pb2 as pb
from penstock.node.partitions import producer_state
from penstock.node.partitions.producer_state import ProducerStateManager
from penstock.node.partitions.replication.tail import BATCH_OVERHEAD_BYTES, LogTailCache, TailCacheBudget
from penstock.node.partitions.replication.wire import (
    ReplicateResponseFields,
    batches_of,
    read_response,
    seed_message,
    seed_of,
    size_of,
    write_response,
)
from penstock.node.partitions.requests import OffsetWaitQueue
from penstock.protocol.batch import NewRecord, ProducerStamp, build, header_of
from penstock.storage import EpochStart, LogBatch, ReplicaSeed
from penstock.storage.producers import ACCEPT, DuplicateBatch, ProducerBatch, ProducerState
from penstock.v1 import record_pb2


def batch(base: int, size: int = 10, producer: int = 7, sequence: int | None = None) -> LogBatch:
    stamp = ProducerStamp(producer, 0, base if sequence is None else sequence)
    message = build([NewRecord(b"k", b"v" * size, 1)], record_pb2.COMPRESSION_NONE, stamp)
    return LogBatch(base, base, 4, 99, header_of(message), message.SerializeToString())


@pytest.mark.parametrize("size", [0, 1, 100, 127, 128, 20_000, 3_000_000])
def test_batches_and_progress_come_through_whole(size: int) -> None:
    batches = (batch(0, size), batch(1, size, producer=-5))
    data = write_response(ReplicateResponseFields([(300, True, batches)], [(9, 1, 2, 3, 4, 0)]))
    response = pb.ReplicateResponse.FromString(data)
    (append,), (progress,) = response.appends, response.progress
    assert (append.slot, append.cold) == (300, True)
    assert [(stored.base_offset, stored.leader_epoch, stored.append_time_ms) for stored in append.batches] == [
        (0, 4, 99),
        (1, 4, 99),
    ]
    assert progress == pb.PartitionProgress(
        slot=9, high_watermark=1, log_start_offset=2, passed_offset=3, announced_start=4, last_stable_offset=0
    )
    ((_, _, received),) = read_response(data)[0].appends
    assert batches_of(received) == (batches, [(0, 1, 4), (1, 2, 4)], size_of(batches))


def test_a_seed_comes_through_whole() -> None:
    state = ProducerState(3, (ProducerBatch(0, 4, 10, 14), ProducerBatch(5, 5, 15, 15)), 1234)
    seed = ReplicaSeed(20, (EpochStart(1, 0), EpochStart(4, 12)), ((7, state), (-9, state)))
    assert seed_of(seed_message(1, seed)) == seed


def test_the_tail_evicts_the_oldest_but_never_what_is_not_durable() -> None:
    payload = len(batch(0).payload)
    budget = TailCacheBudget(3 * (payload + BATCH_OVERHEAD_BYTES))
    tail = LogTailCache(budget, 0)
    for base in range(5):
        tail.add_batch(batch(base))
    assert tail.start_offset == 0
    tail.durable_end = 5
    tail.add_batch(batch(5))
    assert (tail.start_offset, tail.end_offset) == (3, 6)
    assert tail.read(2, 6, 1000) is None
    assert [found.base_offset for found in tail.read(4, 6, 1000) or ()] == [4, 5]
    assert [found.base_offset for found in tail.read(3, 6, 1) or ()] == [3]
    assert [found.base_offset for found in tail.read(3, 5, 1000) or ()] == [3, 4]
    tail.truncate(4)
    assert (tail.start_offset, tail.end_offset) == (3, 4)
    tail.reset(9)
    assert tail.read(9, 10, 1000) is None
    other = LogTailCache(budget, 0)
    for base in range(3):
        other.add_batch(batch(base))
    assert other.start_offset == 0


def test_waiters_leave_in_order_by_offset_deadline_or_end() -> None:
    waiters: OffsetWaitQueue[str] = OffsetWaitQueue()
    waiters.add_waiter(3, 100, "a")
    waiters.add_waiter(2, 50, "duplicate")
    waiters.add_waiter(5, 200, "b")
    assert waiters.reached(2) == []
    assert waiters.reached(3) == ["a", "duplicate"]
    waiters.add_waiter(6, 150, "c")
    assert waiters.expired(149) == []
    assert waiters.expired(150) == ["c"]
    waiters.add_waiter(9, 300, "d")
    assert waiters.drain(5) == (["b"], ["d"])
    assert len(waiters) == 0


def test_producers_in_memory_stand_in_front_of_the_log(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(producer_state, "PRODUCERS_IN_MEMORY", 2)
    loaded: list[int] = []

    def load(producer_id: int) -> ProducerState | None:
        loaded.append(producer_id)
        return None

    producers = ProducerStateManager(load)
    first = batch(0, sequence=0)
    assert producers.check(first.header) == ACCEPT
    producers.note(first, durable_end=0)
    assert producers.check(first.header) == DuplicateBatch(0, 0)
    for producer_id in (8, 9):
        producers.note(batch(producer_id, producer=producer_id, sequence=0), durable_end=0)
    assert producers.check(first.header) == DuplicateBatch(0, 0)  # not durable: kept above the bound
    producers.note(batch(20, producer=10, sequence=0), durable_end=20)
    assert loaded.count(8) == 1
    assert producers.check(batch(8, producer=8, sequence=0).header) == ACCEPT  # durable: asked of the log again
    assert loaded.count(8) == 2
    producers.clear()
    assert producers.check(first.header) == ACCEPT
