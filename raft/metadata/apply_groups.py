"""Applies changes of consumer groups, as decided by their coordinators (rules 21, 31). Pure.

This is a part of the metadata state machine. A member's target is its assignment once the rebalance is complete. Each
change is applied or refused separately. The reasons for a refusal are checked in this order:

    MALFORMED         what no coordinator should send: no time, an id that is empty or too long, a text above its limit,
                      a member that is put twice, or both put and removed
    NOT_COORDINATOR   the sender does not lead the group's partition of __offsets in that leader_epoch (rule 31)
    STALE             decided on another group_epoch; this includes every repetition, as each change sets a new epoch
    NAME_TAKEN        a queue has the name of a new group
    LIMIT             too many groups, also for the quota of a prefix, or too many members or partitions in this one
    INVALID           would break an invariant of groups (see below), or deletes a group that has members

`assignor`, `cause` and `time_ms` are stored if the change begins a new generation, and ignored otherwise.

The invariants of groups are checked here, so that even a faulty coordinator cannot give a partition to two members
(rule 21):

1. A partition has at most one owner, and is in the target of at most one member.
2. The generation stays the same or rises by one. A target gains partitions only in a new generation.
3. A partition that a member gets is in its target, and is granted in the current generation. So a partition changes its
   owner at most once in a generation. There is one exception: a member may take over the partitions of a member that is
   removed in the same change (static members).
4. Member ids are unique, and so are instance ids.

`draft` is the next metadata image, `index` the command's Raft index. A change "puts" a member to add or replace it. A
share is a member's partitions (in a record, those of one topic); it has nothing to do with Kafka's share groups.

The numbered rules are those of docs/internals/replication-rules.md.
"""

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import replace

from penstock.internal.v1 import metadata_pb2 as pb
from penstock.protocol.count_limits import CountLimit
from penstock.protocol.limits import (
    MAX_GROUP_ID,
    MAX_GROUP_MEMBERS,
    MAX_GROUP_PARTITIONS,
    MAX_GROUPS,
    MAX_MEMBER_HOST,
    MAX_MEMBER_ID,
    MAX_PARTITIONS_PER_TOPIC,
    MAX_PATTERN,
    MAX_REBALANCE_CAUSE,
    MAX_SUBSCRIBED_TOPICS,
    MAX_TOPIC_NAME,
)
from penstock.protocol.prefix_quotas import QuotaKey
from penstock.raft.metadata.apply_nodes import ID_BYTES
from penstock.raft.metadata.command import CommandRefused, malformed, over_limit, stale
from penstock.raft.metadata.draft import MetadataImageBuilder
from penstock.raft.metadata.image import (
    OFFSETS_TOPIC,
    ConsumerGroupMetadata,
    GroupMemberInfo,
    GroupPartition,
    PartitionInfo,
    offsets_index,
)
from penstock.raft.metadata.prefix_usage import Metadata, check_growth
from penstock.raft.metadata.queues import name_of_queue
from penstock.raft.metadata.records import member_of


def alter_groups(draft: MetadataImageBuilder, command: pb.AlterGroups, index: int) -> pb.MetadataResult:
    """Apply each change that is not refused. The result has one entry for each."""
    result = pb.MetadataResult()
    for change in command.changes:
        try:
            _alter(draft, change, index)
            result.changes.add()
        except CommandRefused as refused:
            result.changes.add(refusal=refused.refusal, detail=refused.detail)
    return result


def cluster_problem(metadata: Metadata) -> str | None:
    """Return why the cluster takes no further group."""
    if len(metadata.groups) < MAX_GROUPS:
        return None
    return over_limit(CountLimit.GROUPS, f"there are already {MAX_GROUPS} groups").detail


def _alter(draft: MetadataImageBuilder, change: pb.GroupChange, index: int) -> None:
    check_change(change)
    _check_coordinator(draft, change)
    existing = draft.groups.get(change.group_id)
    group_epoch = 0 if existing is None else existing.group_epoch
    if change.group_epoch != group_epoch:
        raise stale(f"group {change.group_id!r} has group_epoch {group_epoch}, not {change.group_epoch}")
    if change.delete:
        _delete(draft, change.group_id)
        return
    if change.group_id in draft.queues:
        raise CommandRefused(pb.REFUSAL_NAME_TAKEN, name_of_queue(change.group_id))
    if existing is None and (problem := cluster_problem(draft)):
        raise CommandRefused(pb.REFUSAL_LIMIT, problem)
    if existing is None and not change.is_exempt_from_quota:
        check_growth(draft, QuotaKey.GROUPS, change.group_id)
    before = existing or ConsumerGroupMetadata(change.group_id, group_epoch=0)
    after = _changed(before, change, index)
    check_group(before, after)
    draft.put_group(after)


