"""Reads a range of one partition for `penstock mirror check`, and goes on when the partition's leader changes.

A check compares two *sides*: a partition of the mirror's source, and its copy. Each side has a cursor of its own.
"""

import asyncio
from collections import deque
from collections.abc import Sequence
from typing import NamedTuple

from penstock.internal.v1.data_pb2 import StoredBatch
from penstock.mirror.check.records import ComparedRecord, records_of
from penstock.mirror.source import MirrorSource, SourceBounds, SourceFaultKind, SourcePosition, SourceRead
from penstock.protocol.batch import InvalidBatchError

PATIENCE_S = 30.0
"""How long a side may return no data before it counts as unreadable."""
RETRY_S = 0.1
FETCH_WAIT_MS = 500


class UnreadableLogError(Exception):
    """A side cannot be read. Its message names the side."""


class CheckedLog(NamedTuple):
    """One of the two logs that are compared: the source's partition, or its copy."""

    name: str
    """The side's name in messages."""
    cluster: MirrorSource
    position: SourcePosition
    """The log's position at offset 0."""
    fetch_bytes: int


async def bounds_of(logs: Sequence[CheckedLog]) -> list[SourceBounds | str]:
    """Return the present bounds of logs of one cluster, or why they are not known."""
    loop = asyncio.get_running_loop()
    deadline = loop.time() + PATIENCE_S
    reads: dict[SourcePosition, SourceRead] = {}
    waiting = list(dict.fromkeys(log.position for log in logs))
    while waiting:
        reads |= {read.position: read for read in await logs[0].cluster.inspect(waiting)}
        waiting = [
            position for position in waiting if reads[position].bounds is None and _is_retriable(reads[position])
        ]
        if not waiting or loop.time() >= deadline:
            break
        await asyncio.sleep(RETRY_S)
    return [reads[log.position].bounds or _problem(log, reads[log.position]) for log in logs]


def _is_retriable(read: SourceRead) -> bool:
    return read.fault is None or read.fault.kind is SourceFaultKind.UNAVAILABLE


def _problem(log: CheckedLog, read: SourceRead) -> str:
    why = read.fault.message if read.fault else f"nothing came within {PATIENCE_S:g} s"
    return f"{log.name} cannot be read at offset {read.position.offset}: {why}"


class LogCursor:
    """A position in a log, and what was fetched beyond it. Methods raise UnreadableLogError."""

    def __init__(self, log: CheckedLog, start: int, end: int) -> None:
        self.start = start
        """Records below this offset are skipped. It rises with `skip_to`, and when retention has passed the cursor."""
        self.end = end
        self.records: deque[ComparedRecord] = deque()
        self.batches: deque[StoredBatch] = deque()
        """The fetched batches that come after `records`."""
        self._log = log
        self._position = log.position._replace(offset=start)

    @property
    def is_empty(self) -> bool:
        """Whether nothing is buffered and the end is not reached, so that `fill` must be called."""
        return not self.records and not self.batches and self._position.offset < self.end

    @property
    def offset(self) -> int:
        """After `fill`, a lower bound for the offsets of the remaining records. It is at most the end."""
        if self.records:
            return self.records[0].offset
        return min(self.end, self.batches[0].base_offset) if self.batches else self.end

    async def fill(self) -> None:
        """Fetch, unless something is left or the end is reached."""
        loop, log = asyncio.get_running_loop(), self._log
        deadline = loop.time() + PATIENCE_S
        while self.is_empty:
            read = await self._fetch()
            if read.batches:
                self.batches += read.batches
                last = read.batches[-1]
                epoch = last.leader_epoch if last.leader_epoch >= 0 else None
                self._position = self._position._replace(offset=last.last_offset + 1, leader_epoch=epoch)
            elif read.fault and read.fault.kind is SourceFaultKind.BELOW_START and self._skip_deleted(read.bounds):
                deadline = loop.time() + PATIENCE_S
            elif not _is_retriable(read) or loop.time() >= deadline:
                raise UnreadableLogError(_problem(log, read))
            await asyncio.sleep(0 if read.batches else RETRY_S)

    def decode(self) -> None:
        """Turn the first batch into records."""
        batch = self.batches.popleft()
        try:
            self.records += (record for record in records_of(batch) if self.start <= record.offset < self.end)
        except InvalidBatchError as error:
            text = f"{self._log.name} has a batch at offset {batch.base_offset} that cannot be read: {error}"
            raise UnreadableLogError(text) from error

    def skip_to(self, offset: int) -> None:
        """Leave out what lies below an offset."""
        self.start = max(self.start, offset)
        while self.records and self.records[0].offset < offset:
            self.records.popleft()
        while self.batches and self.batches[0].last_offset < offset:
            self.batches.popleft()
        if offset > self._position.offset:
            self._position = self._log.position._replace(offset=offset)

    async def peek(self) -> ComparedRecord | None:
        """Return the next record without taking it, or None at the end."""
        while not self.records:
            await self.fill()
            if self.offset >= self.end:
                return None
            self.decode()
        return self.records[0]

    async def take(self) -> list[ComparedRecord]:
        """Return the next few records, or an empty list at the end."""
        await self.peek()
        records, self.records = list(self.records), deque()
        return records

    def _skip_deleted(self, bounds: SourceBounds | None) -> bool:
        """Skip to the log's start if retention has moved it above the position. Return whether it has."""
        if bounds is None or bounds.start <= self._position.offset:
            return False
        self.skip_to(bounds.start)
        return True

    async def _fetch(self) -> SourceRead:
        cluster, position = self._log.cluster, self._position
        leader = cluster.leader_of(position.partition)
        if leader is None:  # `inspect` returns the fault that says why
            return (await cluster.inspect([position]))[0]
        reads = await cluster.fetch(leader, [position], self._log.fetch_bytes, FETCH_WAIT_MS)
        return reads[0] if reads else SourceRead(position)
