"""Connects the parts of consumer groups in one node: coordinators, calls to other nodes, and the gRPC services.

Contains no other logic.
"""

from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass
from functools import partial

import grpc

from penstock.internal.v1 import controller_pb2, metadata_pb2
from penstock.node.cluster.controller import ControllerClient
from penstock.node.coordinators.group.coordinator import Coordinator, CoordinatorDependencies
from penstock.node.coordinators.group.local_coordinators import LocalCoordinators
from penstock.node.coordinators.group.membership.dependencies import MembershipDependencies
from penstock.node.coordinators.group.membership.group_difference import DifferenceCache
from penstock.node.coordinators.group.membership.join_request import GroupLimits
from penstock.node.coordinators.group.membership.pauses import Pauses
from penstock.node.coordinators.group.membership.shell import MembershipShell
from penstock.node.coordinators.group.membership.subscription import CatalogCache
from penstock.node.coordinators.group.offsets.log_ends import KnownLogEnds
from penstock.node.coordinators.internal_log.creating import create_internal_topic
from penstock.node.coordinators.internal_log.leaderships import LocalReplicas
from penstock.node.coordinators.internal_log.local_coordinators import Host
from penstock.node.partitions.cleanup.cleaner import WallClock
from penstock.node.partitions.transaction_ports import Registrar
from penstock.node.process.pace import Pace
from penstock.node.services.consumer_service import ConsumerService
from penstock.node.services.group_forward import CoordinatorCalls
from penstock.node.services.group_service import GroupService
from penstock.node.services.leader_offsets import LeaderOffsets
from penstock.node.services.locate import Locator
from penstock.node.services.reader import MetadataReader
from penstock.node.settings.config import NodeConfig
from penstock.raft.metadata.image import GroupPartition
from penstock.raft.metadata.view import View
from penstock.storage import PartitionKey

PROPOSE_TIMEOUT_S = 5.0


@dataclass(frozen=True, slots=True)
class GroupsDependencies:
    """What consumer groups need from their node."""

    config: NodeConfig
    view: View
    replicas: LocalReplicas
    locator: Locator
    consumer: ConsumerService
    controller: ControllerClient
    wall: WallClock
    registrar: Registrar


class Groups:
    """The broker passes metadata, sessions and time to `coordinators`. `channel_to` opens a node's peer listener."""

    def __init__(
        self, dependencies: GroupsDependencies, channel_to: Callable[[int], Awaitable[grpc.aio.Channel | None]]
    ) -> None:
        self._dependencies = dependencies
        self._channel_to = channel_to
        self._catalogs, self._pauses = CatalogCache(), Pauses()
        self._differences, self._pace = DifferenceCache(), Pace()
        node_id, limits = dependencies.config.node_id, dependencies.config.limits
        self.leaders = LeaderOffsets(node_id, dependencies.locator, dependencies.consumer, channel_to)
        """Looks up offsets in any partition."""
        coordinator_dependencies = CoordinatorDependencies(
            image=lambda: dependencies.view.image,
            ends=KnownLogEnds(self._high_watermark, self.leaders.find),
            wall=dependencies.wall,
            new_membership=self._new_membership,
            commit_timeout_ms=limits.produce_timeout_max_ms,
            retention_ms=limits.offsets_retention_ms,
            registrar=dependencies.registrar,
            producer_expiry_ms=limits.producer_expiry_ms,
            pace=self._pace,
            differences=self._differences,
        )
        host = Host(
            node_id,
            coordinator_dependencies.image,
            dependencies.replicas,
            dependencies.locator.check_serving,
            partial(create_internal_topic, dependencies.controller, dependencies.view),
        )
        self.coordinators = LocalCoordinators(host, coordinator_dependencies)

    def _new_membership(self, coordinator: Coordinator) -> MembershipShell:
        dependencies, limits = self._dependencies, self._dependencies.config.limits
        members_dependencies = MembershipDependencies(
            dependencies.config.node_id,
            coordinator.index,
            coordinator.leader_epoch,
            lambda: dependencies.view.image,
            self._propose,
            dependencies.locator.is_serving,
            catalog_cache=self._catalogs,
            pauses=self._pauses,
            differences=self._differences,
            pace=self._pace,
        )
        bounds = GroupLimits(
            limits.group_session_timeout_min_ms,
            limits.group_session_timeout_max_ms,
            takeover_grace_ms=2 * limits.session_timeout_ms,
        )
        return MembershipShell(members_dependencies, coordinator, bounds)

    async def _propose(self, changes: Sequence[metadata_pb2.GroupChange]) -> Sequence[metadata_pb2.ChangeResult]:
        """Send changes of groups to the controller, and wait until this node's metadata shows them."""
        request = controller_pb2.AlterGroupsRequest(changes=changes)
        response = await self._dependencies.controller.alter_groups(request, PROPOSE_TIMEOUT_S)
        await self._dependencies.view.wait_for(response.metadata_version, PROPOSE_TIMEOUT_S)
        return response.changes

    def service(self, reader: MetadataReader) -> GroupService:
        """Return the service for callers who may be at any node."""
        calls = CoordinatorCalls(self.coordinators, self._channel_to)
        return GroupService(self.coordinators, calls, reader, self.leaders, self._dependencies.locator.owners)

    def handlers(self, reader: MetadataReader) -> tuple[grpc.GenericRpcHandler, grpc.GenericRpcHandler]:
        """Return the service for the client listener, and the calls that other nodes forward to the peer listener."""
        peers = GroupService(self.coordinators, CoordinatorCalls(self.coordinators, None), reader, self.leaders)
        return self.service(reader).handler(), peers.peer_handler()

    def _high_watermark(self, partition: GroupPartition) -> int:
        replica = self._dependencies.replicas.find(PartitionKey(partition.topic_id, partition.partition))
        return 0 if replica is None else replica.high_watermark
