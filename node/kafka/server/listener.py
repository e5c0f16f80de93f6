"""The ports for Kafka's clients: opens them, and ends their connections when the node stops."""

import asyncio
import contextlib
import logging
import socket
from functools import partial

from penstock.node.kafka.api import HandlerDependencies
from penstock.node.kafka.listener_view import ListenerView
from penstock.node.kafka.server.connection import KafkaConnection
from penstock.node.kafka.server.listener_state import BASE_ITEMS, KafkaListenerState
from penstock.node.kafka.server.request_memory import STALLED_S
from penstock.node.kafka.shared_limits import IDLE_S, SHORT_RESPONSE_BYTES
from penstock.node.kafka.stuck_producers import departures, is_stuck
from penstock.node.network.budget import NodeBudget
from penstock.node.network.loop_grpc.server import LoopServer
from penstock.node.network.proxy import GrpcProxy
from penstock.node.network.tls.credentials import ClientListenerTls
from penstock.node.network.tls.port import ListeningPort, open_port
from penstock.node.process.clock import loop_s
from penstock.node.settings.config import Endpoint
from penstock.protocol.count_limits import Count, CountLimit

_log = logging.getLogger(__name__)

CHECK_S = 1.0
STOP_POLL_S = 0.01


class KafkaListener:
    """The listener for Kafka's clients, which also closes idle and stalled connections. Loop thread only."""

    def __init__(
        self,
        services: HandlerDependencies,
        address: Endpoint | None,
        tls: ClientListenerTls | None = None,
        grpc_server: LoopServer | None = None,
        budget: NodeBudget | None = None,
    ) -> None:
        """`grpc_server` takes over the connections of gRPC's clients. None: a proxy passes them on to their port."""
        self._grpc_server = grpc_server
        self._address = address
        self._tls = tls
        self._grpc = services.config.client_listen
        self._proxy = GrpcProxy()
        self._shared = KafkaListenerState[KafkaConnection](services, self._pass_on, budget)
        self._ports: list[ListeningPort] = []
        self._idle: asyncio.Task[None] | None = None
        services.view.subscribe(departures(services).on_image)

    async def start(self) -> None:
        """Open the main port, if there is one. Raises OSError."""
        if self._address is not None:
            await self.open(self._address)
        self._idle = asyncio.get_running_loop().create_task(self._close_idle())

    async def open(self, address: Endpoint, name: str = "") -> None:
        """Open the port of the listener with this name. All ports share the limits. Raises OSError."""
        new_connection = partial(KafkaConnection, self._shared, ListenerView(name))
        self._ports.append(await open_port(address, new_connection, self._tls, self._pass_on_tls, self._shared.budget))
        _log.info("Kafka's clients are served at %s", address)

    def _pass_on(self, client: asyncio.Transport, begun: bytes) -> None:
        if self._grpc_server is None:
            self._proxy.take(client, begun, self._grpc)
        else:
            self._grpc_server.take_transport(client, begun)

    async def _pass_on_tls(self, client: socket.socket) -> None:
        if self._grpc_server is None:
            await self._proxy.begin(client, self._grpc)
        else:
            await self._grpc_server.take_socket(client)

    async def stop(self, grace_s: float) -> None:
        """Close the ports, and each connection when its requests are answered, at the latest after `grace_s`."""
        self._shared.stopping = True
        for port in self._ports:
            port.close()
        if self._idle is not None:
            self._idle.cancel()
        connections = self._shared.connections
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(grace_s):
                while connections:
                    for connection in [connection for connection in connections.values() if connection.is_idle]:
                        connection.close()
                    await asyncio.sleep(STOP_POLL_S)
        for connection in list(connections.values()):
            connection.abort()
        self._proxy.close()

    def counts(self) -> list[Count]:
        """Return how many connections there are."""
        config, used = self._shared.services.config, len(self._shared.connections)
        return [Count(CountLimit.KAFKA_CONNECTIONS, used, config.limits.kafka_connections, f"broker {config.node_id}")]

    async def _close_idle(self) -> None:
        while True:
            await asyncio.sleep(CHECK_S)
            close_idle(self._shared)
            close_stuck(self._shared)
            close_stalled(self._shared, loop_s())
            close_unread(self._shared, loop_s())
            topics = self._shared.services.image.topics.values()
            self._shared.most_items = BASE_ITEMS + sum(1 + len(topic.partitions) for topic in topics)


def close_idle(shared: KafkaListenerState[KafkaConnection]) -> None:
    """Close the connections that are idle, or whose request takes too long to arrive."""
    for connection in list(shared.connections.values()):
        if connection.idle_s() > IDLE_S:
            connection.close()
        elif connection.is_overdue:
            connection.refuse("it has begun a request, and sends the rest too slowly")


def close_unread(shared: KafkaListenerState[KafkaConnection], now_s: float) -> None:
    """End the connections that take none of their responses while the memory for responses is short."""
    for writer in list(shared.blocked):
        if writer.unread_s(now_s) > STALLED_S and shared.limits.responses.used > SHORT_RESPONSE_BYTES:
            problem = f"the memory for responses is short, and this client has taken none for {STALLED_S:g} s"
            writer.connection.refuse(problem)


def close_stuck(shared: KafkaListenerState[KafkaConnection]) -> None:
    """Disconnect producers that wait for a former group coordinator, so that they look for the current one."""
    image = shared.services.image
    for connection in list(shared.connections.values()):
        if is_stuck(connection.info, connection.idle_s(), image):
            connection.close()


def close_stalled(shared: KafkaListenerState[KafkaConnection], now_s: float) -> None:
    """While the memory for requests is full, close the stalled connections that block others (ADR 45)."""
    if not shared.memory.is_full:
        return
    stalled = [one for one in shared.connections.values() if one.stalled_s(now_s) > STALLED_S]
    for connection in stalled or shared.memory.overdue(now_s):  # closing the first may be enough
        connection.refuse(f"the memory for requests is full, and this client has held up others for {STALLED_S:g} s")
