"""Compares one partition of a mirror's source with its copy, for `penstock mirror check`.

Both logs are walked together. Two records at one offset must be equal. A record that only one side has is a difference,
unless compaction may have removed it from the other one: then the last values of its key decide.

Compaction goes on meanwhile. So a key counts as different only if neither side has a record of it beyond the compared
end, and if the differing record is still there when it is read again. Otherwise a tombstone may have deleted the key,
and been compacted away itself before the walk reached it (rule 68 of docs/internals/replication-rules.md).
"""

import asyncio
import sqlite3
from collections.abc import Callable
from contextlib import closing, suppress

from penstock.client.tasks import cancelled_afterwards, end_tasks
from penstock.mirror.check.cursor import CheckedLog, LogCursor, UnreadableLogError, bounds_of
from penstock.mirror.check.last_values import ABSENT, COPY, SOURCE, LastValueTable
from penstock.mirror.check.records import (
    ComparedRecord,
    are_identical,
    difference,
    key_text,
    payload_of,
    records_of,
)
from penstock.mirror.check.results import PartitionCheck
from penstock.mirror.source import SourceBounds
from penstock.protocol.batch import InvalidBatchError
from penstock.protocol.payload import check_payload

TAIL_ROUNDS = 5
"""How many more times the records beyond the compared end are read while the logs grow. A key may get a newer record
during a round."""
_ONLY_ON_SIDE = ("the source has a record, and the copy has none", "the copy has a record, and the source has none")


