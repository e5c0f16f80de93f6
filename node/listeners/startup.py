"""Opens the listeners of a node: those of gRPC, and those that its configuration names for other protocols.

It contains no other logic. Each listener is registered with an exit stack, which closes them in reverse order.
"""

import contextlib
from collections.abc import Iterator
from importlib import import_module
from typing import Protocol

from penstock.node.listeners.grpc_servers import GrpcServers
from penstock.node.listeners.kafka.api import HandlerDependencies
from penstock.node.listeners.kafka.server.listener import KafkaListener
from penstock.node.listeners.kafka.startup_gate import startup_gate
from penstock.node.network.loop_grpc.server import LoopServer
from penstock.node.parts.node_parts import BrokerComponents
from penstock.node.requests.offset_lookup import LocalOffsetLookup
from penstock.node.schemas.registrar import SchemaRegistrar
from penstock.node.services.rpc.server import GrpcListener, ListenError
from penstock.node.settings.config import Endpoint, NodeConfig, listener_key

CLIENT_STOP_GRACE_S = 1.0


class ClientListener(Protocol):
    """A port for clients that do not speak gRPC."""

    async def start(self) -> None:
        """Open the port. Raises OSError."""
        ...

    async def stop(self, grace_s: float) -> None:
        """Close the port once its requests are answered, at the latest after `grace_s`."""
        ...


def import_listeners(config: NodeConfig) -> None:
    """Import the listeners that only some nodes need. On the event loop, that would be its longest step."""
    for address, module in (
        (config.schemas_listen, "penstock.node.schemas.rest.listener"),
        (config.metrics_listen, "penstock.node.listeners.metrics.exporter"),
        (config.console_listen, "penstock.node.listeners.console_port"),
    ):
        if address is not None:
            import_module(module)


async def start_listeners(parts: BrokerComponents, stack: contextlib.AsyncExitStack) -> None:
    """Open all listeners. Raises ListenError."""
    servers = GrpcServers(parts, stack)
    await _start_grpc(parts, servers, stack)
    config = parts.config
    if config.kafka_listen is not None or config.named_addresses("kafka"):
        await _start_kafka(_kafka(parts, servers), config, stack)
    if config.schemas_listen is not None:
        schemas = _schemas(parts, config.schemas_listen, servers.schemas)
        await _start(schemas, config.schemas_listen, "listen.schemas", stack)
    if config.metrics_listen is not None:
        await _start(_metrics(parts, config.metrics_listen), config.metrics_listen, "listen.metrics", stack)
    if config.console_listen is not None:
        console = _console(parts, servers, config.console_listen)
        await _start(console, config.console_listen, "listen.console", stack)


async def _start_grpc(parts: BrokerComponents, servers: GrpcServers, stack: contextlib.AsyncExitStack) -> None:
    config = parts.config
    peer_port = GrpcListener(servers.peer, config.peer_listen, "listen.peer", parts.peer_tls)
    client_port = GrpcListener(servers.client, config.client_listen, "listen.client", parts.tls)
    for name, address in config.named_addresses("client").items():
        client_port.add_port(address, listener_key(name, "client"))
    for port, grace_s in ((peer_port, None), (client_port, CLIENT_STOP_GRACE_S)):
        await port.start()
        stack.push_async_callback(port.stop, grace_s)
    stack.callback(servers.cluster_service.close)
    stack.push_async_callback(parts.subscriptions.close)


@contextlib.contextmanager
def _opening(address: Endpoint | None, key: str) -> Iterator[None]:
    """Wrap the opening of a port. Raises ListenError, which names the address and its setting."""
    try:
        yield
    except OSError as error:
        raise ListenError(f"cannot listen on {address} ({key}): {error.strerror}") from error


async def _start(
    listener: ClientListener, address: Endpoint | None, key: str, stack: contextlib.AsyncExitStack
) -> None:
    with _opening(address, key):
        await listener.start()
    stack.push_async_callback(listener.stop, CLIENT_STOP_GRACE_S)


async def _start_kafka(listener: KafkaListener, config: NodeConfig, stack: contextlib.AsyncExitStack) -> None:
    await _start(listener, config.kafka_listen, "listen.kafka", stack)
    for name, address in config.named_addresses("kafka").items():
        with _opening(address, listener_key(name, "kafka")):
            await listener.open(address, name)


def _kafka(parts: BrokerComponents, servers: GrpcServers) -> KafkaListener:
    """Return the listener for Kafka's own clients."""
    services = HandlerDependencies(
        config=parts.config,
        cluster_id=parts.store.identity.cluster_id,
        view=parts.view,
        replicas=parts.replicas,
        locator=parts.locator,
        controller=parts.controller_client,
        offset_lookup=LocalOffsetLookup(parts.locator),
        producer_ids=parts.producer_ids,
        groups=parts.groups,
        transactions=parts.transactions,
        queues=parts.queues,
        wall=parts.wall,
        controller_id=lambda: parts.raft.leader,
        converted=parts.consumer.converted,
        room=lambda: parts.store.room.figures,
        access=parts.access,
        quotas=parts.quotas,
        in_flight=parts.publisher.unanswered,
        first_served_s=parts.first_served_s,
    )
    startup_gate(services)
    grpc_server = servers.client if isinstance(servers.client, LoopServer) else None
    listener = KafkaListener(services, parts.config.kafka_listen, parts.tls, grpc_server, parts.budget)
    parts.node_health.watch(listener.counts)
    return listener


def _schemas(parts: BrokerComponents, address: Endpoint, schemas: SchemaRegistrar) -> ClientListener:
    """Return the listener for the schema registry's HTTP API."""
    from penstock.node.schemas.rest.listener import SchemaRegistryListener  # noqa: PLC0415  most nodes need no HTTP

    return SchemaRegistryListener(schemas, address, parts.tls, parts.access.guard, parts.quotas, parts.budget)


def _console(parts: BrokerComponents, servers: GrpcServers, address: Endpoint) -> ClientListener:
    """Return the listener for the web console."""
    from penstock.node.listeners.console_port import console_listener  # noqa: PLC0415  as above

    return console_listener(parts, servers, address)


def _metrics(parts: BrokerComponents, address: Endpoint) -> ClientListener:
    """Return the listener for metrics and health."""
    from penstock.node.listeners.metrics.exporter import MetricsDependencies, MetricsListener  # noqa: PLC0415  as above

    dependencies = MetricsDependencies(
        config=parts.config,
        cluster_id=parts.store.identity.cluster_id,
        view=parts.view,
        controller=lambda: parts.raft.leader,
        term=lambda: parts.raft.term,
        is_serving=lambda: parts.is_serving() and not parts.is_stopping(),
        replicas=parts.replicas,
        transactions=parts.transactions,
        queues=parts.queues,
        store_usage=parts.store_usage,
        commits=parts.writer.commits,
        tls=parts.tls,
        scrubber=parts.scrubber,
        health=parts.node_health,
        tier_cache=parts.tiers.cache,
    )
    return MetricsListener(dependencies, address, parts.budget)
