"""Measures how long writes wait after `kill -9` of a node that leads partitions, and says what took the time.

    python -m benchmarks.failover [--tries 10] [--partitions 12] [--rate 600] [--record-bytes 1024] [--path DIR]

A producer writes to all partitions of a topic at a steady rate, on three nodes that lead a third of them each. By turns
a plain node and the controller is killed. A try takes until a record that was sent after the kill is acknowledged in
each partition that the killed node led. Then the node comes back, is in sync, and leads its partitions again.
The program prints the percentiles, and the cause of each try above 0.3 s, which it finds in the nodes' logs.
"""

import argparse
import asyncio
import math
import signal
import sys
import time
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from dataclasses import dataclass, field
from pathlib import Path

from benchmarks.availability.failover_phases import SLOW_S, Try, moments_in, usual_phases
from benchmarks.common.cluster import new_cluster
from benchmarks.pace import SHORTEST_SLEEP_S
from penstock.cli.bench.histogram import LatencyHistogram
from penstock.cli.bench.machine import interpreter
from penstock.client import Admin, ClusterDescription, Delivery, PenstockError, Producer
from penstock.client.local.cluster import DevCluster
from penstock.client.network.catalog import NO_LEADER, LeaderAndEpoch
from penstock.client.network.metadata import MetadataUpdater

TOPIC = "orders"
PATIENCE_S = 60.0
"""The timeout of each wait. A cluster that needs longer is broken."""
POLL_S = 0.05
QUIET_S = 0.5
"""The load runs without any fault for this long before each kill."""


@dataclass(slots=True)
class Load:
    """A steady load, and what became of it."""

    producer: Producer
    partitions: int
    rate: float
    value: bytes
    killed_s: float = 0.0
    written: dict[int, float] = field(default_factory=dict)
    """When a record that was sent after the kill was acknowledged first, by partition."""
    known: dict[int, float] = field(default_factory=dict)
    """When the producer knew another leader first, by partition."""
    former: tuple[LeaderAndEpoch, ...] = ()
    """The leaders before the kill."""
    news: asyncio.Event = field(default_factory=asyncio.Event)
    calm: LatencyHistogram = field(default_factory=LatencyHistogram)
    disturbed: LatencyHistogram = field(default_factory=LatencyHistogram)
    """`calm` has the latencies of the QUIET_S before each kill, and `disturbed` those until QUIET_S after failover."""
    histogram: LatencyHistogram | None = None
    """The histogram for the records that are sent now. It is None while the killed node restarts."""
    failures: list[BaseException] = field(default_factory=list)

    async def run(self) -> None:
        """Write to the partitions by turns, until cancelled."""
        sent, began_s = 0, time.perf_counter()
        while True:
            due = int((time.perf_counter() - began_s) * self.rate)
            for number in range(sent, due):
                self.send(number % self.partitions)
            sent = due
            await asyncio.sleep(max(SHORTEST_SLEEP_S, 1 / self.rate))

    def send(self, partition: int) -> None:
        """Write one record, without waiting for it."""
        sent_s, killed_s, histogram = time.time(), self.killed_s, self.histogram

        def settled(_: Delivery | None, error: BaseException | None) -> None:
            now_s = time.time()
            if error is not None:
                self.failures.append(error)
                return
            if histogram is not None:
                histogram.record(int((now_s - sent_s) * 1e6))
            if killed_s and killed_s == self.killed_s and partition not in self.written:
                self.written[partition] = now_s
                self.news.set()

        self.producer.send_nowait(TOPIC, self.value, partition=partition, on_delivery=settled)

    @property
    def metadata(self) -> MetadataUpdater:
        """What the producer knows about the cluster."""
        return self.producer._session.metadata  # noqa: SLF001  nobody else knows when it learned of a leader

    def kill(self, end: Callable[[], object]) -> None:
        """Kill a node, and look for the first acknowledgements and leaders after that."""
        self.written, self.known = {}, {}
        self.former = self._leaders()
        self.killed_s, self.histogram = time.time(), self.disturbed
        end()

    def learned(self, _: object) -> None:
        """Note the time for each partition that has a new leader in the producer's metadata."""
        for partition, (former, leadership) in enumerate(zip(self.former, self._leaders(), strict=False)):
            if leadership.leader_epoch > former.leader_epoch and leadership.leader != NO_LEADER:
                self.known.setdefault(partition, time.time())

    def _leaders(self) -> tuple[LeaderAndEpoch, ...]:
        return self.metadata.catalog.topics[TOPIC].partitions

    async def written_to(self, partitions: set[int]) -> None:
        """Return when each of these partitions has acknowledged a record that was sent after the kill."""
        async with asyncio.timeout(PATIENCE_S):
            while not partitions <= self.written.keys():
                self.news.clear()
                await self.news.wait()


