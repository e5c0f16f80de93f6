"""Saves the logs of a backup: reads each up to its end, writes its segments, and checks that the log has not changed.

Owns what was saved of each log, so that a later attempt reuses it. A log is saved as it was at the given end, or the
caller is told why not (replication-rules/backups.md). Never chooses the ends, and never writes a manifest.
"""

from collections.abc import AsyncGenerator, Callable, Iterable
from contextlib import aclosing
from dataclasses import dataclass, replace
from itertools import takewhile
from typing import Protocol

from penstock.backup.calls.leaders import BackupLeaders, has_retention, is_compacted
from penstock.backup.calls.log_reader import LogChangedError, LogStartMovedError
from penstock.backup.create.progress import PacedLogReader
from penstock.backup.errors import UnsavedLogError
from penstock.backup.formats.backup_format import (
    SEGMENTS,
    BackupManifest,
    BackupSegment,
    BackupSegmentBuilder,
    PartitionBackup,
    SegmentWithContent,
    TopicBackup,
)
from penstock.backup.formats.log_end import LogEnd, LogId
from penstock.backup.formats.tier_catalog import IndexRow
from penstock.backup.plans.backup_plan import (
    DAY_MS,
    IncrementalBackupPlan,
    ResumePosition,
    lasting_ends,
    takeover,
)
from penstock.backup.tiers.catalog_writer import CatalogWriter
from penstock.backup.tiers.tier_job import TierRun
from penstock.client.admin.descriptions import TopicDescription
from penstock.client.errors import UnknownTopicError
from penstock.client.records import TopicPartition
from penstock.internal.v1.data_pb2 import StoredBatch
from penstock.protocol.reasons import Reason

ATTEMPTS = 10
"""The most attempts to read a log that changes meanwhile. An attempt that fails because the log start has overtaken the
reader does not count: that can only repeat until the start reaches the end."""
COMPACTED = "compaction may have passed the backup's end"
_DIVERGED = "the log has lost records, as by an unclean election"


@dataclass(frozen=True, slots=True)
class PartitionRange:
    """The offsets of a partition that go into the backup."""

    topic: TopicDescription
    partition: int
    at: LogEnd

    @property
    def log(self) -> LogId:
        """The partition by its topic's id."""
        return LogId(self.topic.topic_id, self.partition)

    @property
    def named(self) -> TopicPartition:
        """The partition by its topic's name."""
        return TopicPartition(self.topic.name, self.partition)

    def __str__(self) -> str:
        return f"partition {self.partition} of {self.topic.name!r}"


class LogRun(TierRun, Protocol):
    """What the saver of logs needs from the backup that it is a part of."""

    present: dict[str, int]
    """The sizes of the objects that manifests may list, as far as they can be reused."""

    @property
    def reader(self) -> PacedLogReader:
        """The reader of the backup's logs."""
        ...

    def is_tier(self, topic: TopicDescription) -> bool:
        """Return whether the nodes read a topic's old records from this location."""
        ...

    async def write(self, path: str, content: bytes) -> None:
        """Write an object, unless the location has it."""
        ...

    async def save_tier(self, partition: TopicPartition, topic_id: bytes, end: int | None) -> PartitionBackup:
        """Extend a tier up to `end`."""
        ...


