"""Measures how the cost of a cluster grows with what is in it: three nodes, and ten times as much at each step.

    python -m benchmarks.scale [--steps 1 2 3] [--parts topics size connections group] [--seconds 5] [--path DIR]

Step 1 has 10 topics with 100 partitions in all, 100 MB in one topic, 50 connections, and a group of 5 members over as
many partitions. Each further step has ten times as much of everything. The parts of a step are measured one after the
other, on new clusters:

- `topics`: the time to create them; the nodes at rest; under the same small load at each step; the time from the start
  of a stopped node until it serves; from a kill -9 until every partition has a leader again.
- `size`: the time to write a topic of 10 partitions, in records of 1 KiB, which each node stores; then as for `topics`.
- `connections`: idle clients, each with its own connection and one call that it has made.
- `group`: the time until all members have their partition, and what their heartbeats cost.

Memory is what the nodes have for themselves (RssAnon), the mean of the three. CPU is that of all three together.
"""

import argparse
import asyncio
import time
from collections.abc import Awaitable, Callable, Mapping
from dataclasses import dataclass
from pathlib import Path

import grpc

from benchmarks.common.cluster import new_cluster
from benchmarks.common.procfs import Usage, usages
from benchmarks.consumers.groups import OWN_CHANNEL, Cluster, all_assigned, beats, end, new_member
from penstock.cli.bench.machine import interpreter
from penstock.cli.bench.producers import LoadGenerator
from penstock.cli.bench.workload import BenchmarkPhase, BenchmarkPlan
from penstock.client import Admin, PartitionDescription
from penstock.client.local.cluster import DevCluster
from penstock.v1 import cluster_service_pb2, cluster_service_pb2_grpc

PARTITIONS_PER_TOPIC = 10
CREATED_AT_ONCE = 20
CONNECTED_AT_ONCE = 50
RECORD_BYTES = 1024
LOAD = 1_000
"""Records per second to the first topic, at every step."""
HEARTBEAT_S = 3.0
POLL_S = 0.05
SETTLE_S = 3.0
"""The nodes get this time to finish background work after a change, before they are measured at rest."""
STEP_LIMIT_S = 600.0
"""A step that takes longer ends with an error."""


@dataclass(frozen=True, slots=True)
class Scale:
    """The numbers of topics, bytes, connections and members in a step."""

    step: int

    @property
    def topics(self) -> int:
        """Topics, each with PARTITIONS_PER_TOPIC partitions."""
        return int(10**self.step)

    @property
    def topic_bytes(self) -> int:
        """What is written to the topic of the part `size`."""
        return 10_000_000 * self.topics

    @property
    def connections(self) -> int:
        """Connections to all nodes together."""
        return 5 * self.topics

    @property
    def members(self) -> int:
        """Members of the group, and partitions of its topic."""
        return self.topics // 2


class Nodes:
    """The processes under test."""

    def __init__(self, cluster: DevCluster) -> None:
        self.cluster = cluster

    def _usages(self) -> dict[str, Usage]:
        processes = [self.cluster.process(node_id) for node_id in self.cluster.node_ids]
        return usages({str(process.pid): process.pid for process in processes if process and process.is_alive()})

    async def during(self, seconds: float) -> str:
        """Watch the nodes for a time and return their CPU and memory in words."""
        before, began = self._usages(), time.perf_counter()
        await asyncio.sleep(seconds)
        after, took = self._usages(), time.perf_counter() - began
        memory = sum(one.rss_anon for one in after.values()) / len(after)
        return f"{_cpu_s(before, after) / took:.2f} cores, {memory / 1e6:.0f} MB a node"

    async def cost(self, work: Awaitable[object]) -> str:
        """Return how long something takes, and the CPU time of the nodes that run at its end."""
        before, began = self._usages(), time.perf_counter()
        await work
        return f"{time.perf_counter() - began:.2f} s, {_cpu_s(before, self._usages()):.2f} s of CPU"


def _cpu_s(before: Mapping[str, Usage], after: Mapping[str, Usage]) -> float:
    """Return the CPU time between two moments. A process that started in between counts with all its time."""
    return sum(one.cpu_s - (before[pid].cpu_s if pid in before else 0) for pid, one in after.items())


