"""Saves a partition to its tier: extends the tier's current index, and asks the leader to attach the new one.

A "tier" is a partition's segments in tiered storage, which is the backup's object store (the "location"). An index
object lists them. To "attach" an index is to make the tier's pointer in the cluster's metadata name it. Each index has
a higher sequence number than the one before, and the names of its new objects contain that number.

Invariants (docs/replication-rules/tiers.md): an index is attached only after its new segments were read back (rule 95).
A former index is kept only as far as it agrees with the log (rule 102). No record leaves the tier in any other way
unless the operator asks.
"""

from bisect import bisect_left
from collections.abc import AsyncGenerator, Iterable, Sequence
from contextlib import aclosing, suppress
from itertools import pairwise, takewhile
from typing import Protocol

from penstock.client.backup.backup_format import (
    MIN_SEGMENT_BYTES,
    BackupSegmentBuilder,
    LostOffsets,
    OffsetGap,
    PartitionBackup,
    SegmentWithContent,
    batches_in,
    empty_batches,
    name_of,
)
from penstock.client.backup.backup_plan import DAY_MS, ResumePosition
from penstock.client.backup.cluster import BackupAdmin, LogChangedError
from penstock.client.backup.errors import BackupError, DamagedObjectError
from penstock.client.backup.repository import BackupRepository
from penstock.client.backup.tier_format import (
    INDEX_SUFFIX,
    MAX_INDEX_BYTES,
    NO_NONCE,
    IndexEntry,
    TierIndex,
    TierObjectName,
    encode_index,
    entry_of,
    parse_name,
    sequence_of,
    with_table,
)
from penstock.client.records import TopicPartition
from penstock.internal.v1.data_pb2 import StoredBatch
from penstock.v1.backup_service_pb2 import AttachTierRequest, DescribeTierResponse

ATTACH_BYTES = 128 * 1024 * 1024
"""A long run attaches an index each time it has written this many bytes, so that the nodes can free disk space
early."""
ATTACH_INDEXES = 16
"""Between two indexes, a run also writes at least this many times the size of the index."""


class TierRun(Protocol):
    """What the writer of a tier needs from the backup that it is a part of."""

    cluster: BackupAdmin
    repository: BackupRepository
    present: dict[str, int]
    """The sizes of the objects that the location has."""
    skips_missing: bool
    """The operator gives up the records that the location has lost (--skip-missing)."""

    def read_log(
        self, partition: TopicPartition, topic_id: bytes, position: ResumePosition, end: int
    ) -> AsyncGenerator[StoredBatch]:
        """Yield committed batches at the pace of the backup."""
        ...

    async def write(self, path: str, content: bytes) -> None:
        """Write an object, unless the location has it."""
        ...

    async def hold_former(self, reason: str) -> None:
        """Keep the previous backup from being pruned."""
        ...

    def note_lost(self, lost: LostOffsets, why: str) -> None:
        """Tell the operator of records that neither the disks nor the tier have."""
        ...


class LogEpochs:
    """The leader epochs of a log, as its leader has described them."""

    def __init__(self, described: DescribeTierResponse) -> None:
        self._epochs = [one.leader_epoch for one in described.epochs]
        self._starts = [one.start_offset for one in described.epochs]
        self._ends = dict(zip(self._epochs, [*self._starts[1:], described.log_end_offset], strict=False))

    def end_of(self, leader_epoch: int) -> int | None:
        """Return the log's end offset for an epoch, or None if it has no record of it. See `tier_format.EpochEnd`."""
        is_forgotten = bool(self._epochs) and leader_epoch < self._epochs[0]
        return self._starts[0] if is_forgotten else self._ends.get(leader_epoch)

    def before(self, offset: int) -> int:
        """Return the epoch of the record before an offset that is not below the start of the log."""
        return self._epochs[max(0, bisect_left(self._starts, offset) - 1)] if self._epochs else 0


async def read_index(repository: BackupRepository, path: str) -> TierIndex:
    """Read an index. Raises DamagedObjectError."""
    return TierIndex(path, await repository.store.read(path))


def index_object(name: TierObjectName, entries: Iterable[IndexEntry], nonce: bytes = NO_NONCE) -> tuple[str, bytes]:
    """Return the path and the content of an index. Raises BackupError if it is too large."""
    content = encode_index(entries, nonce)
    if len(content) > MAX_INDEX_BYTES:
        text = f"the index of partition {name.partition} has {len(content)} bytes, the limit is {MAX_INDEX_BYTES}"
        raise BackupError(f"{text}: set a retention, or trim the partition")
    return name._replace(is_index=True).path(name_of(content)), content