class PartitionComparison:
    """The comparison of a partition with its copy. It fills in `result`."""

    def __init__(
        self,
        result: PartitionCheck,
        logs: tuple[CheckedLog, CheckedLog],
        bounds: tuple[SourceBounds, SourceBounds],
        memory_bytes: int,
    ) -> None:
        """In `logs` and `bounds` the source comes first. The copy's bounds were fetched before the source's."""
        self.result = result
        self._logs = logs
        self._bounds = source, copy = bounds
        result.end = min(source.stable_end, copy.stable_end)
        result.start = min(max(source.start, copy.start), result.end)
        self._keys = LastValueTable(memory_bytes)
        self._floor = result.start
        """Retention has removed the records below this offset from a side."""
        self._last_equal = -1
        """The last offset at which both sides were found equal."""
        self._first_walk_difference: int | None = None
        """The first offset at which the walk has found a difference. Those of keys are found later."""

    async def run(self, on_offset: Callable[[int], None]) -> None:
        """Compare. `on_offset` is told how far the walk has come."""
        result = self.result
        self._compare_bounds()
        try:
            with closing(self._keys):
                await self._walk(on_offset)
                self._first_walk_difference = result.differences[0].offset if result.differences else None
                if self._keys.has_differences():
                    await self._forget_keys_beyond_end()
                    await self._confirm_keys(SOURCE)
                    await self._confirm_keys(COPY)
            if result.pair.is_promoted:
                await self._judge_promoted()
        except UnreadableLogError as error:
            result.problem = str(error)
        except sqlite3.Error as error:
            result.problem = f"its keys cannot be kept in a temporary file ({error}): set TMPDIR to a folder with room"

    def _compare_bounds(self) -> None:
        result, (source, copy) = self.result, self._bounds
        if result.pair.is_promoted:
            return
        result.behind_offsets = max(0, source.high_watermark - max(copy.stable_end, source.start))
        if copy.start > source.start:
            result.add(source.start, f"the source's log begins here, but the copy only at offset {copy.start}")
        if copy.stable_end > source.high_watermark:
            result.add(source.high_watermark, f"the source's log ends here, but the copy at offset {copy.stable_end}")

    # ---- the walk

    async def _walk(self, on_offset: Callable[[int], None]) -> None:
        source, copy = (LogCursor(log, self.result.start, self.result.end) for log in self._logs)
        while True:
            while source.is_empty or copy.is_empty:
                await _fill_both(source, copy)
                self._floor = max(source.start, copy.start)
                source.skip_to(self._floor)
                copy.skip_to(self._floor)
                on_offset(max(self._floor, min(source.offset, copy.offset)))
            offset = min(source.offset, copy.offset)
            if offset >= self.result.end:
                return
            if not self._pass_identical(source, copy):
                self._step(offset, source, copy)

    def _pass_identical(self, source: LogCursor, copy: LogCursor) -> bool:
        """Skip the next batches if they have the same bytes on both sides, and lie within the range."""
        if source.records or copy.records or not source.batches or not copy.batches:
            return False
        batch = source.batches[0]
        if batch.base_offset < source.start or batch.last_offset >= source.end:
            return False
        if not are_identical(batch, copy.batches[0]):
            return False
        source.batches.popleft()
        copy.batches.popleft()
        if count := check_payload(payload_of(batch)).record_count:
            self.result.equal_records += count
            self._last_equal = batch.last_offset
        if self.result.pair.is_compacted:
            with suppress(InvalidBatchError):  # compaction cannot read it either
                for record in records_of(batch):
                    self._note(record, SOURCE, COPY)
        return True

    def _step(self, offset: int, source: LogCursor, copy: LogCursor) -> None:
        """Deal with the lowest offset that either side may have."""
        at_offset = {side: cursor for side, cursor in ((SOURCE, source), (COPY, copy)) if cursor.offset == offset}
        if undecoded := [cursor for cursor in at_offset.values() if not cursor.records]:
            for cursor in undecoded:
                cursor.decode()
            return
        records = {side: cursor.records.popleft() for side, cursor in at_offset.items()}
        if len(records) == 1:
            ((side, record),) = records.items()
            if not self._note(record, side):
                self.result.add(offset, _ONLY_ON_SIDE[side])
        elif records[SOURCE] == records[COPY]:
            self.result.equal_records += 1
            self._last_equal = offset
            self._note(records[SOURCE], SOURCE, COPY)
        else:
            self.result.add(offset, difference(records[SOURCE], records[COPY]))
            self._forget(records[SOURCE])  # the difference counts once
            self._forget(records[COPY])

    def _note(self, record: ComparedRecord, *sides: int) -> bool:
        """Note a record as the last one of its key. Return False if compaction does not apply to it."""
        if record.key is None or not self.result.pair.is_compacted:
            return False
        self._keys.note(record.key, ABSENT if record.value is None else record.offset, *sides)
        return True

    def _forget(self, record: ComparedRecord) -> None:
        if record.key is not None and self.result.pair.is_compacted:
            self._keys.forget(record.key)

    # ---- keys whose last values differ

    async def _forget_keys_beyond_end(self) -> None:
        read_to = [self.result.end, self.result.end]
        for _ in range(TAIL_ROUNDS):
            before = read_to.copy()
            for side, log in enumerate(self._logs):
                bounds = await _present_bounds(log)
                cursor = LogCursor(log, read_to[side], bounds.stable_end)
                while records := await cursor.take():
                    for record in records:
                        self._forget(record)
                # The cursor's start has risen if retention overtook it while it read.
                self._floor = max(self._floor, bounds.start, cursor.start if cursor.start > read_to[side] else 0)
                read_to[side] = max(read_to[side], bounds.stable_end)
            if read_to == before or not self._keys.has_differences():
                return
        for log, offset in zip(self._logs, read_to, strict=True):  # rule 110
            if (await _present_bounds(log)).compaction.has_overtaken(offset):
                raise UnreadableLogError(f"{log.name} is compacted faster than its keys can be compared: check again")

    async def _confirm_keys(self, side: int) -> None:
        """Report each key whose last value is newer on `side`, if that record is still there."""
        cursor = LogCursor(self._logs[side], self._floor, self.result.end)
        for offset, other_offset in self._keys.newer_on(side):
            cursor.skip_to(offset)
            if offset >= cursor.start and (record := await cursor.peek()) is not None and record.offset == offset:
                self.result.add(offset, _key_difference(side, record, other_offset))

    # ---- after a promotion

    async def _judge_promoted(self) -> None:
        """For a copy that was made writable: find where the logs diverge, and count what only the source has."""
        result, (source, copy) = self.result, self._bounds
        if result.differences and self._last_equal < result.differences[0].offset == self._first_walk_difference:
            result.diverged_at = self._first_walk_difference
        cursor = LogCursor(self._logs[SOURCE], max(source.start, copy.high_watermark), source.stable_end)
        while records := await cursor.take():
            result.late_records += len(records)
        result.late_records += max(0, source.high_watermark - max(source.stable_end, copy.high_watermark))


async def _present_bounds(log: CheckedLog) -> SourceBounds:
    (bounds,) = await bounds_of([log])
    if isinstance(bounds, str):
        raise UnreadableLogError(bounds)
    return bounds


async def _fill_both(one: LogCursor, other: LogCursor) -> None:
    task = asyncio.create_task(other.fill())
    try:
        await one.fill()
        await task
    finally:
        with cancelled_afterwards():
            await end_tasks([task])


def _key_difference(side: int, record: ComparedRecord, other_offset: int) -> str:
    key = f"key {key_text(record.key)}"
    if other_offset != ABSENT:
        newer_side, older_side = ("at the source", "here") if side == SOURCE else ("here", "at the source")
        return f"{key} has this value {newer_side}, but an older one, of offset {other_offset}, {older_side}"
    if side == SOURCE:
        return f"{key} has a value at the source, but none here"
    return f"{key} has a value here, but none at the source: its tombstone may have been missed"
