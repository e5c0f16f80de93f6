"""Searches a log for a record by timestamp or offset, in short steps, so that no LMDB transaction stays open long.

A step reads at most one block (a run of consecutive batches). The index lets it skip the blocks that are too early. But
its times include those of markers, and of aborted and trimmed records. So a block's heads (the metadata of its batches)
are read first, and its payloads only if a batch may have the record.
"""

from bisect import bisect_left
from collections.abc import Callable, Iterable, Iterator
from itertools import islice
from typing import NamedTuple

from penstock.protocol.batch import NO_TIMESTAMP, BatchHeader, InvalidBatchError
from penstock.protocol.payload import check_payload, times_of
from penstock.storage.blocks import BLOCK_BATCHES
from penstock.storage.layout import BatchHead, damaged
from penstock.storage.snapshots import LogBatchReader, LogSnapshot
from penstock.storage.types import APPEND_TIME, LogBatch, PartitionKey

STEP_BLOCKS = 1_000
"""The most rows of the index that one step walks."""


class SearchStep(NamedTuple):
    """A step in [start, end), for records at or after a time. Its methods also return where the next step begins."""

    start: int
    end: int
    timestamp_ms: int
    committed: bool  # records of aborted transactions do not count

    def first(self, snapshot: LogSnapshot) -> tuple[tuple[int, int] | None, int]:
        """Return offset and timestamp of the first record, if this step reaches it."""
        heads, reached = self._candidates(snapshot)
        for offset, timestamp in self._records(snapshot, heads):
            if timestamp >= self.timestamp_ms:
                return (offset, timestamp), reached
        return None, reached

    def latest(self, snapshot: LogSnapshot) -> tuple[int, int]:
        """Return the latest timestamp that this step meets, or -1. Decodes only a partly deleted first batch."""
        heads, reached = self._candidates(snapshot)
        times = [NO_TIMESTAMP]
        for base, head in heads.items():
            if base < snapshot.state.log_start_offset:
                times += (timestamp for _, timestamp in self._records(snapshot, {base: head}))
            elif head.timestamp_type == APPEND_TIME or _has_times(head.header):
                times.append(head.max_time_ms)
        return max(times), reached

    def _records(self, snapshot: LogSnapshot, heads: dict[int, BatchHead]) -> Iterator[tuple[int, int]]:
        start = max(self.start, snapshot.state.log_start_offset)
        for batch, _ in snapshot.batches.whole(min(heads), max(heads) + 1) if heads else ():
            if batch.base_offset in heads:
                yield from (each for each in records_of(snapshot.row.key, batch) if start <= each[0] < self.end)

    def _candidates(self, snapshot: LogSnapshot) -> tuple[dict[int, BatchHead], int]:
        """Return the next batches that may have such a record, by base offset."""
        state = snapshot.state
        start, end = max(self.start, state.log_start_offset), min(self.end, state.log_end_offset)
        if start >= end:
            return {}, self.end
        start, end = self._next_range(snapshot.batches, start, end)
        heads = list(islice(snapshot.batches.heads(start, end), BLOCK_BATCHES))
        candidates = {base: head for base, head in heads if self._may_have(snapshot, base, head)}
        return candidates, heads[-1][1].last_offset + 1 if heads else max(start, end)

    def _may_have(self, snapshot: LogSnapshot, base: int, head: BatchHead) -> bool:
        header = head.header
        if head.max_time_ms < self.timestamp_ms or header.control or not header.record_count:
            return False
        return not (self.committed and header.transactional and snapshot.is_aborted(header.producer_id, base))

    def _next_range(self, batches: LogBatchReader, start: int, end: int) -> tuple[int, int]:
        """Return the next block that is late enough, or else the memtable. Empty: the step has walked far enough."""

        def so_far_ms(offset: int) -> int:
            return next(batches.blocks(offset, offset + 1)).max_so_far_ms

        stored = range(start, min(end, batches.stored_end))
        if stored and so_far_ms(start) < self.timestamp_ms:
            start += bisect_left(stored, self.timestamp_ms, key=so_far_ms)
        for count, block in enumerate(batches.blocks(start, end), 1):
            if block.may_reach(self.timestamp_ms):
                return start, min(end, block.end)
            start = block.end
            if count == STEP_BLOCKS:
                return start, start
        return start, end


def hidden_ranges(
    start: int, batches: Iterable[tuple[range, BatchHeader]], is_aborted: Callable[[int, int], bool]
) -> tuple[list[range], int]:
    """Return the offsets of the markers and aborted batches, with neighbours joined, and the offset after the batches.

    `is_aborted` takes a producer id and a base offset.
    """
    ranges: list[range] = []
    reached = start
    for offsets, header in batches:
        if header.control or (header.transactional and is_aborted(header.producer_id, offsets.start)):
            first = ranges.pop().start if ranges and ranges[-1].stop == offsets.start else offsets.start
            ranges.append(range(first, offsets.stop))
        reached = offsets.stop
    return ranges, reached


def _has_times(header: BatchHeader) -> bool:
    """Whether the records have timestamps. Earlier versions stored batches that state only the first one."""
    return header.max_timestamp_ms != NO_TIMESTAMP or header.base_timestamp_ms != NO_TIMESTAMP


def records_of(key: PartitionKey, batch: LogBatch) -> Iterator[tuple[int, int]]:
    """Yield offset and timestamp of each record of a batch. Raises DamagedStoreError.

    A client may have sent records that cannot be read. Then each offset gets the batch's latest timestamp.
    """
    appended = batch.timestamp_type == APPEND_TIME
    try:
        check_payload(batch.payload)
    except InvalidBatchError as error:
        raise damaged(f"the batch at offset {batch.base_offset} of partition {key}: {error}") from error
    try:
        records = list(times_of(batch.payload))
    except InvalidBatchError:
        yield from ((offset, batch.max_time_ms) for offset in range(batch.base_offset, batch.last_offset + 1))
        return
    for offset_delta, timestamp in records:
        yield batch.base_offset + offset_delta, batch.append_time_ms if appended else timestamp
