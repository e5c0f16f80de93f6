"""Connects a node with the other nodes: its member of Raft, its copy of the metadata (the "view"), and its channels."""

from collections.abc import Callable, Iterable
from functools import partial

import grpc

from penstock.internal.v1 import raft_pb2_grpc
from penstock.node.cluster.forwarding import Forwarder
from penstock.node.cluster.metadata_propagation import MetadataPropagationWaiter
from penstock.node.cluster.peers import FOR_RECORDS, PeerChannelPool, PeerEndpoint
from penstock.node.cluster.session.out_of_service import OutOfServiceDetector
from penstock.node.cluster.vitals.conditions import HealthCondition, of_metadata
from penstock.node.cluster.vitals.identities import NodeIdentityMonitor
from penstock.node.coordinators.group.offsets.usage import IDLE_MS
from penstock.node.partitions.replicas import TICK_MS
from penstock.node.parts.context import NodeContext
from penstock.node.parts.subsystem import ServiceRegistry, Subsystem, Ticks, close_all
from penstock.node.settings.config import Endpoint
from penstock.protocol.count_limits import Count
from penstock.protocol.keepalive import ChannelOptions
from penstock.raft.cluster import RaftConfig
from penstock.raft.errors import SubmitRefused
from penstock.raft.metadata.command import uuid_given_by
from penstock.raft.metadata.machine import MetadataStateMachine
from penstock.raft.metadata.view import MetadataCache

HEARTBEAT_MAX_S = 0.25
"""The longest Raft heartbeat interval. It can be long because new entries are sent at once, and it should be because
heartbeats are most of an idle node's work."""
HEARTBEATS = 3.1
"""The number of heartbeats in the shortest election timeout. The Raft library requires more than three."""
ALONE_MS = 30_000
"""Calls wait for so long at a node that knows of no controller, since the whole cluster may be without one."""


