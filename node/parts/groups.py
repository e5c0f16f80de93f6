"""Connects the parts of consumer groups in one node: coordinators, calls to other nodes, and the gRPC services.

Contains no other logic.
"""

from collections.abc import Iterable, Sequence

from penstock.internal.v1 import controller_pb2, metadata_pb2
from penstock.node.cluster.multiplexer import MultiplexClient
from penstock.node.cluster.vitals.conditions import HealthCondition, of_groups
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
from penstock.node.coordinators.group.mirrors.states import MIRRORS_KEY
from penstock.node.coordinators.group.mirrors.status import mirror_status
from penstock.node.coordinators.group.offsets.committer import LogEndOffsetCache
from penstock.node.parts.access import AccessControlSubsystem
from penstock.node.parts.cluster import ClusterSubsystem
from penstock.node.parts.context import NodeContext
from penstock.node.parts.membership import MembershipSubsystem
from penstock.node.parts.partitions import PartitionSubsystem
from penstock.node.parts.records import RecordSubsystem
from penstock.node.parts.subsystem import (
    CoordinatingSubsystem,
    ServiceRegistry,
    Ticks,
)
from penstock.node.process.scheduling import LoopWorkBudget
from penstock.node.requests import group_eviction
from penstock.node.requests.copied_batches import CopiedBatchWriter
from penstock.node.requests.offset_lookup import LeaderOffsetFetcher, LocalOffsetLookup
from penstock.node.services.coordination.group_lag import TierTimeCache
from penstock.node.services.coordination.group_router import GroupRequestRouter
from penstock.node.services.coordination.group_service import GroupService
from penstock.node.services.coordination.lag_stats import GroupLagStats
from penstock.node.services.coordination.mirror_service import MirrorService
from penstock.node.services.health.mirror_health import Describe, MirrorHealthMonitor
from penstock.node.services.rpc.metadata_reader import MetadataReader
from penstock.protocol.count_limits import Count
from penstock.protocol.errors import PenstockError
from penstock.raft.metadata.image import GroupPartition
from penstock.storage import PartitionKey


