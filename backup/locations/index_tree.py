"""Reads and writes the tree of index objects that has a partition's older segments.

An object of the tree is never changed. New segments replace only its root, so neither a run nor a node needs the whole.
Each object is written twice (rule 113 in docs/internals/replication-rules/tiers.md).
"""

from collections import OrderedDict
from collections.abc import AsyncGenerator, Awaitable, Callable, Iterable, Sequence
from contextlib import aclosing
from itertools import groupby

from penstock.backup.errors import DamagedObjectError, ObjectError, may_be_intact
from penstock.backup.formats.backup_format import name_of
from penstock.backup.formats.log_end import LogId
from penstock.backup.formats.tier_catalog import IndexRow, StoredIndexes, encode_indexes, sources_of
from penstock.backup.formats.tier_format import IndexEntry, TierObjectName, spare_of
from penstock.backup.locations.repository import BackupRepository

FANOUT = 128
"""The number of entries in an index object other than the root."""
REMEMBERED_BYTES = 8 * 1024 * 1024
"""The memory for the objects that were read last."""


class IndexReader:
    """A reader of catalogs and indexes. All methods raise BackupError."""

    def __init__(self, repository: BackupRepository) -> None:
        self._repository = repository
        self._remembered: OrderedDict[str, StoredIndexes] = OrderedDict()
        self._remembered_bytes = 0
        self.single_copies: dict[str, ObjectError] = {}
        """The objects of which only the second copy could be read."""

    async def read(self, path: str) -> StoredIndexes:
        """Read a catalog or an index. Raises DamagedObjectError if neither copy is intact."""
        if path not in self._remembered:
            stored = StoredIndexes(path, await self.content(path))
            self._remembered_bytes += 0 if path in self._remembered else stored.size_bytes
            self._remembered[path] = stored
        self._remembered.move_to_end(path)
        while self._remembered_bytes > REMEMBERED_BYTES and len(self._remembered) > 1:
            self._remembered_bytes -= self._remembered.popitem(last=False)[1].size_bytes
        return self._remembered[path]

    async def content(self, path: str) -> bytes:
        """Like `read`, but neither parse nor remember it."""
        try:
            return await self._repository.read(path)
        except ObjectError as error:
            try:
                content = await self._repository.read(spare_of(path))
            except ObjectError as second:
                raise (second if may_be_intact(second) else error) from None
            self.single_copies[path] = error
            return content

    async def children(self, entry: IndexEntry, partition: int) -> tuple[IndexEntry, ...]:
        """Return the entries of the index for which an entry stands. Raises DamagedObjectError."""
        stored = await self.read(entry.path(partition))
        row = stored.row(LogId(entry.topic_id, partition))
        if (row.start, row.end) != (entry.start, entry.end) or any(one.height >= entry.height for one in row.entries):
            raise DamagedObjectError(
                stored.path, f"it is not the index of offsets {entry.start} to {entry.last_offset}"
            )
        return row.entries

    async def walk(
        self, entries: Iterable[IndexEntry], partition: int, start: int, enters: Callable[[IndexEntry], bool]
    ) -> AsyncGenerator[IndexEntry]:
        """Yield the segments that end above `start`, in order. Only the indexes that `enters` accepts are read.

        For an index that cannot be read, its own entry is yielded.
        """
        for entry in entries:
            if entry.end <= start or (entry.height and not enters(entry)):
                continue
            try:
                children = await self.children(entry, partition) if entry.height else ()
            except ObjectError:
                children = ()
            if not children:
                yield entry
            async with aclosing(self.walk(children, partition, start, enters)) as below:
                async for child in below:
                    yield child

    async def segments(self, entries: Iterable[IndexEntry], partition: int, start: int) -> list[IndexEntry]:
        """Return all that `walk` yields."""
        return [entry async for entry in self.walk(entries, partition, start, lambda _: True)]

    async def from_offset(self, entries: Sequence[IndexEntry], partition: int, start: int) -> list[IndexEntry]:
        """Return entries for the same records from `start` on, without the segments that end before."""
        kept = [entry for entry in entries if entry.end > start]
        while kept and kept[0].height and kept[0].start < start:
            kept[:1] = [entry for entry in await self.children(kept[0], partition) if entry.end > start]
        return kept


class IndexWriter:
    """A writer of a partition's index objects. `write` stores one with its second copy."""

    def __init__(self, log: LogId, sequence: int, nonce: bytes, write: Callable[[str, bytes], Awaitable[None]]) -> None:
        self._log = log
        self._sequence = sequence
        self._nonce = nonce
        self._write = write

    async def root(self, row: IndexRow) -> IndexEntry:
        """Write a tree for a row's entries, and return the entry that stands for it. No entry may be packed."""
        entries, height = list(row.entries), 0
        while height <= max(entry.height for entry in entries):
            grouped = []
            for its_height, neighbours in groupby(entries, lambda one: one.height):
                run = list(neighbours)
                full = len(run) // FANOUT * FANOUT if its_height == height else 0
                grouped += [await self._entry(IndexRow(tuple(run[at : at + FANOUT]))) for at in range(0, full, FANOUT)]
                grouped += run[full:]
            entries, height = grouped, height + 1
        return await self._entry(IndexRow(tuple(entries), sources_of(self._log, row)))

    async def index(self, row: IndexRow) -> tuple[str, int]:
        """Write one index object, and return its path and its size."""
        content = encode_indexes({self._log: row}, self._nonce)
        path = TierObjectName(*self._log, self._sequence, is_index=True).path(name_of(content))
        await self._write(path, content)
        return path, len(content)

    async def _entry(self, row: IndexRow) -> IndexEntry:
        path, size = await self.index(row)
        return IndexEntry(
            start=row.start,
            end=row.end,
            max_time_ms=max(entry.max_time_ms for entry in row.entries),
            first_append_ms=0,
            leader_epoch=row.entries[-1].leader_epoch,
            size_bytes=row.size_bytes,
            table_bytes=0,
            sequence=self._sequence,
            topic_id=self._log.topic_id,
            sha256=bytes.fromhex(path[-64:]),
            object_bytes=size,
            height=1 + max(entry.height for entry in row.entries),
        )
