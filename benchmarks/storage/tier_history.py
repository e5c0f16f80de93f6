"""Generates the location that the backup service leaves after years of a record in each partition and run.

It uses the product's encoders. A segment does not say whose it is, so all partitions have the same records, and the
bucket computes the content of a segment or a pack when somebody reads it. Only the checksums in the names of packs are
made up: readers check a pack's segments by their tables, and hashing 30 GB would take minutes.

Time is counted in "merges" from the first record on: one is MERGED_RUNS runs, which is an hour. The history ends just
after a merge. At each one, the partitions of one of MERGES "turns" have left the packs.
"""

import random
import zlib
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace
from functools import cache, lru_cache, partial
from itertools import pairwise, takewhile

from benchmarks.storage.tier_bucket import BucketObject, CountingBucket
from penstock.backup.create.prune_job import KeptBackups
from penstock.backup.formats.backup_format import (
    METADATA,
    BackupManifest,
    BackupSegment,
    PartitionBackup,
    SegmentWithContent,
    TopicBackup,
    encode_manifest,
    name_at,
    name_of,
    path_of,
)
from penstock.backup.formats.log_end import LogId
from penstock.backup.formats.tier_catalog import IndexRow, StoredIndexes, encode_indexes
from penstock.backup.formats.tier_format import (
    NO_NONCE,
    IndexEntry,
    TierObjectName,
    prefix_of,
    sequence_of,
    spare_of,
    with_table,
)
from penstock.backup.locations.index_tree import IndexWriter
from penstock.backup.plans.pack_plan import MERGED_RUNS, MERGES, PACK_BYTES
from penstock.internal.v1.data_pb2 import RestoreBatchesRequest, StoredBatch
from penstock.internal.v1.tiers_pb2 import TierIndexes
from penstock.protocol.batch import NewRecord, ProducerStamp, build

RUN_MS = 300_000
KEPT = KeptBackups(last=3, days=14)
UNPRUNED_DAYS = 2
"""The roots of so many days before the oldest backup are left, since pruning reaches a partition only in turn."""
LEAST_DAYS = KEPT.days + UNPRUNED_DAYS + 3
TOPIC = "slow"
CONFIG: dict[str, str | int] = {"cleanup_policy": "delete", "remote_storage": True, "local_retention_ms": 1}


@dataclass(frozen=True, slots=True)
class HistorySize:
    """How much is generated."""

    partitions: int
    days: int
    record_bytes: int

    @property
    def end_offset(self) -> int:
        """The number of records in each partition."""
        return self.days * MERGES * MERGED_RUNS


@dataclass(frozen=True, slots=True)
class HistoryOwner:
    """The cluster and the topic that the history belongs to."""

    cluster_id: str
    cluster_uuid: str
    topic_id: bytes
    leader_epoch: int


