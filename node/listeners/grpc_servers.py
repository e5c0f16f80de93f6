"""Connects the two gRPC servers of a node with their services: one for clients, one for other nodes.

Each subsystem adds its own services. Those that span several subsystems are added here. Contains no other logic.

`peer` is the server for other nodes. A call's "callee" is the node and cluster that its
caller means to reach; a call that arrives elsewhere is refused or forwarded.
"""

import contextlib
from functools import partial

from penstock.internal.v1 import (
    figures_pb2_grpc,
)
from penstock.internal.v1.multiplex_pb2_grpc import add_MultiplexServiceServicer_to_server
from penstock.node.cluster.downtime_checks import KnownFaults
from penstock.node.cluster.metadata_restore import MetadataRestorer
from penstock.node.cluster.multiplexer import MultiplexService
from penstock.node.cluster.peers import AT_PEER_LISTENER
from penstock.node.coordinators.transaction.commit_pause import CommitPause
from penstock.node.guard.quotas.interceptor import QuotaInterceptor
from penstock.node.listeners.metrics.requests import GrpcRequestCounter
from penstock.node.network.budget import NodeBudget
from penstock.node.network.loop_grpc.memory import LEAST_REQUEST_BYTES, CallMemory
from penstock.node.network.loop_grpc.server import LoopServer, SharedLimits
from penstock.node.parts.context import NodeContext
from penstock.node.parts.stats import StatsService
from penstock.node.parts.store_compaction import StoreCompactionHandler
from penstock.node.parts.subsystem import (
    ServiceRegistry,
)
from penstock.node.parts.subsystems import Subsystems
from penstock.node.process.clock import monotonic_ms
from penstock.node.schemas.registrar import SchemaRegistrar
from penstock.node.services.admin.backup_service import BackupService
from penstock.node.services.admin.cluster_service import ClusterService, UndrainBrokerHandler
from penstock.node.services.admin.restore_point_service import RestorePointService
from penstock.node.services.admin.schema_service import SchemaService
from penstock.node.services.admin.topic_service import TopicService
from penstock.node.services.rpc.callee_check import (
    ClientCalleeCheckInterceptor,
    PeerCalleeCheckInterceptor,
    at_both_paths,
)
from penstock.node.services.rpc.callee_forwarding import Behavior, CalleeForwardingInterceptor, forwarded_calls
from penstock.node.services.rpc.metadata_reader import MetadataReader
from penstock.node.services.rpc.peer_check import is_node, peer_checks
from penstock.node.services.rpc.readdressing import ReaddressingInterceptor
from penstock.node.services.rpc.requests import RequestReader
from penstock.node.services.rpc.server import MAX_CALLS, options_for_clients
from penstock.node.services.rpc.take_stream import TakeStreamInterceptor
from penstock.node.services.subscriptions.relayed import reading_of_metadata, relayed
from penstock.protocol.errors import PenstockError
from penstock.protocol.reasons import Reason
from penstock.v1 import (
    cluster_service_pb2_grpc,
    restore_point_service_pb2_grpc,
    schema_service_pb2_grpc,
    topic_service_pb2_grpc,
)