class TierWriter:
    """One attempt to continue the tier of a partition. Raises LogChangedError if another attempt must follow."""

    def __init__(
        self,
        run: TierRun,
        partition: TopicPartition,
        topic_id: bytes,
        log: DescribeTierResponse,
        previous: PartitionBackup | None = None,
    ) -> None:
        """`previous` is the partition's entry in the last manifest. `log` is the leader's description of the log.

        The log begins at `start_offset`, but the leader's disk has it only from `local_start_offset`, which lies in
        the batch that begins at `local_base_offset`. Earlier records are read from the tier.
        """
        self._previous = previous
        self._run = run
        self._partition = partition
        self._topic_id = topic_id
        self._log = log
        self._epochs = LogEpochs(log)
        self._index, self._attached = log.tier.index, log.tier.sequence
        """The path and the sequence number of the index that is attached now."""
        self._sequence = log.tier.sequence + 1
        """The sequence number of the objects that are being written."""
        self._entries: list[IndexEntry] = []
        """The segments of the new index so far."""
        self._unattached_bytes = 0
        self._missing_end = 0
        """The end of the last segment that the location has lost."""

    async def save(self, end: int) -> PartitionBackup:
        """Extend the tier up to `end`. Return the partition's entry for a manifest."""
        start, former = self._log.start_offset, await self._former_index()
        common_end = former.common_end(self._epochs.end_of)
        if max(common_end, start) < former.end:
            await self._run.hold_former(f"the log of {self._name} has lost records that it has")
            advice = "`backup restore --backup NAME --attach --rename OLD=NEW` brings the held backup's records back"
            lost = LostOffsets(*self._partition, max(common_end, start), former.end - 1)
            self._run.note_lost(lost, f"the log has lost them, as by an unclean election. {advice}")
        # Rule 103: a substitute for the attached index is trusted only for records that have left the disks. After a
        # return to disk snapshots, the same epochs may stand for other records.
        if former.path != self._index:
            common_end = min(common_end, self._log.local_start_offset)
        batches_to_rewrite = await self._take_over(former, common_end, end)
        offset = self._entries[-1].end if self._entries else start
        async with aclosing(self._batches(batches_to_rewrite, offset, end)) as batches:
            await self._write_segments(batches)
        if not self._entries:
            return await self._without_records(former, end)
        has_loss_changed = self._missing_end != self._log.tier.missing_end_offset
        if has_loss_changed or former.path != self._index or self._entries != [*former.entries()]:
            await self._attach()
        segments = tuple(entry.segment(self._partition.partition) for entry in self._entries)
        return PartitionBackup(start, self._entries[-1].end, segments, self._index)

    @property
    def _name(self) -> str:
        return f"partition {self._partition.partition} of {self._partition.topic!r}"

    async def _without_records(self, former: TierIndex, end: int) -> PartitionBackup:
        if former.end or (self._index and not former.path):  # the pointer must stop naming the old segments
            await self._attach()
        return PartitionBackup(self._log.start_offset, max(end, self._log.start_offset), ())

    async def _former_index(self) -> TierIndex:
        """Return the index to extend: the attached one, or a substitute if that is lost or too short (rule 103)."""
        log, index = self._log, TierIndex()
        if self._previous is not None and sequence_of(self._previous.index) > self._attached:
            # The last backup has a later index than the cluster knows. New objects must be numbered after all of them.
            await self._run.hold_former(f"the cluster has gone back in time, and with it the tier of {self._name}")
            self._sequence = max([self._sequence - 1, *map(sequence_of, self._own_indexes())]) + 1
        with suppress(DamagedObjectError):
            index = await read_index(self._run.repository, self._index) if self._index else index
        if log.start_offset >= log.local_start_offset or index.end >= log.local_start_offset:
            return index  # it and the disk together have the whole log
        for path in self._own_indexes():
            with suppress(DamagedObjectError):
                index = await read_index(self._run.repository, path)
                self._sequence = max(self._sequence, sequence_of(path) + 1)
                break
        if self._previous is not None and sequence_of(self._previous.index) > sequence_of(index.path):
            return await self._rebuilt(self._previous, index)
        return index

    def _own_indexes(self) -> list[str]:
        """Return the partition's indexes in the location, the latest first."""
        index_name = TierObjectName(self._topic_id, self._partition.partition, 0, is_index=True)
        names = ((parse_name(path), path) for path in self._run.present if INDEX_SUFFIX in path)
        return sorted(
            (path for name, path in names if name and name._replace(sequence=0) == index_name), key=sequence_of
        )[::-1]

    async def _rebuilt(self, saved: PartitionBackup, earlier: TierIndex) -> TierIndex:
        """Rebuild the lost index of a manifest. Only the segments that the `earlier` index lacks are read."""
        earlier_entries, entries = {entry.segment(self._partition.partition): entry for entry in earlier.entries()}, []
        for segment in saved.segments:
            try:
                entries.append(
                    earlier_entries.get(segment) or entry_of(segment, await self._run.repository.read(segment.path))
                )
            except DamagedObjectError as error:
                if not self._run.skips_missing:
                    text = f"the tier of {self._name} has lost its index, and {error}"
                    raise BackupError(f"{text}. Put one back, or give the segment up with --skip-missing") from error
                entries.append(entry_of(segment, None))
        return TierIndex("", encode_index(entries, NO_NONCE))

    async def _take_over(self, former: TierIndex, common_end: int, end: int) -> Sequence[StoredBatch]:
        """Keep the segments that remain valid. If one must be rewritten and has left the disks, return its batches."""
        log = self._log
        candidates = [*takewhile(lambda entry: entry.start < common_end, former.entries(log.start_offset))]
        if candidates and candidates[0].start > log.local_start_offset:
            return ()  # an unclean election has brought back earlier records
        if candidates and candidates[0].start > log.start_offset:
            await self._write_gap(OffsetGap(log.start_offset, candidates[0].start), candidates[0].leader_epoch)
        for entry in candidates:
            is_on_disk = max(entry.start, log.start_offset) >= log.local_start_offset
            if self._run.present.get(entry.path(self._partition.partition)) != entry.size_bytes:  # missing or cut
                if is_on_disk:
                    break
                await self._take_missing(entry._replace(end=min(entry.end, common_end)))
            elif entry.end > common_end:  # the log has diverged within this segment
                return () if is_on_disk else [one for one in await self._read(entry) if one.last_offset < common_end]
            elif entry is candidates[-1] and self._may_grow(
                entry, end
            ):  # avoids many small objects for a slow partition
                with suppress(DamagedObjectError):
                    return () if is_on_disk else await self._read(entry)
                self._entries.append(entry)
            else:
                self._entries.append(entry)
        return ()

    def _may_grow(self, entry: IndexEntry, end: int) -> bool:
        """Return whether to extend a small segment. That stops after a day, as retention deletes whole segments."""
        is_young = self._run.cluster.now_ms() - entry.first_append_ms < DAY_MS
        is_continued = entry.end < end and entry.leader_epoch == self._epochs.before(entry.end + 1)
        return entry.size_bytes < MIN_SEGMENT_BYTES and is_young and is_continued

    async def _read(self, entry: IndexEntry) -> Sequence[StoredBatch]:
        batches = batches_in(await self._run.repository.read(entry.path(self._partition.partition)))
        for batch in batches:
            batch.leader_epoch = entry.leader_epoch
        return batches

    async def _take_missing(self, entry: IndexEntry) -> None:
        """Keep the entry of a segment that the location has lost: the operator may put it back (rule 101)."""
        if self._run.skips_missing:
            await self._write_gap(
                OffsetGap(entry.start, min(entry.end, self._log.local_base_offset)), entry.leader_epoch
            )
            if entry.end > self._log.local_base_offset:
                async with aclosing(self._batches((), self._log.local_base_offset, entry.end)) as batches:
                    await self._write_segments(batches)
            return
        self._entries.append(entry)
        self._missing_end = entry.end
        why = f"{entry.path(self._partition.partition)} is missing or cut, and readers wait there. Put it back"
        self._note_lost(OffsetGap(entry.start, entry.end), f"{why}, or give the records up with --skip-missing")

    async def _write_gap(self, gap: OffsetGap, leader_epoch: int) -> None:
        builder = BackupSegmentBuilder()
        for batch in self._empty(gap, leader_epoch):
            await self._write(builder.add(batch))
        await self._write(builder.finish())

    def _empty(self, gap: OffsetGap, leader_epoch: int) -> list[StoredBatch]:
        """Return empty batches that cover lost offsets, so that readers can reach the records after them."""
        batches = [*empty_batches(gap)]
        if batches and gap.end > self._log.start_offset and not self._run.skips_missing:  # rule 101
            offsets = f"offsets {max(gap.start, self._log.start_offset)} to {gap.end - 1} of {self._name}"
            text = f"neither the disks nor any index in the location have {offsets}, and readers wait there"
            way_out = "Put back what the location has lost, or give these records up: run once with --skip-missing"
            raise BackupError(f"{text}. {way_out}")
        for batch in batches:
            batch.leader_epoch = leader_epoch
        if batches:
            self._note_lost(gap, "neither the disks nor the tier have them, so readers skip them from now on")
        return batches

    def _note_lost(self, gap: OffsetGap, why: str) -> None:
        first, last = max(gap.start, self._log.start_offset), min(gap.end, self._log.local_start_offset) - 1
        if first <= last:
            self._run.note_lost(LostOffsets(*self._partition, first, last), why)

    async def _batches(
        self, batches_to_rewrite: Sequence[StoredBatch], offset: int, end: int
    ) -> AsyncGenerator[StoredBatch]:
        """Yield the batches of a segment to rewrite, then empty batches for lost offsets, then the log's batches."""
        offset = batches_to_rewrite[-1].last_offset + 1 if batches_to_rewrite else offset
        lost = OffsetGap(offset, self._log.local_base_offset)
        for batch in (*batches_to_rewrite, *self._empty(lost, self._epochs.before(lost.end))):
            yield batch
        position = ResumePosition(max(offset, self._log.local_start_offset))
        async with aclosing(self._run.read_log(self._partition, self._topic_id, position, end)) as batches:
            async for batch in batches:
                yield batch

    async def _write_segments(self, batches: AsyncGenerator[StoredBatch]) -> None:
        """Write batches as segments. Each has one leader epoch, so that the index shows the log's epoch history."""
        builder, leader_epoch = BackupSegmentBuilder(), -1
        async for batch in batches:
            if batch.leader_epoch != leader_epoch:
                await self._write(builder.finish())
                leader_epoch = batch.leader_epoch
            await self._write(builder.add(batch))
            if self._is_attach_due():
                await self._attach()
        await self._write(builder.finish())

    def _is_attach_due(self) -> bool:
        """Return whether enough is written, and the new index reaches both the attached one's end and the disk."""
        if self._unattached_bytes < max(ATTACH_BYTES, ATTACH_INDEXES * self._log.tier.index_size_bytes):
            return False
        return self._entries[-1].end >= max(self._log.tier.end_offset, self._log.local_start_offset)

    async def _write(self, finished: SegmentWithContent | None) -> None:
        if finished is not None:
            entry, content = with_table(finished, self._topic_id, self._sequence, self._run.repository.nonce)
            await self._write_checked(entry.path(self._partition.partition), content)
            self._entries.append(entry)
            self._unattached_bytes += entry.size_bytes

    async def _write_checked(self, path: str, content: bytes) -> None:
        """Write an object, and read it back (rule 95). A damaged one gets a new name next time, and is pruned."""
        await self._run.write(path, content)
        try:
            await self._run.repository.read(path)
        except DamagedObjectError as error:
            self._run.repository.renew_nonce()
            raise BackupError(f"the location does not return what was written: {error}") from error

    async def _attach(self) -> None:
        if any(former.end != entry.start for former, entry in pairwise(self._entries)):
            raise LogChangedError
        name = TierObjectName(self._topic_id, self._partition.partition, self._sequence)
        path, content = index_object(name, self._entries, self._run.repository.nonce)
        await self._write_checked(path, content)
        request = AttachTierRequest(
            topic_id=self._topic_id,
            partition=self._partition.partition,
            former_sequence=self._attached,
            index=path,
            index_size_bytes=len(content),
            missing_end_offset=self._missing_end,
            is_backup_failing=self._log.tier.is_backup_failing,
        )
        await self._run.cluster.attach_tier(self._partition, request)
        self._index, self._attached, self._unattached_bytes = path, self._sequence, 0
        self._sequence += 1


