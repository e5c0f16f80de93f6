"""Measures what a heavy client does to the others: a quiet producer alone, and beside producers without any limit.

    python -m benchmarks.fairness [--nodes 3] [--heavy 1] [--record-bytes 1024] [--rate 100] [--seconds 8] [--rounds 3]
                                  [--quota BYTES]

Each round measures the quiet producer twice: alone, and while the heavy ones send as fast as they can, from processes
of their own to another topic. The quiet one sends single records at a fixed rate, and its latency counts from when each
was due. With --quota, the heavy ones may write so many bytes per second at each node. The program prints the
percentiles of all rounds, and by what factor the p99 rises.
"""

import argparse
import asyncio
from dataclasses import replace
from pathlib import Path

from benchmarks.common.cluster import new_cluster
from penstock.cli.bench.histogram import LatencyHistogram
from penstock.cli.bench.machine import interpreter
from penstock.cli.bench.producers import LoadGenerator, SubprocessProducerPool
from penstock.cli.bench.workload import BenchmarkPhase, BenchmarkPlan
from penstock.client import Admin
from penstock.client.producer.options import ProducerOptions

QUIET, HEAVY = "quiet", "heavy"
HEAVY_PARTITIONS = 6
HEAD_START_S = 2.0
"""For how long the heavy producers send before the quiet one is measured."""
PERCENTS = (50, 99, 99.9)


class Trial:
    """The benchmark on one cluster."""

    def __init__(self, arguments: argparse.Namespace, servers: str) -> None:
        self._arguments = arguments
        self._servers = servers
        phase = BenchmarkPhase(seconds=arguments.seconds)
        self._quiet = BenchmarkPlan(QUIET, 1, 100, phase, rate=arguments.rate, options={"linger_ms": 0})
        named: ProducerOptions = {"client_id": HEAVY}
        self._heavy = BenchmarkPlan(
            HEAVY, HEAVY_PARTITIONS, arguments.record_bytes, phase, options=named, producers=arguments.heavy
        )
        self.alone, self.beside = LatencyHistogram(), LatencyHistogram()
        self.heavy_bytes_s: list[float] = []

    async def run(self) -> None:
        """Measure all rounds."""
        async with LoadGenerator(self._servers, self._quiet, asyncio.Event()) as sender:
            await sender.run(BenchmarkPhase(seconds=2))
            for _ in range(self._arguments.rounds):
                self.alone.merge((await sender.run(self._quiet.phase)).latency)
                self.beside.merge(await self._beside(sender))

    async def _beside(self, sender: LoadGenerator) -> LatencyHistogram:
        seconds = HEAD_START_S + self._arguments.seconds
        async with SubprocessProducerPool(
            self._servers, replace(self._heavy, phase=BenchmarkPhase(seconds=seconds + 60))
        ) as pool:
            await pool.warm_up()
            load = asyncio.create_task(pool.measure())
            await asyncio.sleep(HEAD_START_S)
            found = (await sender.run(self._quiet.phase)).latency
            pool.stop()
            tally = (await load).tally
            self.heavy_bytes_s.append(tally.bytes / (tally.last_ns - tally.first_ns) * 1e9)
        return found


async def measure(arguments: argparse.Namespace, servers: str) -> Trial:
    """Prepare the topics and run the trial."""
    async with Admin(servers) as admin:
        await admin.create_topic(QUIET, 1)
        await admin.create_topic(HEAVY, HEAVY_PARTITIONS)
        if arguments.quota:
            await admin.set_quota({"producer_byte_rate": arguments.quota}, client_id=HEAVY)
    trial = Trial(arguments, servers)
    await trial.run()
    return trial


def main() -> None:
    """Entry point."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--nodes", type=int, default=3, choices=(1, 3))
    parser.add_argument("--heavy", type=int, default=1, help="number of heavy producers")
    parser.add_argument("--record-bytes", type=int, default=1024, help="size of their records")
    parser.add_argument("--rate", type=float, default=100, help="records per second of the quiet producer")
    parser.add_argument("--seconds", type=float, default=8)
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--quota", type=float, default=0, help="limit of the heavy producers, in bytes per second")
    parser.add_argument("--path", type=Path, default=None, help="directory on the disk to measure")
    arguments = parser.parse_args()
    print(interpreter(), flush=True)
    with new_cluster(arguments.nodes, arguments.path) as cluster:
        trial = asyncio.run(measure(arguments, cluster.bootstrap))
    for name, found in (("alone", trial.alone), ("beside", trial.beside)):
        shown = ", ".join(f"p{percent} {found.percentile(percent):.1f} ms" for percent in PERCENTS)
        print(f"{name:8}{shown}, max {found.max_us / 1000:.1f} ms ({found.count} records)")
    print("heavy   " + ", ".join(f"{rate / 1e6:.0f} MB/s" for rate in trial.heavy_bytes_s))
    print(f"factor of the p99: {trial.beside.percentile(99) / trial.alone.percentile(99):.1f}")


if __name__ == "__main__":
    main()
