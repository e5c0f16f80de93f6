"""The format of tiered storage: segments with a table of blocks, their names, and the entries of indexes. Pure.

A partition's "tier" is its segments in the backup's object store. A large segment is an object of its own, and small
ones share a "pack". An index lists a partition's segments, or further indexes. Backups write them, and nodes use them
to read old records. All numbers are big-endian. An object's name has the sequence number of the first catalog that will
need it (rule 97 in docs/internals/replication-rules/tiers.md).
"""

import re
import struct
from array import array
from bisect import bisect_left, bisect_right
from collections.abc import Callable, Iterable, Iterator, Sequence
from itertools import accumulate, pairwise, starmap
from typing import NamedTuple

import google_crc32c

from penstock.backup.errors import DamagedObjectError
from penstock.backup.formats.backup_format import (
    TIER,
    BackupSegment,
    BackupSegmentBuilder,
    SegmentWithContent,
    batches_in,
    name_of,
)
from penstock.internal.v1.data_pb2 import StoredBatch
from penstock.protocol.batch import NO_TIMESTAMP
from penstock.protocol.payload import check_payload
from penstock.protocol.varints import varint
from penstock.v1.common_pb2 import TIMESTAMP_TYPE_APPEND

BLOCK_BYTES, BLOCK_BATCHES = 1024 * 1024, 1_000
"""The maximum size of a block, unless it is a single batch. A node reads and checks one block at a time."""
MAX_INDEX_BYTES = 64 * 1024 * 1024
"""The maximum size of an index or a catalog."""
SEGMENT_MS = 24 * 3_600_000
"""A segment ends before a batch that is this much later than its first one, since retention deletes whole segments."""
INDEX_SUFFIX = ".index"
SHARED = f"{TIER}shared."
"""The names of packs and catalogs begin with this. They sort after those of all partitions."""
SPARE = "spare/"
"""The folder with a second copy of each index and catalog."""
_INDEX_MAGIC = b"Penstock tier index 1\n"
_TABLE_TAG = bytes([15 << 3 | 2])
"""The protobuf tag of the table of blocks. RestoreBatchesRequest has no such field, so a restore skips the table."""
_NONCE_TAG = bytes([14 << 3 | 1])
NO_NONCE = bytes(8)
"""The default nonce. A nonce is a writer's random bytes in each object, so no two writers share a name (rule 97)."""
_BLOCK = struct.Struct(">qqIII")  # a Block
_ENTRY = struct.Struct(">qqqqiIII16s32s")  # an IndexEntry of format 1
_NUMBER = "(0|[1-9][0-9]{0,8})"
_NAME = re.compile(rf"{TIER}(?:([0-9a-f]{{32}})\.{_NUMBER}|shared)\.{_NUMBER}(\{INDEX_SUFFIX})?\.[0-9a-f]{{64}}")


class TierObjectName(NamedTuple):
    """The parts of the name of a segment or an index. A pack or a catalog has an empty `topic_id`."""

    topic_id: bytes
    partition: int
    sequence: int
    is_index: bool = False

    def path(self, sha256: str) -> str:
        """Return the path, within the location, of the object with this checksum."""
        return f"{prefix_of(self.topic_id, self.partition)}{self.sequence}{INDEX_SUFFIX * self.is_index}.{sha256}"


def prefix_of(topic_id: bytes, partition: int) -> str:
    """Return how the names of a partition's objects begin."""
    return f"{TIER}{topic_id.hex()}.{partition}." if topic_id else SHARED


def spare_of(path: str) -> str:
    """Return the path of the second copy of an index or a catalog. A pattern for indexes does not match it too."""
    return SPARE + path.removeprefix(TIER).replace(INDEX_SUFFIX, "")


def parse_name(path: str) -> TierObjectName | None:
    """Return the parts of a name, or None if it is not the name of a tier's object."""
    match = _NAME.fullmatch(path)
    return match and TierObjectName(bytes.fromhex(match[1] or ""), int(match[2] or 0), int(match[3]), bool(match[4]))


