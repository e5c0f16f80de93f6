"""The format of a backup: segments with the batches of the logs, and a manifest that lists them. Pure.

This module encodes and decodes both, and salvages the intact batches of a damaged segment. Backups also serve as tiered
storage: a partition's "tier" is its backed-up segments, which nodes read old records from (see `tier_format`).
"""

import json
import re
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import asdict, dataclass
from datetime import UTC, datetime
from hashlib import sha256
from itertools import chain
from typing import Any, NamedTuple

import google_crc32c
from google.protobuf.message import DecodeError

from penstock.backup.errors import DamagedObjectError
from penstock.internal.v1 import data_pb2
from penstock.protocol.batch import InvalidBatchError
from penstock.protocol.empty_batch import EMPTY_PAYLOAD
from penstock.protocol.payload import check_payload
from penstock.protocol.varints import read_varint, varint

# ---- Segments: the batches of a part of a log, as one object of a backup.
#
# A segment is a serialized RestoreBatchesRequest with nothing but batches. Where it ends depends on its content, so
# that a log that is read again gives the same segments as before, except where it has changed.

MIN_SEGMENT_BYTES = 2 * 1024 * 1024
MEAN_SEGMENT_BYTES = 8 * 1024 * 1024
"""Once a segment has MIN_SEGMENT_BYTES, it ends after this many further bytes on average."""
MAX_SEGMENT_BYTES = 16 * 1024 * 1024
"""A segment ends with the batch that exceeds this."""
COMPACTED_SEGMENT_BYTES, COMPACTED_PARTS = 64 * 1024, 16
"""A segment of a compacted log ends at this size, or at that of one such part of the log before it."""
MAX_SPAN = 2**31
"""The most offsets that one batch may cover."""
_BATCHES = bytes([data_pb2.RestoreBatchesRequest.BATCHES_FIELD_NUMBER << 3 | 2])  # the field's tag


class BackupSegment(NamedTuple):
    """A segment's entry in a manifest. `name` is the SHA-256 of its content, or in a tier ends with that."""

    name: str
    start: int
    end: int
    leader_epoch: int
    """The leader epoch of the last batch."""
    size: int

    @property
    def path(self) -> str:
        """The segment's path in the object store."""
        return (TIER if "." in self.name else SEGMENTS) + self.name  # only a tier's names have dots


class SegmentWithContent(NamedTuple):
    """A finished segment and its bytes, ready to be stored."""

    segment: BackupSegment
    content: bytes


def name_of(content: bytes) -> str:
    """Return the name of an object with this content."""
    return sha256(content).hexdigest()


def batches_in(content: bytes) -> Sequence[data_pb2.StoredBatch]:
    """Return the batches of a segment. Raises DecodeError."""
    return data_pb2.RestoreBatchesRequest.FromString(content).batches


