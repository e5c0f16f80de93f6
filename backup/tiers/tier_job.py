"""Continues the tier of one partition in a run's catalog, and gives a restored partition the tier of a backup.

A "tier" is a partition's segments in tiered storage, which is the backup's object store (the "location"). To "attach"
an index is to make the tier's pointer in the cluster's metadata name it.

Invariants (replication-rules/tiers.md): a former index is kept only as far as it agrees with the log (rule 102).
No record leaves the tier in any other way unless the operator asks.
"""

from bisect import bisect_left
from collections.abc import AsyncGenerator, Iterable, Sequence
from contextlib import aclosing
from itertools import pairwise, takewhile
from typing import Protocol

from penstock.backup.calls.cluster import BackupAdmin
from penstock.backup.calls.log_reader import LogChangedError
from penstock.backup.errors import (
    BackupError,
    DamagedObjectError,
    ObjectError,
    UnsavedLogError,
    may_be_intact,
    suppress_lost,
)
from penstock.backup.formats.backup_format import (
    LostOffsets,
    OffsetGap,
    PartitionBackup,
    empty_batches,
    gaps,
)
from penstock.backup.formats.log_end import LogId
from penstock.backup.formats.tier_catalog import IndexRow, sources_of
from penstock.backup.formats.tier_format import (
    INDEX_SUFFIX,
    NO_NONCE,
    IndexEntry,
    TierIndex,
    entry_of,
    prefix_of,
    sequence_of,
    spare_of,
)
from penstock.backup.locations.index_tree import IndexReader, IndexWriter
from penstock.backup.locations.repository import BackupRepository
from penstock.backup.locations.stored_segments import StoredSegment
from penstock.backup.locations.tier_listing import list_prefixes
from penstock.backup.plans.backup_plan import ResumePosition
from penstock.backup.tiers.segment_writer import each
from penstock.backup.tiers.tier_location import TierLocation, TierToAttach
from penstock.client.records import TopicPartition
from penstock.internal.v1.data_pb2 import StoredBatch
from penstock.v1.backup_service_pb2 import AttachTierRequest, DescribeTierResponse


