"""Compares the cost of Subscribe, where a node reads for its client, with that of the Python client's consumer.

    python -m benchmarks.subscribing [--nodes 3] [--megabytes 100] [--record-bytes 100 1024] [--rounds 3]

For each size of records, a topic with 6 partitions is filled once. Then each round reads it whole in both ways, in
turns, from one process: with Consumer.poll, and with generated stubs from one node. The program prints the median of
records per second, and of the processor time of client and nodes for each record.
"""

import argparse
import asyncio
import statistics
import time
from collections.abc import Awaitable, Callable
from pathlib import Path
from typing import NamedTuple

import grpc

from benchmarks.common.cluster import new_cluster
from benchmarks.common.procfs import usages
from penstock.client import Admin, Consumer, Producer
from penstock.client.bench.machine import interpreter
from penstock.client.local.cluster import DevCluster
from penstock.v1 import consumer_service_pb2, consumer_service_pb2_grpc

PARTITIONS = 6
AT_ONCE = 10_000
"""Records that are given to the producer, or polled, in one call."""


class Reading(NamedTuple):
    """The result of reading a topic once."""

    records_s: float
    client_us: float
    """Processor time for each record."""
    nodes_us: float


async def with_consumer(servers: str, topic: str) -> int:
    """Read the topic to its end with the Python client. Return the number of records."""
    count = 0
    async with Consumer(servers, topics=topic, start="earliest") as consumer:
        ends = await consumer.end_offsets(consumer.assignment())
        while any(consumer.position(partition) < end for partition, end in ends.items()):
            count += len(await consumer.poll(AT_ONCE))
    return count


async def with_stubs(servers: str, topic: str) -> int:
    """Read the topic to its end with Subscribe at the first node. Return the number of records."""
    request = consumer_service_pb2.SubscribeRequest(topics=[topic], until_end=True)
    async with grpc.aio.insecure_channel(servers.partition(",")[0]) as channel:
        stream = consumer_service_pb2_grpc.ConsumerServiceStub(channel).Subscribe(request)
        return sum([len(response.records) async for response in stream])


WAYS: dict[str, Callable[[str, str], Awaitable[int]]] = {"Consumer": with_consumer, "Subscribe": with_stubs}


async def fill(servers: str, topic: str, record_bytes: int, count: int) -> None:
    """Create the topic and write the records."""
    async with Admin(servers) as admin:
        await admin.create_topic(topic, PARTITIONS)
    async with Producer(servers) as producer:
        for _ in range(0, count, AT_ONCE):
            producer.send_many_nowait(topic, [b"x" * record_bytes] * AT_ONCE)
            await producer.flush()


async def measure(cluster: DevCluster, way: str, topic: str, count: int) -> Reading:
    """Read the topic once."""
    pids = {str(node_id): process.pid for node_id in cluster.node_ids if (process := cluster.process(node_id))}
    used = sum(usage.cpu_s for usage in usages(pids).values())
    own, began = time.process_time(), time.perf_counter()
    read = await WAYS[way](cluster.bootstrap, topic)
    seconds = time.perf_counter() - began
    if read != count:
        raise SystemExit(f"{way} has read {read} records of {count}")
    nodes_s = sum(usage.cpu_s for usage in usages(pids).values()) - used
    return Reading(count / seconds, 1e6 * (time.process_time() - own) / count, 1e6 * nodes_s / count)


async def run(cluster: DevCluster, arguments: argparse.Namespace) -> None:
    """Measure all sizes and print the results."""
    for record_bytes in arguments.record_bytes:
        count = AT_ONCE * max(1, arguments.megabytes * 1_000_000 // record_bytes // AT_ONCE)
        topic = f"records-{record_bytes}"
        await fill(cluster.bootstrap, topic, record_bytes, count)
        found: dict[str, list[Reading]] = {way: [] for way in WAYS}
        for _ in range(arguments.rounds):
            for way, readings in found.items():
                readings.append(await measure(cluster, way, topic, count))
        for way, readings in found.items():
            rate, client, nodes = (statistics.median(column) for column in zip(*readings, strict=True))
            print(
                f"{record_bytes:5} B  {way:10}{rate:10,.0f} records/s  client {client:5.2f} µs  nodes {nodes:5.2f} µs"
            )


def main() -> None:
    """Entry point."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--nodes", type=int, default=3, choices=(1, 3))
    parser.add_argument("--megabytes", type=int, default=100, help="size of each topic")
    parser.add_argument("--record-bytes", type=int, nargs="+", default=[100, 1024])
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--path", type=Path, default=None, help="directory on the disk to measure")
    arguments = parser.parse_args()
    print(interpreter(), flush=True)
    with new_cluster(arguments.nodes, arguments.path) as cluster:
        asyncio.run(run(cluster, arguments))


if __name__ == "__main__":
    main()
