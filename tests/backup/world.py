"""Logs that change as those of a cluster do, and backups of them. In memory."""

from dataclasses import dataclass, field
from itertools import chain

from penstock.backup.formats.backup_format import (
    METADATA,
    SEGMENTS,
    BackupManifest,
    BackupSegmentBuilder,
    PartitionBackup,
    SegmentWithContent,
    TopicBackup,
    batches_in,
    encode_manifest,
    name_of,
    path_of,
)
from penstock.backup.locations.repository import BackupRepository
from penstock.backup.plans.backup_plan import StoredObjectInfo, former_partitions, takeover
from penstock.internal.v1 import data_pb2
from penstock.protocol.batch import NewRecord, build

CONFIG = {"cleanup_policy": "delete", "min_insync_replicas": 1}


@dataclass
class Log:
    """Batches as (base offset, last offset, content)."""

    batches: list[tuple[int, int, bytes]] = field(default_factory=list)
    start: int = 0
    end: int = 0

    def append(self, records: int, size: int) -> None:
        content = (b"%d " % self.end * size)[:size]
        self.batches.append((self.end, self.end + records - 1, content))
        self.end += records

    def trim(self, share: float) -> None:
        """Retention deletes whole batches; a trim may leave a part of one."""
        self.start = max(self.start, int(self.end * share))
        self.batches = [batch for batch in self.batches if batch[1] >= self.start]


def backup(number: int, log: Log, former: BackupManifest | None, store: dict[str, bytes]) -> tuple[BackupManifest, int]:
    """Back up as `creating` does. Return the manifest, and how many bytes were written."""
    (known,) = former_partitions(former, "aa", compacts=False) or (None,)
    kept, position = takeover(known, log.start, log.end, {name.removeprefix(SEGMENTS) for name in store})
    cutter, segments, written = BackupSegmentBuilder(), list(kept), 0
    cuts = []
    for base, last, content in log.batches:
        if last >= position.offset:
            cuts.append(cutter.add(data_pb2.StoredBatch(base_offset=base, last_offset=last, batch=content)))
    for cut in [*cuts, cutter.finish()]:
        if cut is not None:
            written += 0 if SEGMENTS + cut.segment.name in store else cut.segment.size
            store[SEGMENTS + cut.segment.name] = cut.content
            segments.append(cut.segment)
    store[METADATA + "m"] = b"users"
    saved = PartitionBackup(log.start, log.end, tuple(segments))
    topic = TopicBackup("t", "aa", 1, CONFIG, (saved,))
    return BackupManifest(f"{number:04}", number, "c", "m", (topic,), ()), written


def content_of(manifest: BackupManifest, store: dict[str, bytes]) -> list[tuple[int, int, bytes]]:
    """Return all batches of a backup that its log would show. Raises KeyError if an object is missing."""
    (partition,) = manifest.topics[0].partitions
    found = [batch for one in partition.segments for batch in batches_in(store[SEGMENTS + one.name])]
    assert store[METADATA + manifest.metadata]
    return [(b.base_offset, b.last_offset, b.batch) for b in found if b.last_offset >= partition.log_start]


def stored(store: dict[str, bytes], modified_ms: int = 0) -> dict[str, StoredObjectInfo]:
    """The objects, as a store lists them."""
    return {name: StoredObjectInfo(len(content), modified_ms) for name, content in store.items()}


async def write_backup(
    place: BackupRepository, name: str, topics: dict[str, list[list[SegmentWithContent]]]
) -> BackupManifest:
    """Write a backup with segments for each partition of each topic."""
    saved = []
    for topic, partitions in topics.items():
        for cut in chain.from_iterable(partitions):
            await place.store.write(SEGMENTS + cut.segment.name, cut.content)
        logs = [
            PartitionBackup(cuts[0].segment.start, cuts[-1].segment.end, tuple(cut.segment for cut in cuts))
            for cuts in partitions
        ]
        saved.append(TopicBackup(topic, "aa", 1, CONFIG, tuple(logs)))
    await place.store.write(METADATA + name_of(b""), b"")
    manifest = BackupManifest(name, 0, "c", name_of(b""), tuple(saved), ())
    await place.store.write(path_of(name), encode_manifest(manifest))
    return manifest


def cut_of(*sizes: int, start: int = 0) -> SegmentWithContent:
    """Return a segment with a batch for each size, of so many records."""
    cutter = BackupSegmentBuilder()
    for size in sizes:
        payload = build([NewRecord(b"%d" % at, b'"value"' * 3, 7) for at in range(size)]).SerializeToString()
        last = start + size - 1
        cutter.add(data_pb2.StoredBatch(base_offset=start, last_offset=last, append_time_ms=9, batch=payload))
        start += size
    cut = cutter.finish()
    assert cut is not None
    return cut
