"""Finds the offsets of a leader's log that hold nothing for readers of committed records: markers and aborted records.

Both searches read only the heads of batches on the node's disks, in short steps, and have a limit. What they have not
seen, because of that limit, a tier or a damaged block, counts as records. So neither ever passes a record.
"""

import contextlib

from penstock.node.partitions import Partition
from penstock.node.process.clock import loop_s
from penstock.node.process.threads import Work, in_thread
from penstock.storage import StorageError

STEP_BATCHES = 1_000
"""The most batches that one step reads."""
MAX_STEPS = 1_000
"""The most steps of one search."""
LISTED_BATCHES = 100_000
"""The most batches that one request has searched for its lists, in all of its partitions together."""


async def records_end(partition: Partition, stable_offset: int, deadline: float) -> int:
    """Return where the hidden offsets directly below the last stable offset begin. The deadline is of `loop_s`."""
    end, width = stable_offset, 1
    last = partition.shell.tail.read(end - 1, end, 1)
    if last and not last[0].header.transactional:
        return end
    for _ in range(MAX_STEPS):
        start = max(partition.local_start, partition.log_start_offset, end - width)
        if start >= end or loop_s() >= deadline:
            break
        hidden, _ = await _step(partition, start, end, width)
        if not hidden or hidden[-1].stop < end:
            break
        end, width = max(partition.log_start_offset, hidden[-1].start), min(2 * width, STEP_BATCHES)
    return min(end, stable_offset)


async def hidden_among(partition: Partition, offsets: range, batches: int, deadline: float) -> tuple[list[range], int]:
    """Return the hidden ranges in the first `batches` of these decided offsets, and where the search has ended."""
    found: list[range] = []
    start = max(offsets.start, partition.local_start)
    while batches > 0 and start < offsets.stop and loop_s() < deadline:
        hidden, reached = await _step(partition, start, offsets.stop, min(batches, STEP_BATCHES))
        if reached <= start:
            break
        found += hidden
        start, batches = reached, batches - STEP_BATCHES
    return found, min(start, offsets.stop)


async def _step(partition: Partition, start: int, end: int, batches: int) -> tuple[list[range], int]:
    if (log := partition.shell.log) is not None:
        with contextlib.suppress(StorageError):  # the store reports its damage, and the end of the log is still known
            return await in_thread(Work.SEARCH, log.hidden, start, end, batches, key=partition.key)
    return [], start