def show(what: str, found: str) -> None:
    """Print a line at once."""
    print(f"  {what:46}{found}", flush=True)


async def several(count: int, at_once: int, work: Callable[[int], Awaitable[object]]) -> None:
    """Do something for each number below `count`, a few at a time."""
    turns = asyncio.Semaphore(at_once)

    async def one(number: int) -> None:
        async with turns:
            await work(number)

    await asyncio.gather(*(one(number) for number in range(count)))


# ---- topics


async def topics(nodes: Nodes, scale: Scale, seconds: float) -> None:
    """Create many topics, then measure the nodes at rest, under load, and while one is stopped or killed."""
    async with Admin(nodes.cluster.bootstrap) as admin:
        creating = several(
            scale.topics, CREATED_AT_ONCE, lambda number: admin.create_topic(f"topic-{number}", PARTITIONS_PER_TOPIC)
        )
        created = f"create {scale.topics} topics, {PARTITIONS_PER_TOPIC * scale.topics} partitions"
        show(created, await nodes.cost(creating))
        await asyncio.sleep(SETTLE_S)
        show("at rest", await nodes.during(seconds))
        await _load(nodes, seconds)
        await _stop_and_kill(nodes, admin)


async def _stop_and_kill(nodes: Nodes, admin: Admin) -> None:
    """Show how long the cluster takes to go on without a node, and with it again."""
    stopped, killed = nodes.cluster.node_ids[:2]
    show("stop a node", await nodes.cost(asyncio.to_thread(nodes.cluster.stop, [stopped])))
    show("until every partition has a leader", await nodes.cost(_led(admin, without=stopped)))
    show("start it until it serves", await nodes.cost(asyncio.to_thread(_start, nodes.cluster, stopped)))
    show("until every replica is in sync", await nodes.cost(_in_sync(admin)))
    nodes.cluster.kill(killed)
    show("kill -9 of a node until all are led by others", await nodes.cost(_led(admin, without=killed)))
    show("start it until it serves", await nodes.cost(asyncio.to_thread(_start, nodes.cluster, killed)))
    show("until every replica is in sync", await nodes.cost(_in_sync(admin)))


async def _load(nodes: Nodes, seconds: float) -> None:
    plan = BenchmarkPlan("topic-0", PARTITIONS_PER_TOPIC, 100, BenchmarkPhase(seconds=seconds), rate=LOAD)
    async with LoadGenerator(nodes.cluster.bootstrap, plan, asyncio.Event()) as sender:
        await sender.run(BenchmarkPhase(seconds=1))
        tally, used = await asyncio.gather(sender.run(plan.phase), nodes.during(seconds))
    rate = tally.done / (tally.last_ns - tally.first_ns) * 1e9
    percentiles = f"p50 {tally.latency.percentile(50):.0f} ms, p99 {tally.latency.percentile(99):.0f} ms"
    show(f"under {rate:.0f} records/s to 10 partitions", f"{used}, {percentiles}")


def _start(cluster: DevCluster, node_id: int) -> None:
    cluster.start([node_id])
    cluster.wait_serving([node_id])


async def _led(admin: Admin, without: int) -> None:
    """Wait until each partition has a leader other than this node."""
    await _all(admin, lambda partition: partition.leader not in (None, without))


async def _in_sync(admin: Admin) -> None:
    await _all(admin, lambda partition: len(partition.isr) == len(partition.replicas))


async def _all(admin: Admin, fits: Callable[[PartitionDescription], bool]) -> None:
    while any(not fits(partition) for partition in await _partitions(admin)):  # noqa: ASYNC110  the cluster's state
        await asyncio.sleep(POLL_S)


async def _partitions(admin: Admin) -> list[PartitionDescription]:
    return [partition for topic in await admin.list_topics() for partition in topic.partitions]


# ---- size