class HistoryWriter:
    """The writer of one history, which ends at `now_ms`."""

    def __init__(self, bucket: CountingBucket, size: HistorySize, owner: HistoryOwner, now_ms: int) -> None:
        self._bucket = bucket
        self._size = size
        self._owner = owner
        self._first_ms = now_ms - size.end_offset * RUN_MS
        self._merges = size.days * MERGES
        self._turns_begin = (size.days - LEAST_DAYS) * MERGES
        """Up to this merge, the segments of all turns end at the same times."""
        self._value = random.Random(0).randbytes(size.record_bytes)  # noqa: S311  it only must not be compressible
        self._segment = lru_cache(2 * MERGES)(self._encode_segment)
        self._packed = cache(self._packs)

    async def write(self) -> BackupManifest:
        """Fill the bucket, and return the latest backup."""
        daily = [self._merges - day * MERGES for day in range(KEPT.days, 0, -1)]
        backups = [*daily, *range(self._merges + 1 - KEPT.last, self._merges + 1)]
        rows: dict[int, dict[LogId, IndexRow]] = {merge: {} for merge in backups}
        shared = self._segments(range(0, self._turns_begin + 1, MERGES))
        for turn in range(MERGES):
            ends = range(self._turns_begin + 1 + turn, self._merges + 1, MERGES)
            segments = shared + self._segments([self._turns_begin, *ends])
            series = sorted((entry.path(0).split(".", 2)[2], stored) for entry, stored in segments)
            roots, indexes = await self._trees([entry for entry, _ in segments])
            for partition in range(self._size.partitions):
                if partition * MERGES // self._size.partitions == turn:
                    log = LogId(self._owner.topic_id, partition)
                    self._bucket.put_series(prefix_of(*log), series)
                    own_roots = self._copy_trees(log, roots, indexes)
                    for merge in backups:
                        rows[merge][log] = self._row(partition, own_roots, merge)
        self._bucket.put(METADATA + name_of(b""), b"")
        return [self._backup(merge, rows[merge]) for merge in backups][-1]

    # ---- segments and packs

    def _time_of(self, offset: int) -> int:
        return self._first_ms + (offset + 1) * RUN_MS

    def _batch(self, offsets: range) -> StoredBatch:
        records = [NewRecord(None, self._value, self._time_of(offset)) for offset in offsets]
        return StoredBatch(
            base_offset=offsets[0],
            last_offset=offsets[-1],
            leader_epoch=self._owner.leader_epoch,
            append_time_ms=records[-1].timestamp_ms,
            batch=build(records, stamp=ProducerStamp(1, 0, offsets[0])).SerializeToString(),
        )

    def _encode_segment(self, first_merge: int, last_merge: int, topic_id: bytes) -> tuple[IndexEntry, bytes]:
        """Each record in a pack is a batch, as it is produced. Those in other segments share one to save time."""
        start, end, step = first_merge * MERGED_RUNS, last_merge * MERGED_RUNS, MERGED_RUNS if topic_id else 1
        batches = [self._batch(range(offset, offset + step)) for offset in range(start, end, step)]
        content = RestoreBatchesRequest(batches=batches).SerializeToString()
        cut = SegmentWithContent(BackupSegment("", start, end, self._owner.leader_epoch, len(content)), content)
        entry, content = with_table(cut, topic_id, end, NO_NONCE if topic_id else b"")
        return entry._replace(saved_ms=self._time_of(start if not topic_id else end - 1)), content

    def _segments(self, merges: Sequence[int]) -> list[tuple[IndexEntry, BucketObject]]:
        """Return the segments between these merges, which have objects of their own."""

        def content(first: int, last: int) -> bytes:
            return self._segment(first, last, self._owner.topic_id)[1]

        entries = {bounds: self._segment(*bounds, self._owner.topic_id)[0] for bounds in pairwise(merges)}
        return [(one, BucketObject(one.size_bytes, partial(content, *bounds))) for bounds, one in entries.items()]

    def _packs(self, merge: int) -> list[IndexEntry]:
        """Store the packs of a merge, and return each partition's entry."""
        entry, segment = self._segment(merge - 1, merge, b"")
        most, entries = -(-PACK_BYTES // len(segment)), list[IndexEntry]()

        def content(segments: int) -> bytes:
            return self._segment(merge - 1, merge, b"")[1] * segments

        for first in range(0, self._size.partitions, most):
            segments, checksum = min(most, self._size.partitions - first), name_of(entry.sha256 + first.to_bytes(8))
            packed = entry._replace(
                sha256=bytes.fromhex(checksum), object_bytes=segments * len(segment), is_merged=True
            )
            self._bucket.put(packed.path(0), BucketObject(packed.object_bytes, partial(content, segments)))
            entries += [packed._replace(position=at) for at in range(0, packed.object_bytes, len(segment))]
        return entries

    # ---- indexes, catalogs and manifests

    def _put_index(self, path: str, content: bytes) -> None:
        self._bucket.put(path, content)
        self._bucket.put(spare_of(path), content)

    async def _trees(self, segments: Sequence[IndexEntry]) -> tuple[list[IndexEntry], dict[str, bytes]]:
        """Return the roots that partition 0 would have had on the last days, and all indexes, children first."""
        log, first = LogId(self._owner.topic_id, 0), len(segments) - 1 - KEPT.days - UNPRUNED_DAYS
        entries, roots, indexes = tuple(segments[:first]), [], dict[str, bytes]()

        async def write(path: str, content: bytes) -> None:
            indexes[path] = content

        for segment in segments[first:]:
            root = await IndexWriter(log, segment.sequence, NO_NONCE, write).root(IndexRow((*entries, segment)))
            entries = StoredIndexes(root.path(0), indexes[root.path(0)]).row(log).entries
            roots.append(root)
        return roots, indexes

    def _copy_trees(self, log: LogId, roots: Sequence[IndexEntry], indexes: Mapping[str, bytes]) -> list[IndexEntry]:
        """Store the trees as a partition's own, and return its roots. That is much quicker than encoding them."""
        copies: dict[bytes, tuple[bytes, int]] = {}
        for path, original in indexes.items():
            magic, end_of_line, compressed = original.partition(b"\n")
            message = TierIndexes.FromString(zlib.decompress(compressed))
            message.rows[0].partition = log.partition
            for child in takewhile(lambda one: one.height, message.objects):
                child.sha256, child.size_bytes = copies[child.sha256]
            content = magic + end_of_line + zlib.compress(message.SerializeToString())
            checksum = name_of(content)
            self._put_index(TierObjectName(*log, sequence_of(path), is_index=True).path(checksum), content)
            copies[bytes.fromhex(path[-64:])] = bytes.fromhex(checksum), len(content)
        return [root._replace(sha256=copies[root.sha256][0], object_bytes=copies[root.sha256][1]) for root in roots]

    def _row(self, partition: int, roots: Sequence[IndexEntry], merge: int) -> IndexRow:
        root = next(one for one in reversed(roots) if one.end <= merge * MERGED_RUNS)
        merges = range(root.end // MERGED_RUNS + 1, merge + 1)
        return IndexRow((root, *(self._packed(one)[partition] for one in merges)))

    def _backup(self, merge: int, rows: dict[LogId, IndexRow]) -> BackupManifest:
        end, content = merge * MERGED_RUNS, encode_indexes(rows, NO_NONCE, self._owner.cluster_uuid)
        catalog, created_ms = TierObjectName(b"", 0, end, is_index=True).path(name_of(content)), self._time_of(end - 1)
        self._put_index(catalog, content)
        logs = (PartitionBackup(0, end, ()),) * self._size.partitions
        topic = TopicBackup(TOPIC, self._owner.topic_id.hex(), 1, CONFIG, logs, is_tier=True)
        manifest = BackupManifest(name_at(created_ms), created_ms, self._owner.cluster_id, name_of(b""), (topic,), ())
        size = sum(row.size_bytes for row in rows.values())
        manifest = replace(manifest, inexact=(), catalog=catalog, catalog_bytes=size)
        self._bucket.put(path_of(manifest.name), encode_manifest(manifest))
        return manifest