def sequence_of(path: str) -> int:
    """Return the sequence in the name of a tier's object. It is 0 for any other text."""
    name = parse_name(path)
    return 0 if name is None else name.sequence


# ---- Segments


class Block(NamedTuple):
    """A row of a segment's table: consecutive batches, which are a serialized RestoreBatchesRequest by themselves."""

    end: int
    """The offset after its last record."""
    max_time_ms: int
    position: int
    """The byte of the segment at which it begins."""
    size: int
    crc: int


class IndexEntry(NamedTuple):
    """A segment in an index. Its batches are served with the entry's leader epoch, not with their stored one.

    An entry with a `height` stands for another index. It has the last leader epoch and the total size of its segments.
    """

    start: int
    end: int
    max_time_ms: int
    first_append_ms: int
    """Only an index of format 1 stores it."""
    leader_epoch: int
    size_bytes: int
    table_bytes: int
    """The size of the table of blocks, which is at the end of the segment."""
    sequence: int
    topic_id: bytes
    """The topic for which the object was written, which a restore does not change. It is empty for a pack."""
    sha256: bytes
    saved_ms: int = 0
    """When its first record was saved. It is 0 for a segment of format 1, whose times may span more than SEGMENT_MS."""
    object_bytes: int = 0
    """The size of the pack or the index. It is 0 for a segment with an object of its own."""
    position: int = 0
    """The byte of the pack at which the segment begins."""
    is_merged: bool = False
    """Whether the pack's segments were made of smaller ones."""
    height: int = 0

    @property
    def is_packed(self) -> bool:
        """Whether the segment is in a pack."""
        return not self.topic_id

    @property
    def stored_bytes(self) -> int:
        """The size of the object."""
        return self.object_bytes or self.size_bytes

    @property
    def last_offset(self) -> int:
        """The offset of the last record."""
        return self.end - 1

    def path(self, partition: int) -> str:
        """Return the name of the object."""
        return TierObjectName(self.topic_id, partition, self.sequence, self.height > 0).path(self.sha256.hex())

    def segment(self, partition: int) -> BackupSegment:
        """Return the entry for a manifest."""
        name = self.path(partition).removeprefix(TIER)
        return BackupSegment(name, self.start, self.end, self.leader_epoch, self.size_bytes)


class TierSegmentBuilder:
    """A builder of segments that have one leader epoch each, and that end by time too (see SEGMENT_MS)."""

    def __init__(self) -> None:
        self._builder = BackupSegmentBuilder()
        self._leader_epoch = -1
        self._first_ms: int | None = None

    def add(self, batch: StoredBatch) -> SegmentWithContent | None:
        """Add the next batch. If a segment ends just before this batch, return that segment."""
        # A timestamp in the wrong unit must not give each batch a segment. An empty batch may have no time at all.
        time_ms = min(_time_of(batch), batch.append_time_ms) or None
        is_late = time_ms is not None and self._first_ms is not None and time_ms > self._first_ms + SEGMENT_MS
        finished = self._builder.finish() if is_late or batch.leader_epoch != self._leader_epoch else None
        finished = self._builder.add(batch) or finished
        if finished is not None or self._first_ms is None:
            self._first_ms = time_ms
        self._leader_epoch = batch.leader_epoch
        return finished

    def finish(self) -> SegmentWithContent | None:
        """Return the last segment, or None if no batch is left."""
        self._first_ms = None
        return self._builder.finish()


def with_table(
    cut: SegmentWithContent, topic_id: bytes, sequence: int, nonce: bytes = NO_NONCE
) -> tuple[IndexEntry, bytes]:
    """Return the entry and the content of a segment for a tier. One in a pack has an empty `nonce`."""
    segment, content = cut
    batches, blocks, position = batches_in(content), [], 0
    for end, max_time_ms, size in _blocks(batches):
        blocks.append(Block(end, max_time_ms, position, size, google_crc32c.value(content[position : position + size])))
        position += size
    rows = b"".join(_BLOCK.pack(*block) for block in blocks)
    table = rows + google_crc32c.value(rows).to_bytes(4)
    content += (nonce and _NONCE_TAG + nonce) + _TABLE_TAG + varint(len(table)) + table
    name = TierObjectName(topic_id, 0, sequence)  # an entry does not store the partition
    return _entry(segment, name, content, batches, [block.max_time_ms for block in blocks]), content


