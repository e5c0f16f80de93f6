"""Encodes and decodes the records of the internal topic __offsets (internal/v1/offsets.proto). Pure.

Equal keys have equal bytes, because compaction compares the bytes. A record without a value is a tombstone.

Rule numbers refer to docs/internals/replication-rules.md.
"""

from functools import lru_cache
from typing import NamedTuple

from google.protobuf.message import DecodeError

from penstock.internal.v1 import offsets_pb2 as pb
from penstock.node.coordinators.group.client_assigned.core import SavedClassicGroup, SavedClassicMember
from penstock.node.coordinators.group.offsets.mirror_state import (
    MirrorStateRecord,
    encode_mirror_state,
    read_mirror_state,
)
from penstock.protocol.tombstones import ReadingStart
from penstock.raft.metadata.image import ConsumerGroupMetadata, GroupPartition

KEYS_KEPT = 65_536
"""Size of the caches for encoded and decoded keys; the same keys are used again and again."""


class ClientAssignedGroupRecord(NamedTuple):
    """The latest generation of a group with client-side assignment. A `group` of None deletes it."""

    group_id: str
    group: SavedClassicGroup | None
    saved_ms: int = 0


def has_members(record: ClientAssignedGroupRecord) -> bool:
    """Return whether the group has members."""
    return record.group is not None and bool(record.group.members)


def client_assigned_key(group_id: str) -> bytes:
    """Return the key of a client-assigned group."""
    return pb.OffsetsKey(opaque=pb.OpaqueKey(group_id=group_id)).SerializeToString(deterministic=True)


def client_assigned_value(record: ClientAssignedGroupRecord) -> bytes | None:
    """Return the value of a client-assigned group."""
    group = record.group
    if group is None:
        return None
    members = [pb.OpaqueMember(**member._asdict()) for member in group.members]
    return pb.OpaqueValue(
        generation=group.generation,
        protocol_type=group.protocol_type,
        protocol=group.protocol,
        leader=group.leader,
        members=members,
        saved_ms=record.saved_ms,
    ).SerializeToString()


def read_client_assigned(group_id: str, value: bytes | None) -> ClientAssignedGroupRecord:
    """Return the record. Raises DecodeError."""
    if value is None:
        return ClientAssignedGroupRecord(group_id, None)
    message = pb.OpaqueValue.FromString(value)
    members = tuple(
        SavedClassicMember(*(getattr(member, name) for name in SavedClassicMember._fields))
        for member in message.members
    )
    group = SavedClassicGroup(message.generation, message.protocol_type, message.protocol, message.leader, members)
    return ClientAssignedGroupRecord(group_id, group, message.saved_ms)


class InvalidOffsetsRecordError(ValueError):
    """The bytes are not a record of __offsets."""


class FormerCommit(NamedTuple):
    """The last offset that a member has committed for a partition, before another one did."""

    member_id: str
    offset: int


class OffsetCommitValue(NamedTuple):
    """A committed offset. `offset` is the offset of the next record to read."""

    offset: int
    leader_epoch: int | None = None
    metadata: str = ""
    commit_time_ms: int = 0
    member_id: str = ""
    client_id: str = ""
    generation: int = 0
    sequence: int = 0
    """The member's sequence number of the commit, or 0 if it is not checked."""
    origin: pb.CommitOrigin.ValueType = pb.COMMIT_ORIGIN_UNSPECIFIED
    """Whether a mirror has copied the offset."""
    former: tuple[FormerCommit, ...] = ()
    """The last commits of other members, the latest first (see former_owners.py)."""
    first_commit_ms: int = 0
    """When the partition was first committed, or 0 if that is not known (see usage.py)."""
    first_member_id: str | None = None
    """Who made that commit, unless it was `member_id`."""
    single_run: tuple[int, int] | None = None
    """Of a restored or copied offset: the times of the group's first and last use, if it was used once."""
    reading_start: ReadingStart | None = None
    """In a compacted topic: since when the group reads on (see reading_starts.py)."""


class MemberPartitionCount(NamedTuple):
    """How many partitions a member has been assigned."""

    member_id: str
    client_id: str
    partitions: int


class RebalanceHistoryEntry(NamedTuple):
    """A new generation, as the history shows it."""

    time_ms: int
    cause: str
    members: tuple[MemberPartitionCount, ...] = ()


class OffsetCommitRecord(NamedTuple):
    """A committed offset. A `commit` of None deletes it."""

    group_id: str
    partition: GroupPartition
    commit: OffsetCommitValue | None


