"""Connects the parts of transactions in one node: coordinators, participants, calls to other nodes, the gRPC services.

A participant is a partition or a consumer group that a transaction writes to. The owner of a producer id is the
transactional id that has it; an `Owner`, however, is the node to which a call is forwarded. Contains no other logic.
"""

import asyncio
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from typing import Any

import grpc
from google.protobuf.message import Message

from penstock.internal.v1 import transactions_pb2, transactions_pb2_grpc
from penstock.node.cluster.forwarding import Effect, Forwarder, Owner, coordinator_of
from penstock.node.cluster.producer_ids import ProducerIdManager
from penstock.node.coordinators.group.local_coordinators import LocalGroupCoordinators
from penstock.node.coordinators.internal_log.local_coordinators import CoordinatorHostNode, LocalReplicaLookup
from penstock.node.coordinators.transaction.coordinator import TransactionCoordinatorDependencies
from penstock.node.coordinators.transaction.local_coordinators import LocalTransactionCoordinators
from penstock.node.coordinators.transaction.owners import NOBODY, ProducerIdOwnerCache
from penstock.node.coordinators.transaction.peer_exchange import (
    TransactionMarkerRequest,
    TransactionPeerClient,
    TransactionPeerService,
    TransactionRequestRouter,
    TransactionStatusQuery,
)
from penstock.node.partitions.cleanup.cleaner import RetentionClock
from penstock.node.partitions.transaction_ports import (
    CurrentTransaction,
    Participant,
    TransactionGroupParticipant,
    TransactionKey,
    TransactionRegistrationStatus,
)
from penstock.node.process.clock import loop_s
from penstock.node.requests.closed_topics import ends_without_marker
from penstock.node.requests.locator import PartitionLocator
from penstock.node.services.coordination.router import CoordinatorRequestRouter
from penstock.node.services.coordination.transaction_service import (
    TransactionLister,
    TransactionService,
    stuck_transactions,
)
from penstock.node.settings.config import NodeConfig
from penstock.protocol.count_limits import Count
from penstock.protocol.errors import PenstockError
from penstock.protocol.reasons import Reason
from penstock.raft.metadata.image import NO_LEADER, TRANSACTIONS_TOPIC
from penstock.raft.metadata.view import MetadataCache
from penstock.v1 import cluster_service_pb2
from penstock.v1.transaction_service_pb2_grpc import TransactionServiceStub

VIEW_WAIT_S = 5.0
FIND_TIMEOUT_S = 5.0
OWNER_TIMEOUT_S = 1.0
"""The timeout for looking up a producer id's owner. A Produce stream is not read meanwhile."""


class MetadataTransactionNodeLookup:
    """The TransactionNodeLookup of a real node: finds coordinators and participants in the metadata."""

    def __init__(self, node_id: int, view: MetadataCache) -> None:
        self.node_id = node_id
        self._view = view

    def coordinating(self, transaction: TransactionKey) -> int:
        """Return the node that coordinates a transaction, or NO_LEADER."""
        image = self._view.image
        topic = image.topics.get(image.topic_ids.get(TRANSACTIONS_TOPIC, b""))
        return NO_LEADER if topic is None else topic.partitions[transaction.producer_id % len(topic.partitions)].leader

    def leading(self, participant: Participant) -> int:
        """Return the node that leads a partition or coordinates a group, or NO_LEADER."""
        image = self._view.image
        if isinstance(participant, TransactionGroupParticipant):
            info = image.offsets_partition(participant.group_id)
            return NO_LEADER if info is None else info.leader
        topic = image.topics.get(participant.topic_id)
        if topic is None or participant.partition >= len(topic.partitions):
            return NO_LEADER
        return topic.partitions[participant.partition].leader


@dataclass(frozen=True, slots=True)
class TransactionSubsystemDependencies:
    """What transactions need from their node."""

    replicas: LocalReplicaLookup
    locator: PartitionLocator
    groups: LocalGroupCoordinators
    create_topic: Callable[[str, float], Awaitable[None]]
    """Creates an internal topic. Returns once this node knows it."""
    producer_ids: ProducerIdManager
    wall: RetentionClock
    barrier: Callable[[float], Awaitable[int]]
    """RaftNode.barrier: returns once this node has applied all committed metadata."""


