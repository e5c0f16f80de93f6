"""The outputs of ConsumerGroupCore: messages for the members' streams, which GroupMembershipManager sends in order.

Each stream is identified by a number.
"""

from collections.abc import Callable, Mapping
from dataclasses import dataclass
from typing import NamedTuple

from penstock.protocol.errors import PenstockError
from penstock.raft.metadata.image import GroupMemberInfo, GroupPartition
from penstock.v1 import group_service_pb2 as pb


@dataclass(frozen=True, slots=True)
class SendJoinResponse:
    """The output that answers a JoinStart: the member is in the group."""

    stream: int
    member: GroupMemberInfo
    generation: int


@dataclass(frozen=True, slots=True)
class SendAssignment:
    """The output for a changed assignment: send the current one (`ConsumerGroupCore.assignment`) when it fits."""

    stream: int


@dataclass(frozen=True, slots=True)
class EndMemberStream:
    """The output that ends a member's stream, with an error if there is one."""

    stream: int
    error: PenstockError | None = None


Output = SendJoinResponse | SendAssignment | EndMemberStream
Outputs = list[Output]


class MemberAssignment(NamedTuple):
    """A member's partitions at one moment."""

    generation: int
    partitions: list[tuple[GroupPartition, int]]
    """The partitions to read, in order, each with the generation in which it was granted."""
    revoked: list[GroupPartition]
    """The partitions to release, in order."""
    release_within_ms: int
    """Time left to release the partition that was revoked first."""


def encoded_assignment(
    assigned: MemberAssignment,
    names: Mapping[bytes, str],
    committed: Callable[[GroupPartition], pb.CommittedOffset | None],
    is_committing: Callable[[GroupPartition], bool],
) -> bytes:
    """Return a serialized JoinResponse. Topics without a name were deleted, so they are left out.

    `is_committing`: whether a commit for the partition is in flight, so that `committed` may be outdated soon.
    """
    message = pb.Assignment(generation=assigned.generation)
    for partition, granted in assigned.partitions:
        name = names.get(partition.topic_id)
        if name is not None:
            message.partitions.add(
                topic_id=partition.topic_id,
                topic=name,
                partition=partition.partition,
                granted_generation=granted,
                committed=committed(partition),
                is_committing=is_committing(partition),
            )
    for partition in assigned.revoked:
        message.revoked.add(topic_id=partition.topic_id, partition=partition.partition)
    if assigned.revoked:
        message.release_within.FromMilliseconds(assigned.release_within_ms)
    return pb.JoinResponse(assignment=message).SerializeToString()
