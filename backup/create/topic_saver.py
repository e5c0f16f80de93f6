"""Saves the topics of a backup: chooses the order of their logs, and handles those that are deleted or cannot be read.

It keeps what earlier attempts have saved and lost. `log_saver` saves each single log.
"""

from collections.abc import Callable, Mapping, Sequence
from dataclasses import asdict, replace
from typing import Any, NamedTuple

from penstock.backup.calls.leaders import BackupLeaders, has_retention, is_compacted
from penstock.backup.concurrency import for_each
from penstock.backup.copies.replicas import present_factor
from penstock.backup.create.attempt import UNPROCESSED, BackupAttempt
from penstock.backup.create.destination import BackupDestination
from penstock.backup.create.log_saver import COMPACTED, LogSaver, PartitionRange
from penstock.backup.create.restore_point import BackupEnds
from penstock.backup.errors import BackupError, UnsavedLogError
from penstock.backup.formats.backup_format import LostOffsets, TopicBackup
from penstock.backup.formats.log_end import LogEnd, LogId
from penstock.backup.tiers.carried_logs import NOTHING, carried
from penstock.client.admin.descriptions import TopicDescription
from penstock.protocol.errors import PenstockError
from penstock.protocol.topic_settings import TIER_SETTINGS

PARTITIONS_AT_ONCE = 4
"""How many partitions are saved concurrently. Each holds one segment in memory."""


class _Urgency(NamedTuple):
    """The reasons to save a log early, the strongest first. Logs are sorted by these fields, in this order.

    A safepoint holds compaction back, but not deletion. So the records that the restore point needs come first where
    deletion may take them.
    """

    loses_needed_records: bool
    """Its records are deleted once they are finished, or its topic has lost needed ones since a lost attempt."""
    is_needed_and_shrinking: bool
    is_needed_and_not_compacted: bool
    """A compacted log has a safepoint, and is read from its start, which takes longer."""
    is_needed_and_deletable: bool
    is_shrinking: bool
    """Deletion has taken records of its topic since a lost attempt, needed or not."""
    is_compacted: bool


