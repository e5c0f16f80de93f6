"""The in-memory table of one partition of __offsets: the committed offsets of its groups, and their other state. Pure.

Invariant: the table is the replay of the log up to some offset, so every reader of the log gets the same table. Records
are applied in log order, each after the high watermark has passed it. Rule numbers refer to replication-rules.md.
"""

from collections import Counter
from collections.abc import Collection, Iterable, Iterator, Mapping, Set
from dataclasses import dataclass, field
from itertools import islice
from typing import NamedTuple

from penstock.node.coordinators.group.offsets.mirror_state import MirrorState, MirrorStateRecord
from penstock.node.coordinators.group.offsets.records import (
    ClientAssignedGroupRecord,
    OffsetCommitRecord,
    OffsetCommitValue,
    OffsetsRecord,
    RebalanceRecord,
    StagedOffsetsRecord,
    StagedTransactionOffsets,
    has_members,
)
from penstock.node.coordinators.group.offsets.usage import GroupHistory, GroupUsage, usage_of
from penstock.node.partitions.transaction_ports import TransactionKey
from penstock.raft.metadata.image import ConsumerGroupMetadata, GroupPartition

GENERATIONS_KEPT = 100
"""Rebalances that the history keeps for each group."""

type _Entries = dict[str, dict[int, StagedTransactionOffsets]]
_NOTHING_STAGED: Mapping[int, StagedTransactionOffsets] = frozendict()


def _current[Key, Value](entries: Mapping[Key, Value]) -> Iterator[tuple[Key, Value]]:
    """Yield the items of a mapping that may change meanwhile, each as it is then. New keys are left out."""
    return ((key, entries[key]) for key in list(entries) if key in entries)


class OpenGroupTransaction(NamedTuple):
    """A transaction that has staged offsets in a group and has not ended there."""

    group_id: str
    transaction: TransactionKey


class StagedOffsetTable:
    """The offsets that transactions have staged (committed provisionally). A part of CommittedOffsetTable.

    Each producer has one entry in a group: the offsets of its open transaction, or else a fence, which is an entry
    without offsets that makes the group refuse late requests of the ended transaction (rule 39).
    """

    def __init__(self) -> None:
        self._open: _Entries = {}
        self._fences: _Entries = {}

    def apply(self, record: StagedOffsetsRecord) -> None:
        """Apply the next record of the log."""
        group_id, producer_id, staged = record
        for entries in (self._open, self._fences):
            in_group = entries.get(group_id)
            if in_group is not None:
                in_group.pop(producer_id, None)
                if not in_group:
                    del entries[group_id]
        if staged is not None:
            entries = self._fences if staged.ended else self._open
            entries.setdefault(group_id, {})[producer_id] = staged

    def records(self) -> Iterator[StagedOffsetsRecord]:
        """See CoordinatorStateTable."""
        for entries in (self._open, self._fences):
            for group_id, in_group in _current(entries):
                yield from (StagedOffsetsRecord(group_id, *entry) for entry in _current(in_group))

    def of_producer(self, group_id: str, producer_id: int) -> StagedTransactionOffsets | None:
        """Return a producer's entry, or None."""
        return self.open_in(group_id).get(producer_id) or self._fences.get(group_id, _NOTHING_STAGED).get(producer_id)

    def producer_count(self, group_id: str) -> int:
        """Return how many producers have an entry in the group."""
        return len(self.open_in(group_id)) + len(self._fences.get(group_id, _NOTHING_STAGED))

    def producer_counts(self) -> list[tuple[int, str]]:
        """Return the number of producers of each group that has entries, with the group's id."""
        return [(self.producer_count(group_id), group_id) for group_id in self._open.keys() | self._fences.keys()]

    def open_in(self, group_id: str) -> Mapping[int, StagedTransactionOffsets]:
        """Return what open transactions have staged in a group, by producer id."""
        return self._open.get(group_id, _NOTHING_STAGED)

    def open_groups(self) -> Set[str]:
        """Return the groups in which open transactions have staged offsets."""
        return self._open.keys()

    def fences_of_group(self, group_id: str) -> list[StagedOffsetsRecord]:
        """Return the records that end all open transactions of a deleted group. Their offsets go with the group."""
        return [
            StagedOffsetsRecord(group_id, producer_id, staged._replace(offsets=(), ended=True))
            for producer_id, staged in sorted(self.open_in(group_id).items())
        ]

    def open_transactions(self) -> Iterator[tuple[OpenGroupTransaction, StagedTransactionOffsets]]:
        """Yield all open transactions."""
        for group_id, in_group in self._open.items():
            for producer_id, staged in in_group.items():
                yield OpenGroupTransaction(group_id, TransactionKey(producer_id, staged.producer_epoch)), staged

    def expired_fences(self, now_ms: int, expiry_ms: int, most: int) -> list[StagedOffsetsRecord]:
        """Return tombstones for fences that are older than `expiry_ms`, at most `most`.

        A late request of such a transaction is staged again, and ends when the coordinator is asked about it.
        """
        old = (
            StagedOffsetsRecord(group_id, producer_id, None)
            for group_id, in_group in self._fences.items()
            for producer_id, fence in in_group.items()
            if fence.updated_ms + expiry_ms <= now_ms
        )
        return list(islice(old, most))


