"""The group coordinator's own writes to __offsets: the history of rebalances, and the deletion of offsets.

What to delete is decided when the batch is built, from the table at that time. Offsets of deleted groups and topics
must be deleted before any later commit is written; if the write fails, it is retried first. Otherwise a new group of
the same name would see the old group's offsets. Loop thread only. Rule numbers refer to replication-rules.md.
"""

from collections import Counter
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from functools import partial

from penstock.node.coordinators.group.offsets.offsets_log import OffsetsLogWriter
from penstock.node.coordinators.group.offsets.records import (
    ClientAssignedGroupRecord,
    OffsetCommitRecord,
    OffsetCommitValue,
    OffsetsRecord,
    rebalance_of,
)
from penstock.node.coordinators.group.offsets.table import CommittedOffsetTable
from penstock.node.coordinators.group.offsets.usage import GroupUsage
from penstock.protocol.errors import PenstockError
from penstock.raft.metadata.image import ConsumerGroupMetadata, GroupPartition, MetadataImage

TOMBSTONES = 200
"""How many tombstones go into one batch. It is small: all coordinators may encode one in the same loop iteration."""
_NOTHING: Mapping[GroupPartition, OffsetCommitValue] = frozendict()


def _nothing() -> None:
    pass


class _HousekeepingWrite:
    """Records that a function generates from the table. `then` is called once the write is finished."""

    starts_batch = True

    def __init__(
        self, build: Callable[[], Sequence[OffsetsRecord]], then: Callable[[], None] = _nothing, *, must_retry: bool
    ) -> None:
        self._build = build
        self._then = then
        self._must_retry = must_retry

    def build(self, offsets: object) -> Sequence[OffsetsRecord]:
        """Return the records."""
        del offsets
        return self._build()

    def on_result(self, error: PenstockError | None) -> bool:
        """Return whether the write must be retried.

        Other failed writes are not retried: the next check, or the next coordinator, finds the same records again.
        """
        if error is not None and self._must_retry:
            return True
        self._then()
        return False


class _ClientAssignedGroupWrite:
    """The write that stores a group with client-side assignment."""

    starts_batch = False

    def __init__(self, record: ClientAssignedGroupRecord, done: Callable[[bool], None]) -> None:
        self._record = record
        self._done = done

    def build(self, offsets: object) -> Sequence[OffsetsRecord]:
        """Return the record."""
        del offsets
        return [self._record]

    def on_result(self, error: PenstockError | None) -> bool:
        """Report whether the group is stored. It is not retried: the group goes on in its next generation."""
        self._done(error is None)
        return False


class OffsetHousekeeper:
    """The committed offsets of one coordinator as callers may see them, and their deletion."""

    def __init__(self, table: CommittedOffsetTable, log: OffsetsLogWriter) -> None:
        self._table = table
        self._log = log
        self._deleted: Counter[str] = Counter()
        """Deleted groups whose offsets are not deleted yet, and how many deletions of each are pending."""

    def committed(self, group_id: str, partition: GroupPartition) -> OffsetCommitValue | None:
        """Return a durable committed offset, or None."""
        return self.of_group(group_id).get(partition)

    def of_group(self, group_id: str) -> Mapping[GroupPartition, OffsetCommitValue]:
        """Return all durable committed offsets of a group."""
        return _NOTHING if group_id in self._deleted else self._table.of_group(group_id)

    def groups_in(self, topic_id: bytes) -> list[str]:
        """Return the groups that have durable committed offsets in a topic."""
        return [group_id for group_id in self._table.groups_in(topic_id) if group_id not in self._deleted]

    def usage(self, group: ConsumerGroupMetadata) -> GroupUsage | None:
        """See CommittedOffsetTable.usage. None also while the table has the records of a former group of this name."""
        return None if group.group_id in self._deleted else self._table.usage(group)

    def record_rebalance(self, group: ConsumerGroupMetadata) -> None:
        """Add the group's generation to the history, and delete the oldest entries above the limit."""
        record = rebalance_of(group)
        outdated_rebalances = partial(self._table.outdated_rebalances, group.group_id, group.generation)
        self._log.submit_internal(_HousekeepingWrite(lambda: [record, *outdated_rebalances()], must_retry=False))

    def record_missing_rebalances(self, groups: Iterable[ConsumerGroupMetadata]) -> None:
        """Add generations that a previous coordinator started but did not record."""
        for group in groups:
            if group.generation and group.generation not in self._table.generations(group.group_id):
                self.record_rebalance(group)

    def save_client_assigned(self, record: ClientAssignedGroupRecord, done: Callable[[bool], None]) -> None:
        """Store a client-assigned group, and call `done` with whether it is stored."""
        self._log.submit_internal(_ClientAssignedGroupWrite(record, done))

    # ---- deleting

    def delete_orphans(self, image: MetadataImage) -> None:
        """Delete offsets whose group or topic no longer exists. Must run before anything else is written.

        A previous coordinator may have failed before it could delete them.
        """
        self.delete_groups(self._table.group_ids() - image.groups.keys())
        self.delete_topics(self._table.topic_ids() - image.topics.keys())

    def delete_groups(self, group_ids: Collection[str]) -> None:
        """Delete the offsets of deleted groups.

        They are hidden from now on, even if a group of the same name is created before the tombstones are written.
        """
        if not group_ids:
            return
        self._deleted.update(group_ids)

        def tombstones_of_group() -> list[OffsetsRecord]:
            return [record for group_id in sorted(group_ids) for record in self._table.tombstones_of_group(group_id)]

        def written() -> None:
            self._deleted -= Counter(group_ids)

        self._log.submit_internal(_HousekeepingWrite(tombstones_of_group, written, must_retry=True))

    def delete_offsets(self, group_id: str, partitions: Collection[GroupPartition], then: Callable[[], None]) -> None:
        """Delete a group's offsets of these partitions, and call `then`."""

        def tombstones() -> list[OffsetsRecord]:
            committed = self._table.of_group(group_id)
            return [
                OffsetCommitRecord(group_id, partition, None)
                for partition in sorted(partitions)
                if partition in committed
            ]

        self._log.submit_internal(_HousekeepingWrite(tombstones, then, must_retry=True))

    def delete_topics(self, topic_ids: Collection[bytes]) -> None:
        """Delete the offsets of deleted topics, in portions. Commits continue between the portions."""
        if not topic_ids:
            return
        portion = partial(self._table.tombstones_of_topics, topic_ids, TOMBSTONES)

        def go_on() -> None:
            if self._table.tombstones_of_topics(topic_ids, 1):
                self.delete_topics(topic_ids)

        self._log.submit_internal(_HousekeepingWrite(portion, go_on, must_retry=True))

    def expire_fences(self, now_ms: int, expiry_ms: int) -> None:
        """Delete the old fences: records that keep late offsets of an ended transaction out of a group (rule 39)."""
        expired = partial(self._table.staged.expired_fences, now_ms, expiry_ms, TOMBSTONES)
        if expired():
            self._log.submit_internal(_HousekeepingWrite(expired, must_retry=False))

    def expire(self, group: Callable[[], ConsumerGroupMetadata | None], now_ms: int, retention_ms: int) -> int:
        """Begin to delete an empty group's expired offsets, and count them. `group` returns the group as it is then."""

        def expired_offsets() -> Sequence[OffsetsRecord]:
            current_group = group()
            return [] if current_group is None else self._table.expired_offsets(current_group, now_ms, retention_ms)

        if count := len(expired_offsets()):
            self._log.submit_internal(_HousekeepingWrite(expired_offsets, must_retry=False))
        return count