def compacted_segment_bytes(bytes_before: int) -> int:
    """Return the size for a segment of a compacted log. It is small, since one removed record changes all of it."""
    return max(COMPACTED_SEGMENT_BYTES, bytes_before // COMPACTED_PARTS)


class BackupSegmentBuilder:
    """A builder of segments from the batches of one log, which must continue each other."""

    def __init__(self, compacted_ends: Iterable[int] | None = None) -> None:
        """For a compacted log, pass the offsets at which its former segments end. New ones end there too."""
        self._is_compacted = compacted_ends is not None
        self._ends = sorted(compacted_ends or (), reverse=True)
        self._bytes_before = 0
        self._parts: list[bytes] = []
        self._size = 0
        self._start = 0
        self._last: data_pb2.StoredBatch | None = None

    def add(self, batch: data_pb2.StoredBatch) -> SegmentWithContent | None:
        """Add the next batch. If a segment ends just before this batch, return that segment."""
        last = self._last
        is_at_end = last is not None and bool(self._ends) and self._passes_end(last.last_offset + 1)
        if last is not None and not is_at_end and _can_merge(last, batch):
            last.last_offset = batch.last_offset
            return None
        finished = None
        if last is not None:
            self._keep(last)
            is_drawn = self._size >= MIN_SEGMENT_BYTES and _is_drawn(last.kafka_batch or last.batch)
            if is_at_end or is_drawn or self._size >= self._most_bytes():
                finished = self._cut(last)
        if not self._parts:
            self._start = batch.base_offset
        self._last = batch
        return finished

    def finish(self) -> SegmentWithContent | None:
        """Return the last segment, or None if no batch is left."""
        last, self._last = self._last, None
        if last is None:
            return None
        self._keep(last)
        return self._cut(last)

    def _most_bytes(self) -> int:
        """A former segment is divided only if it is far too large, since the log before it shrinks."""
        if not self._is_compacted:
            return MAX_SEGMENT_BYTES
        return min(MAX_SEGMENT_BYTES, compacted_segment_bytes(self._bytes_before) * (4 if self._ends else 1))

    def _passes_end(self, offset: int) -> bool:
        count = len(self._ends)
        while self._ends and self._ends[-1] <= offset:
            self._ends.pop()
        return len(self._ends) < count

    def _keep(self, batch: data_pb2.StoredBatch) -> None:
        serialized = batch.SerializeToString(deterministic=True)
        opening = _BATCHES + varint(len(serialized))
        self._parts += opening, serialized
        self._size += len(opening) + len(serialized)

    def _cut(self, last: data_pb2.StoredBatch) -> SegmentWithContent:
        content = b"".join(self._parts)
        self._parts, self._size, self._bytes_before = [], 0, self._bytes_before + len(content)
        segment = BackupSegment(name_of(content), self._start, last.last_offset + 1, last.leader_epoch, len(content))
        return SegmentWithContent(segment, content)


def _is_drawn(payload: bytes) -> bool:
    """Return whether a batch ends its segment, with a probability of its size divided by MEAN_SEGMENT_BYTES.

    The checksum serves as a repeatable random number.
    """
    return bool(google_crc32c.value(payload) % MEAN_SEGMENT_BYTES < len(payload))


def _can_merge(former: data_pb2.StoredBatch, batch: data_pb2.StoredBatch) -> bool:
    """Return whether two empty batches can be merged. Their number depends on how the log was read."""
    return (
        former.batch == EMPTY_PAYLOAD == batch.batch
        and former.leader_epoch == batch.leader_epoch
        and batch.last_offset - former.base_offset < MAX_SPAN
    )


# ---- The manifest, which lists what a backup consists of.
#
# It is written last, so a backup without one does not exist. It is JSON with a checksum of its own, and names all
# other objects by their SHA-256.

FORMAT = 4
"""A reader of this format ignores the fields that it does not know, unless the manifest lists them in `requires`."""
FIRST_FORMAT = 1
"""The oldest format that is read. Each later one has added fields."""
_OPTIONAL = (
    *(("index", ""), ("queues", ()), ("stable_end", None), ("lineage", ""), ("inexact", None)),
    *(("is_tier", False), ("catalog", ""), ("catalog_bytes", 0), ("is_incomplete", False)),
    *(("clusters", ()), ("omitted", None), ("earlier", ()), ("taken_over", "")),
    *(("pause", ""), ("single_run", None), ("is_paused", False), ("default_retention", ())),
)
"""The fields that are left out while they have these values."""
_PRIORITIES_LACKING = "its priorities (restore with version 0.21 to keep them)"
"""Manifests of version 0.21 have this note among the `other_topics` of a queue with priorities. It is no topic."""
_NAMED_DEFAULT = "default_deliveries_named"
"""This setting of a queue is stored beside the others, since an older restore fails at a setting that it lacks."""
FOLDER = "backups/"
SUFFIX = ".json"
SEGMENTS = "segments/"
METADATA = "metadata/"
TIER = "tier/"
"""The folder of tiers. Versions without tiers do not look into it, so they never prune it."""
NO_MANIFEST = "it is not the manifest of a backup"
UNFINISHED = ".unfinished"
"""The suffix of files that are being written. One that an interruption left behind is an unused object."""
NAME_PATTERN = r"\d{4}-\d\d-\d\dT\d\d-\d\d-\d\d\.\d{3}Z"
_MANIFEST_PATH = re.compile(rf"{FOLDER}({NAME_PATTERN}){re.escape(SUFFIX)}", re.ASCII)
MAX_EARLIER = 1_000
"""A manifest names at most this many of the backups before it."""


@dataclass(frozen=True, slots=True)
class PartitionBackup:
    """The log of a partition from `log_start` to `end`. Its first segment may begin below that.

    If the manifest has a catalog, `segments` has only those before and after the ones that the catalog has.
    """

    log_start: int
    end: int
    segments: tuple[BackupSegment, ...]
    index: str = ""
    """If the segments are a tier without a catalog, the index of format 1 that lists them for nodes."""
    stable_end: int | None = None
    """The last stable offset, if it was below `end`. The segments from there on lack the transactions that were
    undecided, so they belong to this backup alone, and are not in the index."""

    @property
    def stable(self) -> PartitionBackup:
        """The log up to the last stable offset: the part that a later backup or a tier may continue."""
        if self.stable_end is None:
            return self
        segments = tuple(one for one in self.segments if one.end <= self.stable_end)
        return PartitionBackup(self.log_start, self.stable_end, segments, self.index)


@dataclass(frozen=True, slots=True)
class TopicBackup:
    """A topic in a manifest, with its settings and partitions."""

    name: str
    topic_id: str
    """In hexadecimal digits. A topic that was created again has another one."""
    replication_factor: int
    config: Mapping[str, Any]
    """The fields of TopicConfig."""
    partitions: tuple[PartitionBackup, ...]
    lineage: str = ""
    """The topics that this one continues."""
    is_tier: bool = False
    """Whether nodes read its records by the manifest's catalog, so that a restore can attach them."""
    pause: str = ""
    """The entry of its RetentionPause, if its records were restored, promoted or copied before."""
    default_retention: tuple[str, ...] = ()
    """The settings of `config` that are limits from [topic_defaults]."""


@dataclass(frozen=True, slots=True)
class GroupOffsetBackup:
    """The committed offset of a group. It is never above the end of the partition in the backup."""

    group: str
    topic: str
    partition: int
    offset: int
    metadata: str
    single_run: tuple[int, int] | None = None
    """The times of the group's first and last use, if it had no members and was used once."""


@dataclass(frozen=True, slots=True)
class QueueBackup:
    """A queue in a manifest."""

    name: str
    settings: Mapping[str, Any]
    """The fields of QueueSettings, as `settings_fields` returns them."""
    topics: tuple[str, ...]
    """The topics in the backup that the queue has begun to read."""
    other_topics: tuple[str, ...]
    """The queue's topics that are not in the backup."""
    state: str
    """Name of the object that says how far the queue has read each partition, and which jobs before that are not done.
    It is a serialized QueueStatePage with each partition once."""
    is_paused: bool = False


@dataclass(frozen=True, slots=True)
class BackupManifest:
    """The table of contents of one backup: its metadata, topics, committed offsets and queues."""

    name: str
    created_ms: int
    cluster_id: str
    metadata: str
    """Name of the object with users, ACLs, limits and schemas."""
    topics: tuple[TopicBackup, ...]
    offsets: tuple[GroupOffsetBackup, ...]
    queues: tuple[QueueBackup, ...] = ()
    inexact: tuple[str, ...] | None = None
    """The reasons why this is no restore point. It is None if a version without restore points made the backup."""
    catalog: str = ""
    """In a location with tiers, the path of the object that says where the records are (see `tier_catalog`)."""
    catalog_bytes: int = 0
    """The size of the segments that the catalog has."""
    is_incomplete: bool = False
    """Whether partitions, groups or queues could not be read, and are as the backup before has them."""
    clusters: tuple[str, ...] = ()
    """The UUID of its cluster, and then those of the clusters that this was restored from. Empty up to version 0.19."""
    omitted: tuple[str, ...] | None = None
    """The ids of the topics that it has left out. All others that it lacks are gone. None up to version 0.19."""
    earlier: tuple[str, ...] = ()
    """The latest backups that the location had when it began. They show whether a listing is complete."""
    taken_over: str = ""
    """The backups up to this name may be replaced by those of its cluster, whichever cluster has made them."""

    @property
    def is_restore_point(self) -> bool:
        """Whether each transaction is whole or absent, with its offsets and its compacted state."""
        return self.inexact == ()

    @property
    def segments(self) -> Iterator[BackupSegment]:
        """All segments but those of the catalog. One may appear several times."""
        for topic in self.topics:
            for partition in topic.partitions:
                yield from partition.segments

    @property
    def indexes(self) -> list[str]:
        """The path of the catalog, and of the index of each tiered partition that has one of its own."""
        return [*filter(None, (self.catalog, *(one.index for topic in self.topics for one in topic.partitions)))]

    @property
    def size(self) -> int:
        """Bytes of all segments."""
        return self.catalog_bytes + sum(segment.size for segment in self.segments)

    @property
    def objects(self) -> dict[str, int | None]:
        """The paths of all objects that this manifest itself names, with their sizes where those are known."""
        unsized = dict.fromkeys(METADATA + name for name in (self.metadata, *(queue.state for queue in self.queues)))
        return unsized | dict.fromkeys(self.indexes) | {one.path: one.size for one in self.segments}


def name_at(created_ms: int) -> str:
    """Return the name of a backup, which sorts by time."""
    return datetime.fromtimestamp(created_ms / 1000, UTC).strftime("%Y-%m-%dT%H-%M-%S.%f")[:-3] + "Z"


def time_of(name: str) -> int:
    """Return the time in the name of a backup, or 0 if there is no such time."""
    try:
        return round(datetime.strptime(name, "%Y-%m-%dT%H-%M-%S.%f%z").timestamp() * 1000)
    except ValueError:
        return 0


def path_of(name: str) -> str:
    """Return where the manifest of a backup is."""
    return FOLDER + name + SUFFIX


def backup_at(path: str) -> str | None:
    """Return the name of the backup whose manifest has this path, or None if no manifest can have it."""
    match = _MANIFEST_PATH.fullmatch(path)
    return match[1] if match else None


def encode_manifest(manifest: BackupManifest) -> bytes:
    """Serialize a manifest as JSON, with its format number and checksum."""
    fields = asdict(manifest, dict_factory=lambda pairs: dict(one for one in pairs if one not in _OPTIONAL))
    for queue in fields.get("queues", ()):
        if queue["settings"].pop(_NAMED_DEFAULT, False):
            queue[_NAMED_DEFAULT] = True
    backup = _text(fields | {"requires": ["catalog"]} if manifest.catalog else fields)
    return f'{{"format":{FORMAT},"sha256":"{name_of(backup.encode())}","backup":{backup}}}\n'.encode()


def decode_manifest(path: str, data: bytes) -> BackupManifest:
    """Parse and verify a stored manifest. Raises DamagedObjectError."""
    try:
        document = json.loads(data)
        if document["format"] not in range(FIRST_FORMAT, FORMAT + 1):
            raise DamagedObjectError(path, f"its format is {document['format']}, this version reads {FORMAT}: upgrade")
        backup = document["backup"]
        if name_of(_text(backup).encode()) != document["sha256"]:
            raise DamagedObjectError(path, "its checksum is wrong")
        if required := [one for one in backup.get("requires") or () if one != "catalog"]:
            raise DamagedObjectError(path, f"it requires {required!r}, which this version cannot read: upgrade")
        return _manifest(backup)
    except (ValueError, KeyError, TypeError, AttributeError) as error:
        raise DamagedObjectError(path, NO_MANIFEST) from error


def _text(backup: Any) -> str:
    return json.dumps(backup, sort_keys=True, separators=(",", ":"))


def _entry[Entry](kind: type[Entry], stored: dict[str, Any], **parsed: object) -> Entry:
    """Return a part of a manifest, from those of its fields that this version knows."""
    return kind(**{name: value for name, value in stored.items() if name in kind.__annotations__} | parsed)


def _manifest(backup: dict[str, Any]) -> BackupManifest:
    return _entry(
        BackupManifest,
        backup,
        topics=tuple(map(_topic, backup["topics"])),
        offsets=tuple(map(_offset, backup["offsets"])),
        queues=tuple(map(_queue, backup.get("queues", ()))),
        inexact=tuple(backup["inexact"]) if "inexact" in backup else None,
        clusters=tuple(backup.get("clusters", ())),
        omitted=tuple(backup["omitted"]) if "omitted" in backup else None,
        earlier=tuple(backup.get("earlier", ())),
    )


def _offset(offset: dict[str, Any]) -> GroupOffsetBackup:
    return _entry(GroupOffsetBackup, offset, single_run=tuple(offset.get("single_run", ())) or None)


def _queue(queue: dict[str, Any]) -> QueueBackup:
    settings = queue["settings"] | queue.get("priority_settings", {})  # version 0.21 has stored these apart
    settings |= {_NAMED_DEFAULT: True} if queue.get(_NAMED_DEFAULT) else {}
    other_topics = tuple(one for one in queue["other_topics"] if one != _PRIORITIES_LACKING)
    return _entry(QueueBackup, queue, settings=settings, topics=tuple(queue["topics"]), other_topics=other_topics)


def _topic(topic: dict[str, Any]) -> TopicBackup:
    partitions, defaults = tuple(map(_partition, topic["partitions"])), tuple(topic.get("default_retention", ()))
    return _entry(TopicBackup, topic, partitions=partitions, default_retention=defaults)


def _partition(partition: dict[str, Any]) -> PartitionBackup:
    return _entry(PartitionBackup, partition, segments=tuple(BackupSegment(*one) for one in partition["segments"]))


# ---- Salvages the intact batches of a damaged segment, and works out which offsets are lost.
#
# The SHA-256 of a segment says only that something is wrong in it. Its batches have checksums of their own, which
# identify the intact ones. Those checksums do not cover the offsets, so a batch must also line up with its neighbours.

_BATCH_PREFIX = re.compile(rb"\x22([\x80-\xff]{0,3}[\x00-\x7f])")
"""Matches the prefix of each batch in a segment: the protobuf tag, and the length of the batch."""
_LATER_BATCH_PREFIX = re.compile(_BATCH_PREFIX.pattern + rb"\x08")
"""Like _BATCH_PREFIX, followed by the tag of a base offset above 0. This gives fewer false matches."""


class OffsetGap(NamedTuple):
    """Offsets without a batch. `end` is not included."""

    start: int
    end: int


class LostOffsets(NamedTuple):
    """A range of offsets of a partition that a backup has lost. Both ends are inclusive."""

    topic: str
    partition: int
    first_offset: int
    last_offset: int

    def __str__(self) -> str:
        return f"{self.topic}, partition {self.partition}, offsets {self.first_offset} to {self.last_offset}"


def whole_batches(segment: BackupSegment, content: bytes) -> list[data_pb2.StoredBatch]:
    """Return the intact batches in `content`, which is what is left of the segment."""
    pieces = [*_readable(content)]
    is_truncated = len(content) < segment.size
    # Where each batch must begin and end to line up with its neighbours. Next to damage that is unknown: None.
    previous_ends = [segment.start, *(None if one is None else one.last_offset + 1 for one in pieces)]
    starts = [*(None if one is None else one.base_offset for one in pieces), None if is_truncated else segment.end]
    intact: list[data_pb2.StoredBatch] = []
    lowest = segment.start
    for batch, previous_end, next_start in zip(pieces, previous_ends, starts[1:], strict=False):
        if batch is None or not lowest <= batch.base_offset <= batch.last_offset < segment.end:
            continue
        if previous_end in {None, batch.base_offset} and next_start in {None, batch.last_offset + 1}:
            intact.append(batch)
            lowest = batch.last_offset + 1
    return intact if gaps(segment, intact) else []  # without a gap, the damage could be in any batch


def _readable(content: bytes) -> Iterator[data_pb2.StoredBatch | None]:
    """Yield the batches with a right checksum, in order, and None for damage between them."""
    at = 0
    while at < len(content):
        batch, end = _batch_at(content, at)
        if batch is None:
            possible_starts = chain([end], (prefix.start() for prefix in _LATER_BATCH_PREFIX.finditer(content, at + 1)))
            end = next((start for start in possible_starts if _batch_at(content, start)[0] is not None), len(content))
        yield batch
        at = end


def _batch_at(content: bytes, at: int) -> tuple[data_pb2.StoredBatch | None, int]:
    """Return the batch that begins here, or None if it is damaged, and where the next one should begin."""
    prefix = _BATCH_PREFIX.match(content, at)
    if prefix is None:
        return None, len(content)
    length, _ = read_varint(prefix[1], 0)
    end = prefix.end() + length
    if end > len(content):
        return None, len(content)
    try:
        batch = data_pb2.StoredBatch.FromString(content[prefix.end() : end])
        header = check_payload(batch.kafka_batch or batch.batch)
    except DecodeError, InvalidBatchError:
        return None, end
    return (batch if header.record_count <= batch.last_offset + 1 - batch.base_offset else None), end


def gaps(segment: BackupSegment, batches: Iterable[data_pb2.StoredBatch], log_end: int = 0) -> list[OffsetGap]:
    """Return the offsets from `log_end` on that the segment should have, and these batches do not."""
    missing, expected = [], max(segment.start, log_end)
    for batch in batches:
        if batch.base_offset > expected:
            missing.append(OffsetGap(expected, batch.base_offset))
        expected = max(expected, batch.last_offset + 1)
    return [*missing, OffsetGap(expected, segment.end)] if expected < segment.end else missing


def empty_batches(gap: OffsetGap) -> Iterator[data_pb2.StoredBatch]:
    """Yield batches without records for these offsets. Kafka's clients limit how many one may cover."""
    for base in range(gap.start, gap.end, MAX_SPAN):
        last = min(base + MAX_SPAN, gap.end) - 1
        yield data_pb2.StoredBatch(base_offset=base, last_offset=last, batch=EMPTY_PAYLOAD)


def without_gaps(
    segment: BackupSegment, batches: Sequence[data_pb2.StoredBatch], log_end: int
) -> list[data_pb2.StoredBatch]:
    """Return the batches for a log that ends at `log_end`, with empty ones where some are missing."""
    added = [batch for gap in gaps(segment, batches, log_end) for batch in empty_batches(gap)]
    return sorted([*batches, *added], key=lambda batch: batch.base_offset)


def lost_in(topic: str, partition: int, log_start: int, found: Iterable[OffsetGap]) -> list[LostOffsets]:
    """Return the offsets that readers lose through these gaps. Offsets below `log_start` do not count."""
    return [
        LostOffsets(topic, partition, max(gap.start, log_start), gap.end - 1) for gap in found if gap.end > log_start
    ]


def lost_with(
    segment: BackupSegment, found: Sequence[OffsetGap], manifests: Iterable[BackupManifest]
) -> list[LostOffsets]:
    """Return the offsets that are lost through these gaps in a segment, in every partition that has the segment."""
    return merged(
        lost
        for manifest in manifests
        for topic in manifest.topics
        for index, partition in enumerate(topic.partitions)
        if segment in partition.segments
        for lost in lost_in(topic.name, index, partition.log_start, found)
    )


def merged(found: Iterable[LostOffsets]) -> list[LostOffsets]:
    """Return the same offsets in order, and as few ranges as possible."""
    result: list[LostOffsets] = []
    for one in sorted(found):
        last = result[-1] if result else None
        if last is not None and last[:2] == one[:2] and one.first_offset <= last.last_offset + 1:  # same partition
            result[-1] = last._replace(last_offset=max(last.last_offset, one.last_offset))
        else:
            result.append(one)
    return result
