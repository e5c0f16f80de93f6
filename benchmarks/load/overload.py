"""Measures a cluster under more load than it can carry: many producers at full speed, and a small one beside them.

    python -m benchmarks.overload [--producers 50 200] [--seconds 300] [--buffers-mib M] [--kafka] [--path DIR]

Three nodes, and each producer in a process of its own, with records of 1 KiB. First the best throughput is found, with
few producers. Then, for each number: the throughput, the latency of a producer of 100 records a second, what has
happened to nodes and replicas, and the memory of the nodes. The producers run on the nodes' processors, so the time
that the nodes need for a MB is stated too. Exits with 1 if an acknowledged record is missing.
"""

import argparse
import asyncio
import json
import sys
from pathlib import Path
from typing import NamedTuple

from benchmarks.common.cluster import new_cluster
from benchmarks.common.procfs import usage
from benchmarks.load.kafka_flood import RECORD_BYTES, Flooded, flood
from benchmarks.load.memory import Peaks
from penstock.cli.bench.machine import interpreter
from penstock.cli.bench.producers import SubprocessProducerPool
from penstock.cli.bench.workload import BenchmarkPhase, BenchmarkPlan
from penstock.client import Admin
from penstock.client.local.cluster import DevCluster

HEAVY, SMALL = "heavy", "small"
PARTITIONS = 12
RETENTION_BYTES = 128 << 20
FEW, FEW_S = (2, 4), 15.0
BUFFER_BYTES = 64 << 20
"""The default size of a producer's buffer."""


class Marks(NamedTuple):
    """Counters that rise when a node rejoins, a leader or an ISR changes, or records are written."""

    node_epochs: list[int]
    leader_epochs: int
    partition_epochs: int
    records: int

    @classmethod
    async def of(cls, admin: Admin) -> Marks:
        """Read the counters from the cluster."""
        brokers = (await admin.describe_cluster()).brokers
        partitions = [one for topic in (HEAVY, SMALL) for one in (await admin.describe_topic(topic)).partitions]
        ends = await admin.list_offsets(HEAVY, "latest")
        epochs = sum(one.leader_epoch for one in partitions), sum(one.partition_epoch for one in partitions)
        return cls([broker.node_epoch for broker in brokers], *epochs, sum(end.offset for end in ends))


def nodes_cpu_s(cluster: DevCluster) -> float:
    """Return the processor time of all nodes so far."""
    return sum(usage(process.pid).cpu_s for process in map(cluster.process, cluster.node_ids) if process is not None)


def cost(cpu_s: float, heavy: Flooded) -> str:
    """Say what the records have cost the nodes. That includes the small producer, and the start of the others."""
    return f"{cpu_s * 1e9 / max(1, heavy.acknowledged * RECORD_BYTES):.0f} ms of the nodes' processor time for a MB"


async def load(
    cluster: DevCluster, producers: int, seconds: float, buffer_bytes: int = BUFFER_BYTES
) -> tuple[Flooded, dict[str, float]]:
    """Return what the heavy producers have written, and the latency of the small one."""
    phase = BenchmarkPhase(seconds=seconds)
    if cluster.plan.nodes[0].kafka_port:
        ready = await flood(cluster.bootstrap, HEAVY, producers, seconds, buffer_bytes)
        return await asyncio.gather(ready.measure(), small_producer(cluster.bootstrap, seconds))
    heavy = BenchmarkPlan(
        HEAVY, PARTITIONS, RECORD_BYTES, phase, options={"buffer_bytes": buffer_bytes}, producers=producers
    )
    async with SubprocessProducerPool(cluster.bootstrap, heavy) as pool:
        await pool.warm_up()
        measured, latency = await asyncio.gather(pool.measure(), small_producer(cluster.bootstrap, seconds))
    tally = measured.tally
    return Flooded(tally.done, tally.failed + tally.unknown, tally.bytes / tally.seconds if tally.done else 0), latency


