"""Connects the two gRPC servers of a node with their services: one for clients, one for other nodes.

Contains no other logic. `peer` is the server for other nodes. A call's "addressee" is the node and cluster that its
caller means to reach; a call that arrives elsewhere is refused or forwarded. "Figures" are the console's statistics.
"""

import contextlib
from functools import partial

import grpc

from penstock.internal.v1 import (
    applied_pb2_grpc,
    controller_pb2_grpc,
    figures_pb2_grpc,
    forward_pb2_grpc,
    links_pb2_grpc,
    raft_pb2_grpc,
    repair_pb2_grpc,
)
from penstock.internal.v1.multiplex_pb2_grpc import add_MultiplexServiceServicer_to_server
from penstock.node.cluster.controller import controller_service
from penstock.node.cluster.downtime_checks import KnownFaults
from penstock.node.cluster.metadata_propagation import AppliedMetadataVersionService
from penstock.node.cluster.metadata_restore import MetadataRestorer
from penstock.node.cluster.multiplexer import MultiplexService
from penstock.node.cluster.peers import AT_PEER_LISTENER
from penstock.node.coordinators.transaction.commit_pause import CommitPause
from penstock.node.guard.quotas.interceptor import QuotaInterceptor
from penstock.node.listeners.metrics.requests import GrpcRequestCounter
from penstock.node.network.budget import NodeBudget
from penstock.node.network.loop_grpc.memory import LEAST_REQUEST_BYTES, CallMemory
from penstock.node.network.loop_grpc.server import Admission, LoopServer
from penstock.node.parts.figures import FiguresService
from penstock.node.parts.node_parts import BrokerComponents
from penstock.node.parts.store_compaction import StoreCompactionHandler
from penstock.node.process.clock import monotonic_ms
from penstock.node.schemas.registrar import SchemaRegistrar
from penstock.node.services.admin.backup_service import BackupService
from penstock.node.services.admin.cluster_service import ClusterService, UndrainBrokerHandler
from penstock.node.services.admin.restore_point_service import RestorePointService
from penstock.node.services.admin.schema_service import SchemaService
from penstock.node.services.admin.topic_service import TopicService
from penstock.node.services.records.consumer_service import ConsumerService
from penstock.node.services.records.producer_service import ProducerService
from penstock.node.services.records.publish import FORWARD_METHOD, LeaderForwardService
from penstock.node.services.rpc.addressee_check import (
    ClientTargetCheckInterceptor,
    PeerTargetCheckInterceptor,
    at_both_paths,
)
from penstock.node.services.rpc.addressee_forwarding import AddresseeForwardingInterceptor, Behavior, forwarded_calls
from penstock.node.services.rpc.metadata_reader import MetadataReader
from penstock.node.services.rpc.peer_check import is_node, peer_checks
from penstock.node.services.rpc.readdressing import ReaddressingInterceptor
from penstock.node.services.rpc.requests import RequestReader
from penstock.node.services.rpc.server import MAX_CALLS, options_for_clients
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

    def __init__(self, parts: BrokerComponents, stack: contextlib.AsyncExitStack) -> None:
        """Create the servers. The stack closes what they need."""
        self._parts = parts
        listener_by_port = {at.port: name for name, one in parts.config.listeners.items() for at in one.listen.values()}
        interceptors = (
            GrpcRequestCounter(parts.replicas.counters),
            ClientTargetCheckInterceptor(lambda: parts.raft.addressee(parts.config.node_id)),
            *parts.access.interceptors(RequestReader(parts.config.limits.request_objects)),
            QuotaInterceptor(parts.quotas),
            *([ReaddressingInterceptor(listener_by_port, lambda: parts.view.image)] if listener_by_port else []),
            AddresseeForwardingInterceptor(parts.config.node_id, parts.locator, parts.forwarder, self._runs),
        )
        addressee = PeerTargetCheckInterceptor(lambda: parts.raft.addressee(parts.config.node_id))
        self.peer = parts.platform.server((*peer_checks(parts.config.peer_tls), addressee), AT_PEER_LISTENER)
        self._peer_services = at_both_paths(self.peer)  # adds each service with and without the peers' path prefix
        self.client = parts.platform.server(interceptors, options_for_clients(parts.config.limits))
        self._share_budget()
        reader = MetadataReader(parts.view, parts.has_served, parts.raft.barrier, parts.locator.check_serving)
        groups, forwarded_groups = parts.groups.handlers(reader)
        self._add_peer_services(forwarded_groups)
        self.cluster_service = self._new_cluster_service(reader)
        """The owner of this object must close it."""
        self.figures = FiguresService(parts, self.cluster_service.usage)
        figures_pb2_grpc.add_FiguresServiceServicer_to_server(self.figures, self._peer_services)
        self._add_public_services(reader, groups)
        self._add_subscriptions(groups)
        self._add_mirrors(reader)
        self.schemas = self._add_schemas(stack)
        parts.access.add_service(self.client, reader)
        parts.transactions.add_services(self.client, self._peer_services)
        parts.queues.add_service(self.client, reader, parts.quotas)

    def _runs(self, node_id: int) -> bool:
        """Whether the probes between the nodes show that a node is running."""
        return node_id in self._parts.links.table.running(monotonic_ms())

    def _share_budget(self) -> None:
        """Count the connections against the node's limits. Only Penstock's own gRPC server can; grpcio cannot."""
        parts, limits = self._parts, self._parts.config.limits
        if not (isinstance(self.client, LoopServer) and isinstance(self.peer, LoopServer)):
            return
        memory = CallMemory(max(limits.produce_node_bytes, LEAST_REQUEST_BYTES), limits.response_node_bytes)
        is_open = not parts.access.authorizer.enforces  # then each connection counts as authenticated
        self.client.admit_by(Admission(parts.budget, lambda _: is_open, memory, MAX_CALLS + 2 * limits.subscribers))
        peer_budget = NodeBudget()  # other nodes never wait behind clients
        self.peer.admit_by(Admission(peer_budget, partial(is_node, parts.config.peer_tls)))

    def _add_peer_services(self, groups: grpc.GenericRpcHandler) -> None:
        parts, peer = self._parts, self._peer_services
        raft_pb2_grpc.add_RaftServiceServicer_to_server(parts.raft.servicer(), peer)
        controller_pb2_grpc.add_ControllerServiceServicer_to_server(controller_service(parts.controller), peer)
        forward_pb2_grpc.add_ForwardServiceServicer_to_server(LeaderForwardService(parts.publisher, parts.reads), peer)
        multiplexed = parts.queues.peer_handlers() | {FORWARD_METHOD: parts.publisher.append_multiplexed}
        add_MultiplexServiceServicer_to_server(MultiplexService(multiplexed), peer)
        parts.node_health.add_services(peer)
        links_pb2_grpc.add_LinkServiceServicer_to_server(parts.links, peer)
        repair_pb2_grpc.add_RepairServiceServicer_to_server(parts.repairs, peer)
        applied_pb2_grpc.add_AppliedServiceServicer_to_server(
            AppliedMetadataVersionService(parts.view, parts.locator.leads), peer
        )
        peer.add_generic_rpc_handlers((parts.replicas.handler(), parts.consumer.peer_handler(), groups))

    def _new_cluster_service(self, reader: MetadataReader) -> ClusterService:
        parts, node_id = self._parts, self._parts.config.node_id
        compaction = StoreCompactionHandler(
            node_id,
            parts.store,
            lambda: parts.view.image,
            self._check_not_stopping,
            parts.compact_store,
            # Returns why this node must not go down for the compaction now.
            lambda: parts.controller.restarts.objections([node_id], renew=True, controller=parts.raft.leader),
        )
        service = ClusterService(
            node_id,
            reader,
            lambda: parts.raft.leader,
            parts.store_usage,
            compaction.request,
            parts.replicas,
            client=parts.controller_client,
            quotas=parts.quotas,
        )
        service.faults = lambda: KnownFaults.of(parts.links.table, monotonic_ms()) if parts.is_serving() else None
        service.restarts = parts.controller.restarts
        service.health = parts.node_health.cluster.report
        service.scrubber, service.locator = parts.scrubber, parts.locator
        service.undraining = UndrainBrokerHandler(
            node_id, reader, self._check_not_stopping, parts.register_again, parts.is_serving
        )
        return service

    def _check_not_stopping(self) -> None:
        self._parts.locator.check_serving()
        if self._parts.is_stopping():
            raise PenstockError(Reason.NOT_SERVING, "this node is about to stop or to compact its store")

    def _add_public_services(self, reader: MetadataReader, groups: grpc.GenericRpcHandler) -> None:
        parts, server = self._parts, self.client
        producer = ProducerService(
            parts.locator, parts.publisher, parts.producer_ids, parts.config.limits, parts.quotas
        )
        topics = TopicService(parts.locator, reader, parts.controller_client)
        topic_service_pb2_grpc.add_TopicServiceServicer_to_server(topics, server)
        cluster_service_pb2_grpc.add_ClusterServiceServicer_to_server(self.cluster_service, server)
        restorer = MetadataRestorer(parts.view, parts.controller_client)
        backup = BackupService(
            parts.locator, reader, restorer, parts.node_health.restores, parts.tiers, parts.controller_client
        )
        server.add_generic_rpc_handlers((producer.handler(), parts.consumer.handler(), backup.handler(), groups))
        pause = CommitPause(parts.transactions.coordinators.all)
        restore_points = RestorePointService(parts.locator, reader, pause, parts.groups.coordinators)
        restore_point_service_pb2_grpc.add_RestorePointServiceServicer_to_server(restore_points, server)
        parts.health.register(server)
        # The handlers for calls that another node passes on because this node is their addressee.
        of_leaders: dict[str, Behavior] = {
            "ListOffsets": parts.consumer.list_offsets,
            "TrimPartitions": topics.TrimPartitions,
        }
        calls = forwarded_calls(lambda name: of_leaders.get(name) or getattr(self.cluster_service, name))
        self._peer_services.add_generic_rpc_handlers((calls,))

    def _add_subscriptions(self, groups: grpc.GenericRpcHandler) -> None:
        """Add the service for subscribers, and the handlers to which other nodes relay their subscribers' calls."""
        parts = self._parts
        self.client.add_generic_rpc_handlers((parts.subscriptions.handler(),))
        unlimited = ConsumerService(parts.locator, parts.config.limits)  # the relaying node enforces the quotas
        metadata = reading_of_metadata(self.cluster_service)
        relays = relayed((metadata, unlimited.handler(), parts.subscriptions.peer_handler(), groups))
        self._peer_services.add_generic_rpc_handlers((relays,))

    def _add_mirrors(self, reader: MetadataReader) -> None:
        groups = self._parts.groups
        self.client.add_generic_rpc_handlers((groups.mirror_service(reader).handler(),))
        self._peer_services.add_generic_rpc_handlers((groups.mirror_service(reader, forwards=False).peer_handler(),))

    def _add_schemas(self, stack: contextlib.AsyncExitStack) -> SchemaRegistrar:
        parts = self._parts
        checker = parts.platform.schema_checker()
        stack.push_async_callback(checker.close)
        schemas = SchemaRegistrar(parts.view, parts.has_served, parts.controller_client, checker, parts.raft.barrier)
        schema_service_pb2_grpc.add_SchemaServiceServicer_to_server(SchemaService(schemas), self.client)
        return schemas
