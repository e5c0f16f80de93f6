"""Connects what clients write and read with: finding a partition, publishing, consuming, subscribing, quotas."""

from collections.abc import Iterable
from functools import partial

from penstock.internal.v1 import applied_pb2_grpc, forward_pb2_grpc
from penstock.node.cluster.metadata_propagation import AppliedMetadataVersionService
from penstock.node.cluster.producer_ids import ProducerIdManager, producer_id_base
from penstock.node.coordinators.internal_log.local_coordinators import CoordinatorHostNode, create_internal_topic
from penstock.node.coordinators.transaction.owners import ProducerIdOwnerCache
from penstock.node.guard.quotas.meter import QuotaManager
from penstock.node.parts.access import AccessControlSubsystem
from penstock.node.parts.cluster import ClusterSubsystem
from penstock.node.parts.context import NodeContext
from penstock.node.parts.membership import MembershipSubsystem
from penstock.node.parts.partitions import PartitionSubsystem
from penstock.node.parts.subsystem import ServiceRegistry, Subsystem, close_all
from penstock.node.requests.locator import NewPartitionWaiter, PartitionLocator
from penstock.node.services.records.consumer_service import ConsumerService
from penstock.node.services.records.partition_reads import ForwardingPartitionReader
from penstock.node.services.records.producer_service import ProducerService
from penstock.node.services.records.publish import PublishHandler
from penstock.node.services.records.publish_delivery import FORWARD_METHOD
from penstock.node.services.records.publish_fast_path import PublishFastPath
from penstock.node.services.records.publish_forwarded import ForwardedBatchHandler, LeaderForwardService
from penstock.node.services.subscriptions.service import SubscriptionService
from penstock.protocol.count_limits import Count


class RecordSubsystem(Subsystem):
    """The way from clients to the partitions of one node, and to those of other nodes."""

    def __init__(
        self,
        node: NodeContext,
        cluster: ClusterSubsystem,
        membership: MembershipSubsystem,
        access: AccessControlSubsystem,
        partitions: PartitionSubsystem,
        owners: ProducerIdOwnerCache,
    ) -> None:
        config, view, replicas = node.config, cluster.view, partitions.replicas
        node_id, limits = config.node_id, config.limits
        self._limits, self._view = limits, view

        # What all requests need.
        self.locator = locator = PartitionLocator(
            node_id,
            view,
            replicas,
            membership.is_serving,
            barrier=cluster.barrier,
            counters=replicas.counters,
            rack=config.rack,
            owners=owners,
        )
        """Finds a partition in the metadata, and among this node's replicas."""
        self.new_partitions = NewPartitionWaiter(view, locator, cluster.others)
        """Waits until the partitions of a new topic can be used."""
        self.quotas = QuotaManager(lambda: view.image.quotas)

        # Writing.
        self.producer_ids = ProducerIdManager(
            membership.client.allocate_producer_ids,
            lambda: producer_id_base(view.image),
            cluster.forwarder.check_in_service,
        )
        self.publisher = PublishHandler(node_id, locator, cluster.new_forwarder(cluster.write_channels), limits)
        """Handles Publish: makes batches of the records, and appends them here or forwards them to their leader."""
        view.subscribe(self.publisher.on_image)
        self._forwarded_batches = ForwardedBatchHandler(locator, self.publisher, limits)
        self._fast_path = None
        if access.allows_fast_path:
            self._fast_path = PublishFastPath(
                self.publisher, locator, self.quotas, access.guard, limits.request_objects
            )

        # Reading.
        self.consumer = ConsumerService(locator, limits, self.quotas)
        """Handles Consume and ListOffsets."""
        self.reads = ForwardingPartitionReader(node_id, locator, self.consumer.converted, cluster.readers_forwarder)
        """Reads any partition, here or at its leader."""
        self.subscriptions = SubscriptionService(
            config, locator, self.quotas, cluster.read_channels, cluster.readers_forwarder
        )
        """Handles Subscribe, for which the node runs a consumer on its client's behalf, and Acknowledge."""

        create_topic = partial(create_internal_topic, membership.client, view)
        self.coordinator_host = CoordinatorHostNode(
            node_id, lambda: view.image, replicas, locator.check_serving, create_topic
        )
        """What coordinators need to keep their state in an internal topic."""

    def producer_service(self) -> ProducerService:
        """Return the service for producers."""
        return ProducerService(
            self.locator, self.publisher, self.producer_ids, self._limits, self.quotas, self._fast_path
        )

    def add_services(self, services: ServiceRegistry) -> None:
        """See Subsystem."""
        for_clients = (self.producer_service().handler(), self.consumer.handler(), self.subscriptions.handler())
        services.client.add_generic_rpc_handlers(for_clients)
        self._add_peer_services(services)

    def _add_peer_services(self, services: ServiceRegistry) -> None:
        """Add what other nodes call here, mostly because this node leads a partition that their clients need."""
        # Coordinators of groups look up offsets.
        services.peer.add_generic_rpc_handlers((self.consumer.peer_handler(),))
        # Writes and reads are forwarded to the leader. Small writes come by the stream that all calls share.
        forward_service = LeaderForwardService(self._forwarded_batches, self.reads)
        forward_pb2_grpc.add_ForwardServiceServicer_to_server(forward_service, services.peer)
        services.multiplexed_callbacks[FORWARD_METHOD] = self._forwarded_batches.start_forwarded
        # A node that has changed the metadata waits until the others have applied the change.
        applied_service = AppliedMetadataVersionService(self._view, self.locator.leads)
        applied_pb2_grpc.add_AppliedServiceServicer_to_server(applied_service, services.peer)
        # The node that has a Subscribe stream reads for it, and enforces the client's quotas itself.
        without_quotas = ConsumerService(self.locator, self._limits)
        services.for_remote_subscriptions.extend((without_quotas.handler(), self.subscriptions.peer_handler()))

    def counts(self) -> Iterable[Count]:
        """See Subsystem."""
        return self.subscriptions.counts()

    async def close(self) -> None:
        """See Subsystem."""
        await close_all(self._forwarded_batches.close, self.publisher.close, self.locator.late_schemas.close)