class TopicSaver:
    """The saver of one backup's topics, through all its attempts."""

    def __init__(self, destination: BackupDestination, leaders: BackupLeaders) -> None:
        self._destination = destination
        self._progress = destination.progress
        self._leaders = leaders
        catalog = None if destination.tiers is None else destination.tiers.catalog
        self.logs = LogSaver(destination, leaders, destination.former, catalog)
        self._attempts: list[BackupAttempt] = []
        """All but the last one have lost their restore point."""
        self._unsaved: dict[LogId, int] = {}
        """The first offset of each log that the first attempt had to read."""

    def begin(self, attempt: BackupAttempt) -> None:
        """Make this the attempt for which topics are saved."""
        self._attempts.append(attempt)

    @property
    def _attempt(self) -> BackupAttempt:
        return self._attempts[-1]

    async def save(self, found: BackupEnds) -> tuple[TopicBackup, ...]:
        """Save all partitions, a few at a time. The first error ends it, unless its topic is deleted."""
        extents = [
            PartitionRange(topic, at, found.ends[LogId(topic.topic_id, at)])
            for topic in found.topics
            for at in range(len(topic.partitions))
            if LogId(topic.topic_id, at) not in self._attempt.carried
        ]
        for one in extents:
            first = self.logs.first_unsaved(one) if self._destination.tiers is not None else one.at.log_start
            self._unsaved.setdefault(one.log, first)
        unread = sum(one.at.end - self.logs.first_unsaved(one) for one in extents)
        self._progress.total_records = self._progress.read_records + unread
        deleted = set[bytes]()
        self._leaders.session.metadata.want(topic.name for topic in found.topics)
        extents = self._most_urgent_first(extents, found)
        await for_each(extents, lambda one: self._save_unless_deleted(one, deleted), PARTITIONS_AT_ONCE)
        extents = [one for one in extents if one.log not in self._attempt.carried]
        await self._save_newly_compacted([one for one in extents if not is_compacted(one.topic)], deleted)
        for one in extents:
            if one.topic.topic_id not in deleted and one.log not in self._attempt.carried:
                self._note_overtaken(one)
        if not all(topic.lineage.is_final for topic in found.topics):
            await self._leaders.refresh_to_latest()  # a mirror may have been promoted before its last end was read
        return tuple(self._topic_backup(topic) for topic in found.topics if topic.topic_id not in deleted)

    def _most_urgent_first(self, extents: Sequence[PartitionRange], found: BackupEnds) -> list[PartitionRange]:
        overtaken = self._topics_deleted_past(found, lambda attempt: attempt.needed)
        shrinking = self._topics_deleted_past(
            found, lambda attempt: {log: at.log_start for log, at in attempt.found.ends.items()}
        )

        def urgency(extent: PartitionRange) -> _Urgency:
            topic, is_needed = extent.topic, extent.log in self._attempt.needed
            return _Urgency(
                loses_needed_records=topic.config.finished_retention_ms is not None or topic.topic_id in overtaken,
                is_needed_and_shrinking=is_needed and topic.topic_id in shrinking,
                is_needed_and_not_compacted=is_needed and not is_compacted(topic),
                is_needed_and_deletable=is_needed and "delete" in topic.config.cleanup_policy,
                is_shrinking=topic.topic_id in shrinking,
                is_compacted=is_compacted(topic),
            )

        return sorted(extents, key=urgency, reverse=True)

    def _topics_deleted_past(
        self, found: BackupEnds, offsets_of: Callable[[BackupAttempt], Mapping[LogId, int]]
    ) -> set[bytes]:
        """Return the topics in which a log now starts above an offset of a lost attempt, read by that or not."""
        offsets = (one for attempt in self._attempts[:-1] for one in offsets_of(attempt).items())
        return {log.topic_id for log, offset in offsets if log in found.ends and found.ends[log].log_start > offset}

    async def _save_newly_compacted(self, extents: Sequence[PartitionRange], deleted: set[bytes]) -> None:
        """Save those logs again whose topics have become compacted since their ends were read, if only for a while."""
        await self._leaders.refresh_to_latest()
        ends = await self._leaders.ask((one.log for one in extents), ends_safepoint=True)
        for one in extents:
            topic, now = self._leaders.topics.get(one.topic.topic_id, one.topic), ends.get(one.log)
            if is_compacted(topic):
                await self._save_unless_deleted(replace(one, topic=topic), deleted)
            elif (
                isinstance(now, LogEnd)
                and now.compaction.leader_epoch == one.at.compaction.leader_epoch  # a new leader assumes the worst
                and now.compaction.has_overtaken(one.at.stable)
            ):
                self.logs.forget(one)
                self._attempt.lose(one, COMPACTED)
                await self._save_unless_deleted(replace(one, at=now), deleted)

    def _topic_backup(self, topic: TopicDescription) -> TopicBackup:
        return TopicBackup(
            topic.name,
            topic.topic_id.hex(),
            present_factor(topic),
            _saved_config(topic),
            tuple(self.logs.saved[LogId(topic.topic_id, at)] for at in range(len(topic.partitions))),
            lineage=str(self._leaders.topics.get(topic.topic_id, topic).lineage),
            is_tier=self._destination.is_tier(topic),
            pause=topic.retention_pause.entry if topic.retention_pause.length_ms else "",
            default_retention=topic.default_retention.settings,
        )

    def _note_overtaken(self, extent: PartitionRange) -> None:
        """Tell the operator if the start of a log has passed an offset that was still to be read."""
        first, end = self._unsaved[extent.log], min(self.logs.saved[extent.log].log_start, extent.at.end)
        if first < end:
            self._progress.is_overtaken |= self._destination.tiers is None or not has_retention(extent.topic)
            deleted = LostOffsets(*extent.named, first, end - 1)
            self._progress.note(f"topic {deleted}: deleted while the backup ran, so it does not have them")
            if not has_retention(extent.topic) and extent.log not in self._attempt.in_use:
                self._attempt.trimmed.append(deleted)

    async def _save_unless_deleted(self, extent: PartitionRange, deleted: set[bytes]) -> None:
        """Save a log, or keep what was saved before, or add its topic to `deleted`."""
        if extent.topic.topic_id in deleted:
            return
        if self._attempt.carried and leader_of(self._leaders, extent.log) is None:  # the election has been awaited once
            await self.carry(extent.log, BackupError(f"{extent} has no leader"))
            return
        try:
            saved = await self.logs.save(extent, self._attempt.lose)
        except (PenstockError, UnsavedLogError) as error:
            await self._leaders.refresh_to_latest()
            if extent.topic.topic_id in self._leaders.topics:
                await self.carry(extent.log, error)
                return
            deleted.add(extent.topic.topic_id)
            self._progress.is_overtaken = True
            self._progress.note(
                f"topic {extent.topic.name} was deleted while the backup ran: its former records are left out"
            )
            return
        if saved.log_start > self._attempt.needed.get(extent.log, saved.log_start):
            self._attempt.lose(extent, UNPROCESSED)

    async def carry(self, log: LogId, error: Exception) -> None:
        """Give a log that cannot be read what was saved of it before (rule 115)."""
        attempt, former = self._attempt, self._destination.former
        logs = (
            next((one.partitions for one in former.topics if one.topic_id == log.topic_id.hex()), ()) if former else ()
        )
        saved = logs[log.partition] if log.partition < len(logs) else NOTHING
        if self._destination.tiers is not None:
            saved = await carried(self._destination.tiers, log, saved)
        elif former is not None and former.catalog:  # it is no longer the nodes' location
            saved = NOTHING
        attempt.miss(self._leaders.name_of(log), error)
        attempt.carried[log] = self.logs.saved[log] = saved
        ends = {**attempt.found.ends, log: LogEnd(saved.log_start, saved.end, saved.end)}
        attempt.found = attempt.found._replace(ends=ends, held_up=[log, *attempt.found.held_up])


def leader_of(leaders: BackupLeaders, log: LogId) -> int | None:
    """Return the node that leads a partition, as far as the backup knows."""
    topic = leaders.topics.get(log.topic_id)
    return None if topic is None else topic.partitions[log.partition].leader


def _saved_config(topic: TopicDescription) -> dict[str, Any]:
    """Return a topic's settings for the manifest. The mirror is left out, and so are unset ones that are new."""
    config = asdict(topic.config)
    optional = ("key_index", *(setting.name for setting in TIER_SETTINGS))  # older versions refuse what they lack
    unset = {"mirror", *(name for name in optional if not config[name])}
    return {name: value for name, value in config.items() if name not in unset}
