"""Applies changes of consumer groups, as decided by their coordinators (rules 21, 31). Pure.

Each change is applied or refused separately. The reasons for a refusal are checked in this order:

    MALFORMED         what no coordinator should send: no time, an id that is empty or too long, a text above its limit,
                      a member that is put twice, or both put and removed
    NOT_COORDINATOR   the sender does not lead the group's partition of __offsets in that leader_epoch (rule 31)
    STALE             decided on another group_epoch; this includes every repetition, as each change sets a new epoch
    LIMIT             too many groups, or too many members or partitions in this one
    INVALID           would break an invariant of groups (see `group_rules`), or deletes a group that has members

`assignor`, `cause` and `time_ms` are stored if the change begins a new generation, and ignored otherwise.
"""

from dataclasses import replace

from penstock.internal.v1 import metadata_pb2 as pb
from penstock.protocol.limits import MAX_GROUPS
from penstock.raft.metadata.draft import Draft
from penstock.raft.metadata.group_records import member_of
from penstock.raft.metadata.group_rules import check_change, check_group
from penstock.raft.metadata.image import OFFSETS_TOPIC, GroupInfo, MemberInfo, PartitionInfo, offsets_index
from penstock.raft.metadata.refused import Refused, stale


def alter_groups(draft: Draft, command: pb.AlterGroups, index: int) -> pb.MetadataResult:
    """Apply each change that is not refused. The result has one entry for each."""
    result = pb.MetadataResult()
    for change in command.changes:
        try:
            _alter(draft, change, index)
            result.changes.add()
        except Refused as refused:
            result.changes.add(refusal=refused.refusal, detail=refused.detail)
    return result


def _alter(draft: Draft, change: pb.GroupChange, index: int) -> None:
    check_change(change)
    _check_coordinator(draft, change)
    present = draft.groups.get(change.group_id)
    group_epoch = 0 if present is None else present.group_epoch
    if change.group_epoch != group_epoch:
        raise stale(f"group {change.group_id!r} has group_epoch {group_epoch}, not {change.group_epoch}")
    if change.delete:
        _delete(draft, change.group_id)
        return
    if present is None and len(draft.groups) >= MAX_GROUPS:
        text = f"there are already {MAX_GROUPS} groups: delete those that are not used, or lower offsets_retention_ms"
        raise Refused(pb.REFUSAL_LIMIT, text)
    before = present or GroupInfo(change.group_id, group_epoch=0)
    after = _changed(before, change, index)
    check_group(before, after)
    draft.put_group(after)


def _check_coordinator(draft: Draft, change: pb.GroupChange) -> None:
    """Check that the sender leads the group's partition of __offsets, because only that node may change the group
    (rule 31)."""
    info = _offsets_partition(draft, change.group_id)
    if info is None:
        raise Refused(pb.REFUSAL_NOT_COORDINATOR, f"topic {OFFSETS_TOPIC} does not exist")
    if (info.leader, info.leader_epoch) != (change.coordinator, change.leader_epoch):
        text = f"the coordinator of {change.group_id!r} is node {info.leader} in leader_epoch {info.leader_epoch}"
        raise Refused(pb.REFUSAL_NOT_COORDINATOR, text)


def _offsets_partition(draft: Draft, group_id: str) -> PartitionInfo | None:
    topic = draft.topics.get(draft.topic_ids.get(OFFSETS_TOPIC, b""))
    if topic is None:
        return None
    return draft.partition(topic.topic_id, offsets_index(group_id, len(topic.partitions)))


def _delete(draft: Draft, group_id: str) -> None:
    group = draft.groups.get(group_id)
    if group is None:
        raise Refused(pb.REFUSAL_INVALID, f"group {group_id!r} does not exist")
    if group.members:
        raise Refused(pb.REFUSAL_INVALID, f"group {group_id!r} still has {len(group.members)} members")
    draft.drop_group(group_id)


def _changed(before: GroupInfo, change: pb.GroupChange, index: int) -> GroupInfo:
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


def _members(before: GroupInfo, change: pb.GroupChange) -> dict[str, MemberInfo]:
    """Return the members after the change, sorted by member_id."""
    unknown = [member_id for member_id in change.removed if member_id not in before.members]
    if unknown:
        raise Refused(pb.REFUSAL_INVALID, f"cannot remove member {unknown[0]!r}: it is not in the group")
    members = dict(before.members)
    for member_id in change.removed:
        del members[member_id]
    joined = False
    for record in change.put:
        joined = joined or record.member_id not in members
        members[record.member_id] = member_of(record)
    return dict(sorted(members.items())) if joined else members
