"""Opens the listeners of a node: those of gRPC, and those that its configuration names for other protocols.

It contains no other logic. Each listener is registered with an exit stack, which closes them in reverse order.
"""

import contextlib
from collections.abc import Iterator
from importlib import import_module
from typing import Protocol

from penstock.node.kafka.api import HandlerDependencies
from penstock.node.kafka.server.listener import KafkaListener
from penstock.node.kafka.startup_gate import startup_gate
from penstock.node.listeners.grpc_servers import GrpcServers
from penstock.node.network.http_origins import OriginPolicy
from penstock.node.network.loop_grpc.server import LoopServer
from penstock.node.parts.context import NodeContext
from penstock.node.parts.subsystems import Subsystems
from penstock.node.requests.offset_lookup import LocalOffsetLookup
from penstock.node.schemas.registrar import SchemaRegistrar
from penstock.node.services.rpc.server import GrpcListener, ListenError
from penstock.node.settings.config import Endpoint, NodeConfig, listener_key
lazy from penstock.node.listeners.console_port import console_listener
lazy from penstock.node.listeners.metrics.exporter import MetricsDependencies, MetricsListener
lazy from penstock.node.schemas.rest.listener import SchemaRegistryListener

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


async def start_listeners(node: NodeContext, parts: Subsystems, stack: contextlib.AsyncExitStack) -> None:
    """Open all listeners. Raises ListenError."""
    servers = GrpcServers(node, parts, stack)
    await _start_grpc(node, parts, servers, stack)
    config = node.config
    if config.kafka_listen is not None or config.named_addresses("kafka"):
        await _start_kafka(_kafka(node, parts, servers), config, stack)
    if config.schemas_listen is not None:
        schemas = _schemas(node, parts, config.schemas_listen, servers.schemas)
        await _start(schemas, config.schemas_listen, "listen.schemas", stack)
    if config.metrics_listen is not None:
        await _start(_metrics(node, parts, config.metrics_listen), config.metrics_listen, "listen.metrics", stack)
    if config.console_listen is not None:
        console = _console(node, parts, servers, config.console_listen, stack)
        await _start(console, config.console_listen, "listen.console", stack)


async def _start_grpc(
    node: NodeContext, parts: Subsystems, servers: GrpcServers, stack: contextlib.AsyncExitStack
) -> None:
    config = node.config
    peer_port = GrpcListener(servers.peer, config.peer_listen, "listen.peer", node.peer_tls)
    client_port = GrpcListener(servers.client, config.client_listen, "listen.client", node.tls)
    for name, address in config.named_addresses("client").items():
        client_port.add_port(address, listener_key(name, "client"))
    for port, grace_s in ((peer_port, None), (client_port, CLIENT_STOP_GRACE_S)):
        await port.start()
        stack.push_async_callback(port.stop, grace_s)
    stack.callback(servers.cluster_service.close)
    stack.push_async_callback(parts.records.subscriptions.close)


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


def _kafka(node: NodeContext, parts: Subsystems, servers: GrpcServers) -> KafkaListener:
    """Return the listener for Kafka's own clients."""
    services = HandlerDependencies(
        config=node.config,
        cluster_id=parts.storage.store.identity.cluster_id,
        view=parts.cluster.view,
        replicas=parts.partitions.replicas,
        locator=parts.records.locator,
        controller=parts.membership.client,
        offset_lookup=LocalOffsetLookup(parts.records.locator),
        producer_ids=parts.records.producer_ids,
        groups=parts.groups,
        transactions=parts.transactions,
        queues=parts.queues,
        wall=node.wall,
        controller_id=lambda: parts.cluster.raft.leader,
        converted=parts.records.consumer.converted,
        room=lambda: parts.storage.store.room.stats,
        access=parts.access,
        quotas=parts.records.quotas,
        in_flight=parts.records.publisher.unanswered,
        first_served_s=lambda: node.first_served_s,
    )
    startup_gate(services)
    grpc_server = servers.client if isinstance(servers.client, LoopServer) else None
    listener = KafkaListener(services, node.config.kafka_listen, node.tls, grpc_server, node.budget)
    parts.health.watch(listener.counts)
    return listener


def _schemas(node: NodeContext, parts: Subsystems, address: Endpoint, schemas: SchemaRegistrar) -> ClientListener:
    """Return the listener for the schema registry's HTTP API."""
    guard, quotas, site = parts.access.guard, parts.records.quotas, OriginPolicy.on_loopback(node.config, address)
    return SchemaRegistryListener(schemas, address, node.tls, guard, quotas, node.budget, site=site)


def _console(
    node: NodeContext, parts: Subsystems, servers: GrpcServers, address: Endpoint, stack: contextlib.AsyncExitStack
) -> ClientListener:
    """Return the listener for the web console."""
    return console_listener(node, parts, servers, address, stack)


def _metrics(node: NodeContext, parts: Subsystems, address: Endpoint) -> ClientListener:
    """Return the listener for metrics and health."""
    dependencies = MetricsDependencies(
        config=node.config,
        cluster_id=parts.storage.store.identity.cluster_id,
        view=parts.cluster.view,
        controller=lambda: parts.cluster.raft.leader,
        term=lambda: parts.cluster.raft.term,
        is_serving=lambda: parts.membership.is_serving() and not node.is_stopping(),
        replicas=parts.partitions.replicas,
        transactions=parts.transactions,
        queues=parts.queues,
        store_usage=parts.partitions.store_usage,
        commits=parts.storage.writer.commits,
        tls=node.tls,
        scrubber=parts.partitions.scrubber,
        health=parts.health,
        tier_cache=parts.partitions.tiers.cache,
        tier_health=parts.partitions.tier_health,
        mirror_health=parts.groups.mirror_health,
        guard=parts.access.guard if node.config.guards_metrics else None,
    )
    return MetricsListener(dependencies, address, node.budget)