async def attach_restored(
    cluster: BackupAdmin,
    repository: BackupRepository,
    target: tuple[TopicPartition, bytes],
    saved: PartitionBackup,
    missing_end: int,
) -> None:
    """Give a restored partition the tier of a backup. Its log must have empty batches up to the backup's end.

    `target` is the partition and its topic's id. The segments get the leader epochs of those batches (rule 104).
    `missing_end` is the offset after the last one that the backup has lost, or 0.
    """
    partition, topic_id = target
    log = await cluster.describe_tier(partition, topic_id)
    epochs, index = LogEpochs(log), await read_index(repository, saved.index)
    entries = (entry._replace(leader_epoch=epochs.before(entry.end)) for entry in index.entries())
    path, content = index_object(TierObjectName(topic_id, partition.partition, 1), entries)
    if log.tier.index != path:  # an interrupted restore may have attached it
        await repository.store.write(path, content)
    request = AttachTierRequest(
        topic_id=topic_id,
        partition=partition.partition,
        index=path,
        index_size_bytes=len(content),
        restored_start_offset=saved.log_start,
        missing_end_offset=missing_end,
    )
    try:
        await cluster.attach_tier(partition, request)
    except LogChangedError as error:
        raise BackupError(f"{error}: delete the topic, and restore it again") from error
