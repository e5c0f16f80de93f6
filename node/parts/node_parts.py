"""The parts of a running node, for what clients and other nodes reach at its listeners."""

from collections.abc import Awaitable, Callable
from dataclasses import dataclass

import grpc

from penstock.node.cluster.controller import Controller, ControllerClient
from penstock.node.cluster.producer_ids import ProducerIds
from penstock.node.guard.quotas.meter import Quotas
from penstock.node.network.tls.credentials import ClientSecurity, PeerSecurity
from penstock.node.partitions.cleanup.cleaner import WallClock
from penstock.node.partitions.replicas import Replicas
from penstock.node.parts.access import Access
from penstock.node.parts.groups import Groups
from penstock.node.parts.health import NodeHealth
from penstock.node.parts.platform import Platform, WriterLike
from penstock.node.parts.transactions import Transactions
from penstock.node.process.usage import StoreUsage
from penstock.node.services.consumer_service import ConsumerService
from penstock.node.services.locate import Locator
from penstock.node.services.partition_reads import PartitionReads
from penstock.node.services.publish import Publisher
from penstock.node.services.server import Health
from penstock.node.services.subscriptions.service import SubscriptionService
from penstock.node.settings.config import NodeConfig
from penstock.raft.cluster import RaftNode
from penstock.raft.metadata.view import View
from penstock.storage import Store


@dataclass(frozen=True, slots=True)
class NodeParts:
    """Created by the broker when all of them exist."""

    config: NodeConfig
    platform: Platform
    tls: ClientSecurity | None
    peer_tls: PeerSecurity | None
    store: Store
    writer: WriterLike
    view: View
    raft: RaftNode
    controller: Controller
    controller_client: ControllerClient
    replicas: Replicas
    locator: Locator
    publisher: Publisher
    reads: PartitionReads
    consumer: ConsumerService
    subscriptions: SubscriptionService
    producer_ids: ProducerIds
    groups: Groups
    transactions: Transactions
    wall: WallClock
    access: Access
    quotas: Quotas
    channel_to: Callable[[int], Awaitable[grpc.aio.Channel | None]]
    """Opens a node's peer listener."""
    health: Health
    """gRPC's own service."""
    node_health: NodeHealth
    store_usage: Callable[[], StoreUsage]
    is_serving: Callable[[], bool]
    """Whether the node's session allows it to serve."""
    has_served: Callable[[], bool]
    """Since the start. If so, the metadata was current at that time."""
    first_served_s: Callable[[], float | None]
    """When that was, by the event loop's clock."""
    is_stopping: Callable[[], bool]
    compact_store: Callable[[], None]
    """Stops the node so that its store can be compacted."""
    register_again: Callable[[], None]
    """Gives the running node a new registration."""