class GrpcServers:
    """The node's gRPC servers for clients and for other nodes, with their services. They do not listen yet."""

    def __init__(self, node: NodeContext, parts: Subsystems, stack: contextlib.AsyncExitStack) -> None:
        """Create the servers. The stack closes what they need."""
        self._node, self._parts = node, parts
        listener_by_port = {at.port: name for name, one in node.config.listeners.items() for at in one.listen.values()}
        readdressing = ReaddressingInterceptor(listener_by_port, lambda: parts.cluster.view.image)
        interceptors = (
            GrpcRequestCounter(parts.partitions.replicas.counters),
            ClientCalleeCheckInterceptor(lambda: parts.cluster.raft.callee(node.config.node_id)),
            *parts.access.interceptors(
                RequestReader(node.config.limits.request_objects),
                *([readdressing] if listener_by_port else []),
                TakeStreamInterceptor(parts.partitions.replicas.counters, parts.access.log_in),
            ),
            QuotaInterceptor(parts.records.quotas),
            CalleeForwardingInterceptor(
                node.config.node_id, parts.records.locator, parts.cluster.readers_forwarder, self._runs
            ),
        )
        callee = PeerCalleeCheckInterceptor(lambda: parts.cluster.raft.callee(node.config.node_id))
        self.peer = node.platform.server((*peer_checks(node.config.peer_tls), callee), AT_PEER_LISTENER)
        self._peer_services = at_both_paths(self.peer)  # adds each service with and without the peers' path prefix
        self.client = node.platform.server(interceptors, options_for_clients(node.config.limits))
        self._share_budget()
        reader = MetadataReader(
            parts.cluster.view, node.has_served, parts.cluster.barrier, parts.records.locator.check_serving
        )
        services = ServiceRegistry(self.client, self._peer_services, reader)
        for subsystem in parts:
            subsystem.add_services(services)
        multiplexer = MultiplexService(services.multiplexed, services.multiplexed_callbacks)
        add_MultiplexServiceServicer_to_server(multiplexer, services.peer)
        self.cluster_service = self._new_cluster_service(reader)
        """The owner of this object must close it."""
        self.stats = StatsService(node.config, parts, self.cluster_service.usage)
        figures_pb2_grpc.add_FiguresServiceServicer_to_server(self.stats, services.peer)
        self._add_admin_services(reader)
        services.peer.add_generic_rpc_handlers(
            (relayed((reading_of_metadata(self.cluster_service), *services.for_remote_subscriptions)),)
        )
        self.schemas = self._add_schemas(stack)

    def _runs(self, node_id: int) -> bool:
        """Whether the probes between the nodes show that a node is running."""
        return node_id in self._parts.membership.links.table.running(monotonic_ms())

    def _share_budget(self) -> None:
        """Count the connections against the node's limits. Only Penstock's own gRPC server can; grpcio cannot."""
        node, parts, limits = self._node, self._parts, self._node.config.limits
        if not (isinstance(self.client, LoopServer) and isinstance(self.peer, LoopServer)):
            return
        memory = CallMemory(max(limits.produce_node_bytes, LEAST_REQUEST_BYTES), limits.response_node_bytes)
        is_open = not parts.access.authorizer.enforces  # then each connection counts as authenticated
        self.client.share_limits(
            SharedLimits(node.budget, lambda _: is_open, memory, MAX_CALLS + 2 * limits.subscribers)
        )
        peer_budget = NodeBudget()  # other nodes never wait behind clients
        self.peer.share_limits(SharedLimits(peer_budget, partial(is_node, node.config.peer_tls)))

    def _new_cluster_service(self, reader: MetadataReader) -> ClusterService:
        node, parts, node_id = self._node, self._parts, self._node.config.node_id
        compaction = StoreCompactionHandler(
            node_id,
            parts.storage.store,
            lambda: parts.cluster.view.image,
            self._check_not_stopping,
            node.compact_store,
            # Returns why this node must not go down for the compaction now.
            lambda: parts.membership.controller.restarts.objections([node_id], renew=True),
        )
        return ClusterService(
            node_id,
            reader,
            lambda: parts.cluster.raft.leader,
            parts.partitions.store_usage,
            compaction.request,
            parts.partitions.replicas,
            client=parts.membership.client,
            quotas=parts.records.quotas,
            health=parts.health.cluster.report,
            undraining=UndrainBrokerHandler(
                node_id,
                reader,
                self._check_not_stopping,
                parts.membership.session.register_again,
                parts.membership.is_serving,
            ),
            faults=lambda: (
                KnownFaults.of(parts.membership.links.table, monotonic_ms()) if parts.membership.is_serving() else None
            ),
            restarts=parts.membership.controller.restarts,
            scrubber=parts.partitions.scrubber,
            locator=parts.records.locator,
        )

    def _check_not_stopping(self) -> None:
        self._parts.records.locator.check_serving()
        if self._node.is_stopping():
            raise PenstockError(Reason.NOT_SERVING, "this node is about to stop or to compact its store")

    def _add_admin_services(self, reader: MetadataReader) -> None:
        parts, server = self._parts, self.client
        topics = TopicService(
            parts.records.locator,
            reader,
            parts.membership.client,
            parts.queues.priority_topics,
            parts.queues.needed_letters,
        )
        topic_service_pb2_grpc.add_TopicServiceServicer_to_server(topics, server)
        cluster_service_pb2_grpc.add_ClusterServiceServicer_to_server(self.cluster_service, server)
        restorer = MetadataRestorer(parts.cluster.view, parts.membership.client)
        backup = BackupService(
            parts.records.locator,
            reader,
            restorer,
            parts.health.restores,
            parts.partitions.tiers,
            parts.membership.client,
            logins=parts.access.service_logins,
        )
        server.add_generic_rpc_handlers((backup.handler(),))
        pause = CommitPause(parts.transactions.coordinators.all)
        restore_points = RestorePointService(parts.records.locator, reader, pause, parts.groups.coordinators)
        restore_point_service_pb2_grpc.add_RestorePointServiceServicer_to_server(restore_points, server)
        # The handlers for calls that another node passes on because this node is their callee.
        of_leaders: dict[str, Behavior] = {
            "ListOffsets": parts.records.consumer.list_offsets,
            "TrimPartitions": topics.TrimPartitions,
        }
        calls = forwarded_calls(lambda name: of_leaders.get(name) or getattr(self.cluster_service, name))
        self._peer_services.add_generic_rpc_handlers((calls,))

    def _add_schemas(self, stack: contextlib.AsyncExitStack) -> SchemaRegistrar:
        node, parts = self._node, self._parts
        checker = node.platform.schema_checker()
        stack.push_async_callback(checker.close)
        schemas = SchemaRegistrar(
            parts.cluster.view, node.has_served, parts.membership.client, checker, parts.cluster.barrier
        )
        schema_service_pb2_grpc.add_SchemaServiceServicer_to_server(SchemaService(schemas), self.client)
        return schemas