class Trial:
    """The benchmark on one cluster."""

    def __init__(self, cluster: DevCluster, admin: Admin, load: Load) -> None:
        self._cluster = cluster
        self._admin = admin
        self._load = load

    async def once(self, *, controller: bool) -> Try:
        """Kill one node, measure, and bring it back."""
        described = await self._settled()
        self._load.histogram = self._load.calm
        await asyncio.sleep(QUIET_S)
        node_id = next(n for n in self._cluster.node_ids if (n == described.controller) is controller)
        led = {p.partition for t in described.topics if t.name == TOPIC for p in t.partitions if p.leader == node_id}
        read = {n: self._cluster.log_path(n).stat().st_size for n in self._cluster.node_ids if n != node_id}
        self._load.kill(lambda: self._cluster.signal(node_id, signal.SIGKILL))
        for partition in led:  # at a low rate, its next turn may come later than its new leader
            self._load.send(partition)
        await self._load.written_to(led)
        slowest = max(led, key=self._load.written.__getitem__)
        lines = [line for n, start in read.items() for line in self._log_from(n, start)]
        killed_s = self._load.killed_s
        moments = moments_in(lines, node_id, killed_s) | {"written": self._load.written[slowest]}
        if slowest in self._load.known:
            moments["known"] = self._load.known[slowest]
        await asyncio.sleep(QUIET_S)
        self._load.killed_s, self._load.histogram = 0.0, None
        await asyncio.to_thread(self._restart, node_id)
        return Try(node_id, controller, killed_s, moments)

    def _log_from(self, node_id: int, start: int) -> list[str]:
        with self._cluster.log_path(node_id).open("rb") as file:
            file.seek(start)
            return file.read().decode(errors="replace").splitlines()

    def _restart(self, node_id: int) -> None:
        self._cluster.kill(node_id)
        self._cluster.start([node_id])
        self._cluster.wait_serving([node_id])

    async def _settled(self) -> ClusterDescription:
        """Describe the cluster once all replicas are in sync, and each partition has its preferred leader."""
        async with asyncio.timeout(PATIENCE_S):
            while True:
                try:
                    described = await self._admin.describe_cluster()
                    partitions = [partition for topic in described.topics for partition in topic.partitions]
                    if described.controller is not None and all(len(p.isr) == len(p.replicas) for p in partitions):
                        if all(partition.leader == partition.replicas[0] for partition in partitions):
                            return described
                        await self._admin.elect_preferred_leaders()
                except PenstockError:
                    pass  # it is not settled yet
                await asyncio.sleep(POLL_S)


@asynccontextmanager
async def steady_load(servers: str, partitions: int, rate: float, record_bytes: int) -> AsyncIterator[Load]:
    """Write `rate` records a second to TOPIC, until the block ends."""
    async with Producer(servers, linger_ms=1) as producer:
        load = Load(producer, partitions, rate, b"x" * record_bytes)
        await producer.send_and_wait(TOPIC, load.value)
        load.metadata.listeners.append(load.learned)
        writing = asyncio.create_task(load.run())
        try:
            yield load
        finally:
            writing.cancel()
            await asyncio.gather(writing, return_exceptions=True)


async def measure(arguments: argparse.Namespace, cluster: DevCluster) -> tuple[list[Try], Load]:
    """Make all tries."""
    tries = []
    async with Admin(cluster.bootstrap) as admin:
        await admin.create_topic(TOPIC, arguments.partitions, len(cluster.node_ids))
        async with steady_load(cluster.bootstrap, arguments.partitions, arguments.rate, arguments.record_bytes) as load:
            trial = Trial(cluster, admin, load)
            for number in range(arguments.tries):
                tries.append(await trial.once(controller=number % 2 == 1))
                print(tries[-1].told(), flush=True)
    return tries, load


def report(tries: list[Try], load: Load) -> None:
    """Print the statistics."""
    for name, some in (
        ("all", tries),
        ("plain node", [one for one in tries if not one.was_controller]),
        ("controller", [one for one in tries if one.was_controller]),
    ):
        ordered = sorted(one.seconds * 1000 for one in some)
        if ordered:
            p50, p99 = (ordered[math.ceil(len(ordered) * share / 100) - 1] for share in (50, 99))
            print(f"{name:10} {len(ordered)} tries: p50 {p50:.0f} ms, p99 {p99:.0f} ms, slowest {ordered[-1]:.0f} ms")
            print(f"{'':10} median of each part: {usual_phases(some)}")
    slow = sorted((one for one in tries if one.seconds > SLOW_S), key=lambda one: -one.seconds)
    print(f"above {SLOW_S * 1000:.0f} ms: {len(slow)}")
    for one in slow:
        print(f"  {one.told()}")
    for name, found in (("before a kill", load.calm), ("after it", load.disturbed)):
        print(f"records sent {name}: p50 {found.percentile(50):.0f} ms, p99 {found.percentile(99):.0f} ms")
    print(f"records that failed: {len(load.failures)}{f', the first: {load.failures[0]}' if load.failures else ''}")


def main() -> None:
    """Entry point."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--tries", type=int, default=10)
    parser.add_argument("--partitions", type=int, default=12)
    parser.add_argument("--rate", type=float, default=600, help="records per second, in all")
    parser.add_argument("--record-bytes", type=int, default=1024)
    parser.add_argument("--path", type=Path, default=None, help="directory on the disk to measure")
    arguments = parser.parse_args()
    print(interpreter(), flush=True)
    signal.signal(signal.SIGTERM, lambda *_: sys.exit("terminated"))
    with new_cluster(3, arguments.path) as cluster:
        report(*asyncio.run(measure(arguments, cluster)))


if __name__ == "__main__":
    main()