async def size(nodes: Nodes, scale: Scale, seconds: float) -> None:
    """Fill one large topic, then measure the nodes at rest, under load, and while one is stopped or killed."""
    async with Admin(nodes.cluster.bootstrap) as admin:
        await admin.create_topic("topic-0", PARTITIONS_PER_TOPIC)
        phase = BenchmarkPhase(records=scale.topic_bytes // RECORD_BYTES)
        plan = BenchmarkPlan("topic-0", PARTITIONS_PER_TOPIC, RECORD_BYTES, phase, options={"batch_bytes": 1 << 20})
        async with LoadGenerator(nodes.cluster.bootstrap, plan, asyncio.Event()) as sender:
            show(f"write {scale.topic_bytes / 1e9:g} GB", await nodes.cost(sender.run(phase)))
        await asyncio.sleep(SETTLE_S)
        show("at rest", await nodes.during(seconds))
        await _load(nodes, seconds)
        await _stop_and_kill(nodes, admin)


# ---- connections


async def connections(nodes: Nodes, scale: Scale, seconds: float) -> None:
    """Measure what it costs to open many connections, and to keep them idle."""
    await asyncio.sleep(SETTLE_S)
    show("without clients", await nodes.during(seconds))
    addresses = [node.client for node in nodes.cluster.plan.nodes]
    channels: list[grpc.aio.Channel] = []
    request = cluster_service_pb2.GetMetadataRequest(topics=cluster_service_pb2.TopicSelection(names=["none"]))

    async def connect(number: int) -> None:
        channel = grpc.aio.insecure_channel(addresses[number % len(addresses)], [OWN_CHANNEL])
        channels.append(channel)
        stub = cluster_service_pb2_grpc.ClusterServiceStub(channel)
        await stub.GetMetadata(request, timeout=60)

    try:
        connecting = several(scale.connections, CONNECTED_AT_ONCE, connect)
        show(f"open {scale.connections} connections", await nodes.cost(connecting))
        show("while they are idle", await nodes.during(seconds))
    finally:
        await several(len(channels), CONNECTED_AT_ONCE, lambda number: channels[number].close())


# ---- group


async def group(nodes: Nodes, scale: Scale, seconds: float) -> None:
    """Measure how long a large group takes to join, and what its heartbeats cost."""
    cluster = Cluster(nodes.cluster)
    tasks: list[asyncio.Task[None]] = []
    try:
        topic = await cluster.topic("shared", scale.members)
        members = [await new_member(cluster, "readers", topic.name, f"m{number}") for number in range(scale.members)]
        tasks += [asyncio.create_task(one.run()) for one in members]
        tasks += [asyncio.create_task(beats(one, HEARTBEAT_S)) for one in members]
        show(f"{scale.members} members join", await nodes.cost(all_assigned(members, tasks)))
        await asyncio.sleep(SETTLE_S)
        show("while they only send heartbeats", await nodes.during(seconds))
    finally:
        await end(tasks)
        await cluster.close()


PARTS: dict[str, Callable[[Nodes, Scale, float], Awaitable[None]]] = {
    "topics": topics,
    "size": size,
    "connections": connections,
    "group": group,
}


async def measure(part: str, nodes: Nodes, scale: Scale, seconds: float) -> None:
    """Measure one part. Raises TimeoutError if it takes too long."""
    async with asyncio.timeout(STEP_LIMIT_S):
        await PARTS[part](nodes, scale, seconds)


def main() -> None:
    """Entry point."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--steps", type=int, nargs="+", default=[1, 2, 3], choices=(1, 2, 3))
    parser.add_argument("--parts", nargs="+", default=list(PARTS), choices=list(PARTS))
    parser.add_argument("--seconds", type=float, default=5, help="how long the nodes are watched, for each line")
    parser.add_argument("--path", type=Path, default=None, help="directory on the disk to measure")
    arguments = parser.parse_args()
    print(interpreter(), flush=True)
    for step in arguments.steps:
        for part in arguments.parts:
            print(f"step {step}, {part}", flush=True)
            with new_cluster(3, arguments.path) as cluster:
                asyncio.run(measure(part, Nodes(cluster), Scale(step), arguments.seconds))


if __name__ == "__main__":
    main()
