"""Keeps a member from replacing the offsets of partitions that its group's leader has not assigned to it (rule 20).

This is `unowned_offsets.py` for groups with client-side assignment. The owners are those of the stored generation.
Loop thread only. Rule numbers refer to docs/internals/replication-rules.md.
"""

from collections.abc import Callable, Iterable, Set

from penstock.node.coordinators.group.offsets.former_owners import (
    UnownedCommit,
    UnownedCommitAction,
    action_for,
    last_offset_of,
)
from penstock.node.coordinators.group.offsets.records import OffsetCommitValue
from penstock.node.kafka.api import RequestContext
from penstock.node.kafka.groups.consumer_protocol import CONSUMER
from penstock.node.kafka.groups.members import coordinator_at, members_at
from penstock.node.kafka.groups.stored_assignment import stored_assignment
from penstock.node.kafka.groups.unowned_offsets import Errors
from penstock.protocol.errors import PenstockError
from penstock.protocol.reasons import Reason
from penstock.raft.metadata.image import GroupPartition
from penstock.v1 import group_service_pb2 as pb

_Request = pb.CommitOffsetsRequest | pb.StageOffsetsRequest


def leave_out_others(request: _Request, context: RequestContext) -> Callable[[Iterable[PenstockError | None]], Errors]:
    """Remove from a request the offsets that must not be stored, if the members of its group assign.

    Returns a function that takes the errors of the remaining offsets, and returns those of all. Raises the errors of
    `coordinator_at`, and those of a member that may not commit.
    """
    coordinator, group_id = coordinator_at(context, request.group_id), request.group_id
    core = coordinator.client_assigned.find(group_id)
    if core is None or core.protocol_type != CONSUMER or not core.member_count or not request.member_id:
        return list
    coordinator.client_assigned.check_commit(group_id, request.member_id, request.generation)
    owners_by_partition, count = stored_assignment(core, context).owners, len(request.offsets)
    decided: dict[int, PenstockError | None] = {}
    for index, one in enumerate(request.offsets):
        topic, partition = context.services.image.topics.get(one.topic_id), GroupPartition(one.topic_id, one.partition)
        owners = owners_by_partition.get(("" if topic is None else topic.name, one.partition), set())
        if request.member_id in owners:
            continue
        is_in_flight = members_at(context, group_id).core.is_in_flight((partition,))
        stored = coordinator.stored_commit(group_id, partition)
        action = _action(request, one.offset, stored, owners, is_in_flight=is_in_flight)
        if action is not UnownedCommitAction.STORE:
            decided[index] = _error_of(action)
    for index in reversed(decided):
        del request.offsets[index]

    def with_decided(errors: Iterable[PenstockError | None]) -> Errors:
        remaining = iter(errors)
        return [decided[index] if index in decided else next(remaining) for index in range(count)]

    return with_decided


def _action(
    request: _Request, offset: int, stored: OffsetCommitValue | None, owners: Set[str], *, is_in_flight: bool
) -> UnownedCommitAction:
    """Decide on an offset for a partition that is assigned to others, or to nobody."""
    committer = "" if stored is None else stored.member_id
    is_repeated = offset == last_offset_of(request.member_id, stored)
    if not owners:  # a cooperative member commits a partition's last work after the leader has taken it away
        return UnownedCommitAction.SKIP if is_repeated and committer != request.member_id else UnownedCommitAction.STORE
    if isinstance(request, pb.StageOffsetsRequest):
        return UnownedCommitAction.SKIP if is_repeated else UnownedCommitAction.REFUSE
    owner = committer if committer in owners else min(owners)
    facts = {"is_assigned": True, "is_in_flight": is_in_flight, "knows_topic": True}
    return action_for(UnownedCommit(request.member_id, request.generation, offset, stored, owner, 0, **facts))


def _error_of(action: UnownedCommitAction) -> PenstockError | None:
    if action in {UnownedCommitAction.SKIP, UnownedCommitAction.WAIT}:  # the owner goes on from its own position
        return None
    return PenstockError(Reason.PARTITION_NOT_OWNED, "the group's leader has assigned the partition to another member")
