"""Keeps a member from replacing the offsets of partitions that its group's leader has assigned to others (rule 20).

This is `unowned_offsets.py` for groups with client-side assignment. Their stored offsets name no member, so the
coordinator remembers who has committed what. A new coordinator knows only the stored offsets. Loop thread only.
Rule numbers refer to docs/replication-rules.md.
"""

from collections.abc import Callable, Iterable
from weakref import WeakKeyDictionary

from penstock.node.coordinators.group.client_assigned.core import ClientAssignedGroupCore
from penstock.node.coordinators.group.offsets.former_owners import UnownedCommitAction, action_beside_assignee
from penstock.node.listeners.kafka.api import RequestContext, StateKey
from penstock.node.listeners.kafka.groups.consumer_protocol import CONSUMER, assigned_partitions
from penstock.node.listeners.kafka.groups.members import coordinator_at
from penstock.node.listeners.kafka.groups.unowned_offsets import Errors, owner_is_behind
from penstock.node.listeners.kafka.wire import KafkaDecodeError
from penstock.protocol.errors import PenstockError
from penstock.protocol.reasons import Reason
from penstock.raft.metadata.image import GroupPartition, MetadataImage
from penstock.v1 import group_service_pb2 as pb


class _Assignees:
    """To whom the leader of one group has assigned each partition, and what the members have committed for it."""

    def __init__(self) -> None:
        self.generation = -1
        self.members: dict[GroupPartition, set[str]] = {}
        self.last_offsets: dict[GroupPartition, dict[str, int]] = {}
        """By member. That of an assignee is from the time since it has had the partition."""

    def follow(self, core: ClientAssignedGroupCore, image: MetadataImage) -> None:
        """Read the assignments, once in a generation."""
        if core.generation == self.generation:
            return
        before, self.members, self.generation = self.members, {}, core.generation
        try:
            for member in core.members:
                for name, index in assigned_partitions(member.assignment):
                    if name in image.topic_ids:
                        partition = GroupPartition(image.topic_ids[name], index)
                        self.members.setdefault(partition, set()).add(member.member_id)
        except KafkaDecodeError:  # nothing obliges a leader to write the usual format
            self.members = {}
        present = {member.member_id for member in core.members}
        for partition, offsets in list(self.last_offsets.items()):
            new = self.members.get(partition, set()) - before.get(partition, set())
            self.last_offsets[partition] = {one: offsets[one] for one in offsets if one in present and one not in new}
            if not self.last_offsets[partition]:
                del self.last_offsets[partition]


_ASSIGNEES = StateKey[WeakKeyDictionary[ClientAssignedGroupCore, _Assignees]]()


def leave_out_others(
    request: pb.CommitOffsetsRequest | pb.StageOffsetsRequest, context: RequestContext
) -> Callable[[Iterable[PenstockError | None]], Errors]:
    """Remove from a request the offsets that must not be stored, if the members of its group assign.

    Returns a function that takes the errors of the remaining offsets, and returns those of all. Raises the errors of
    `coordinator_at`, and those of a member that may not commit.
    """
    coordinator, group_id, member_id = coordinator_at(context, request.group_id), request.group_id, request.member_id
    core = coordinator.client_assigned.find(group_id)
    if core is None or core.protocol_type != CONSUMER or not core.member_count or not member_id:
        return list
    coordinator.client_assigned.check_commit(group_id, member_id, request.generation)
    known = context.services.state.get_or_create(_ASSIGNEES, WeakKeyDictionary).setdefault(core, _Assignees())
    known.follow(core, context.services.image)
    offsets = [(GroupPartition(one.topic_id, one.partition), one.offset) for one in request.offsets]
    decided: dict[int, PenstockError | None] = {}
    for index, (partition, offset) in enumerate(offsets):
        assignees, last_offsets = known.members.get(partition), known.last_offsets.get(partition, {})
        if assignees is None or member_id in assignees:
            continue
        stored = coordinator.stored_commit(group_id, partition)
        action = action_beside_assignee(
            offset,
            -1 if stored is None else stored.offset,
            last_offsets.get(member_id),
            has_assignee_committed=not assignees.isdisjoint(last_offsets),
            is_in_transaction=isinstance(request, pb.StageOffsetsRequest),
        )
        if action is not UnownedCommitAction.STORE:
            decided[index] = _error_of(action)
    for index in reversed(decided):
        del request.offsets[index]

    def with_decided(errors: Iterable[PenstockError | None]) -> Errors:
        remaining = iter(errors)
        final = [decided[index] if index in decided else next(remaining) for index in range(len(offsets))]
        for index, (partition, offset) in enumerate(offsets):
            if index not in decided and final[index] is None:
                known.last_offsets.setdefault(partition, {})[member_id] = offset
        return final

    return with_decided


def _error_of(action: UnownedCommitAction) -> PenstockError | None:
    if action is UnownedCommitAction.SKIP:
        return None
    if action is UnownedCommitAction.WAIT:
        return owner_is_behind()
    return PenstockError(Reason.PARTITION_NOT_OWNED, "the group's leader has assigned the partition to another member")