class TierRun(Protocol):
    """What the writer of a tier needs from the backup that it is a part of."""

    cluster: BackupAdmin
    repository: BackupRepository
    skips_missing: bool
    """The operator gives up the records that the location has lost (--skip-missing)."""

    @property
    def location(self) -> TierLocation:
        """The run's work on the location."""
        ...

    def read_log(
        self, partition: TopicPartition, topic_id: bytes, position: ResumePosition, end: int
    ) -> AsyncGenerator[StoredBatch]:
        """Yield committed batches at the pace of the backup."""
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
        self._catalog = run.location.catalog
        self._partition = partition
        self._id = LogId(topic_id, partition.partition)
        self._log = log
        self._epochs = LogEpochs(log)
        self._entries: list[IndexEntry] = []
        """The entries of the new row so far."""
        self._missing_end = 0
        """The end of the last segment that the location has lost."""

    async def save(self, end: int) -> PartitionBackup:
        """Extend the tier up to `end`. Return the partition's entry for a manifest."""
        start, continued = self._log.start_offset, self._continued_row()
        row, is_trusted = (continued, True) if continued is not None else await self._other_row()
        self._entries, batches_to_rewrite = [*row.from_offset(start).entries], list[StoredBatch]()
        if continued is None or self._is_doubtful():
            batches_to_rewrite = await self._check(is_trusted=is_trusted)
        offset = self._entries[-1].end if self._entries else start
        batches = self._batches(batches_to_rewrite, offset, end)
        self._entries += await self._catalog.segments.write(self._id, batches, may_pack=True)
        if any(former.end != entry.start for former, entry in pairwise(self._entries)):
            raise LogChangedError
        row = row._replace(entries=tuple(self._entries), purged_offset=min(row.purged_offset, start))
        await self._catalog.keep(self._id, row)
        self._run.location.to_attach[self._id] = TierToAttach(self._partition, self._log.tier, self._missing_end)
        return PartitionBackup(start, row.end if row.entries else max(end, start), ())

    @property
    def _name(self) -> str:
        return f"partition {self._partition.partition} of {self._partition.topic!r}"

    # ---- the row to continue

    def _continued_row(self) -> IndexRow | None:
        """Return the partition's row in the last catalog, if the pointer comes from that catalog or an earlier one."""
        base = self._catalog.base
        is_known = self._run.location.is_trusted and base is not None and self._log.tier.sequence <= base.name.sequence
        row = self._catalog.former(self._id) if is_known or self._id in self._catalog.rows else None
        # A backup that wrote no catalog may have extended the tier beside the catalogs.
        is_behind = row is not None and max(row.end, self._log.start_offset) < self._log.local_start_offset
        return None if is_behind else row

    async def _other_row(self) -> tuple[IndexRow, bool]:
        """Return the attached index, or a substitute (rule 103), and whether it is the attached one."""
        log, attached, later = self._log, IndexRow(), self._catalog.former(self._id) or IndexRow()
        if self._previous is not None and sequence_of(self._previous.index) > log.tier.sequence:
            await self._run.hold_former(f"the cluster has gone back in time, and with it the tier of {self._name}")
        try:
            attached = (await self._catalog.indexes.read(log.tier.index)).row(self._id) if log.tier.index else attached
        except ObjectError as error:
            if may_be_intact(error):
                raise UnsavedLogError(f"the index of {self._name} cannot be read: {error}") from error
        # The later row is preferred, since the packs of an index that the cluster has gone back to may be pruned.
        if later.entries and later.start <= log.start_offset < log.local_start_offset <= later.end:
            return later, False
        if log.start_offset >= log.local_start_offset or attached.end >= log.local_start_offset:
            return attached, True  # it and the disk together have the whole log
        try:
            return max(attached, later, await self._of_format_1(), key=lambda row: row.end), False
        except ObjectError as error:
            advice = "" if may_be_intact(error) else ". Put one back, or give the segment up with --skip-missing"
            raise UnsavedLogError(f"the tier of {self._name} has lost its index, and {error}{advice}") from error

    async def _of_format_1(self) -> IndexRow:
        """Return the latest index that a version before catalogs has left, or make it from the last manifest."""
        index, repository = TierIndex(), self._run.repository
        listed = await list_prefixes(repository.store, [prefix_of(*self._id)] * 2)  # twice, by rule 121
        for path in sorted((path for path in listed if INDEX_SUFFIX in path), key=sequence_of, reverse=True):
            with suppress_lost():
                index = await read_index(repository, path)
                break
        if self._previous is None or sequence_of(self._previous.index) <= sequence_of(index.path):
            return IndexRow(tuple(index.entries()))
        return await rebuilt(repository, self._id.partition, self._previous, index, skips=self._run.skips_missing)

    # ---- checks of its segments

    def _is_doubtful(self) -> bool:
        """Return whether there is a reason to look at each segment of the row."""
        log, index = self._log, TierIndex(entries=self._entries)
        if index.common_end(self._epochs.end_of) < index.end or index.start > log.start_offset:
            return True
        is_unreadable = log.HasField("unreadable_offset") or log.tier.missing_end_offset > log.start_offset
        return is_unreadable or self._catalog.inspection.needs_check(self._id)

    async def _check(self, *, is_trusted: bool) -> list[StoredBatch]:
        """Keep the entries that remain valid. If one must be rewritten and has left the disks, return its batches."""
        log, entries = self._log, await self._catalog.segments.placed(self._entries)
        segments = await self._catalog.indexes.segments(entries, self._id.partition, log.start_offset)
        former, self._entries = TierIndex(entries=segments), []
        common_end = former.common_end(self._epochs.end_of)
        if max(common_end, log.start_offset) < former.end:
            await self._run.hold_former(f"the log of {self._name} has lost records that it has")
            advice = "`backup restore --backup NAME --attach --rename OLD=NEW` brings the held backup's records back"
            lost = LostOffsets(*self._partition, max(common_end, log.start_offset), former.end - 1)
            self._run.note_lost(lost, f"the log has lost them, as by an unclean election. {advice}")
        # Rule 103: a substitute for the attached index is trusted only for records that have left the disks. After a
        # return to disk snapshots, the same epochs may stand for other records.
        if not is_trusted:
            common_end = min(common_end, log.local_start_offset)
        batches = await self._take_over([*takewhile(lambda entry: entry.start < common_end, segments)], common_end)
        if self._entries == segments:
            self._entries = [*entries]  # their index objects stay as they are
        return batches

    async def _take_over(self, candidates: Sequence[IndexEntry], common_end: int) -> list[StoredBatch]:
        log = self._log
        if candidates and candidates[0].start > log.local_start_offset:
            return []  # an unclean election has brought back earlier records
        if candidates and candidates[0].start > log.start_offset:
            await self._write(self._empty(OffsetGap(log.start_offset, candidates[0].start), candidates[0].leader_epoch))
        earlier = [entry for entry in candidates if entry.sequence != self._catalog.segments.sequence]
        doubted_offset = log.unreadable_offset if log.HasField("unreadable_offset") else -1
        problems = await self._catalog.inspection.problems(self._id, earlier, doubted_offset)
        for entry in candidates:
            is_on_disk = max(entry.start, log.start_offset) >= log.local_start_offset
            if is_on_disk and (entry in problems or entry.end > common_end):
                break
            if entry in problems:
                await self._take_lost(entry._replace(end=min(entry.end, common_end)), problems[entry])
            elif entry.end > common_end:  # the log has diverged within this segment
                return [one for one in await self._catalog.read(self._id, entry) if one.last_offset < common_end]
            else:
                self._entries.append(entry)
        return []

    async def _take_lost(self, entry: IndexEntry, problem: ObjectError) -> None:
        """Keep the entry of a segment that cannot be read: the operator may put it back (rule 101)."""
        if self._run.skips_missing and not may_be_intact(problem):
            await self._give_up(entry)
            return
        self._entries.append(entry)
        self._missing_end, self._catalog.inspection.lost[entry] = entry.end, problem.name
        advice = "" if may_be_intact(problem) else ". Put it back, or give the records up with --skip-missing"
        self._note_lost(OffsetGap(entry.start, entry.end), f"readers wait there. {problem}{advice}")

    async def _give_up(self, entry: IndexEntry) -> None:
        """Replace a lost segment by its intact batches, empty ones, and what the disks still have."""
        segment, end = StoredSegment.of(entry, self._id.partition), min(entry.end, self._log.local_base_offset)
        if segment.is_index:
            await self._run.hold_former(f"an index of {self._name} is lost, and its segments may be intact")
        leader_epoch = entry.leader_epoch if end == entry.end else min(entry.leader_epoch, self._epochs.before(end))
        intact = [one for one in await segment.whole_batches(self._run.repository) if one.last_offset < end]
        lost = gaps(segment.listed._replace(end=end), intact)
        empty = [batch for gap in lost for batch in self._empty(gap, leader_epoch)]
        await self._write(sorted([*intact, *empty], key=lambda batch: batch.base_offset))
        if entry.end > end:
            batches = self._batches((), end, entry.end)
            self._entries += await self._catalog.segments.write(self._id, batches, may_pack=False)

    async def _write(self, batches: Iterable[StoredBatch]) -> None:
        self._entries += await self._catalog.segments.write(self._id, each(batches), may_pack=False)

    def _empty(self, gap: OffsetGap, leader_epoch: int) -> list[StoredBatch]:
        """Return empty batches that cover lost offsets, so that readers can reach the records after them."""
        batches = [*empty_batches(gap)]
        if batches and gap.end > self._log.start_offset and not self._run.skips_missing:  # rule 101
            offsets = f"offsets {max(gap.start, self._log.start_offset)} to {gap.end - 1} of {self._name}"
            text = f"neither the disks nor any index in the location have {offsets}, and readers wait there"
            way_out = "Put back what the location has lost, or give these records up: run once with --skip-missing"
            raise UnsavedLogError(f"{text}. {way_out}")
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
        async with aclosing(self._run.read_log(self._partition, self._id.topic_id, position, end)) as batches:
            async for batch in batches:
                yield batch


