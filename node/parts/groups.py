"""Connects the parts of consumer groups in one node: coordinators, calls to other nodes, and the gRPC services.

Contains no other logic.
"""

from collections.abc import Sequence
from dataclasses import dataclass
from functools import partial

import grpc

from penstock.internal.v1 import controller_pb2, metadata_pb2
from penstock.node.cluster.controller import ControllerClient
from penstock.node.cluster.forwarding import Forwarder
from penstock.node.cluster.vitals.conditions import of_groups
from penstock.node.coordinators.group.coordinator import GroupCoordinator, GroupCoordinatorDependencies
from penstock.node.coordinators.group.local_coordinators import LocalGroupCoordinators
from penstock.node.coordinators.group.membership.dependencies import (
    GroupMetadataDeltaCache,
    MembershipDependencies,
    ProcessPauseLogger,
)
from penstock.node.coordinators.group.membership.join_request import GroupLimits
from penstock.node.coordinators.group.membership.shell import GroupMembershipManager
from penstock.node.coordinators.group.membership.subscription import SubscribableTopicsCache
from penstock.node.coordinators.group.offsets.committer import LogEndOffsetCache
from penstock.node.coordinators.internal_log.local_coordinators import (
    CoordinatorHostNode,
    LocalReplicaLookup,
    create_internal_topic,
)
from penstock.node.partitions.cleanup.cleaner import RetentionClock
from penstock.node.partitions.transaction_ports import TransactionRegistrar
from penstock.node.process.scheduling import LoopWorkBudget
from penstock.node.requests.copied_batches import CopiedBatchWriter
from penstock.node.requests.copy_room import CopyRoomGuard
from penstock.node.requests.locator import PartitionLocator
from penstock.node.requests.offset_lookup import LeaderOffsetFetcher, LocalOffsetLookup
from penstock.node.services.coordination.group_lag import TierTimeCache
from penstock.node.services.coordination.group_router import GroupRequestRouter
from penstock.node.services.coordination.group_service import GroupService
from penstock.node.services.coordination.mirror_service import MirrorService
from penstock.node.services.rpc.metadata_reader import MetadataReader
from penstock.node.settings.config import NodeConfig
from penstock.protocol.count_limits import Count
from penstock.raft.metadata.image import GroupPartition
from penstock.raft.metadata.view import MetadataCache
from penstock.storage import PartitionKey

PROPOSE_TIMEOUT_S = 5.0


@dataclass(frozen=True, slots=True)
class GroupSubsystemDependencies:
    """What consumer groups need from their node."""

    config: NodeConfig
    view: MetadataCache
    replicas: LocalReplicaLookup
    locator: PartitionLocator
    controller: ControllerClient
    wall: RetentionClock
    """The wall clock, and whether it is trusted to decide what has expired."""
    registrar: TransactionRegistrar
    """Asks transaction coordinators about the transactions that offsets are committed in."""
    copy_room: CopyRoomGuard
    """Tells the service for mirrors when a tiered copy must wait for a backup."""


class ConsumerGroupSubsystem:
    """The group coordinators and group services of one node, connected.

    The broker passes metadata, sessions and time to `coordinators`.
    """

    def __init__(self, dependencies: GroupSubsystemDependencies, forwarder: Forwarder) -> None:
        self._dependencies = dependencies
        self._forwarder = forwarder
        # All coordinators of the node share these: the topics that groups may subscribe to, the log of process pauses,
        # the latest change of the groups' metadata, and the work that one turn of the event loop may do.
        self._catalogs, self._pauses = SubscribableTopicsCache(), ProcessPauseLogger()
        self._differences, self._pace = GroupMetadataDeltaCache(), LoopWorkBudget()
        node_id, limits = dependencies.config.node_id, dependencies.config.limits
        self.leaders = LeaderOffsetFetcher(
            node_id, dependencies.locator, LocalOffsetLookup(dependencies.locator), forwarder
        )
        """Looks up offsets in any partition."""
        self.tier_times = TierTimeCache(lambda: dependencies.view.image)
        coordinator_dependencies = GroupCoordinatorDependencies(
            image=lambda: dependencies.view.image,
            ends=LogEndOffsetCache(self._high_watermark, self.leaders.find),
            wall=dependencies.wall,
            new_membership=self._new_membership,
            commit_timeout_ms=limits.produce_timeout_max_ms,
            retention_ms=limits.offsets_retention_ms,
            registrar=dependencies.registrar,
            producer_expiry_ms=limits.producer_expiry_ms,
            pace=self._pace,
            differences=self._differences,
        )
        host = CoordinatorHostNode(
            node_id,
            coordinator_dependencies.image,
            dependencies.replicas,
            dependencies.locator.check_serving,
            partial(create_internal_topic, dependencies.controller, dependencies.view),
        )
        self.coordinators = LocalGroupCoordinators(host, coordinator_dependencies)

    def _new_membership(self, coordinator: GroupCoordinator) -> GroupMembershipManager:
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
        group_limits = GroupLimits(
            limits.group_session_timeout_min_ms,
            limits.group_session_timeout_max_ms,
            takeover_grace_ms=2 * limits.session_timeout_ms,
        )
        return GroupMembershipManager(members_dependencies, coordinator, group_limits)

    async def _propose(self, changes: Sequence[metadata_pb2.GroupChange]) -> Sequence[metadata_pb2.ChangeResult]:
        """Send changes of groups to the controller, and wait until this node's metadata shows them."""
        request = controller_pb2.AlterGroupsRequest(changes=changes)
        response = await self._dependencies.controller.alter_groups(request, PROPOSE_TIMEOUT_S)
        await self._dependencies.view.wait_for(response.metadata_version, PROPOSE_TIMEOUT_S)
        return response.changes

    def counts(self) -> list[Count]:
        """Return how much the groups that this node coordinates use of each limit on a number of things."""
        node = self._dependencies
        metadata_counts = of_groups(node.view.image.groups_led_by(node.config.node_id))
        return [*metadata_counts, *(count for coordinator in self.coordinators.all() for count in coordinator.counts())]

    def service(self, reader: MetadataReader) -> GroupService:
        """Return the service for callers at any node."""
        router = GroupRequestRouter(self.coordinators, self._forwarder)
        return GroupService(
            self.coordinators, router, reader, self.leaders, self.tier_times, self._dependencies.locator.owners
        )

    def handlers(self, reader: MetadataReader) -> tuple[grpc.GenericRpcHandler, grpc.GenericRpcHandler]:
        """Return the service for the client listener, and the calls that other nodes forward to the peer listener."""
        peer_service = GroupService(
            self.coordinators, GroupRequestRouter(self.coordinators, None), reader, self.leaders, self.tier_times
        )
        return self.service(reader).handler(), peer_service.peer_handler()

    def mirror_service(self, reader: MetadataReader, *, forwards: bool = True) -> MirrorService:
        """Return the service for mirrors, whose offsets and states these coordinators keep."""
        batches = CopiedBatchWriter(self._dependencies.locator, self._dependencies.copy_room.why_wait)
        return MirrorService(batches, self.coordinators, reader, self._forwarder if forwards else None)

    def _high_watermark(self, partition: GroupPartition) -> int:
        replica = self._dependencies.replicas.find(PartitionKey(partition.topic_id, partition.partition))
        return 0 if replica is None else replica.high_watermark