class LogSaver:
    """The saver of one backup's logs. Several logs may be saved at once."""

    def __init__(
        self, run: LogRun, leaders: BackupLeaders, former: BackupManifest | None, catalog: CatalogWriter | None
    ) -> None:
        """`former` is the backup to continue. In a location with tiers, `catalog` gets all logs but compacted ones."""
        self._run = run
        self._leaders = leaders
        self._catalog = catalog
        self._is_new_day = former is None or former.created_ms // DAY_MS != run.cluster.now_ms() // DAY_MS
        topics = () if former is None else former.topics
        self.saved = _logs_of(one for one in topics if "compact" not in one.config["cleanup_policy"])
        """The latest that the former backup or an attempt has saved of each log."""
        self._former = _logs_of(topics)

    def plan(self, extent: PartitionRange) -> IncrementalBackupPlan:
        """Plan which listed segments are reused. A compacted log can change anywhere, so it is read from its start."""
        former = None if is_compacted(extent.topic) else self.saved.get(extent.log)
        segments = () if former is None else former.segments
        reusable = {one.name for one in segments if self._run.present.get(SEGMENTS + one.name) == one.size}  # no tier's
        return takeover(former, extent.at.log_start, extent.at.stable, reusable)

    def first_unsaved(self, extent: PartitionRange) -> int:
        """Return about where the reading of a log begins."""
        former = None if is_compacted(extent.topic) else self.saved.get(extent.log)
        if self._catalog is None or former is None:
            return self.plan(extent).position.offset
        return min(extent.at.end, max(extent.at.log_start, former.stable.end))

    def forget(self, extent: PartitionRange) -> None:
        """Have the next `save` of a log reuse nothing of what was saved. A tier is compared with the log instead."""
        self.saved.pop(extent.log, None)
        if self._catalog is not None and not self._run.is_tier(extent.topic):
            self._catalog.rows[extent.log] = IndexRow()

    async def save(self, extent: PartitionRange, lose: Callable[[PartitionRange, str], None]) -> PartitionBackup:
        """Save a log, and note it in `saved`. Raises BackupError and PenstockError.

        If the log changes meanwhile, read it again: to the same end if it still has that, or to a new one. Before a new
        end is taken, `lose` is told why, and may raise.
        """
        saved = self.saved[extent.log] = await self._save(extent, lose)
        return saved

    async def _save(self, extent: PartitionRange, lose: Callable[[PartitionRange, str], None]) -> PartitionBackup:
        attempts = 0
        while attempts < ATTEMPTS:
            plan, has_moved, why = self.plan(extent), False, ""
            is_reused = bool(plan.segments or self._row(extent).entries) and not self._run.is_tier(extent.topic)
            try:
                saved = await self._read_log_to_end(extent, plan)
                if (why := await self._misfit(extent, saved, is_reused=is_reused)) == "":
                    if saved.log_start > extent.at.end:  # a group at the end must not be below the start
                        return PartitionBackup(extent.at.end, extent.at.end, ())
                    return saved
            except LogChangedError as error:
                has_moved = isinstance(error, LogStartMovedError)
            self.forget(extent)
            former, now = extent.at, await self._end_now(extent)
            attempts += not (has_moved and now.log_start > former.log_start)
            if why := why or (_DIVERGED if now.high_watermark < former.end else ""):
                lose(extent, why)
            else:
                now = former._replace(log_start=now.log_start, compaction=now.compaction)
            extent = replace(extent, at=now)
        raise UnsavedLogError(f"{extent} changes faster than it can be read: run the backup again")

    async def _end_now(self, extent: PartitionRange, *, ends_safepoint: bool = False) -> LogEnd:
        ends = await self._leaders.ends([extent.log], ends_safepoint=ends_safepoint)
        if extent.log not in ends:
            raise UnknownTopicError(Reason.UNKNOWN_TOPIC, f"topic {extent.topic.name!r} does not exist")
        return ends[extent.log]

    async def _misfit(self, extent: PartitionRange, saved: PartitionBackup, *, is_reused: bool) -> str:
        """Return why what was saved is not the log as it was at its end, or "". Raises LogChangedError."""
        at = extent.at
        if is_compacted(extent.topic):  # rule 110
            now = await self._end_now(extent, ends_safepoint=True)
            if now.compaction.has_overtaken(max(at.stable, saved.log_start)) or saved.end > max(at.end, at.log_start):
                return COMPACTED
            if now.compaction.may_hide_tombstones(at.compaction):
                raise LogChangedError
        if saved.stable.end != max(at.stable, saved.log_start):
            is_longer = self._run.is_tier(extent.topic) and saved.end > at.stable
            return "another backup has extended its tier" if is_longer else _DIVERGED
        if (last_epoch := self._last_epoch(extent, saved)) is not None and at.last_epoch not in {None, last_epoch}:
            if is_reused:
                raise LogChangedError
            return _DIVERGED
        return ""

    def _row(self, extent: PartitionRange) -> IndexRow:
        """Return what the catalog has of a log."""
        row = None if self._catalog is None or is_compacted(extent.topic) else self._catalog.former(extent.log)
        return IndexRow() if row is None else row.from_offset(extent.at.log_start)

    def _last_epoch(self, extent: PartitionRange, saved: PartitionBackup) -> int | None:
        """Return the leader epoch of the last batch that is saved, or None if there is none."""
        ends = [(one.end, one.leader_epoch) for one in saved.segments[-1:]]
        ends += [(one.end, one.leader_epoch) for one in self._row(extent).entries[-1:]]
        return max(ends)[1] if ends else None

    async def _read_log_to_end(self, extent: PartitionRange, plan: IncrementalBackupPlan) -> PartitionBackup:
        """Save a log up to its last stable offset, and then what belongs to this backup alone (rules 108, 109)."""
        at = extent.at
        if self._run.is_tier(extent.topic):
            saved = await self._run.save_tier(extent.named, extent.topic.topic_id, at.stable)
        else:
            segments, end = await self._without_deleted(extent, plan), plan.position.offset
            if self._catalog is not None and is_compacted(extent.topic):
                self._catalog.rows.pop(extent.log, None)  # the topic may have become compacted since an attempt
            if self._catalog is None or is_compacted(extent.topic):
                segments += await self._read(extent, plan.position)
                end = segments[-1].end if segments else end
            else:
                end = await self._extend_row(self._catalog, extent, plan)
            saved = PartitionBackup(at.log_start, end if end > at.log_start else max(at.stable, end), tuple(segments))
        if not at.stable <= saved.end < at.end:
            return saved
        position = ResumePosition(saved.end, self._last_epoch(extent, saved))
        reader = self._run.cluster.reader(extent.named, extent.topic.topic_id)
        tail = await self._write_segments(
            self._run.reader.paced(reader.read(position, at.end, takes_undecided=True)), at.as_then
        )
        return replace(saved, end=tail[-1].end, segments=(*saved.segments, *tail), stable_end=saved.end)

    async def _without_deleted(self, extent: PartitionRange, plan: IncrementalBackupPlan) -> list[BackupSegment]:
        """Return the reused segments. One that the log's start cuts is read again after a trim, or else once a day."""
        start, segments = extent.at.log_start, [*plan.segments]
        if segments and segments[0].start < start:
            is_trimmed = not has_retention(extent.topic) and start != self.saved[extent.log].log_start
            if is_trimmed or self._is_new_day:
                batches = self._run.read_log(
                    extent.named, extent.topic.topic_id, ResumePosition(start), segments[0].end
                )
                rewritten = await self._write_segments(batches)
                if (rewritten[-1].end, rewritten[-1].leader_epoch) != (segments[0].end, segments[0].leader_epoch):
                    raise LogChangedError
                segments[:1] = rewritten
        return segments

    async def _extend_row(self, catalog: CatalogWriter, extent: PartitionRange, plan: IncrementalBackupPlan) -> int:
        """Save what follows the listed segments in the catalog, and return its end. The disks have all of it."""
        log, row, position = extent.log, self._row(extent), plan.position
        is_trusted = self._run.location.is_trusted or log in catalog.rows
        is_joined = row.start == position.offset if plan.segments else row.start <= position.offset
        entries = [*row.entries] if is_trusted and is_joined and row.end <= extent.at.stable else []
        if catalog.inspection.needs_check(log) and log not in catalog.rows:
            segments = await catalog.indexes.segments(entries, log.partition, extent.at.log_start)
            if problems := await catalog.inspection.problems(log, segments):
                entries = [*takewhile(lambda entry: entry not in problems, segments)]
        position = ResumePosition(entries[-1].end, entries[-1].leader_epoch) if entries else position
        batches = self._run.read_log(extent.named, log.topic_id, position, extent.at.stable)
        entries += await catalog.segments.write(log, batches, may_pack=True)
        await catalog.keep(log, row._replace(entries=tuple(entries)))
        return entries[-1].end if entries else position.offset

    async def _read(self, extent: PartitionRange, position: ResumePosition) -> list[BackupSegment]:
        """Read a log up to its last stable offset, and write the segments.

        A compacted log is cut where it was before, so the segments that compaction has not touched stay the same.
        """
        batches = self._run.read_log(extent.named, extent.topic.topic_id, position, extent.at.stable)
        if not is_compacted(extent.topic):
            return await self._write_segments(batches)
        former = self._former[extent.log].stable.segments if extent.log in self._former else ()
        ends = lasting_ends(former, extent.at.stable, is_compacted=True)
        return await self._write_segments(batches, compacted_ends=[one for one in ends if one > position.offset])

    async def _write_segments(
        self,
        batches: AsyncGenerator[StoredBatch],
        change: Callable[[StoredBatch], StoredBatch] = lambda batch: batch,
        compacted_ends: Iterable[int] | None = None,
    ) -> list[BackupSegment]:
        segments, builder = list[BackupSegment](), BackupSegmentBuilder(compacted_ends)
        async with aclosing(batches):
            async for batch in batches:
                if (finished := builder.add(change(batch))) is not None:
                    await self._write_segment(finished, segments)
        if (finished := builder.finish()) is not None:
            await self._write_segment(finished, segments)
        return segments

    async def _write_segment(self, finished: SegmentWithContent, segments: list[BackupSegment]) -> None:
        await self._run.write(SEGMENTS + finished.segment.name, finished.content)
        segments.append(finished.segment)


def _logs_of(topics: Iterable[TopicBackup]) -> dict[LogId, PartitionBackup]:
    return {
        LogId(bytes.fromhex(topic.topic_id), at): one for topic in topics for at, one in enumerate(topic.partitions)
    }
