"""Connects the parts of transactions in one node: coordinators, participants, calls to other nodes, the gRPC services.

A participant is a partition or a consumer group that a transaction writes to. The owner of a producer id is the
transactional id that has it; an `Owner`, however, is the node to which a call is forwarded. Contains no other logic.
"""

import asyncio
from collections.abc import Callable
from typing import Any

import grpc
from google.protobuf.message import Message

from penstock.internal.v1 import transactions_pb2, transactions_pb2_grpc
from penstock.node.cluster.forwarding import Effect, Forwarder, Owner, coordinator_of
from penstock.node.coordinators.transaction.coordinator import TransactionCoordinatorDependencies
from penstock.node.coordinators.transaction.id_quota import TransactionalIdQuota
from penstock.node.coordinators.transaction.local_coordinators import LocalTransactionCoordinators
from penstock.node.coordinators.transaction.owners import NOBODY, ProducerIdOwnerCache
from penstock.node.coordinators.transaction.peer_exchange import (
    TransactionMarkerRequest,
    TransactionPeerClient,
    TransactionPeerService,
    TransactionRequestRouter,
    TransactionStatusQuery,
)
from penstock.node.partitions.transaction_ports import (
    CurrentTransaction,
    Participant,
    TransactionGroupParticipant,
    TransactionKey,
    TransactionRegistrationStatus,
)
from penstock.node.parts.cluster import ClusterSubsystem
from penstock.node.parts.context import NodeContext
from penstock.node.parts.groups import ConsumerGroupSubsystem
from penstock.node.parts.records import RecordSubsystem
from penstock.node.parts.subsystem import (
    CoordinatingSubsystem,
    ServiceRegistry,
    Ticks,
)
from penstock.node.process.clock import loop_s
from penstock.node.requests.closed_topics import ends_without_marker
from penstock.node.services.coordination.router import CoordinatorRequestRouter
from penstock.node.services.coordination.transaction_service import (
    TransactionLister,
    TransactionService,
    stuck_transactions,
)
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


class TransactionCalls:
    """The calls to transaction coordinators and participants, on this node or another.

    Partitions and groups need them, and the coordinators need partitions and groups. So these calls are made first, and
    `here` returns the subsystem when one of them is for this node.
    """

    def __init__(self, node_id: int, cluster: ClusterSubsystem, here: Callable[[], TransactionSubsystem]) -> None:
        self._view, self._forwarder, self._here = cluster.view, cluster.forwarder, here
        self._nodes = MetadataTransactionNodeLookup(node_id, cluster.view)
        self.registrar = TransactionRequestRouter(
            self._nodes,
            TransactionPeerClient(cluster.forwarder),
            lambda query: here().ask_here(query),
            lambda request: here().end_here(request),
        )
        """Carries participants' questions to coordinators, and coordinators' decisions to participants."""
        self.owners = ProducerIdOwnerCache(self._owner)

    async def _owner(self, producer_id: int) -> str:
        """Return the transactional id that has a producer id, from the coordinator. Raises LEADER_NOT_AVAILABLE."""
        if TRANSACTIONS_TOPIC not in self._view.image.topic_ids:
            return NOBODY
        node_id = self._nodes.coordinating(TransactionKey(producer_id, 0))
        if node_id == self._nodes.node_id:
            return self._here().owner_here(producer_id)
        if node_id == NO_LEADER:
            raise PenstockError(Reason.LEADER_NOT_AVAILABLE, "the producer id has no coordinator now; try again")
        request = transactions_pb2.FindOwnerRequest(producer_id=producer_id)
        response = await self.read(Owner(node_id, "the coordinator"), "FindOwner", request, OWNER_TIMEOUT_S)
        return str(response.transactional_id)

    async def read(self, owner: Owner, method: str, request: Message, timeout_s: float) -> Any:
        """Make a call without effect to another node's coordinator."""

        def send(channel: grpc.aio.Channel, left_s: float) -> Any:
            return getattr(transactions_pb2_grpc.TransactionPeerServiceStub(channel), method)(request, timeout=left_s)

        return await self._forwarder.call(owner, send, loop_s() + timeout_s, Effect.NONE)