class ConsumerGroupSubsystem(CoordinatingSubsystem):
    """The group coordinators and group services of one node, connected. They also keep the state of mirrors."""

    coordinators: LocalGroupCoordinators

    def __init__(
        self,
        node: NodeContext,
        cluster: ClusterSubsystem,
        membership: MembershipSubsystem,
        access: AccessControlSubsystem,
        partitions: PartitionSubsystem,
        records: RecordSubsystem,
    ) -> None:
        self._access_copies, self._logins = access.copies, access.service_logins
        self._config, self._cluster, self._partitions = node.config, cluster, partitions
        self._view, self._forwarder = cluster.view, cluster.forwarder
        self._membership, self._controller, self._locator = membership, membership.client, records.locator
        # All coordinators of the node share these: the topics that groups may subscribe to, the log of process pauses,
        # the latest change of the groups' metadata, and the work that one turn of the event loop may do.
        self._catalogs, self._pauses = SubscribableTopicsCache(), ProcessPauseLogger()
        self._differences, self._pace = GroupMetadataDeltaCache(), LoopWorkBudget()
        node_id, limits = self._config.node_id, self._config.limits
        self.leaders = LeaderOffsetFetcher(node_id, self._locator, LocalOffsetLookup(self._locator), self._forwarder)
        """Looks up offsets in any partition."""
        self.tier_times = TierTimeCache(lambda: self._view.image)
        coordinator_dependencies = GroupCoordinatorDependencies(
            image=lambda: self._view.image,
            ends=LogEndOffsetCache(self._high_watermark, self.leaders.find, self._tombstones_below),
            wall=node.wall,
            new_membership=self._new_membership,
            commit_timeout_ms=limits.produce_timeout_max_ms,
            retention_ms=limits.offsets_retention_ms,
            registrar=partitions.replicas.registrar,
            producer_expiry_ms=limits.producer_expiry_ms,
            pace=self._pace,
            differences=self._differences,
        )
        self.coordinators = LocalGroupCoordinators(records.coordinator_host, coordinator_dependencies)
        self._peers = MultiplexClient()
        self._evictions = group_eviction.GroupEvictionRequester(
            node_id, self._view, self.coordinators.evictor, self._forwarder, self._peers, node.spawn
        )
        self.lag_stats = GroupLagStats(
            lambda: self._view.image, self.coordinators, self.leaders, self.tier_times, self._pace
        )
        self.mirror_health = MirrorHealthMonitor(lambda: self._view.image, self._mirror_describer)

    def _new_membership(self, coordinator: GroupCoordinator) -> GroupMembershipManager:
        limits = self._config.limits
        members_dependencies = MembershipDependencies(
            self._config.node_id,
            coordinator.index,
            coordinator.leader_epoch,
            lambda: self._view.image,
            self._propose,
            self._locator.is_serving,
            want_eviction=self._evictions.want,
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
        timeout_s = self._membership.controller.command_timeout_s
        response = await self._controller.alter_groups(request, timeout_s)
        await self._view.wait_for(response.metadata_version, timeout_s)
        return response.changes

    def counts(self) -> list[Count]:
        """Return how much the groups that this node coordinates use of each limit on a number of things."""
        metadata_counts = of_groups(self._view.image.groups_led_by(self._config.node_id))
        return [*metadata_counts, *(count for coordinator in self.coordinators.all() for count in coordinator.counts())]

    def service(self, reader: MetadataReader) -> GroupService:
        """Return the service for callers at any node."""
        router = GroupRequestRouter(self.coordinators, self._forwarder)
        return GroupService(self.coordinators, router, reader, self.leaders, self.tier_times, self._locator.owners)

    def add_services(self, services: ServiceRegistry) -> None:
        """Add the services for groups and mirrors, and the calls that other nodes forward to them."""
        reader = services.reader
        groups = self.service(reader).handler()
        services.client.add_generic_rpc_handlers((groups, self.mirror_service(reader).handler()))
        services.for_remote_subscriptions.append(groups)
        services.multiplexed[group_eviction.METHOD] = self._evictions.answer
        forwarded = GroupService(
            self.coordinators, GroupRequestRouter(self.coordinators, None), reader, self.leaders, self.tier_times
        )
        mirrors = self.mirror_service(reader, forwards=False)
        services.peer.add_generic_rpc_handlers((forwarded.peer_handler(), mirrors.peer_handler()))

    def ticks(self) -> Ticks:
        """See Subsystem."""
        return {
            "watch the groups": self.coordinators.tick,
            "watch the mirrors' health": self.mirror_health.tick,
            "evict idle groups for new ones": self._evictions.tick,
        }

    def conditions(self) -> Iterable[HealthCondition]:
        """See Subsystem."""
        return self.mirror_health.conditions

    def costly_conditions(self) -> Iterable[HealthCondition]:
        """See Subsystem."""
        return [*self.coordinators.evictor.conditions(self._config.node_id), *self._evictions.conditions()]

    async def close(self) -> None:
        """See Subsystem."""
        self.coordinators.close()
        self._peers.close()

    def mirror_service(self, reader: MetadataReader, *, forwards: bool = True) -> MirrorService:
        """Return the service for mirrors, whose offsets and states these coordinators keep."""
        batches = CopiedBatchWriter(self._locator, self._partitions.copy_room.why_wait)
        return MirrorService(
            batches, self.coordinators, reader, self._forwarder if forwards else None, self._access_copies, self._logins
        )

    def _high_watermark(self, partition: GroupPartition) -> int:
        replica = self._partitions.replicas.find(PartitionKey(partition.topic_id, partition.partition))
        return 0 if replica is None else replica.high_watermark

    def _tombstones_below(self, partition: GroupPartition) -> int:
        replica = self._partitions.replicas.find(PartitionKey(partition.topic_id, partition.partition))
        return 0 if replica is None else replica.tombstones_below

    def _mirror_describer(self) -> Describe | None:
        """Return a function that describes a mirrored topic, or None if another node reports on mirrors.

        The coordinator of the mirrors' states reports on them, or the controller until that coordinator exists.
        """
        if self.coordinators.topic is None:
            return (lambda topic: mirror_status(topic, {}, 0)) if self._cluster.reports_for_all() else None
        try:
            describe = self.coordinators.find(MIRRORS_KEY).mirrors.describe
        except PenstockError:  # it is on another node, or does not serve
            return None
        return lambda topic: self._logins.explained(describe(topic))
