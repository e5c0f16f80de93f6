"""Connects what makes a node a member of its cluster: the controller, calls to it, the session, the probes of links.

Nothing is served until the node's session (its registration with the controller) allows it.
"""

import contextlib
import logging
from collections.abc import Awaitable, Callable

from penstock.internal.v1 import controller_pb2_grpc, links_pb2_grpc, metadata_pb2
from penstock.node.cluster.controller import Controller, ControllerClient, controller_service
from penstock.node.cluster.links.shell import LinkProber
from penstock.node.cluster.links.table import LinkTable
from penstock.node.cluster.peers import PeerChannelPool, lost_nodes
from penstock.node.cluster.session import BrokerLifecycleManager
from penstock.node.cluster.session.shell import registration
from penstock.node.parts.cluster import ClusterSubsystem
from penstock.node.parts.context import NodeContext
from penstock.node.parts.storage import StorageSubsystem
from penstock.node.parts.subsystem import ServiceRegistry, Subsystem, Ticks
from penstock.node.process.clock import loop_s, machine_ms, monotonic_ms
from penstock.node.process.usage import STORE_STATES
from penstock.protocol.connecting import Outage
from penstock.protocol.errors import PenstockError
from penstock.storage.disk_space import DiskSpaceState

_log = logging.getLogger(__name__)

REPORT_TIMEOUT_S = 1.0


class MembershipSubsystem(Subsystem):
    """The node's controller and session. They run only while the node listens: see `start`."""

    def __init__(
        self,
        node: NodeContext,
        storage: StorageSubsystem,
        cluster: ClusterSubsystem,
        until_usable: Callable[[bytes, int, float], Awaitable[None]],
    ) -> None:
        """`until_usable`: see ControllerClient."""
        self._node, self._storage, self._cluster = node, storage, cluster
        self._until_usable = until_usable
        self._outage = Outage()
        self._reported_state = DiskSpaceState.OK, False  # the state and `has_reserve` that last caused a heartbeat
        view, raft, limits = cluster.view, cluster.raft, node.config.limits
        table = LinkTable(node.config.node_id, limits.session_timeout_ms, monotonic_ms())
        self.links = LinkProber(table, cluster.channels.dial, raft.connected_channel)
        self.controller = Controller(
            raft, view, limits, cluster.refuses, node.platform.secret_rng, links=table, has_served=node.has_served
        )
        self.client = self._new_client(cluster.channels)
        """Calls the controller for clients."""
        self.own_client = self._new_client(cluster.own_channels)
        """Calls the controller for the session and for replication."""
        self.session = BrokerLifecycleManager(
            self._registration,
            self.own_client,
            view,
            limits,
            store_state=lambda: STORE_STATES[storage.store.room.state],
        )
        self.session.has_reserve = lambda: storage.store.room.has_reserve
        self.session.on_fatal.append(node.fatal)
        self.session.on_change.append(self._log_session)
        self.session.on_accepted += [storage.on_registered, lambda _: self._reset_reported_state()]
        self.session.on_cluster_time.append(node.clock_trust.on_cluster_time)

    async def start(self, stack: contextlib.AsyncExitStack) -> None:
        """Begin to register, and to act as the controller when elected. The stack stops that."""
        await self.controller.start()
        stack.push_async_callback(self.controller.stop)
        await self.session.start()
        stack.push_async_callback(self.session.stop)
        stack.push_async_callback(self.links.close)

    def is_serving(self) -> bool:
        """Return whether the session allows the node to serve."""
        return self.session.serving

    def is_current(self) -> bool:
        """Return whether the metadata can be relied on. It cannot while the node starts or is cut off."""
        return self._node.has_served() and not self.session.trouble

    def report_unreachable(self, node_id: int) -> None:
        """Report an unreachable node to the controller. If the message is lost, the controller finds out by itself."""

        async def send() -> None:
            with contextlib.suppress(PenstockError):
                await self.own_client.report_unreachable(node_id, REPORT_TIMEOUT_S)

        self._node.spawn(send())

    def add_services(self, services: ServiceRegistry) -> None:
        """See Subsystem."""
        controller_pb2_grpc.add_ControllerServiceServicer_to_server(controller_service(self.controller), services.peer)
        links_pb2_grpc.add_LinkServiceServicer_to_server(self.links, services.peer)

    def ticks(self) -> Ticks:
        """See Subsystem."""
        return {
            "watch the store's room": lambda _: self._check_store(),
            "look for lost nodes": lambda _: self._cluster.raft.look_for(lost_nodes(self._cluster.view.image)),
            "watch the clock": lambda now_ms: self._node.clock_trust.observe(machine_ms(), now_ms),
        }

    def _new_client(self, channels: PeerChannelPool) -> ControllerClient:
        client = ControllerClient(
            self._node.config.node_id,
            self.controller,
            lambda: self._cluster.raft.leader,
            self._cluster.new_forwarder(channels),
            lambda: f"internal-{self._node.platform.unique_name()}",
            until_usable=self._until_usable,
            topic_defaults=self._node.config.topic_defaults,
        )
        self._cluster.raft.on_leadership.append(client.on_leadership)
        return client

    def _registration(self) -> metadata_pb2.Registration:
        store = self._storage.store
        return registration(
            self._node.config,
            store.identity,
            store.start_ids(),
            self._cluster.raft,
            clean=self._storage.clean.all_clean,
            commit=self._node.commit,
        )

    def _log_session(self, node_epoch: int | None, serving: bool) -> None:
        trouble = "" if serving else self.session.trouble
        if trouble:
            if self._outage.is_news("", loop_s()):
                _log.warning("this node serves nobody for now: %s", trouble)
        elif serving and (self._outage.end(loop_s()) is not None or not self._node.has_served()):
            _log.info("serving, node_epoch %s", node_epoch)

    def _reset_reported_state(self) -> None:
        """Report a full store again at once, because each registration resets the store's state in the metadata."""
        self._reported_state = DiskSpaceState.OK, False

    def _check_store(self) -> None:
        """Send a heartbeat at once if the state of the store's disk space has changed."""
        room = self._storage.store.room
        if (state := (room.state, room.has_reserve)) != self._reported_state:
            self._reported_state = state
            self.session.tell()