async def small_producer(servers: str, seconds: float) -> dict[str, float]:
    """Run the small producer, and return its latency.

    Like each node it gets its own session, because Linux divides the processors between sessions first.
    """
    options = f"--topic {SMALL} --rate 100 --record-bytes 100 --linger-ms 0 --warmup 0 --duration {seconds}"
    command = [sys.executable, "-m", "penstock", "bench", "produce", *options.split(), "--format", "json"]
    process = await asyncio.create_subprocess_exec(
        *command, "--bootstrap-server", servers, stdout=asyncio.subprocess.PIPE, start_new_session=True
    )
    try:
        output, _ = await process.communicate()
    finally:
        if process.returncode is None:
            process.kill()
    latency: dict[str, float] = json.loads(output)["latencies"][0]
    return latency


async def overload(cluster: DevCluster, admin: Admin, producers: int, asked: argparse.Namespace, best: float) -> bool:
    """Measure with so many producers. Return whether the log has all that was acknowledged."""
    before, peaks, cpu_s = await Marks.of(admin), Peaks(cluster), nodes_cpu_s(cluster)
    watching = asyncio.create_task(peaks.watch())
    buffer_bytes = min(BUFFER_BYTES, (asked.buffers_mib << 20) // producers or BUFFER_BYTES)
    heavy, small = await load(cluster, producers, asked.seconds, buffer_bytes)
    watching.cancel()
    after, speed = await Marks.of(admin), heavy.bytes_s / 1e6
    left = sum(one != other for one, other in zip(before.node_epochs, after.node_epochs, strict=True))
    print(f"{producers} producers: {speed:.0f} MB/s, {speed / best:.2f} of the best", end="; ")
    print(cost(nodes_cpu_s(cluster) - cpu_s, heavy))
    print(f"  records: {heavy.acknowledged} acknowledged, {heavy.failed} failed or unknown", end=", ")
    print(f"{after.records - before.records} in the log")
    print("  small producer: " + ", ".join(f"{name} {small[f'{name}_ms']:.0f} ms" for name in ("p50", "p99", "max")))
    moves, changes = after.leader_epochs - before.leader_epochs, after.partition_epochs - before.partition_epochs
    print(f"  {left} nodes left, {moves} leaders moved, {changes - moves} changes of in-sync replicas")
    print(f"  memory at most: {peaks}", flush=True)
    return after.records - before.records >= heavy.acknowledged


async def few_producers(cluster: DevCluster, producers: int) -> float:
    """Measure without overload. Return MB/s."""
    cpu_s = nodes_cpu_s(cluster)
    heavy, _ = await load(cluster, producers, FEW_S)
    speed = heavy.bytes_s / 1e6
    print(f"{producers} producers: {speed:.0f} MB/s; {cost(nodes_cpu_s(cluster) - cpu_s, heavy)}", flush=True)
    return speed


async def measure(cluster: DevCluster, arguments: argparse.Namespace) -> bool:
    """Run all loads. Return whether nothing was lost."""
    async with Admin(cluster.bootstrap) as admin:
        await admin.create_topic(HEAVY, PARTITIONS, config={"retention_bytes": RETENTION_BYTES})
        await admin.create_topic(SMALL, 1)
        best = max([await few_producers(cluster, count) for count in FEW])
        return all([await overload(cluster, admin, count, arguments, best) for count in arguments.producers])


def main() -> None:
    """Entry point."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--producers", type=int, nargs="+", default=[50, 200])
    parser.add_argument("--seconds", type=float, default=300)
    parser.add_argument("--buffers-mib", type=int, default=0, help="all producers' buffers together; default: 64 each")
    parser.add_argument("--kafka", action="store_true", help="the many producers use Kafka's client and protocol")
    parser.add_argument("--path", type=Path, default=None, help="directory on the disk to use")
    arguments = parser.parse_args()
    print(interpreter(), flush=True)
    with new_cluster(3, arguments.path, kafka=arguments.kafka) as cluster:
        is_whole = asyncio.run(measure(cluster, arguments))
    raise SystemExit(not is_whole)


if __name__ == "__main__":
    main()
