"""Implements `Admin.list_clients`: asks each node how much its clients produce and consume, and adds up the answers."""

import asyncio
from collections.abc import Iterable, Sequence
from dataclasses import dataclass

from penstock.client.admin.descriptions import BrokerDescription
from penstock.client.network.session import ClientSession
from penstock.protocol.address import address_text
from penstock.protocol.errors import PenstockError
from penstock.v1 import cluster_service_pb2 as pb

PAGE_SIZE = 1_000
_PROTOCOLS = {pb.CLIENT_PROTOCOL_GRPC: "grpc", pb.CLIENT_PROTOCOL_KAFKA: "kafka"}


@dataclass(frozen=True, slots=True)
class ClientUsage:
    """What the clients with the same user, client id and protocol use."""

    user: str
    client_id: str
    """The name that the program gives itself, or empty if it gives none."""
    protocol: str
    """ "grpc" or "kafka"."""
    addresses: tuple[str, ...]
    """The clients' addresses, without ports. Each node reports at most 20."""
    connections: int
    produced_bytes_per_s: float
    consumed_bytes_per_s: float
    requests_per_s: float
    busy_percent: float
    """The clients' share of a node's time, which the quota `request_percentage` limits."""
    slowed_by: tuple[str, ...] = ()
    """The names of the limits that the client is above, such as "producer_byte_rate"."""


@dataclass(frozen=True, slots=True)
class BrokerClients:
    """The clients of one node."""

    node_id: int
    clients: tuple[ClientUsage, ...]
    """Sorted by bytes transferred, the most first. Empty if the node did not answer."""
    others: ClientUsage | None = None
    """All further clients together, if there are more than 1,000."""
    error: PenstockError | None = None
    """Why the node did not answer."""


async def list_clients(
    session: ClientSession, brokers: Iterable[BrokerDescription], measure_ms: int, timeout_ms: int
) -> list[BrokerClients]:
    """Ask all nodes at the same time. A node may take `timeout_ms` in addition to `measure_ms`."""
    return list(await asyncio.gather(*(_of_one(session, broker, measure_ms, timeout_ms) for broker in brokers)))


async def _of_one(session: ClientSession, broker: BrokerDescription, measure_ms: int, timeout_ms: int) -> BrokerClients:
    try:
        answer = await session.caller.at_node(
            lambda c: c.cluster.ListClients,
            pb.ListClientsRequest(measure_ms=measure_ms, page_size=PAGE_SIZE),
            pb.ListClientsResponse,
            (broker.node_id, address_text(broker.host, broker.port)),
            measure_ms + timeout_ms,
        )
    except PenstockError as error:
        return BrokerClients(broker.node_id, (), error=error)
    seconds = max(1, answer.measured_ms) / 1000
    others = _usage(answer.others, seconds) if answer.HasField("others") else None
    return BrokerClients(broker.node_id, tuple(_usage(one, seconds) for one in answer.clients), others)


def _usage(usage: pb.ClientUsage, seconds: float) -> ClientUsage:
    return ClientUsage(
        usage.user,
        usage.client_id,
        _PROTOCOLS.get(usage.protocol, str(usage.protocol) if usage.protocol else ""),
        tuple(usage.addresses),
        usage.connections,
        usage.produced_bytes / seconds,
        usage.consumed_bytes / seconds,
        usage.requests / seconds,
        usage.busy_us / seconds / 10_000,
        tuple(usage.slowed_by),
    )


def total_usage(found: Iterable[BrokerClients]) -> tuple[list[ClientUsage], ClientUsage | None]:
    """Add up the usage over several nodes. Return the clients, the busiest first, and the total of unlisted ones."""
    by_client: dict[tuple[str, str, str], list[ClientUsage]] = {}
    unlisted = []
    for broker in found:
        for usage in broker.clients:
            by_client.setdefault((usage.user, usage.client_id, usage.protocol), []).append(usage)
        unlisted += [] if broker.others is None else [broker.others]
    clients = sorted((_sum(usages) for usages in by_client.values()), key=_rank)
    return clients, _sum(unlisted) if unlisted else None


def _rank(usage: ClientUsage) -> tuple[float, float, str, str, str]:
    bytes_per_s = usage.produced_bytes_per_s + usage.consumed_bytes_per_s
    return -bytes_per_s, -usage.requests_per_s, usage.user, usage.client_id, usage.protocol


def _sum(usages: Sequence[ClientUsage]) -> ClientUsage:
    return ClientUsage(
        usages[0].user,
        usages[0].client_id,
        usages[0].protocol,
        tuple(sorted({address for one in usages for address in one.addresses})),
        sum(one.connections for one in usages),
        sum(one.produced_bytes_per_s for one in usages),
        sum(one.consumed_bytes_per_s for one in usages),
        sum(one.requests_per_s for one in usages),
        max(one.busy_percent for one in usages),  # a share of one node's time, so a sum would mean nothing
        tuple(sorted({name for one in usages for name in one.slowed_by})),
    )
