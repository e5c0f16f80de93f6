"""Saves the committed offsets of groups and the states of queues, and fits them to the records that a backup has.

What cannot be read is saved as the former backup has it. Rules are numbered as in replication-rules/backups.md.
"""

from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import replace
from typing import Any

from penstock.backup.calls.leaders import BackupLeaders, logs_of
from penstock.backup.concurrency import for_each
from penstock.backup.create import positions
from penstock.backup.create.attempt import UNPROCESSED, BackupAttempt
from penstock.backup.create.destination import BackupDestination
from penstock.backup.create.restore_point import BackupEnds
from penstock.backup.errors import ObjectError
from penstock.backup.formats.backup_format import (
    METADATA,
    BackupManifest,
    GroupOffsetBackup,
    PartitionBackup,
    QueueBackup,
    name_of,
)
from penstock.backup.formats.log_end import LogId
from penstock.backup.plans.queue_plan import saved_state, state_at_start
from penstock.client.admin.descriptions import TopicDescription
from penstock.client.admin.queues import QueueSummary, settings_fields
from penstock.client.errors import UnknownGroupError, UnknownQueueError
from penstock.protocol.dead_letter_rules import dead_letter_topic_of
from penstock.protocol.errors import PenstockError
from penstock.v1.queue_service_pb2 import QueueStatePage

GROUPS_AT_ONCE = 16
QUEUES_AT_ONCE = 4
"""How many queues are saved concurrently. Each holds its unfinished jobs in memory."""