class TransactionSubsystem:
    """The transaction coordinators, participants and services of one node, connected.

    The broker passes metadata, sessions and time to `coordinators`.

    It is built in two steps: partitions and groups are created with `registrar`, and then `connect` gets them.
    """

    coordinators: LocalTransactionCoordinators
    _parts: TransactionSubsystemDependencies

    def __init__(self, config: NodeConfig, view: MetadataCache, forwarder: Forwarder) -> None:
        self._config = config
        self._view = view
        self._forwarder = forwarder
        nodes = MetadataTransactionNodeLookup(config.node_id, view)
        self.registrar = TransactionRequestRouter(nodes, TransactionPeerClient(forwarder), self._ask, self._end)
        """Carries participants' questions to coordinators, and coordinators' decisions to participants."""
        self._peers = TransactionPeerService(self._ask, self._end, self._find_here, self._owner_here)
        self._nodes = nodes
        self.owners = ProducerIdOwnerCache(self._owner)

    def connect(self, parts: TransactionSubsystemDependencies) -> None:
        """Create what needs the rest of the node."""
        self._parts = parts
        host = CoordinatorHostNode(
            self._config.node_id,
            lambda: self._view.image,
            parts.replicas,
            parts.locator.check_serving,
            parts.create_topic,
        )
        dependencies = TransactionCoordinatorDependencies(
            self._config.node_id,
            lambda: self._view.image,
            self.registrar.send_end,
            parts.producer_ids.next_with,
            parts.wall,
            self._config.limits.transactional_id_expiry_ms,
            await_metadata=lambda version: self._view.wait_for(version, VIEW_WAIT_S),
            max_timeout_ms=self._config.limits.transaction_max_timeout_ms,
            most_ids=self._config.limits.transactional_ids,
            keep_ms=self._config.limits.transactional_id_keep_ms,
            is_own_producer_id=parts.producer_ids.is_own,
        )
        self.coordinators = LocalTransactionCoordinators(host, dependencies)

    def add_services(self, clients: grpc.aio.Server, peers: grpc.aio.Server) -> None:
        """Add the public service to the client listener, and the calls of other nodes to the peer listener."""
        for server, forwarder in ((clients, self._forwarder), (peers, None)):
            router = CoordinatorRequestRouter(
                self.coordinators, lambda request: request.transactional_id, TransactionServiceStub, forwarder
            )
            service = TransactionService(router, self._list(forwarder))
            server.add_generic_rpc_handlers((service.handler(),))
        transactions_pb2_grpc.add_TransactionPeerServiceServicer_to_server(self._peers, peers)

    def _list(self, forwarder: Forwarder | None) -> TransactionLister:
        return TransactionLister(self._config.node_id, self.coordinators, forwarder)

    def counts(self) -> list[Count]:
        """Return how many ids each coordinator of this node has."""
        return [count for coordinator in self.coordinators.all() for count in coordinator.counts()]

    async def problems(self) -> list[cluster_service_pb2.HealthProblem]:
        """Return the partitions and groups that hold up transactions, anywhere in the cluster."""
        return await stuck_transactions(self._list(self._forwarder))

    async def find_present(self, transactional_id: str, kept: TransactionKey) -> CurrentTransaction:
        """Ask the coordinator for the current transaction of a producer that uses one epoch for all (Kafka's clients).

        `kept` is that producer id and epoch.

        Raises the errors of TransactionCoordinator.present, and LEADER_NOT_AVAILABLE.
        """
        owner = coordinator_of(lambda: self.coordinators.find(transactional_id))
        if not isinstance(owner, Owner):  # the coordinator is on this node
            return await owner.find_present(transactional_id, kept)
        request = transactions_pb2.FindTransactionRequest(transactional_id=transactional_id)
        request.producer_id, request.producer_epoch = kept
        response = await self._read(owner, "FindTransaction", request, FIND_TIMEOUT_S)
        return CurrentTransaction(
            TransactionKey(response.producer_id, response.producer_epoch), response.committed_since
        )

    async def _owner(self, producer_id: int) -> str:
        """Return the transactional id that has a producer id, from the coordinator. Raises LEADER_NOT_AVAILABLE."""
        if TRANSACTIONS_TOPIC not in self._view.image.topic_ids:
            return NOBODY
        node_id = self._nodes.coordinating(TransactionKey(producer_id, 0))
        if node_id == self._config.node_id:
            return self._owner_here(producer_id)
        if node_id == NO_LEADER:
            raise PenstockError(Reason.LEADER_NOT_AVAILABLE, "the producer id has no coordinator now; try again")
        request = transactions_pb2.FindOwnerRequest(producer_id=producer_id)
        try:
            response = await self._read(Owner(node_id, "the coordinator"), "FindOwner", request, OWNER_TIMEOUT_S)
        except PenstockError as error:
            if error.reason is Reason.UNSUPPORTED:  # a node of an older version cannot say
                return NOBODY
            raise
        return str(response.transactional_id)

    async def _read(self, owner: Owner, method: str, request: Message, timeout_s: float) -> Any:
        def send(channel: grpc.aio.Channel, left_s: float) -> Any:
            return getattr(transactions_pb2_grpc.TransactionPeerServiceStub(channel), method)(request, timeout=left_s)

        return await self._forwarder.call(owner, send, loop_s() + timeout_s, Effect.NONE)

    def tick(self, now_ms: int) -> None:
        """Called every few hundred ms. `now_ms`: monotonic time."""
        self.coordinators.tick(now_ms)
        self.registrar.tick()

    def close(self) -> None:
        """The node stops."""
        self.coordinators.close()
        self.registrar.close()
        self._peers.close()

    # ---- on this node

    async def _find_here(self, transactional_id: str, kept: TransactionKey) -> CurrentTransaction:
        return await self.coordinators.find(transactional_id).find_present(transactional_id, kept)

    def _owner_here(self, producer_id: int) -> str:
        return self.coordinators.of_transaction(TransactionKey(producer_id, 0)).owner(producer_id) or NOBODY

    async def _ask(self, query: TransactionStatusQuery) -> TransactionRegistrationStatus:
        """Ask the coordinator, which is on this node."""
        transaction, participant, abort_cause = query
        return await self.coordinators.of_transaction(transaction).ask(transaction, participant, abort_cause)

    async def _end(self, marker_request: TransactionMarkerRequest) -> bool:
        """End a transaction in a partition or group of this node. Return once its committed log shows the end."""
        transaction, participant, committed = marker_request
        if isinstance(participant, TransactionGroupParticipant):
            await self._parts.groups.end_transaction(participant.group_id, transaction, committed=committed)
            return True
        ended: asyncio.Future[bool] = asyncio.get_running_loop().create_future()

        def done(error: PenstockError | None) -> None:
            if ended.done():
                return
            if error is None:
                ended.set_result(True)
            else:
                ended.set_exception(error)

        if await ends_without_marker(self._parts.locator, self._parts.barrier, participant, transaction):
            return True
        partition = self._parts.locator.leader_of(participant.topic_id, participant.partition)
        partition.end_transaction(transaction, committed, done)
        return await ended
