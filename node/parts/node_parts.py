"""The parts of a running node that its listeners need, to serve clients and other nodes."""

from collections.abc import Callable
from dataclasses import dataclass, field

from penstock.node.cluster.controller import Controller, ControllerClient
from penstock.node.cluster.forwarding import Forwarder
from penstock.node.cluster.links.shell import LinkProber
from penstock.node.cluster.producer_ids import ProducerIdManager
from penstock.node.guard.quotas.meter import QuotaManager
from penstock.node.network.budget import NodeBudget
from penstock.node.network.tls.credentials import ClientListenerTls, InterNodeTls
from penstock.node.partitions.cleanup.cleaner import RetentionClock
from penstock.node.partitions.repair.repairer import Repairer
from penstock.node.partitions.repair.service import RepairService
from penstock.node.partitions.replicas import ReplicaManager
from penstock.node.partitions.scrub.scrubber import Scrubber
from penstock.node.partitions.tier.manager import TierManager
from penstock.node.parts.access import AccessControlSubsystem
from penstock.node.parts.groups import ConsumerGroupSubsystem
from penstock.node.parts.health import HealthSubsystem
from penstock.node.parts.platform import HostPlatform, StoreWriterInterface
from penstock.node.parts.queues import QueueSubsystem
from penstock.node.parts.transactions import TransactionSubsystem
from penstock.node.process.usage import StoreUsage
from penstock.node.requests.locator import PartitionLocator
from penstock.node.services.records.consumer_service import ConsumerService
from penstock.node.services.records.partition_reads import ForwardingPartitionReader
from penstock.node.services.records.publish import PublishHandler
from penstock.node.services.rpc.server import GrpcHealthStatus
from penstock.node.services.subscriptions.service import SubscriptionService
from penstock.node.settings.config import NodeConfig
from penstock.raft.cluster import RaftNode
from penstock.raft.metadata.view import MetadataCache
from penstock.storage import Store


@dataclass(frozen=True, slots=True)
class BrokerComponents:
    """The components of a running node that its listeners use. Created by the broker when all of them exist."""

    config: NodeConfig
    platform: HostPlatform
    tls: ClientListenerTls | None
    peer_tls: InterNodeTls | None
    store: Store
    writer: StoreWriterInterface
    view: MetadataCache
    raft: RaftNode
    controller: Controller
    controller_client: ControllerClient
    replicas: ReplicaManager
    locator: PartitionLocator
    publisher: PublishHandler
    reads: ForwardingPartitionReader
    consumer: ConsumerService
    subscriptions: SubscriptionService
    forwarder: Forwarder
    """The forwarder for clients' calls, which do not share their channels with heartbeats."""
    producer_ids: ProducerIdManager
    groups: ConsumerGroupSubsystem
    transactions: TransactionSubsystem
    queues: QueueSubsystem
    wall: RetentionClock
    access: AccessControlSubsystem
    quotas: QuotaManager
    links: LinkProber
    tiers: TierManager
    repairer: Repairer
    scrubber: Scrubber
    repairs: RepairService
    """Serves the batches with which other nodes repair their logs."""
    health: GrpcHealthStatus
    """The standard gRPC health service."""
    node_health: HealthSubsystem
    store_usage: Callable[[], StoreUsage]
    is_serving: Callable[[], bool]
    """Whether the node's session allows it to serve."""
    has_served: Callable[[], bool]
    """Whether the node has served since its start. If so, the metadata was current at that time."""
    first_served_s: Callable[[], float | None]
    """When the node first served, by the event loop's clock."""
    is_stopping: Callable[[], bool]
    compact_store: Callable[[], None]
    """Stops the node so that its store can be compacted."""
    register_again: Callable[[], None]
    """Gives the running node a new registration."""
    budget: NodeBudget = field(default_factory=NodeBudget)
    """What the connections of all ports share."""