# ---- Indexes of format 1, which versions before catalogs have written.


async def read_index(repository: BackupRepository, path: str) -> TierIndex:
    """Read an index of format 1. Raises DamagedObjectError."""
    return TierIndex(path, await repository.read(path))


async def rebuilt(
    repository: BackupRepository, partition: int, saved: PartitionBackup, earlier: TierIndex, *, skips: bool
) -> IndexRow:
    """Rebuild the lost index of a manifest. Only the segments that the `earlier` index lacks are read.

    Raises DamagedObjectError for a segment that is lost too, unless `skips` is set.
    """
    earlier_entries, entries = {entry.segment(partition): entry for entry in earlier.entries()}, []
    for segment in saved.segments:
        try:
            entries.append(earlier_entries.get(segment) or entry_of(segment, await repository.read(segment.path)))
        except DamagedObjectError as error:
            if not skips or may_be_intact(error):
                raise
            entries.append(entry_of(segment, None))
    return IndexRow(tuple(entries))


async def row_of_format_1(
    repository: BackupRepository, partition: int, saved: PartitionBackup, *, skips: bool
) -> IndexRow:
    """Return the index of a manifest's partition. It is rebuilt if it cannot be read. Raises as `rebuilt` does."""
    try:
        return IndexRow(tuple((await read_index(repository, saved.index)).entries()))
    except ObjectError:
        return await rebuilt(repository, partition, saved, TierIndex(), skips=skips)