def _check_coordinator(draft: MetadataImageBuilder, change: pb.GroupChange) -> None:
    """Check that the sender leads the group's partition of __offsets, because only that node may change the group
    (rule 31)."""
    info = _offsets_partition(draft, change.group_id)
    if info is None:
        raise CommandRefused(pb.REFUSAL_NOT_COORDINATOR, f"topic {OFFSETS_TOPIC} does not exist")
    if (info.leader, info.leader_epoch) != (change.coordinator, change.leader_epoch):
        text = f"the coordinator of {change.group_id!r} is node {info.leader} in leader_epoch {info.leader_epoch}"
        raise CommandRefused(pb.REFUSAL_NOT_COORDINATOR, text)


def _offsets_partition(draft: MetadataImageBuilder, group_id: str) -> PartitionInfo | None:
    topic = draft.topics.get(draft.topic_ids.get(OFFSETS_TOPIC, b""))
    if topic is None:
        return None
    return draft.partition(topic.topic_id, offsets_index(group_id, len(topic.partitions)))


def _delete(draft: MetadataImageBuilder, group_id: str) -> None:
    group = draft.groups.get(group_id)
    if group is None:
        raise CommandRefused(pb.REFUSAL_INVALID, f"group {group_id!r} does not exist")
    if group.members:
        raise CommandRefused(pb.REFUSAL_INVALID, f"group {group_id!r} still has {len(group.members)} members")
    draft.drop_group(group_id)


def _changed(before: ConsumerGroupMetadata, change: pb.GroupChange, index: int) -> ConsumerGroupMetadata:
    members = _members(before, change)
    after = replace(
        before,
        group_epoch=index,
        generation=change.generation,
        members=members,
        emptied_ms=0 if members else before.emptied_ms or change.time_ms,
    )
    if change.generation > before.generation:
        after = replace(after, assignor=change.assignor, cause=change.cause, rebalanced_ms=change.time_ms)
    return after


def _members(before: ConsumerGroupMetadata, change: pb.GroupChange) -> dict[str, GroupMemberInfo]:
    """Return the members after the change, sorted by member_id."""
    unknown = [member_id for member_id in change.removed if member_id not in before.members]
    if unknown:
        raise CommandRefused(pb.REFUSAL_INVALID, f"cannot remove member {unknown[0]!r}: it is not in the group")
    members = dict(before.members)
    for member_id in change.removed:
        del members[member_id]
    joined = False
    for record in change.put:
        joined = joined or record.member_id not in members
        members[record.member_id] = member_of(record)
    return dict(sorted(members.items())) if joined else members


# ---- the form of a change


def check_change(change: pb.GroupChange) -> None:
    """Refuse a change that no coordinator should send."""
    if not 0 < len(change.group_id) <= MAX_GROUP_ID:
        raise malformed(f"a group id must have 1 to {MAX_GROUP_ID} characters, not {len(change.group_id)}")
    if change.time_ms <= 0 or len(change.cause) > MAX_REBALANCE_CAUSE:
        raise malformed(f"the time is missing, or the cause has more than {MAX_REBALANCE_CAUSE} characters")
    if change.delete and (change.put or change.removed):
        raise malformed("a change cannot delete a group and also change its members")
    named = [*(member.member_id for member in change.put), *change.removed]
    if len(set(named)) != len(named):
        raise malformed("a member is put or removed twice, or both put and removed")
    for member in change.put:
        _check_record(member)


def _check_record(member: pb.GroupMemberRecord) -> None:
    _check_texts(member)
    for share in member.owned:
        if len(share.granted_generations) != len(share.partitions):
            raise malformed(f"member {member.member_id!r} has different numbers of partitions and generations")
    if any(share.granted_generations for share in member.target):
        raise malformed(f"the target of member {member.member_id!r} contains generations")
    for shares in (member.owned, member.target):
        _check_shares(member.member_id, shares)


def _check_shares(member_id: str, shares: Sequence[pb.GroupShareRecord]) -> None:
    topic_ids = [share.topic_id for share in shares]
    if len(set(topic_ids)) != len(topic_ids) or any(len(topic_id) != ID_BYTES for topic_id in topic_ids):
        text = f"member {member_id!r} names a topic twice, or a topic id does not have {ID_BYTES} bytes"
        raise malformed(text)
    for share in shares:
        indexes = set(share.partitions)
        if not indexes or len(indexes) != len(share.partitions) or max(indexes) >= MAX_PARTITIONS_PER_TOPIC:
            raise malformed(f"the partitions of member {member_id!r} are empty, repeated or out of range")


