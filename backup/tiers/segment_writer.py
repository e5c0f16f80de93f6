"""Writes the objects of one run to a location with tiers: segments, packs of small ones, and indexes.

Invariant: each object is read back before a catalog names it (rule 95 in docs/internals/replication-rules/tiers.md).
"""

import asyncio
from collections.abc import AsyncGenerator, Awaitable, Callable, Iterable
from contextlib import aclosing, suppress
from itertools import count

from penstock.backup.concurrency import for_each
from penstock.backup.errors import BackupError, DamagedObjectError, ObjectError
from penstock.backup.formats import backup_format
from penstock.backup.formats.backup_format import SegmentWithContent, name_of
from penstock.backup.formats.log_end import LogId
from penstock.backup.formats.tier_format import (
    INDEX_SUFFIX,
    IndexEntry,
    TierObjectName,
    TierSegmentBuilder,
    prefix_of,
    spare_of,
    with_table,
)
from penstock.backup.locations.index_tree import FANOUT, IndexWriter
from penstock.backup.locations.repository import PROBES_AT_ONCE, BackupRepository
from penstock.backup.locations.tier_listing import list_prefixes
from penstock.backup.plans import pack_plan
from penstock.internal.v1.data_pb2 import StoredBatch

FIRST_BYTES = 32
"""These bytes of a segment have the offsets of its first batch."""
type Write = Callable[[str, bytes], Awaitable[None]]


class SegmentWriter:
    """The writer of one run's objects. All methods raise BackupError."""

    def __init__(self, repository: BackupRepository, sequence: int, now_ms: int, write: Write) -> None:
        self.sequence = sequence
        self.now_ms = now_ms
        self._repository = repository
        self._write = write
        self._waiting: dict[bool, list[tuple[LogId, IndexEntry, bytes]]] = {False: [], True: []}
        """The segments of the next pack, by whether they are merged ones. A number stands in for their checksums."""
        self._waiting_bytes = {False: 0, True: 0}
        self._numbers = count()
        self._places: dict[bytes, tuple[bytes, int, int]] = {}
        """For each such number: the checksum and the size of the pack, and the segment's position."""
        self._packing = asyncio.Lock()
        self._left: dict[LogId, dict[tuple[int, bytes], str]] = {}
        """The segments that an interrupted run has written, by their sizes and their first bytes."""

    async def write_checked(self, path: str, content: bytes) -> None:
        """Write an object, and read it back (rule 95). A damaged one gets a new name next time, and is pruned."""
        await self._write(path, content)
        try:
            await self._repository.read(path)
        except DamagedObjectError as error:
            self._repository.renew_nonce()
            raise BackupError(f"the location does not return what was written: {error}") from error

    async def write_index(self, path: str, content: bytes) -> None:
        """Write an index or a catalog, and its second copy."""
        await self.write_checked(path, content)
        await self.write_checked(spare_of(path), content)

    def index_writer(self, log: LogId) -> IndexWriter:
        """Return a writer of a partition's index objects."""
        return IndexWriter(log, self.sequence, self._repository.nonce, self.write_index)

    async def write(
        self, log: LogId, batches: AsyncGenerator[StoredBatch], *, may_pack: bool, merged_ms: int | None = None
    ) -> list[IndexEntry]:
        """Write batches as segments, and return their entries. With `may_pack`, a few go into a pack.

        `merged_ms` is when the first of them was saved, if they come from packs.
        """
        builder, small, entries = TierSegmentBuilder(), list[SegmentWithContent](), list[IndexEntry]()

        async def take(finished: SegmentWithContent | None, *, is_last: bool) -> None:
            small.extend([finished] if finished is not None else ())
            is_large = sum(one.segment.size for one in small) >= backup_format.MIN_SEGMENT_BYTES or len(small) > FANOUT
            if not may_pack or entries or is_large:
                entries.extend([await self._write_alone(log, one, is_last=is_last) for one in small])
                small.clear()

        async with aclosing(batches):
            async for batch in batches:
                if (finished := builder.add(batch)) is not None:
                    await take(finished, is_last=False)
        await take(builder.finish(), is_last=True)
        return entries + [await self._pack(log, one, merged_ms) for one in small]

    async def _write_alone(self, log: LogId, cut: SegmentWithContent, *, is_last: bool) -> IndexEntry:
        entry, content = with_table(cut, log.topic_id, self.sequence, self._repository.nonce)
        if not is_last and log not in self._left:
            self._left[log] = await self._left_of(log)
        if (path := self._left.get(log, {}).get((len(content), content[:FIRST_BYTES]))) is not None:
            with suppress(ObjectError):
                if (await self._repository.read(path)).startswith(cut.content):
                    return entry._replace(sha256=bytes.fromhex(path[-64:]), saved_ms=self.now_ms)
        await self.write_checked(entry.path(log.partition), content)
        return entry._replace(saved_ms=self.now_ms)

    async def _left_of(self, log: LogId) -> dict[tuple[int, bytes], str]:
        store, left = self._repository.store, dict[tuple[int, bytes], str]()
        listed = await list_prefixes(store, [f"{prefix_of(*log)}{self.sequence}."])

        async def look(path: str) -> None:
            with suppress(BackupError):  # the segment is then written again
                left[listed[path].size, await store.read_range(path, 0, FIRST_BYTES, retries=True)] = path

        await for_each([path for path in listed if INDEX_SUFFIX not in path], look, PROBES_AT_ONCE)
        return left

    async def _pack(self, log: LogId, cut: SegmentWithContent, merged_ms: int | None) -> IndexEntry:
        entry, content = with_table(cut, b"", self.sequence, b"")
        is_merged, number = merged_ms is not None, next(self._numbers).to_bytes(8)
        entry = entry._replace(sha256=number, saved_ms=merged_ms or self.now_ms, is_merged=is_merged)
        self._waiting[is_merged].append((log, entry, content))
        self._waiting_bytes[is_merged] += len(content)
        if self._waiting_bytes[is_merged] >= pack_plan.PACK_BYTES:
            await self.flush()
        return entry

    async def flush(self) -> None:
        """Write the segments that wait for their pack."""
        async with self._packing:
            for is_merged, waiting in self._waiting.items():
                if segments := sorted(waiting):
                    content = b"".join([self._repository.nonce, *(one for _, _, one in segments)])
                    sha256, position = bytes.fromhex(name_of(content)), len(self._repository.nonce)
                    await self.write_checked(TierObjectName(b"", 0, self.sequence).path(sha256.hex()), content)
                    for _, entry, _ in segments:
                        self._places[entry.sha256] = sha256, len(content), position
                        position += entry.size_bytes
                        self._waiting_bytes[is_merged] -= entry.size_bytes
                    del waiting[: len(segments)]

    async def placed(self, entries: Iterable[IndexEntry]) -> tuple[IndexEntry, ...]:
        """Return the entries with their places in packs. They cannot be read or stored before."""
        placed = []
        for entry in entries:
            if entry.is_packed and not entry.object_bytes:
                if entry.sha256 not in self._places:
                    await self.flush()
                sha256, size, position = self._places[entry.sha256]
                placed.append(entry._replace(sha256=sha256, object_bytes=size, position=position))
            else:
                placed.append(entry)
        return tuple(placed)


async def each(batches: Iterable[StoredBatch]) -> AsyncGenerator[StoredBatch]:
    """Yield batches that are in memory."""
    for batch in batches:
        yield batch