# ---- Restores.


async def attach_restored(
    cluster: BackupAdmin,
    repository: BackupRepository,
    target: tuple[TopicPartition, bytes],
    saved: PartitionBackup,
    missing_end: int,
    row: IndexRow | None = None,
) -> None:
    """Give a restored partition the tier of a backup. Its log must have empty batches up to the backup's end.

    `target` is the partition and its topic's id, and `row` is its row if the backup has a catalog. The segments get the
    leader epochs of the empty batches (rule 104). `missing_end` is the offset after the last one that is lost, or 0.
    """
    partition, topic_id = target
    log, own = await cluster.describe_tier(partition, topic_id), LogId(topic_id, partition.partition)
    if row is None:
        row = await row_of_format_1(repository, own.partition, saved, skips=missing_end > 0)
    segments, epochs = await IndexReader(repository).segments(row.entries, own.partition, 0), LogEpochs(log)
    if any(entry.height and entry.end > missing_end for entry in segments):
        raise BackupError(f"an index of partition {own.partition} of {partition.topic!r} cannot be read: try again")
    row = IndexRow(tuple(entry._replace(leader_epoch=epochs.before(entry.end)) for entry in segments), row.sources)

    async def write(path: str, content: bytes) -> None:
        for copy in (path, spare_of(path)):
            if not await repository.has(copy, content):  # an interrupted restore may have attached it
                await repository.write_checked(copy, content)

    writer, older = IndexWriter(own, 1, NO_NONCE, write), [*takewhile(lambda one: not one.is_packed, row.entries)]
    root = [await writer.root(row._replace(entries=tuple(older)))] if older else []
    path, size = await writer.index(IndexRow((*root, *row.entries[len(older) :]), sources_of(own, row)))
    request = AttachTierRequest(
        topic_id=topic_id,
        partition=partition.partition,
        index=path,
        index_size_bytes=size,
        restored_start_offset=saved.log_start,
        missing_end_offset=missing_end,
    )
    try:
        await cluster.attach_tier(partition, request)
    except LogChangedError as error:
        raise BackupError(f"{error}: delete the topic, and restore it again") from error