class TransactionSubsystem(CoordinatingSubsystem):
    """The transaction coordinators, participants and services of one node, connected."""

    coordinators: LocalTransactionCoordinators

    def __init__(
        self,
        node: NodeContext,
        cluster: ClusterSubsystem,
        records: RecordSubsystem,
        groups: ConsumerGroupSubsystem,
        calls: TransactionCalls,
        id_quota: TransactionalIdQuota,
    ) -> None:
        self._config, self._view, self._forwarder = node.config, cluster.view, cluster.forwarder
        self._barrier, self._locator, self._groups = cluster.barrier, records.locator, groups.coordinators
        self._calls, self.registrar = calls, calls.registrar
        self._peers = TransactionPeerService(self.ask_here, self.end_here, self._find_here, self.owner_here)
        dependencies = TransactionCoordinatorDependencies(
            self._config.node_id,
            lambda: self._view.image,
            self.registrar.send_end,
            records.producer_ids.next_with,
            node.wall,
            self._config.limits.transactional_id_expiry_ms,
            await_metadata=lambda version: self._view.wait_for(version, VIEW_WAIT_S),
            max_timeout_ms=self._config.limits.transaction_max_timeout_ms,
            most_ids=self._config.limits.transactional_ids,
            keep_ms=self._config.limits.transactional_id_keep_ms,
            is_own_producer_id=records.producer_ids.is_own,
            admission=id_quota.admission,
        )
        self.coordinators = LocalTransactionCoordinators(records.coordinator_host, dependencies)

    def add_services(self, services: ServiceRegistry) -> None:
        """Add the public service to the client listener, and the calls of other nodes to the peer listener."""
        for server, forwarder in ((services.client, self._forwarder), (services.peer, None)):
            router = CoordinatorRequestRouter(
                self.coordinators, lambda request: request.transactional_id, TransactionServiceStub, forwarder
            )
            service = TransactionService(router, self._list(forwarder))
            server.add_generic_rpc_handlers((service.handler(),))
        transactions_pb2_grpc.add_TransactionPeerServiceServicer_to_server(self._peers, services.peer)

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
        response = await self._calls.read(owner, "FindTransaction", request, FIND_TIMEOUT_S)
        return CurrentTransaction(
            TransactionKey(response.producer_id, response.producer_epoch), response.committed_since
        )

    def ticks(self) -> Ticks:
        """See Subsystem."""
        return {"watch the transactions": self._tick}

    def _tick(self, now_ms: int) -> None:
        self.coordinators.tick(now_ms)
        self.registrar.tick()

    async def close(self) -> None:
        """See Subsystem."""
        self.coordinators.close()
        self.registrar.close()
        self._peers.close()

    # ---- on this node

    async def _find_here(self, transactional_id: str, kept: TransactionKey) -> CurrentTransaction:
        return await self.coordinators.find(transactional_id).find_present(transactional_id, kept)

    def owner_here(self, producer_id: int) -> str:
        """Return the transactional id that has a producer id, from the coordinator, which is on this node."""
        return self.coordinators.of_transaction(TransactionKey(producer_id, 0)).owner(producer_id) or NOBODY

    async def ask_here(self, query: TransactionStatusQuery) -> TransactionRegistrationStatus:
        """Ask the coordinator, which is on this node."""
        transaction, participant, abort_cause = query
        return await self.coordinators.of_transaction(transaction).ask(transaction, participant, abort_cause)

    async def end_here(self, marker_request: TransactionMarkerRequest) -> bool:
        """End a transaction in a partition or group of this node. Return once its committed log shows the end."""
        transaction, participant, committed = marker_request
        if isinstance(participant, TransactionGroupParticipant):
            await self._groups.end_transaction(participant.group_id, transaction, committed=committed)
            return True
        ended: asyncio.Future[bool] = asyncio.get_running_loop().create_future()

        def done(error: PenstockError | None) -> None:
            if ended.done():
                return
            if error is None:
                ended.set_result(True)
            else:
                ended.set_exception(error)

        if await ends_without_marker(self._locator, self._barrier, participant, transaction):
            return True
        partition = self._locator.leader_of(participant.topic_id, participant.partition)
        partition.end_transaction(transaction, committed, done)
        return await ended
