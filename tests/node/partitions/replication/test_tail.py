"""The newest batches of a partition in memory, and what compaction takes out of them."""

import tracemalloc

from penstock.node.partitions.replication.tail import LogTailCache, TailCacheBudget
from tests.storage.support import batch


def test_what_compaction_has_rewritten_is_read_from_the_store() -> None:
    tail = LogTailCache(TailCacheBudget(1 << 20), 0)
    for at in range(0, 12, 3):
        tail.add_batch(batch(at, [1, 2, 3]))
    tail.durable_end = 9
    tail.drop_below(7)
    assert tail.start_offset == 6
    assert tail.read(0, 12, 1 << 20) is None
    assert [held.base_offset for held in tail.read(6, 12, 1 << 20) or ()] == [6, 9]
    tail.drop_below(100)
    assert tail.start_offset == 9, "what is not durable yet stays"
    assert tail.end_offset == 12


def test_the_memory_of_a_batch_is_free_as_soon_as_it_is_evicted() -> None:
    freed: list[int] = []

    class Payload(bytes):
        def __del__(self) -> None:
            freed.append(len(self))

    tail = LogTailCache(TailCacheBudget(10_000), 0)
    for at in range(20):
        tail.add_batch(batch(at)._replace(payload=Payload(1_000)))
        tail.durable_end = at + 1
    assert freed == [1_000] * (20 - 7), "as many are left as fit into the budget"
    assert tail.start_offset == 13


def test_batches_that_compaction_has_taken_out_cost_no_more_memory_than_the_budget() -> None:
    limit_bytes = 100_000
    tail, written = LogTailCache(TailCacheBudget(limit_bytes), 0), batch(0)
    tracemalloc.start()
    try:
        for at in range(20_000):  # as in a cluster in which only groups commit their offsets
            tail.add_batch(written._replace(base_offset=at, last_offset=at))
            tail.durable_end = at + 1
            tail.drop_below(at)
        taken = tracemalloc.take_snapshot().filter_traces(
            [tracemalloc.Filter(inclusive=True, filename_pattern="*/tail.py")]
        )
    finally:
        tracemalloc.stop()
    assert sum(trace.size for trace in taken.traces) < limit_bytes
    assert tail.read(at, at + 1, 1), "the newest batch is still there"
