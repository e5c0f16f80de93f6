"""Measures the most memory that nodes take while clients write more than the cluster can acknowledge.

    python -m benchmarks.memory [--producers 20] [--batch-bytes 1048576] [--seconds 30] [--stall 2.5] [--path DIR]

Three nodes, and producers in processes of their own that send records of 1 KiB as fast as they can. Again and again,
one node is stopped for --stall seconds (SIGSTOP). It stays in sync, so nothing is acknowledged meanwhile, and the
others must keep what arrives. Memory is what a node has for itself (RssAnon), read ten times a second.
"""

import argparse
import asyncio
import signal
from pathlib import Path

from benchmarks.common.cluster import new_cluster
from benchmarks.common.procfs import usage
from penstock.cli.bench.machine import interpreter
from penstock.cli.bench.producers import SubprocessProducerPool
from penstock.cli.bench.report import BenchmarkCounters
from penstock.cli.bench.workload import BenchmarkPhase, BenchmarkPlan
from penstock.client import Admin
from penstock.client.local.cluster import DevCluster
from penstock.client.producer.options import ProducerOptions

TOPIC = "memory"
PARTITIONS = 12
RECORD_BYTES = 1024
LOOK_S = 0.1
BETWEEN_STALLS_S = 5.0


class Peaks:
    """The most memory of each node so far."""

    def __init__(self, cluster: DevCluster) -> None:
        self._pids = {
            node_id: process.pid for node_id in cluster.node_ids if (process := cluster.process(node_id)) is not None
        }
        self.bytes = dict.fromkeys(self._pids, 0)

    async def watch(self) -> None:
        """Sample the nodes' memory until cancelled."""
        while True:
            for node_id, pid in self._pids.items():
                self.bytes[node_id] = max(self.bytes[node_id], usage(pid).rss_anon)
            await asyncio.sleep(LOOK_S)

    def __str__(self) -> str:
        return ", ".join(f"node {node_id} {most / 1e6:.0f} MB" for node_id, most in self.bytes.items())


async def stall(cluster: DevCluster, seconds: float) -> None:
    """Stop one node after the other for a time, until cancelled."""
    while seconds:
        for node_id in cluster.node_ids:
            await asyncio.sleep(BETWEEN_STALLS_S)
            cluster.signal(node_id, signal.SIGSTOP)
            try:
                await asyncio.sleep(seconds)
            finally:
                cluster.signal(node_id, signal.SIGCONT)


async def measure(cluster: DevCluster, arguments: argparse.Namespace) -> BenchmarkCounters:
    """Run the load and print the peaks."""
    async with Admin(cluster.bootstrap) as admin:
        await admin.create_topic(TOPIC, PARTITIONS)
    peaks = Peaks(cluster)
    options: ProducerOptions = {"batch_bytes": arguments.batch_bytes}
    phase = BenchmarkPhase(seconds=arguments.seconds)
    plan = BenchmarkPlan(TOPIC, PARTITIONS, RECORD_BYTES, phase, options=options, producers=arguments.producers)
    async with SubprocessProducerPool(cluster.bootstrap, plan) as pool:
        await pool.warm_up()
        beside = [asyncio.create_task(work) for work in (peaks.watch(), stall(cluster, arguments.stall))]
        tally = (await pool.measure()).tally
        for task in beside:
            task.cancel()
        await asyncio.wait(beside)
        for task in beside:
            if not task.cancelled():
                task.result()  # this raises if a node has ended
    print(f"at most: {peaks}")
    return tally


def main() -> None:
    """Entry point."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--producers", type=int, default=20)
    parser.add_argument("--batch-bytes", type=int, default=1 << 20)
    parser.add_argument("--seconds", type=float, default=30)
    parser.add_argument("--stall", type=float, default=2.5, help="0: no node is stopped")
    parser.add_argument("--path", type=Path, default=None, help="directory on the disk to use")
    arguments = parser.parse_args()
    print(interpreter(), flush=True)
    with new_cluster(3, arguments.path) as cluster:
        tally = asyncio.run(measure(cluster, arguments))
    print(f"{tally.done} records acknowledged, {tally.failed} refused, {tally.unknown} unknown")


if __name__ == "__main__":
    main()