def _check_texts(member: pb.GroupMemberRecord) -> None:
    if not 0 < len(member.member_id) <= MAX_MEMBER_ID:
        raise malformed(f"a member id must have 1 to {MAX_MEMBER_ID} characters, not {len(member.member_id)}")
    for text, limit in (
        (member.instance_id, MAX_MEMBER_ID),
        (member.client_id, MAX_MEMBER_ID),
        (member.host, MAX_MEMBER_HOST),
        (member.pattern, MAX_PATTERN),
    ):
        if len(text) > limit:
            raise malformed(
                f"a text of member {member.member_id!r} has {len(text)} characters, at most {limit} are allowed"
            )
    if len(member.topics) > MAX_SUBSCRIBED_TOPICS or any(len(name) > MAX_TOPIC_NAME for name in member.topics):
        raise malformed(
            f"member {member.member_id!r} names more than {MAX_SUBSCRIBED_TOPICS} topics, or a name is too long"
        )


# ---- the invariants of groups


def check_group(before: ConsumerGroupMetadata, after: ConsumerGroupMetadata) -> None:
    """Refuse a change that breaks an invariant."""
    _check_limits(after)
    if not before.generation <= after.generation <= before.generation + 1:
        raise _invalid(f"generation {after.generation} cannot follow {before.generation}")
    instances = [member.instance_id for member in after.members.values() if member.instance_id]
    if len(set(instances)) != len(instances):
        raise _invalid("two members have the same instance_id")
    _check_shared("owner", {member_id: member.owned for member_id, member in after.members.items()})
    _check_shared("target", {member_id: member.target for member_id, member in after.members.items()})
    inherited = _inherited(before, after)
    for member_id, member in after.members.items():
        member_before = before.members.get(member_id)
        if member is member_before:
            continue
        _check_target(member_before, member, new_generation=after.generation > before.generation)
        _check_grants(member_before, member, after.generation, inherited)


def _check_limits(group: ConsumerGroupMetadata) -> None:
    if len(group.members) > MAX_GROUP_MEMBERS:
        text = f"the group would have {len(group.members)} members, above the limit of {MAX_GROUP_MEMBERS}"
        raise over_limit(CountLimit.GROUP_MEMBERS, text)
    owned = _total(member.owned for member in group.members.values())
    targeted = _total(member.target for member in group.members.values())
    if max(owned, targeted) > MAX_GROUP_PARTITIONS:
        text = f"the group would have {max(owned, targeted)} partitions, above the limit of {MAX_GROUP_PARTITIONS}"
        raise over_limit(CountLimit.GROUP_PARTITIONS, text)


def _total(shares: Iterable[Mapping[GroupPartition, int] | frozenset[GroupPartition]]) -> int:
    return sum(map(len, shares))


def _check_shared(what: str, shares: Mapping[str, Mapping[GroupPartition, int] | frozenset[GroupPartition]]) -> None:
    """Refuse a partition that two members have."""
    if len(set().union(*shares.values())) == _total(shares.values()):
        return
    holder: dict[GroupPartition, str] = {}
    for member_id, share in shares.items():
        for partition in share:
            other = holder.setdefault(partition, member_id)
            if other != member_id:
                text = f"partition {partition.partition} of topic {partition.topic_id.hex()} would have two {what}s"
                raise _invalid(f"{text}: {other!r} and {member_id!r}")


def _inherited(before: ConsumerGroupMetadata, after: ConsumerGroupMetadata) -> dict[GroupPartition, int]:
    """Return the partitions of the members that are removed, with their generations."""
    gone = [member for member_id, member in before.members.items() if member_id not in after.members]
    return {partition: generation for member in gone for partition, generation in member.owned.items()}


def _check_target(member_before: GroupMemberInfo | None, member: GroupMemberInfo, *, new_generation: bool) -> None:
    gained = member.target if member_before is None else member.target - member_before.target
    if gained and not new_generation:
        text = f"the target of member {member.member_id!r} gains {len(gained)} partitions without a new generation"
        raise _invalid(text)


def _check_grants(
    member_before: GroupMemberInfo | None,
    member: GroupMemberInfo,
    generation: int,
    inherited: Mapping[GroupPartition, int],
) -> None:
    owned_before = {} if member_before is None else member_before.owned
    for partition, granted in member.owned.items():
        if granted == owned_before.get(partition) or granted == inherited.get(partition):
            continue
        if granted != generation or granted == 0:
            text = f"member {member.member_id!r} is granted a partition in generation {granted} instead of {generation}"
            raise _invalid(text)
        if partition not in member.target and partition not in inherited:
            text = f"member {member.member_id!r} is granted partition {partition.partition}, which is not in its target"
            raise _invalid(text)


def _invalid(detail: str) -> CommandRefused:
    return CommandRefused(pb.REFUSAL_INVALID, detail)
