"""Routes calls about consumer groups to their coordinators, and collects the groups that use client-side assignment."""

import asyncio
from collections.abc import Awaitable, Iterable

import grpc
from google.protobuf.duration_pb2 import Duration

from penstock.node.cluster.forwarding import Effect, Forwarder, Owner
from penstock.node.coordinators.group.client_assigned.core import ClassicGroupPhase, ClientAssignedGroupCore
from penstock.node.coordinators.group.coordinator import GroupCoordinator
from penstock.node.coordinators.group.local_coordinators import LocalGroupCoordinators
from penstock.node.process.clock import loop_s
from penstock.node.services.coordination.group_messages import summary
from penstock.node.services.coordination.router import CoordinatorRequestRouter
from penstock.protocol.errors import PenstockError
from penstock.raft.metadata.image import OFFSETS_TOPIC, ConsumerGroupMetadata, MetadataImage
from penstock.v1 import group_service_pb2 as pb
from penstock.v1.group_service_pb2 import GroupSummary
from penstock.v1.group_service_pb2_grpc import GroupServiceStub

# ---- Shows groups whose members assign the work themselves, such as those of Kafka Streams and Connect.
# The metadata lacks the members of client-assigned groups, so only their coordinators know that they are not empty.

TIMEOUT_S = 2.0
"""The timeout for asking a node. The groups of a node that does not answer are shown as the metadata has them."""


def client_assigned_summary(
    group: ConsumerGroupMetadata, core: ClientAssignedGroupCore, image: MetadataImage
) -> pb.GroupSummary:
    """Return the entry of a group that has members."""
    entry = summary(group, image)
    entry.state = pb.GROUP_STATE_STABLE if core.phase is ClassicGroupPhase.STABLE else pb.GROUP_STATE_REBALANCING
    entry.generation, entry.members, entry.assignor = core.generation, core.member_count, pb.ASSIGNOR_UNSPECIFIED
    return entry


def client_assigned_members(core: ClientAssignedGroupCore) -> list[pb.GroupMember]:
    """Return the members, without partitions: their assignments are opaque bytes to the broker."""
    return [
        pb.GroupMember(
            member_id=member.member_id,
            instance_id=member.instance_id,
            client_id=member.client_id,
            host=member.host,
            session_timeout=_duration(member.session_timeout_ms),
            rebalance_timeout=_duration(member.rebalance_timeout_ms),
        )
        for member in sorted(core.members)
    ]


def _duration(time_ms: int) -> Duration:
    return Duration(seconds=time_ms // 1000, nanos=time_ms % 1000 * 1_000_000)


def coordinated(coordinators: LocalGroupCoordinators, image: MetadataImage) -> list[pb.GroupSummary]:
    """Return the client-assigned groups with members that this node coordinates."""
    return [
        client_assigned_summary(image.groups[group_id], core, image)
        for group_id, core in coordinators.client_assigned_groups().items()
        if group_id in image.groups
    ]


async def elsewhere(node_id: int, image: MetadataImage, forwarder: Forwarder) -> list[pb.GroupSummary]:
    """Return the client-assigned groups with members that other nodes coordinate."""
    topic = image.topics.get(image.topic_ids.get(OFFSETS_TOPIC, b""))
    if topic is None or all(group.members for group in image.groups.values()):
        return []
    other_nodes = sorted(({info.leader for info in topic.partitions} & image.nodes.keys()) - {node_id})
    return [one for answer in await asyncio.gather(*(_ask(each, forwarder) for each in other_nodes)) for one in answer]


async def _ask(node_id: int, forwarder: Forwarder) -> Iterable[pb.GroupSummary]:
    def send(channel: grpc.aio.Channel, timeout_s: float) -> Awaitable[pb.ListGroupsResponse]:
        return GroupServiceStub(channel).ListGroups(pb.ListGroupsRequest(), timeout=timeout_s)

    try:
        answer = await forwarder.call(Owner(node_id, "a coordinator"), send, loop_s() + TIMEOUT_S, Effect.NONE)
    except PenstockError:  # also from a version that lacks this call
        return ()
    return answer.groups


# ---- The router


class GroupRequestRouter(CoordinatorRequestRouter[GroupCoordinator]):
    """The router of requests that have a `group_id`."""

    def __init__(self, coordinators: LocalGroupCoordinators, forwarder: Forwarder | None) -> None:
        super().__init__(coordinators, lambda request: request.group_id, GroupServiceStub, forwarder)
        self._local = coordinators

    async def client_assigned_groups(self, image: MetadataImage) -> dict[str, GroupSummary]:
        """Return the groups whose members assign the work themselves. On the peer listener: those of this node."""
        remote_groups = [] if self._forwarder is None else await elsewhere(self._local.node_id, image, self._forwarder)
        return {one.group_id: one for one in (*remote_groups, *coordinated(self._local, image))}
