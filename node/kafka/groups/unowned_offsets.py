"""Answers the offsets of a commit that are for partitions which the member does not own (rule 20).

Kafka's codes for a refused commit are about the whole member: clients take them for a lost membership. So these offsets
are skipped, stored or left to a retry, as `offsets/former_owners.py` decides. This is for groups with server-side
assignment; `assigned_offsets.py` is for the others. Loop thread only.
Rule numbers refer to docs/internals/replication-rules.md.
"""

from collections.abc import Sequence

from penstock.node.coordinators.group.coordinator import GroupCoordinator
from penstock.node.coordinators.group.offsets.commit_validation import NOT_OWNED
from penstock.node.coordinators.group.offsets.former_owners import (
    UnownedCommit,
    UnownedCommitAction,
    action_for,
    last_offset_of,
)
from penstock.node.kafka.api import RequestContext
from penstock.node.kafka.groups.members import coordinator_at, members_at
from penstock.node.process.clock import loop_s
from penstock.protocol.errors import PenstockError, from_status
from penstock.protocol.reasons import Reason
from penstock.raft.metadata.image import GroupPartition
from penstock.v1 import group_service_pb2 as pb

OWNER_WAIT_S = 1.0
"""How long an offset waits for another commit of its partition that is in flight."""

type Errors = list[PenstockError | None]


def errors_of(results: Sequence[pb.OffsetCommitResult]) -> Errors:
    """Return the error of each offset, or None."""
    return [from_status(result.error) if result.HasField("error") else None for result in results]


def _unowned(
    request: pb.CommitOffsetsRequest | pb.StageOffsetsRequest, errors: Errors, context: RequestContext
) -> dict[int, GroupPartition]:
    """Return the partitions, by index, that were refused only because the member does not own them."""
    refused = {
        index: GroupPartition(one.topic_id, one.partition)
        for index, (one, error) in enumerate(zip(request.offsets, errors, strict=True))
        if error is not None and error.reason in NOT_OWNED
    }
    group = context.services.image.groups.get(request.group_id) if refused else None
    return refused if group is not None and request.generation <= group.generation else {}


async def settle_unowned(
    request: pb.CommitOffsetsRequest, errors: Errors, number: int, context: RequestContext
) -> Errors:
    """Return the final errors of a plain commit. `errors` are the coordinator's, `number` the member's generation id.

    Raises the errors of `coordinator_at`, and UNKNOWN_MEMBER.
    """
    unowned = _unowned(request, errors, context)
    if not unowned:
        return errors
    deadline = loop_s() + OWNER_WAIT_S
    while True:
        coordinator = coordinator_at(context, request.group_id)
        actions = _actions(request, unowned, coordinator, context)
        if UnownedCommitAction.WAIT not in actions.values() or loop_s() >= deadline:
            break
        await coordinator.membership.wait_for_change(deadline - loop_s())
    final = list(errors)
    # A member that has yet to give up a deleted topic must be told to join again. It would not while it retries.
    members = members_at(context, request.group_id)
    may_retry = members.is_settled(request.member_id, number)
    for index, action in actions.items():
        is_owned = bool(members.core.owner_of(unowned[index])[0])
        if action is UnownedCommitAction.SKIP or (action is UnownedCommitAction.WAIT and is_owned):
            final[index] = None
        elif action is UnownedCommitAction.WAIT or may_retry:
            final[index] = PenstockError(
                Reason.COORDINATOR_LOADING, "the offset of this partition cannot be stored yet"
            )
    if stored := [index for index, action in actions.items() if action is UnownedCommitAction.STORE]:
        commit = pb.CommitOffsetsRequest(
            group_id=request.group_id,
            member_id=request.member_id,
            generation=request.generation,
            offsets=[request.offsets[index] for index in stored],
        )
        results = await coordinator.commit(commit, context.client_id, beside_owner=True, may_delete=True)
        for index, error in zip(stored, errors_of(results), strict=True):
            final[index] = error
    return final


def _actions(
    request: pb.CommitOffsetsRequest,
    unowned: dict[int, GroupPartition],
    coordinator: GroupCoordinator,
    context: RequestContext,
) -> dict[int, UnownedCommitAction]:
    members = members_at(context, request.group_id)
    members.check(request.member_id)
    core, topics = members.core, context.services.image.topics
    session = core.sessions[request.member_id]
    actions = {}
    for index, partition in unowned.items():
        topic, (owner, granted) = topics.get(partition.topic_id), core.owner_of(partition)
        is_topic_older = topic is not None and topic.config_epoch < session.joined_epoch
        commit = UnownedCommit(
            request.member_id,
            request.generation,
            request.offsets[index].offset,
            coordinator.stored_commit(request.group_id, partition),
            owner,
            granted,
            is_assigned=bool(owner) or any(partition in member.target for member in core.group.members.values()),
            is_in_flight=core.is_in_flight((partition,)),
            knows_topic=is_topic_older or partition in session.former_partitions,
        )
        actions[index] = action_for(commit)
    return actions


def without_repeats(request: pb.StageOffsetsRequest, errors: Errors, context: RequestContext) -> Errors:
    """Return the errors of a transaction's offsets, except where the member repeats its last offset of a partition.

    Any other offset of a partition that it does not own stands for work that the owner does too, and stays refused.
    Raises the errors of `coordinator_at`.
    """
    final = list(errors)
    for index, partition in _unowned(request, errors, context).items():
        stored = coordinator_at(context, request.group_id).stored_commit(request.group_id, partition)
        if request.offsets[index].offset == last_offset_of(request.member_id, stored):
            final[index] = None
    return final