class PositionSaver:
    """The saver of the groups and queues of one attempt."""

    def __init__(self, destination: BackupDestination, leaders: BackupLeaders, attempt: BackupAttempt) -> None:
        self._destination = destination
        self._cluster = destination.cluster
        self._leaders = leaders
        self._attempt = attempt
        self._topics: dict[str, TopicDescription] = {}

    async def committed(self) -> list[GroupOffsetBackup]:
        """Return the committed offsets of all groups. If a coordinator fails, those of the former backup stand in."""
        read: dict[str, list[GroupOffsetBackup]] = {}

        async def of(group_id: str) -> None:
            offsets = []
            with suppress(UnknownGroupError):  # it was deleted meanwhile
                offsets = await self._cluster.offsets_to_save(group_id)
            read[group_id] = offsets

        former: list[GroupOffsetBackup] = []
        try:
            await for_each([one.group_id for one in await self._cluster.list_groups()], of, GROUPS_AT_ONCE)
        except PenstockError as error:
            self._attempt.miss("the offsets of groups", error)
            former = positions.former_offsets(self._destination.former, await self._cluster.list_topics())
        return [one for _, offsets in sorted(read.items()) for one in offsets] + [
            one for one in former if one.group not in read
        ]

    async def save_queues(self, topics: Sequence[TopicDescription], *, every: bool) -> tuple[QueueBackup, ...]:
        """Save the queues that have read these topics. With `every`, also save those that have read none of them."""
        partition_counts, names = {one.topic_id: len(one.partitions) for one in topics}, {one.name for one in topics}
        saved: dict[str, QueueBackup] = {}
        self._topics = {one.name: one for one in topics}

        async def save(
            name: str, settings: Mapping[str, Any], pages: Sequence[QueueStatePage], *, is_paused: bool
        ) -> None:
            state, other_topics = saved_state(pages, partition_counts)
            if state.partitions or every:
                read = tuple(sorted({one.topic for one in state.partitions}))
                written = await self._write_state(name, settings, state)
                saved[name] = QueueBackup(name, settings, read, other_topics, written, is_paused)

        async def read(queue: QueueSummary) -> None:
            with suppress(UnknownQueueError):  # it was deleted meanwhile
                pages = await self._cluster.read_queue_state(queue.name)
                await save(queue.name, settings_fields(queue.settings), pages, is_paused=queue.paused)

        try:
            listed = await self._cluster.list_queues()
            # A queue that was listed with an error may read these topics too.
            wanted = [one for one in listed if every or one.error is not None or not names.isdisjoint(one.topics)]
            await for_each(wanted, read, QUEUES_AT_ONCE)
        except PenstockError as error:
            self._attempt.miss("the state of queues", error)
            if (former := self._destination.former) is not None:
                for queue in (one for one in former.queues if one.name not in saved):
                    pages = [await self._former_state(queue, former)]
                    await save(queue.name, queue.settings, pages, is_paused=queue.is_paused)
        return tuple(queue for _, queue in sorted(saved.items()))

    async def _former_state(self, queue: QueueBackup, former: BackupManifest) -> QueueStatePage:
        """Return a queue's state in the former backup. If that cannot be read, no job is done."""
        try:
            return QueueStatePage.FromString(await self._destination.repository.read(METADATA + queue.state))
        except ObjectError as error:
            self._destination.progress.note(
                f"queue {queue.name} is saved with no job done, since its former state cannot be read: {error}"
            )
            return state_at_start(queue, former)

    async def _write_state(self, queue: str, settings: Mapping[str, Any], state: QueueStatePage) -> str:
        """Write the state of a queue, and return the name of its object."""
        content = state.SerializeToString()
        await self._destination.write(METADATA + name_of(content), content)
        named = settings.get("dead_letter_topic")
        names = {one.topic: dead_letter_topic_of(queue, named, one.topic) for one in state.partitions}
        letter_topics = {topic: self._topics[name] for topic, name in names.items() if name in self._topics}
        self._attempt.first_jobs += positions.first_jobs(state, letter_topics)
        return name_of(content)

    async def after_deletions(
        self,
        offsets: positions.GroupOffsets,
        topics: Sequence[TopicDescription],
        saved: Mapping[LogId, PartitionBackup],
    ) -> positions.GroupOffsets:
        """Look for programs that have processed records which were then deleted. Raises NoRestorePointError.

        They may have had no position there when the backup read it. Return the offsets, with theirs within the logs.
        """
        attempt, ends = self._attempt, self._attempt.found.ends
        starts = {log: saved[log].log_start for log in logs_of(topics)}
        overtaken = {log for log, start in starts.items() if start > ends[log].log_start}
        behind = {key for key, one in offsets.items() if one.offset < starts.get(key[1], 0)}
        if not overtaken and not behind:
            return offsets
        now = positions.offsets_at(BackupEnds(topics, ends), await self.committed(), topics)
        moved = {
            key
            for key, one in now.items()
            if key not in offsets or (key in behind and one.offset > offsets[key].offset)
        }
        for log in sorted(overtaken.intersection([*(log for _, log in moved), *await self._newly_queued(topics)])):
            attempt.lose(self._leaders.name_of(log), UNPROCESSED)
        return offsets | {key: replace(offsets[key], offset=starts[key[1]]) for key in moved & behind}

    async def _newly_queued(self, topics: Sequence[TopicDescription]) -> list[LogId]:
        """Return the logs that a queue has begun to read since the queues were saved."""
        try:
            listed = await self._cluster.list_queues()
        except PenstockError:
            if self._attempt.unread:
                return []
            raise
        saved = {(queue.name, name) for queue in self._attempt.queues for name in queue.topics}
        new = {name for queue in listed for name in queue.topics if (queue.name, name) not in saved}
        return logs_of(topic for topic in topics if topic.name in new)

    async def earlier_positions(
        self, found: BackupEnds, offsets: positions.GroupOffsets, queues: Sequence[QueueBackup]
    ) -> tuple[positions.GroupOffsets, tuple[QueueBackup, ...]]:
        """Return positions whose outputs the backup is sure to have (rule 111)."""
        former = self._destination.former
        former = former if former is not None and positions.has_outputs_of(former, found) else None
        where = "at the start of their topics" if former is None else f"where backup {former.name} has them"
        cause = "it may lack outputs" if found.held_up[0] in self._attempt.carried else "a transaction has stayed open"
        why = f"{cause}, so groups and queues are saved {where}"
        self._attempt.lose(self._leaders.name_of(found.held_up[0]), why)
        self._destination.progress.is_overtaken = True
        former_queues, earlier = {one.name: one for one in former.queues} if former else {}, []
        for queue in queues:
            state = QueueStatePage.FromString(await self._destination.repository.read(METADATA + queue.state))
            then = QueueStatePage()
            if former is not None and queue.name in former_queues:
                then = await self._former_state(former_queues[queue.name], former)
            written = await self._write_state(queue.name, queue.settings, positions.earlier_state(state, then))
            earlier.append(replace(queue, state=written))
        return positions.earlier_offsets(offsets, former, found), tuple(earlier)
