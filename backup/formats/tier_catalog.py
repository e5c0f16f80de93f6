"""Format 2 of indexes: the catalog of a backup, and the index objects below it. Pure.

A catalog has a row for each partition: one entry for the index of its older segments, and its latest segments. So its
size does not depend on the age of the location. The index object of a partition has the same form, with one row.
"""

import zlib
from collections.abc import Iterator, Mapping, Sequence
from itertools import accumulate, pairwise
from typing import NamedTuple

from google.protobuf.message import DecodeError

from penstock.backup.errors import BackupError, DamagedObjectError
from penstock.backup.formats.backup_format import name_of
from penstock.backup.formats.log_end import LogId
from penstock.backup.formats.tier_format import (
    MAX_INDEX_BYTES,
    IndexEntry,
    TierIndex,
    TierObjectName,
    is_of_format_1,
    parse_name,
)
from penstock.internal.v1 import tiers_pb2 as pb

_MAGIC = b"Penstock tier index 2\n"
_UNKNOWN = "it is not an index that this version can read"


class IndexRow(NamedTuple):
    """The index of one partition."""

    entries: tuple[IndexEntry, ...] = ()
    sources: frozenset[bytes] = frozenset()
    """The other topics in the names of its objects. Pruning finds by them who may need an object."""
    log_start: int = 0
    purged_offset: int = 0
    """No whole batch below this offset is left."""
    purged_ms: int = 0
    """When `purged_offset` was last raised."""

    @property
    def start(self) -> int:
        """The first offset of the first entry."""
        return self.entries[0].start if self.entries else 0

    @property
    def end(self) -> int:
        """The offset after the last record."""
        return self.entries[-1].end if self.entries else 0

    @property
    def size_bytes(self) -> int:
        """The size of all segments."""
        return sum(entry.size_bytes for entry in self.entries)

    def from_offset(self, log_start: int) -> IndexRow:
        """Return the row without the entries that end at or below an offset."""
        return self._replace(entries=tuple(entry for entry in self.entries if entry.end > log_start))


def encode_indexes(rows: Mapping[LogId, IndexRow], nonce: bytes, cluster_uuid: str = "") -> bytes:
    """Serialize a catalog, or the index of one partition. Raises BackupError if it is too large."""
    message = pb.TierIndexes(nonce=int.from_bytes(nonce), cluster_uuid=cluster_uuid)
    places: dict[tuple[bytes, int, bytes, int, int, bool], int] = {}
    for log, row in sorted(rows.items()):
        entries = row.entries
        objects = [
            (one.topic_id, one.sequence, one.sha256, one.object_bytes, one.height, one.is_merged) for one in entries
        ]
        message.rows.add(
            topic_id=log.topic_id,
            partition=log.partition,
            start_offset=row.start,
            source_topic_ids=sorted(sources_of(log, row)),
            log_start_offset=row.log_start,
            purged_offset=row.purged_offset,
            purged_ms=row.purged_ms,
            objects=[places.setdefault(one, len(places)) for one in objects],
            offset_counts=[one.end - one.start for one in entries],
            sizes=[one.size_bytes for one in entries],
            positions=[one.position for one in entries],
            table_sizes=[one.table_bytes for one in entries],
            leader_epochs=[one.leader_epoch for one in entries],
            max_times_ms=_differences([one.max_time_ms for one in entries]),
            saved_times_ms=_differences([one.saved_ms for one in entries]),
        )
    for topic_id, sequence, sha256, size, height, is_merged in places:
        message.objects.add(
            topic_id=topic_id, sequence=sequence, sha256=sha256, size_bytes=size, height=height, is_merged=is_merged
        )
    if message.ByteSize() > MAX_INDEX_BYTES:
        raise BackupError(f"the catalog has {message.ByteSize()} bytes, the limit is {MAX_INDEX_BYTES}")
    return _MAGIC + zlib.compress(message.SerializeToString(deterministic=True))


def sources_of(log: LogId, row: IndexRow) -> frozenset[bytes]:
    """Return the other topics in the names of a row's objects."""
    return row.sources.union(entry.topic_id for entry in row.entries) - {log.topic_id, b""}


def _signed(number: int) -> int:
    """Return a number modulo 2^64, as a signed one. A record may have any timestamp."""
    return (number + 2**63) % 2**64 - 2**63


def _differences(numbers: Sequence[int]) -> list[int]:
    return [_signed(number - previous) for previous, number in pairwise([0, *numbers])]