class ClusterSubsystem(Subsystem):
    """Raft, the metadata, and the channels to other nodes. Its maker starts `raft`."""

    def __init__(self, node: NodeContext, start_id: bytes, is_serving: Callable[[], bool]) -> None:
        """`is_serving` is called only once all subsystems exist."""
        self._node = node
        self._is_serving = is_serving
        patience_ms = node.config.limits.session_timeout_ms + node.config.limits.election_timeout_max_ms
        self.service = OutOfServiceDetector(patience_ms // TICK_MS, max(patience_ms, ALONE_MS) // TICK_MS)
        """It is patient for as long as it takes to elect a controller and to register with it."""
        self.view = MetadataCache()
        machine = MetadataStateMachine(self.view.publish)
        self.raft = node.platform.consensus(self._raft_config(machine, start_id), machine)
        self.raft.on_fatal.append(node.fatal)
        self._identities = NodeIdentityMonitor(self.raft)
        # Clients' records get connections of their own: on a slow network, small calls would wait behind them.
        self.channels = self._new_channels(())
        """The channels for small calls."""
        self.write_channels = self._new_channels(FOR_RECORDS)
        """The channels for forwarded writes of records."""
        self.read_channels = self._new_channels(())
        """The channels for reads of records."""
        self.own_channels = self._new_channels(())
        """The channels for the session and ISR changes. As with Raft and replication, no client's call uses them."""
        self.forwarder = self.new_forwarder(self.channels)
        self.readers_forwarder = self.new_forwarder(self.read_channels)
        self.others = MetadataPropagationWaiter(node.config.node_id, self.view, self.channels.to)
        """Waits until the other nodes have applied a change of the metadata."""

    def new_forwarder(self, channels: PeerChannelPool) -> Forwarder:
        """Return a forwarder of calls over these channels. That of `own_channels` never gives up on the node."""
        is_out = (lambda: False) if channels is self.own_channels else self.service.is_out_of_service
        forwarder = Forwarder(channels.present, self._find_peer, is_out)
        self.view.subscribe(forwarder.on_image)
        return forwarder

    async def barrier(self, timeout_s: float) -> int:
        """Do the same as `RaftNode.barrier`, but raise SubmitRefused at once if this node is out of service."""
        if self.service.is_out_of_service():
            raise SubmitRefused("this node has no session with the controller; try another node")
        return await self.raft.barrier(timeout_s)

    async def refuses(self, node_id: int) -> bool:
        """Return whether no server runs at the node's peer address."""
        peer = self._find_peer(node_id)
        return peer is not None and await self._node.platform.refuses(peer.endpoint)

    def reports_for_all(self) -> bool:
        """Return whether this node reports what is the same on all: it is the controller, and has served."""
        return self._node.has_served() and self.raft.leader == self._node.config.node_id

    def add_services(self, services: ServiceRegistry) -> None:
        """See Subsystem."""
        raft_pb2_grpc.add_RaftServiceServicer_to_server(self.raft.servicer(), services.peer)

    def on_session(self, node_epoch: int | None, serving: bool) -> None:
        """See Subsystem."""
        del node_epoch
        if serving:
            self.service.observe(is_serving=True, knows_controller=True)

    def ticks(self) -> Ticks:
        """See Subsystem."""
        return {"watch the session": self._watch_session}

    def _watch_session(self, _now_ms: int) -> None:
        self.service.observe(is_serving=self._is_serving(), knows_controller=self.raft.leader is not None)

    def conditions(self) -> Iterable[HealthCondition]:
        """See Subsystem."""
        return self._identities.conditions()

    def counts(self) -> Iterable[Count]:
        """See Subsystem."""
        return of_metadata(self.view.image, self._node.wall.now_ms() - IDLE_MS) if self.reports_for_all() else ()

    async def close(self) -> None:
        """See Subsystem."""
        pools = (self.own_channels, self.read_channels, self.write_channels, self.channels)
        await close_all(*(pool.close for pool in pools), self.raft.stop)

    def _raft_config(self, machine: MetadataStateMachine, start_id: bytes) -> RaftConfig:
        config, limits = self._node.config, self._node.config.limits
        return RaftConfig(
            node_id=config.node_id,
            data_dir=config.data_dir,
            voters={node_id: str(endpoint) for node_id, endpoint in config.voters.items()},
            dial_overrides={node_id: str(endpoint) for node_id, endpoint in config.peer_override.items()},
            observer=config.node_id not in config.voters,
            election_timeout_s=(limits.election_timeout_min_ms / 1000, limits.election_timeout_max_ms / 1000),
            heartbeat_s=min(HEARTBEAT_MAX_S, limits.election_timeout_min_ms / 1000 / HEARTBEATS),
            registered=self._registered_address,
            applied_uuid=lambda: machine.image.known_uuid,
            registered_journals=lambda: machine.image.journal_ids,
            uuid_given_by=uuid_given_by,
            credentials=self._peer_credentials,
            start_id=start_id,
            address=str(config.peer_advertise),
            registered_start=self._registered_start,
        )

    def _registered_address(self, node_id: int) -> str | None:
        node = self.view.image.nodes.get(node_id)
        return None if node is None else str(node.peer_address)

    def _registered_start(self, node_id: int) -> bytes:
        """Return the start id with which a node has registered, or b"" unless this node's metadata is current."""
        node = self.view.image.nodes.get(node_id)
        return node.start_id if node and self._node.has_served() and self._is_serving() else b""

    def _find_peer(self, node_id: int) -> PeerEndpoint | None:
        """Return where to connect to a node's peer listener."""
        override, node = self._node.config.peer_override.get(node_id), self.view.image.nodes.get(node_id)
        if node is not None:
            return PeerEndpoint(override or Endpoint(*node.peer_address), node.start_id)
        endpoint = override or self._node.config.voters.get(node_id)
        return None if endpoint is None else PeerEndpoint(endpoint)

    def _peer_credentials(self) -> grpc.ChannelCredentials | None:
        """Return the credentials for a new channel to another node, or None without TLS."""
        return None if self._node.peer_tls is None else self._node.peer_tls.channel()

    def _new_channels(self, overrides: ChannelOptions) -> PeerChannelPool:
        open_channel = partial(self._node.platform.channel, overrides=overrides)
        return PeerChannelPool(self._find_peer, self.raft.callee, open_channel, self._peer_credentials)