_NONE: Mapping[GroupPartition, OffsetCommitValue] = frozendict()


@dataclass(slots=True)
class _GroupOffsetsAndHistory:
    """One group's committed offsets, and the generations in its history."""

    commits: dict[GroupPartition, OffsetCommitValue] = field(default_factory=dict)
    generations: dict[int, tuple[int, int]] = field(default_factory=dict)
    """Generations whose rebalance is in the log, each with its number of members and its time."""


class CommittedOffsetTable:
    """Committed offsets by group and partition."""

    def __init__(self) -> None:
        self.staged = StagedOffsetTable()
        """What transactions have staged."""
        self.client_assigned: dict[str, ClientAssignedGroupRecord] = {}
        """Client-assigned groups, with and without members."""
        self.mirrors: dict[bytes, dict[int, MirrorState]] = {}
        """The states of mirrored partitions, by topic id and index."""
        self._groups: dict[str, _GroupOffsetsAndHistory] = {}
        self._groups_by_topic: dict[bytes, Counter[str]] = {}
        """For each topic, the groups with committed offsets, and how many each has."""

    def apply(self, record: OffsetsRecord) -> None:
        """Apply the next record of the log."""
        if isinstance(record, StagedOffsetsRecord):
            self.staged.apply(record)
            return
        if isinstance(record, ClientAssignedGroupRecord):
            self._apply_client_assigned(record)
            return
        if isinstance(record, MirrorStateRecord):
            self._apply_mirror_state(record)
            return
        group = self._groups.get(record.group_id)
        if group is None:
            group = self._groups[record.group_id] = _GroupOffsetsAndHistory()
        if isinstance(record, OffsetCommitRecord):
            self._apply_commit(group.commits, record)
        elif record.rebalance is None:
            group.generations.pop(record.generation, None)
        else:
            group.generations[record.generation] = len(record.rebalance.members), record.rebalance.time_ms
        if not group.commits and not group.generations:
            del self._groups[record.group_id]

    def _apply_client_assigned(self, record: ClientAssignedGroupRecord) -> None:
        if record.group is None:
            self.client_assigned.pop(record.group_id, None)
        else:
            self.client_assigned[record.group_id] = record

    def _apply_mirror_state(self, record: MirrorStateRecord) -> None:
        (topic_id, index), state = record
        states = self.mirrors.setdefault(topic_id, {})
        if state is not None:
            states[index] = state
            return
        states.pop(index, None)
        if not states:
            del self.mirrors[topic_id]

    def _apply_commit(self, commits: dict[GroupPartition, OffsetCommitValue], record: OffsetCommitRecord) -> None:
        before = len(commits)
        if record.commit is None:
            commits.pop(record.partition, None)
        else:
            commits[record.partition] = record.commit
        if len(commits) != before:
            self._count(record.partition.topic_id, record.group_id, len(commits) - before)

    def _count(self, topic_id: bytes, group_id: str, delta: int) -> None:
        groups = self._groups_by_topic.setdefault(topic_id, Counter())
        groups[group_id] += delta
        if not groups[group_id]:
            del groups[group_id]
        if not groups:
            del self._groups_by_topic[topic_id]

    def records(self) -> Iterator[OffsetsRecord]:
        """See CoordinatorStateTable. The history of rebalances is left out, as only the log has it."""
        yield from self.staged.records()
        for group_id, group in _current(self._groups):
            yield from (OffsetCommitRecord(group_id, *commit) for commit in _current(group.commits))
        yield from (record for _, record in _current(self.client_assigned))
        for topic_id, states in _current(self.mirrors):
            yield from (MirrorStateRecord(GroupPartition(topic_id, index), state) for index, state in _current(states))

    def committed(self, group_id: str, partition: GroupPartition) -> OffsetCommitValue | None:
        """Return a committed offset, or None."""
        group = self._groups.get(group_id)
        return None if group is None else group.commits.get(partition)

    def group_ids(self) -> Set[str]:
        """Return the groups that have any record, other than fences of transactions."""
        return self._groups.keys() | self.staged.open_groups() | self.client_assigned.keys()

    def topic_ids(self) -> Set[bytes]:
        """Return the topics that have committed offsets."""
        return self._groups_by_topic.keys()

    def groups_in(self, topic_id: bytes) -> Collection[str]:
        """Return the groups that have committed offsets in a topic."""
        return self._groups_by_topic.get(topic_id, ())

    def of_group(self, group_id: str) -> Mapping[GroupPartition, OffsetCommitValue]:
        """Return all committed offsets of a group."""
        group = self._groups.get(group_id)
        return _NONE if group is None else group.commits

    def generations(self, group_id: str) -> Collection[int]:
        """Return the generations of a group whose rebalance is in the log."""
        group = self._groups.get(group_id)
        return frozenset() if group is None else group.generations.keys()

    def usage(self, group: ConsumerGroupMetadata) -> GroupUsage | None:
        """Return how a group was used, or None while it has members or a transaction has staged offsets in it."""
        saved = self.client_assigned.get(group.group_id) or ClientAssignedGroupRecord(group.group_id, None)
        if group.members or not group.emptied_ms or has_members(saved) or self.staged.open_in(group.group_id):
            return None
        stored = self._groups.get(group.group_id) or _GroupOffsetsAndHistory()
        history = GroupHistory(
            group.generation,
            {generation: members for generation, (members, _) in stored.generations.items()},
            0 if saved.group is None else saved.group.generation,
            max(group.emptied_ms, saved.saved_ms),
            min((time_ms for _, time_ms in stored.generations.values()), default=None),
        )
        return usage_of(stored.commits.values(), history)

    # ---- tombstones

    def tombstones_of_group(self, group_id: str) -> list[OffsetsRecord]:
        """Return the records that delete a group: tombstones, and fences for its open transactions."""
        other_records: list[OffsetsRecord] = [*self.staged.fences_of_group(group_id)]
        if group_id in self.client_assigned:
            other_records.append(ClientAssignedGroupRecord(group_id, None))
        group = self._groups.get(group_id)
        if group is None:
            return other_records
        rebalances = (RebalanceRecord(group_id, generation, None) for generation in sorted(group.generations))
        return [*self._tombstones(group_id, list(group.commits)), *rebalances, *other_records]

    def outdated_rebalances(self, group_id: str, generation: int) -> list[OffsetsRecord]:
        """Return tombstones for the rebalances to delete once `generation` is in the log.

        The latest GENERATIONS_KEPT stay.
        """
        logged = set(self.generations(group_id))
        old = sorted(logged | {generation})[:-GENERATIONS_KEPT]
        return [RebalanceRecord(group_id, gone, None) for gone in old if gone in logged]

    def tombstones_of_topics(self, topic_ids: Collection[bytes], most: int | None = None) -> list[OffsetsRecord]:
        """Return tombstones for the offsets of deleted topics, at most `most`.

        Looks only at the groups that have such offsets.
        """
        groups = {group_id for topic_id in topic_ids for group_id in self._groups_by_topic.get(topic_id, ())}
        tombstones = (tombstone for group_id in sorted(groups) for tombstone in self._of_topics(group_id, topic_ids))
        return list(islice(tombstones, most))

    def _of_topics(self, group_id: str, topic_ids: Collection[bytes]) -> list[OffsetsRecord]:
        commits = self._groups[group_id].commits
        return self._tombstones(group_id, [partition for partition in commits if partition.topic_id in topic_ids])

    def expired_offsets(self, group: ConsumerGroupMetadata, now_ms: int, retention_ms: int) -> list[OffsetsRecord]:
        """Return tombstones for the expired offsets of an empty group.

        An offset expires when the retention time has passed both since the group became empty and since the offset's
        commit. Nothing expires while a transaction has staged offsets in the group.
        """
        if not self._has_expired(group, now_ms, retention_ms) or self.staged.open_in(group.group_id):
            return []
        commits = self.of_group(group.group_id)
        old = [partition for partition, commit in commits.items() if commit.commit_time_ms + retention_ms <= now_ms]
        return self._tombstones(group.group_id, old)

    def _has_expired(self, group: ConsumerGroupMetadata, now_ms: int, retention_ms: int) -> bool:
        """Return whether the group has had no members for the retention time."""
        client_assigned = self.client_assigned.get(group.group_id)
        if client_assigned is not None and (
            has_members(client_assigned) or client_assigned.saved_ms > now_ms - retention_ms
        ):
            return False
        return not group.members and 0 < group.emptied_ms <= now_ms - retention_ms

    def _tombstones(self, group_id: str, partitions: Iterable[GroupPartition]) -> list[OffsetsRecord]:
        return [OffsetCommitRecord(group_id, partition, None) for partition in sorted(partitions)]


def is_stale(former: OffsetCommitValue | None, new: OffsetCommitValue) -> bool:
    """Return whether the same member has already made a later commit. An identical repeat is not stale."""
    if former is None or former.member_id != new.member_id or not new.member_id:
        return False
    return is_overtaken(former, new)


def is_overtaken(former: OffsetCommitValue, new: OffsetCommitValue) -> bool:
    """Return whether `former` was sent after `new`, by their sequences. Both are from the same program."""
    if not new.sequence:
        return False
    if new.sequence == former.sequence:
        return new.offset != former.offset
    return new.sequence < former.sequence
