"""Implements `Admin.stored_bytes`: the size of topics, counted as for the quota `stored_bytes`."""

import asyncio
from collections.abc import Mapping, Sequence
from contextlib import suppress

from penstock.client.admin import cluster
from penstock.client.admin.calls import AdminCaller
from penstock.client.admin.descriptions import BrokerDescription, PartitionDescription, TopicDescription
from penstock.client.tasks import spawn
from penstock.protocol.address import address_text
from penstock.protocol.errors import PenstockError
from penstock.v1 import cluster_service_pb2 as pb

TIMEOUT_MS = 2_000
"""How long all nodes together may take. Sizes are an addition to a list, which a frozen node must not hold up."""
HEDGE_S = 0.25

type LogSizes = Mapping[tuple[bytes, int], int]
"""The bytes of one node's logs, by topic id and partition."""


async def stored_bytes(caller: AdminCaller, topics: Sequence[TopicDescription]) -> dict[str, int]:
    """See `Admin.stored_bytes`."""
    by_node: dict[int, LogSizes] = {}
    nodes = {node for topic in topics for one in topic.partitions for node in one.replicas}

    async def ask(broker: BrokerDescription) -> None:
        with suppress(PenstockError):
            by_node[broker.node_id] = await _of_node(caller, broker, topics)

    caller.open_session()  # a client that is not open says so
    with suppress(PenstockError, TimeoutError):
        async with asyncio.timeout(min(caller.timeout_ms, TIMEOUT_MS) / 1000):
            brokers = await _brokers(caller) if nodes else ()
            await asyncio.gather(*(ask(one) for one in brokers if one.node_id in nodes and not one.fenced))
    return totals(topics, by_node)


async def _brokers(caller: AdminCaller) -> list[BrokerDescription]:
    """Ask again every HEDGE_S until a call ends. Each begins at another node, and the first may be frozen."""
    calls: list[asyncio.Task[list[BrokerDescription]]] = []
    try:
        while True:
            calls.append(spawn(cluster.list_brokers(caller)))
            ended, _ = await asyncio.wait(calls, timeout=HEDGE_S, return_when=asyncio.FIRST_COMPLETED)
            if ended:
                return ended.pop().result()
    finally:
        for call in calls:
            call.cancel()
        await asyncio.gather(*calls, return_exceptions=True)


async def _of_node(caller: AdminCaller, broker: BrokerDescription, topics: Sequence[TopicDescription]) -> LogSizes:
    request = pb.ListLogsRequest(topic_ids=[topic.topic_id for topic in topics], sizes_only=True, by_topic=True)
    node = broker.node_id, address_text(broker.host, broker.port)
    answer = await caller.open_session().caller.at_node(
        lambda c: c.cluster.ListLogs, request, pb.ListLogsResponse, node, TIMEOUT_MS
    )
    return {
        (one.topic_id, index): size
        for one in answer.topics
        for index, size in zip(one.partitions, one.size_bytes, strict=True)
    }


def totals(topics: Sequence[TopicDescription], by_node: Mapping[int, LogSizes]) -> dict[str, int]:
    """Add up the answers of nodes. A topic is left out if no replica of one of its partitions has answered."""
    found = {}
    for topic in topics:
        sizes = [_of_partition(topic.topic_id, one, by_node) for one in topic.partitions]
        if None not in sizes:
            found[topic.name] = sum(filter(None, sizes))
    return found


def _of_partition(topic_id: bytes, partition: PartitionDescription, by_node: Mapping[int, LogSizes]) -> int | None:
    """A replica that is silent or out of sync counts as the first other one. One that a move adds does not count."""
    key = topic_id, partition.partition
    told = {node: by_node[node].get(key, 0) for node in partition.replicas if node in by_node}
    told = {node: size for node, size in told.items() if node in partition.isr} or told
    if (first := next(iter(told.values()), None)) is None:
        return None
    return sum(told.get(node, first) for node in partition.replicas if node not in partition.adding)
