"""Wires up queues (Kafka's share groups) in one node: coordinators, reads, dead letters, forwarding, the gRPC service.

Contains no other logic.
"""

from collections.abc import Callable
from dataclasses import dataclass
from functools import partial

import grpc

from penstock.node.cluster.controller import ControllerClient
from penstock.node.cluster.forwarding import Forwarder
from penstock.node.cluster.metadata_propagation import MetadataPropagationWaiter
from penstock.node.cluster.multiplexer import MultiplexClient, MultiplexedHandler
from penstock.node.coordinators.internal_log.local_coordinators import (
    CoordinatorHostNode,
    LocalReplicaLookup,
    create_internal_topic,
)
from penstock.node.coordinators.queue.coordinator import QueueCoordinatorDependencies
from penstock.node.coordinators.queue.local_coordinators import LocalQueueCoordinators
from penstock.node.coordinators.queue.reader import QueueSourceReader
from penstock.node.guard.access.authorizer import Authorizer, CallerPermissions
from penstock.node.guard.access.identity import CallerIdentity
from penstock.node.guard.quotas.meter import QuotaManager
from penstock.node.partitions.cleanup.cleaner import RetentionClock
from penstock.node.requests.locator import PartitionLocator
from penstock.node.requests.offset_lookup import COMMITTED, LeaderOffsetFetcher
from penstock.node.requests.queues import leader_reads
from penstock.node.requests.queues.changes import QueueChanges
from penstock.node.requests.queues.leader_reads import LeaderReads
from penstock.node.requests.queues.router import QueueRouter
from penstock.node.services.coordination.queue_service import QueueService
from penstock.node.services.records.publish import PublishHandler
from penstock.node.services.rpc.metadata_reader import MetadataReader
from penstock.node.settings.config import NodeConfig
from penstock.raft.metadata.queues import QueueInfo
from penstock.raft.metadata.view import MetadataCache
from penstock.v1.access_service_pb2 import OPERATION_READ, OPERATION_WRITE, RESOURCE_TYPE_TOPIC

LETTER_TIMEOUT_S = 10.0
"""The timeout for publishing dead letters."""


@dataclass(frozen=True, slots=True)
class QueueSubsystemDependencies:
    """What queues need from their node."""

    config: NodeConfig
    view: MetadataCache
    replicas: LocalReplicaLookup
    locator: PartitionLocator
    controller: ControllerClient
    others: MetadataPropagationWaiter
    """Waits until the other nodes have applied a change of the metadata."""
    leaders: LeaderOffsetFetcher
    """Looks up offsets at the partitions' leaders."""
    publisher: PublishHandler
    wall: RetentionClock
    authorizer: Callable[[], Authorizer | None]
    """Returns the authorizer, or None if access control is off."""
    forwarder: Forwarder
    """The forwarder for calls that carry records."""


class QueueSubsystem:
    """The queue coordinators of one node, and the router that also reaches those of other nodes.

    The listeners use `router` and `changes`. The broker passes sessions and time to `coordinators`.
    """

    def __init__(self, parts: QueueSubsystemDependencies) -> None:
        self._parts = parts
        node_id, limits, view = parts.config.node_id, parts.config.limits, parts.view
        self._peers = MultiplexClient()
        self._reads = LeaderReads(node_id, parts.locator, parts.forwarder, self._peers)
        create_topic = partial(create_internal_topic, parts.controller, view)
        host = CoordinatorHostNode(
            node_id, lambda: view.image, parts.replicas, parts.locator.check_serving, create_topic
        )
        dependencies = QueueCoordinatorDependencies(
            image=lambda: view.image,
            await_metadata=self._await_metadata,
            wall=parts.wall,
            reader=QueueSourceReader(self._reads.ask, lambda *key: parts.locator.known(*key)[1].leader),
            find_offsets=partial(parts.leaders.find, isolation=COMMITTED),
            check_letters=self._check_letters,
            publish=partial(parts.publisher.publish, time_remaining_s=LETTER_TIMEOUT_S),
            cache_bytes=limits.queue_cache_bytes,
            open_jobs=limits.queue_open_jobs,
        )
        self.coordinators = LocalQueueCoordinators(host, dependencies)
        self.router = QueueRouter(node_id, view, self.coordinators, parts.forwarder, self._peers)
        self.changes = QueueChanges(view, parts.controller, parts.others, self.coordinators, self.router)

    def add_service(self, clients: grpc.aio.Server, reader: MetadataReader, quotas: QuotaManager) -> None:
        """Add the public service to the client listener."""
        service = QueueService(self.router, self.changes, self._parts.locator, reader, quotas)
        clients.add_generic_rpc_handlers((service.handler(),))

    def peer_handlers(self) -> dict[str, MultiplexedHandler]:
        """Return the handlers of other nodes' calls, for MultiplexService."""
        return self.router.handlers() | {leader_reads.METHOD: self._reads.answer}

    def close(self) -> None:
        """The node stops."""
        self.coordinators.close()
        self._peers.close()
        self.router.close()

    async def _await_metadata(self, version: int) -> None:
        await self.router.await_metadata(version)

    def _check_letters(self, queue: QueueInfo, source: str, target: str) -> None:
        """Raise ACCESS_DENIED unless the user who set the dead-letter topic may read `source` and write `target`."""
        identity = CallerIdentity(queue.settings.dead_letter_user, queue.settings.dead_letter_host)
        permissions = CallerPermissions(self._parts.authorizer(), identity, "DeadLetters")
        permissions.check(OPERATION_READ, RESOURCE_TYPE_TOPIC, source)
        permissions.check(OPERATION_WRITE, RESOURCE_TYPE_TOPIC, target)