class RebalanceRecord(NamedTuple):
    """An entry of the history. A `rebalance` of None deletes it."""

    group_id: str
    generation: int
    rebalance: RebalanceHistoryEntry | None


class StagedTransactionOffsets(NamedTuple):
    """The offsets that a producer's open transaction has staged (committed provisionally) in a group.

    Once the transaction has ended, the entry stays without offsets, as a fence against late requests (rule 39).
    """

    producer_epoch: int
    offsets: tuple[tuple[GroupPartition, OffsetCommitValue], ...] = ()
    """Everything that the transaction has staged, each partition once. Empty when it has ended."""
    ended: bool = False
    """The transaction has ended here. Nothing of this epoch or a lower one is staged any more."""
    updated_ms: int = 0

    @property
    def partitions(self) -> frozenset[GroupPartition]:
        """The partitions whose offsets are staged."""
        return frozenset(partition for partition, _ in self.offsets)


class StagedOffsetsRecord(NamedTuple):
    """The staged offsets of a producer. A `staged` of None deletes them."""

    group_id: str
    producer_id: int
    staged: StagedTransactionOffsets | None


OffsetsRecord = (
    OffsetCommitRecord | RebalanceRecord | StagedOffsetsRecord | ClientAssignedGroupRecord | MirrorStateRecord
)


def rebalance_of(group: ConsumerGroupMetadata) -> RebalanceRecord:
    """Return the history's entry for a group's current generation."""
    partition_counts = tuple(
        MemberPartitionCount(m.member_id, m.client_id, len(m.target)) for m in group.members.values()
    )
    return RebalanceRecord(
        group.group_id, group.generation, RebalanceHistoryEntry(group.rebalanced_ms, group.cause, partition_counts)
    )


def encode(record: OffsetsRecord) -> tuple[bytes, bytes | None]:
    """Return key and value."""
    if isinstance(record, OffsetCommitRecord):
        return commit_key(record.group_id, record.partition), _commit_value(record.commit)
    if isinstance(record, StagedOffsetsRecord):
        return staged_key(record.group_id, record.producer_id), _staged_value(record.staged)
    if isinstance(record, ClientAssignedGroupRecord):
        return client_assigned_key(record.group_id), client_assigned_value(record)
    if isinstance(record, MirrorStateRecord):
        return encode_mirror_state(record)
    return rebalance_key(record.group_id, record.generation), _rebalance_value(record.rebalance)


@lru_cache(maxsize=KEYS_KEPT)
def commit_key(group_id: str, partition: GroupPartition) -> bytes:
    """Return the key of a committed offset."""
    key = pb.CommitKey(group_id=group_id, topic_id=partition.topic_id, partition=partition.partition)
    return pb.OffsetsKey(commit=key).SerializeToString(deterministic=True)


def rebalance_key(group_id: str, generation: int) -> bytes:
    """Return the key of a generation."""
    key = pb.RebalanceKey(group_id=group_id, generation=generation)
    return pb.OffsetsKey(rebalance=key).SerializeToString(deterministic=True)


def staged_key(group_id: str, producer_id: int) -> bytes:
    """Return the key of a producer's staged offsets."""
    key = pb.StagedKey(group_id=group_id, producer_id=producer_id)
    return pb.OffsetsKey(staged=key).SerializeToString(deterministic=True)


def _commit_value(commit: OffsetCommitValue | None) -> bytes | None:
    return None if commit is None else _commit_message(commit).SerializeToString()


def _commit_message(commit: OffsetCommitValue) -> pb.CommitValue:
    offset, leader_epoch, metadata, time_ms, member_id, client_id, generation, sequence, origin, former, *_ = commit
    run_first_ms, run_last_ms = commit.single_run or (0, 0)
    reading_since_ms, tombstones_below = commit.reading_start or (0, 0)
    return pb.CommitValue(
        offset=offset,
        leader_epoch=leader_epoch,
        metadata=metadata,
        commit_time_ms=time_ms,
        member_id=member_id,
        client_id=client_id,
        generation=generation,
        sequence=sequence,
        origin=origin,
        former=[pb.FormerCommit(member_id=one.member_id, offset=one.offset) for one in former] if former else None,
        first_commit_ms=commit.first_commit_ms,
        first_member_id=commit.first_member_id,
        run_first_ms=run_first_ms,
        run_last_ms=run_last_ms,
        reading_since_ms=reading_since_ms,
        tombstones_below=tombstones_below,
    )