def entry_of(segment: BackupSegment, content: bytes | None) -> IndexEntry:
    """Rebuild the index entry of a segment. If `content` is None, the entry has size 0 and so matches no object."""
    name = parse_name(segment.path) or TierObjectName(b"", 0, 0)
    if content is None:
        sha256 = bytes.fromhex(segment.name[-64:])
        return IndexEntry(
            segment.start, segment.end, 0, 0, segment.leader_epoch, 0, 0, name.sequence, name.topic_id, sha256
        )
    batches = batches_in(content)
    return _entry(segment, name, content, batches, [time_ms for _, time_ms, _ in _blocks(batches)])


def _entry(
    segment: BackupSegment, name: TierObjectName, content: bytes, batches: Sequence[StoredBatch], times: Sequence[int]
) -> IndexEntry:
    """Build the index entry of a segment. `times` has the latest timestamp of each block."""
    return IndexEntry(
        start=segment.start,
        end=segment.end,
        max_time_ms=max(times),
        first_append_ms=batches[0].append_time_ms,
        leader_epoch=segment.leader_epoch,
        size_bytes=len(content),
        table_bytes=len(times) * _BLOCK.size + 4,  # the rows and their CRC
        sequence=name.sequence,
        topic_id=name.topic_id,
        sha256=bytes.fromhex(name_of(content)),
    )


def _blocks(batches: Iterable[StoredBatch]) -> Iterator[tuple[int, int, int]]:
    """Yield the end offset, the latest time and the size of each block."""
    end, max_time_ms, size, count = 0, NO_TIMESTAMP, 0, 0
    for batch in batches:
        # In a segment, a batch follows its length and a protobuf tag, which is as long as the table's.
        batch_size = len(_TABLE_TAG) + len(varint(batch.ByteSize())) + batch.ByteSize()
        if count and (size + batch_size > BLOCK_BYTES or count == BLOCK_BATCHES):
            yield end, max_time_ms, size
            max_time_ms, size, count = NO_TIMESTAMP, 0, 0
        end, max_time_ms = batch.last_offset + 1, max(max_time_ms, _time_of(batch))
        size, count = size + batch_size, count + 1
    yield end, max_time_ms, size


def _time_of(batch: StoredBatch) -> int:
    """Return the latest time of a batch, as retention and searches see it."""
    time_ms = check_payload(batch.kafka_batch or batch.batch).max_timestamp_ms
    is_appended = batch.timestamp_type == TIMESTAMP_TYPE_APPEND or time_ms == NO_TIMESTAMP
    return batch.append_time_ms if is_appended else time_ms


def blocks_of(path: str, table: bytes) -> list[Block]:
    """Read the table of a segment. Raises DamagedObjectError."""
    if google_crc32c.value(table[:-4]) != int.from_bytes(table[-4:]) or len(table) % _BLOCK.size != 4:
        raise DamagedObjectError(path, "its table of blocks is damaged")
    return list(map(Block._make, _BLOCK.iter_unpack(table[:-4])))


def batches_of(path: str, block: Block, data: bytes) -> Sequence[StoredBatch]:
    """Read a block of a segment. Raises DamagedObjectError."""
    if google_crc32c.value(data) != block.crc:
        raise DamagedObjectError(path, f"the block at byte {block.position} is damaged")
    return batches_in(data)