class StoredIndexes:
    """A catalog, or a partition's index of either format. A row is decoded when it is asked for."""

    def __init__(self, path: str, data: bytes) -> None:
        """Raises DamagedObjectError."""
        self.path = path
        self.name = parse_name(path) or TierObjectName(b"", 0, 0)
        self.of_format_1 = TierIndex(path, data) if is_of_format_1(data) else None
        message = pb.TierIndexes() if self.of_format_1 is not None else _parsed(path, data)
        self.cluster_uuid = message.cluster_uuid
        self.size_bytes = len(data) if self.of_format_1 is not None else _memory_of(message)
        """About how much memory it takes."""
        self._only = self.of_format_1
        """The decoded entries, if there is only one partition."""
        self._objects = message.objects
        self._rows = {LogId(row.topic_id, row.partition): row for row in message.rows}

    @property
    def logs(self) -> list[LogId]:
        """The partitions that have a row."""
        return [*self._rows] if self.of_format_1 is None else [LogId(*self.name[:2])]

    @property
    def packs(self) -> dict[str, int]:
        """The path and the size of each pack that a row names."""
        packs = (one for one in self._objects if not one.topic_id)
        return {TierObjectName(b"", 0, one.sequence).path(one.sha256.hex()): one.size_bytes for one in packs}

    def has(self, log: LogId) -> bool:
        """Return whether a partition has a row."""
        return log in self._rows or (self.of_format_1 is not None and log == self.name[:2])

    def owners(self, log: LogId) -> Iterator[LogId]:
        """Yield the partitions that may be in the names of a row's objects."""
        sources = self._rows[log].source_topic_ids if log in self._rows else self.row(log).sources
        return (LogId(topic_id, log.partition) for topic_id in (log.topic_id, *sources))

    def only_index(self, log: LogId) -> str | None:
        """Return the path of the index that has all of a row's segments, if there is one."""
        row = self._rows.get(log)
        entries = self.row(log).entries if row is not None and len(row.objects) == 1 else ()
        return entries[0].path(log.partition) if entries and entries[0].height else None

    def index(self, log: LogId) -> TierIndex:
        """Return the entries of a partition. Raises DamagedObjectError if it has no row."""
        if not self.has(log):
            raise DamagedObjectError(self.path, f"it has no index of partition {log.partition} of this topic")
        index = self._only or TierIndex(self.path, entries=self.row(log).entries)
        self._only = index if len(self._rows) <= 1 else None
        return index

    def row(self, log: LogId) -> IndexRow:
        """Return the row of a partition, or an empty one."""
        if self.of_format_1 is not None and self.has(log):
            row = IndexRow(tuple(self.of_format_1.entries()))
            return row._replace(sources=sources_of(log, row))
        if (stored := self._rows.get(log)) is None:
            return IndexRow()
        try:
            entries = tuple(self._entries(stored))
        except (IndexError, ValueError) as error:
            raise DamagedObjectError(self.path, _UNKNOWN) from error
        sources = frozenset(stored.source_topic_ids)
        return IndexRow(entries, sources, stored.log_start_offset, stored.purged_offset, stored.purged_ms)

    def _entries(self, row: pb.TierIndexRow) -> Iterator[IndexEntry]:
        offsets = pairwise(accumulate(row.offset_counts, initial=row.start_offset))
        times = zip(accumulate(row.max_times_ms), accumulate(row.saved_times_ms), strict=True)
        columns = offsets, times, row.leader_epochs, row.sizes, row.table_sizes, row.positions, row.objects
        for (start, end), (max_ms, saved_ms), epoch, size, table, position, place in zip(*columns, strict=True):
            one = self._objects[place]
            where = one.sequence, one.topic_id, one.sha256, _signed(saved_ms), one.size_bytes, position
            yield IndexEntry(start, end, _signed(max_ms), 0, epoch, size, table, *where, one.is_merged, one.height)


def _memory_of(message: pb.TierIndexes) -> int:
    decoded = len(message.rows[0].objects) if len(message.rows) == 1 else 0
    return 4 * message.ByteSize() + 600 * decoded


def _parsed(path: str, data: bytes) -> pb.TierIndexes:
    if name_of(data) != path[-64:]:
        raise DamagedObjectError(path, f"its content is damaged ({len(data)} bytes)")
    try:
        reader = zlib.decompressobj()
        content = reader.decompress(memoryview(data)[len(_MAGIC) :], MAX_INDEX_BYTES)
        if data.startswith(_MAGIC) and reader.eof:
            return pb.TierIndexes.FromString(content)
    except (zlib.error, DecodeError) as error:
        raise DamagedObjectError(path, _UNKNOWN) from error
    raise DamagedObjectError(path, _UNKNOWN)