def _staged_value(staged: StagedTransactionOffsets | None) -> bytes | None:
    if staged is None:
        return None
    offsets = [
        pb.StagedOffset(topic_id=partition.topic_id, partition=partition.partition, commit=_commit_message(commit))
        for partition, commit in staged.offsets
    ]
    return pb.StagedValue(
        producer_epoch=staged.producer_epoch, offsets=offsets, ended=staged.ended, updated_ms=staged.updated_ms
    ).SerializeToString()


def _rebalance_value(rebalance: RebalanceHistoryEntry | None) -> bytes | None:
    if rebalance is None:
        return None
    partition_counts = [pb.RebalanceShare(member_id=m, client_id=c, partitions=n) for m, c, n in rebalance.members]
    return pb.RebalanceValue(
        time_ms=rebalance.time_ms, cause=rebalance.cause, members=partition_counts
    ).SerializeToString()


def decode(key: bytes, value: bytes | None) -> OffsetsRecord | None:
    """Decode a record; None if this version does not know its kind. Raises InvalidOffsetsRecordError."""
    try:
        decoded_key = _read_key(key)
        if decoded_key is None:
            return _read_groupless(key, value)
        group_id, subject = decoded_key
        if isinstance(subject, GroupPartition):
            return OffsetCommitRecord(group_id, subject, None if value is None else _read_commit(value))
        if isinstance(subject, _StagedOffsetsKey):
            return StagedOffsetsRecord(group_id, subject.producer_id, None if value is None else _read_staged(value))
        if subject is None:
            return read_client_assigned(group_id, value)
        return RebalanceRecord(group_id, subject, None if value is None else _read_rebalance(value))
    except DecodeError as error:
        raise InvalidOffsetsRecordError(f"not a record of __offsets: {error}") from error


def _read_groupless(key: bytes, value: bytes | None) -> MirrorStateRecord | None:
    message = pb.OffsetsKey.FromString(key)
    if not message.HasField("mirror"):
        return None
    return read_mirror_state(GroupPartition(message.mirror.topic_id, message.mirror.partition), value)


class _StagedOffsetsKey(NamedTuple):
    """The part of a record's key that names the producer whose offsets are staged."""

    producer_id: int


@lru_cache(maxsize=KEYS_KEPT)
def _read_key(key: bytes) -> tuple[str, GroupPartition | _StagedOffsetsKey | int | None] | None:
    """Return the group and what the record is about.

    The latter is the partition of a commit, the producer of staged offsets, a rebalance's generation, or None for a
    client-assigned group.
    """
    message = pb.OffsetsKey.FromString(key)
    kind = message.WhichOneof("kind")
    if kind == "commit":
        commit = message.commit
        return commit.group_id, GroupPartition(commit.topic_id, commit.partition)
    if kind == "rebalance":
        return message.rebalance.group_id, message.rebalance.generation
    if kind == "staged":
        return message.staged.group_id, _StagedOffsetsKey(message.staged.producer_id)
    if kind == "opaque":
        return message.opaque.group_id, None
    return None


def _read_commit(value: bytes) -> OffsetCommitValue:
    return _commit_of(pb.CommitValue.FromString(value))


def _read_staged(value: bytes) -> StagedTransactionOffsets:
    message = pb.StagedValue.FromString(value)
    offsets = tuple(
        (GroupPartition(item.topic_id, item.partition), _commit_of(item.commit)) for item in message.offsets
    )
    return StagedTransactionOffsets(message.producer_epoch, offsets, message.ended, message.updated_ms)


def _commit_of(message: pb.CommitValue) -> OffsetCommitValue:
    return OffsetCommitValue(
        message.offset,
        message.leader_epoch if message.HasField("leader_epoch") else None,
        message.metadata,
        message.commit_time_ms,
        message.member_id,
        message.client_id,
        message.generation,
        message.sequence,
        message.origin,
        tuple(FormerCommit(one.member_id, one.offset) for one in message.former) if message.former else (),
        message.first_commit_ms,
        message.first_member_id if message.HasField("first_member_id") else None,
        (message.run_first_ms, message.run_last_ms) if message.run_last_ms else None,
        ReadingStart(message.reading_since_ms, message.tombstones_below) if message.reading_since_ms else None,
    )


def _read_rebalance(value: bytes) -> RebalanceHistoryEntry:
    message = pb.RebalanceValue.FromString(value)
    partition_counts = tuple(
        MemberPartitionCount(share.member_id, share.client_id, share.partitions) for share in message.members
    )
    return RebalanceHistoryEntry(message.time_ms, message.cause, partition_counts)