def checked_batches(path: str, entry: IndexEntry, content: bytes) -> list[StoredBatch]:
    """Read a whole segment by its table, and check that it is the entry's. Raises DamagedObjectError."""
    if len(content) != entry.size_bytes:
        raise DamagedObjectError(path, f"it ends before byte {entry.position + entry.size_bytes}")
    blocks = blocks_of(path, content[-entry.table_bytes :])
    batches = [one for at in blocks for one in batches_of(path, at, content[at.position : at.position + at.size])]
    if not batches or batches[0].base_offset != entry.start or batches[-1].last_offset < entry.last_offset:
        raise DamagedObjectError(path, f"it does not have offsets {entry.start} to {entry.last_offset}")
    return batches


# ---- The index

type EpochEnd = Callable[[int], int | None]
"""A function that returns a log's end offset for a leader epoch, or None if the log has no record of that epoch.

A log forgets the epochs that end below its start. For those, it returns the start of the oldest epoch it knows."""


def is_of_format_1(data: bytes) -> bool:
    """Return whether an index has format 1, which versions up to 0.18 have written."""
    return data.startswith(_INDEX_MAGIC)


def agreed_end(entry: IndexEntry, epoch_end: EpochEnd) -> int:
    """Return the offset up to which a log has the records of a segment (rule 102). It may be below its start."""
    return min(entry.end, epoch_end(entry.leader_epoch) or 0)


class TierIndex:
    """A gapless list of entries of one partition."""

    def __init__(
        self, path: str = "", data: bytes = _INDEX_MAGIC + NO_NONCE, *, entries: Sequence[IndexEntry] | None = None
    ) -> None:
        """Parse an index of format 1, or take `entries`. The default is empty. Raises DamagedObjectError."""
        if path and entries is None and name_of(data) != path[-64:]:
            raise DamagedObjectError(path, f"its content is damaged ({len(data)} bytes)")
        first_row = len(_INDEX_MAGIC) + len(NO_NONCE)
        if not is_of_format_1(data) or (len(data) - first_row) % _ENTRY.size:
            raise DamagedObjectError(path, "it is not an index that this version can read")
        self.path = path
        self._rows = memoryview(data)[first_row:]
        """An index of format 1 may be large, so it stays packed, in a quarter of the memory of tuples."""
        self._entries = entries
        for previous, entry in pairwise(self.entries()):  # rule 95
            if entry.start != previous.end or entry.leader_epoch < previous.leader_epoch:
                raise DamagedObjectError(path, f"its segments do not continue each other at offset {previous.end}")
        self._ends = array("q", (entry.end for entry in self.entries()))
        self._sizes = array("q", accumulate((entry.size_bytes for entry in self.entries()), initial=0))
        """Element i is the total size of the first i entries."""
        self._epoch_ends = {entry.leader_epoch: entry.end for entry in self.entries()}
        self.start = next((entry.start for entry in self.entries()), 0)
        self.end = self._ends[-1] if self._ends else 0
        self.end_epoch = max(self._epoch_ends, default=0)
        self.max_time_ms = max((entry.max_time_ms for entry in self.entries()), default=NO_TIMESTAMP)

    def entries(self, offset: int | None = None) -> Iterator[IndexEntry]:
        """Yield all entries, or start with the one that contains `offset`."""
        first = 0 if offset is None else bisect_right(self._ends, offset)
        if self._entries:
            return iter(self._entries[first:])
        return starmap(IndexEntry, _ENTRY.iter_unpack(self._rows[first * _ENTRY.size :]))

    def size_between(self, start: int, end: int) -> int:
        """Return the bytes of the entries that end above `start`, and not above `end`."""
        return max(0, self._sizes[bisect_left(self._ends, end + 1)] - self._sizes[bisect_right(self._ends, start)])

    def common_end(self, epoch_end: EpochEnd) -> int:
        """Return the offset up to which a log and this index have the same records (rule 102).

        Only one leader writes in an epoch. So two logs are equal up to a record that has the same epoch in both. If
        they part within an entry that stands for another index, the result may be too low.
        """
        common = self.start
        for leader_epoch, end in self._epoch_ends.items():
            log_end = epoch_end(leader_epoch)
            if log_end is None or log_end < end:
                return max(common, log_end or 0)
            common = end
        return common
