"""Measures what grows with the number of nodes: CPU at rest, CPU for a record, and the time of a failover.

    python -m benchmarks.cluster_size [--nodes 3 12 24] [--seconds 5] [--kills 3] [--baseline DIR] [--path DIR]

Each row is a new cluster on this machine, with one topic of 48 partitions and three replicas. So the leaders are spread
evenly, 16 on each of 3 nodes and 2 on each of 24. The columns:

- At rest: the CPU of all nodes, and of one on average, in percent of a core.
- A record: the CPU of all nodes beyond that at rest, and their commits, for one of 240 records a second. A record has
  1 KiB and is a batch of its own. The records go to the partitions by turns: `spaced` at equal intervals, and
  `together` 48 at once, so that those of one node can share commits and messages.
- Failover: the median time from `kill -9` of a leader until all its partitions acknowledge records again, for a plain
  node and for the controller. `python -m benchmarks.failover` says more about it.

With `--baseline`, each row is followed by one for the nodes of another checkout.
"""

import argparse
import asyncio
import re
import signal
import sys
import tempfile
import time
import urllib.request
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from statistics import median
from typing import NamedTuple

from benchmarks.availability.failover import TOPIC, Trial, steady_load
from benchmarks.common.checkout import Checkout, CheckoutError
from benchmarks.common.procfs import usage
from penstock.cli.bench.machine import interpreter
from penstock.client import Admin, Producer
from penstock.client.local.cluster import PENSTOCKD, DevCluster
from penstock.client.local.plan import HOST, make_plan
from penstock.client.local.ports import free_ports, ports_from
from penstock.node.listeners.metrics.exporter import FRESH_S

PARTITIONS = 48
REPLICAS = 3
RATE = 240
"""Records a second. It is low enough for 24 nodes on two cores."""
RECORD_BYTES = 1024
SETTLE_S = 2.0
"""The nodes get this time to finish their start, before they are measured at rest."""
HEADER = (
    "| nodes | at rest, all | at rest, each | a record, spaced | a record, together | failover | of the controller |\n"
    "| ---: | ---: | ---: | ---: | ---: | ---: | ---: |"
)
_COMMITS = re.compile(r"^penstock_store_commit_duration_seconds_count\S* (\S+)$", re.MULTILINE)


class Work(NamedTuple):
    """What all nodes have done in some time."""

    seconds: float
    cpu_s: float
    commits: float
    records: int

    @property
    def cores(self) -> float:
        """The share of a core that they have used."""
        return self.cpu_s / self.seconds

    def for_a_record(self, rest: Work) -> str:
        """Describe the cost of one record, without what the nodes do at rest."""
        cpu_ms = 1000 * (self.cpu_s - rest.cores * self.seconds) / self.records
        commits = (self.commits - rest.commits / rest.seconds * self.seconds) / self.records
        return f"{cpu_ms:.2f} ms, {commits:.1f} commits"


class Row(NamedTuple):
    """The statistics of one cluster."""

    nodes: int
    rest: Work
    spaced: Work
    together: Work
    failovers_s: Sequence[float]
    controller_failovers_s: Sequence[float]

    def line(self, note: str = "") -> str:
        """Return a line of the table. `note` follows the number of nodes."""
        cells = [
            f"{self.nodes}{note}",
            f"{100 * self.rest.cores:.1f} %",
            f"{100 * self.rest.cores / self.nodes:.2f} %",
            self.spaced.for_a_record(self.rest),
            self.together.for_a_record(self.rest),
            *(f"{1000 * median(s):.0f} ms" if s else "" for s in (self.failovers_s, self.controller_failovers_s)),
        ]
        return f"| {' | '.join(cells)} |"


@contextmanager
def running(nodes: int, program: Sequence[str], path: Path | None, base_port: int | None) -> Iterator[DevCluster]:
    """Run a new cluster with metrics. At the end its nodes are killed, since a stop would move all leaders around."""
    with tempfile.TemporaryDirectory(prefix="penstock-bench-", dir=path) as folder:
        ports = free_ports(3 * nodes) if base_port is None else ports_from(base_port, 3 * nodes)
        plan = make_plan(ports[: 2 * nodes]).with_metrics(ports[2 * nodes :])
        cluster = DevCluster.create(Path(folder), plan, program)
        try:
            cluster.start()
            cluster.wait_serving()
            yield cluster
        finally:
            for node_id in cluster.node_ids:
                cluster.signal(node_id, signal.SIGKILL)
            cluster.stop()


def _cpu_s(cluster: DevCluster) -> float:
    return sum(usage(process.pid).cpu_s for process in map(cluster.process, cluster.node_ids) if process)


def _commits(cluster: DevCluster) -> float:
    opener, commits = urllib.request.build_opener(urllib.request.ProxyHandler({})), 0.0
    for node in cluster.plan.nodes:
        with opener.open(f"http://{HOST}:{node.metrics_port}/metrics") as answer:
            commits += sum(map(float, _COMMITS.findall(answer.read().decode())))
    return commits


async def _write(producer: Producer, records: int, at_once: int) -> None:
    """Write to the partitions by turns at RATE, and wait for all acknowledgements."""
    began_s, value, deliveries = time.perf_counter(), b"x" * RECORD_BYTES, []
    for number in range(records):
        if number % at_once == 0:
            await asyncio.sleep(began_s + number / RATE - time.perf_counter())
        deliveries.append(await producer.send(TOPIC, value, partition=number % PARTITIONS))
    await asyncio.gather(*deliveries)


async def work(cluster: DevCluster, producer: Producer, seconds: float, at_once: int) -> Work:
    """Measure the nodes while records are written in groups of `at_once`, or with 0 at rest."""
    records = round(seconds * RATE) if at_once else 0
    commits = await asyncio.to_thread(_commits, cluster)
    began_s, cpu_s = time.perf_counter(), _cpu_s(cluster)
    await asyncio.gather(asyncio.sleep(seconds), _write(producer, records, at_once))
    seconds, cpu_s = time.perf_counter() - began_s, _cpu_s(cluster) - cpu_s
    await asyncio.sleep(FRESH_S - seconds)  # until then, the nodes would repeat their metrics
    return Work(seconds, cpu_s, await asyncio.to_thread(_commits, cluster) - commits, records)


async def measure(cluster: DevCluster, seconds: float, kills: int) -> Row:
    """Measure a new cluster. `kills` is the number of failovers of each kind."""
    async with Admin(cluster.bootstrap) as admin:
        await admin.create_topic(TOPIC, PARTITIONS, REPLICAS)
        async with Producer(cluster.bootstrap, linger_ms=0) as producer:
            await _write(producer, 2 * PARTITIONS, PARTITIONS)  # so that all connections are open
            await asyncio.sleep(SETTLE_S)
            rest, spaced, together = [await work(cluster, producer, seconds, count) for count in (0, 1, PARTITIONS)]
        async with steady_load(cluster.bootstrap, PARTITIONS, RATE, RECORD_BYTES) as load:
            trial = Trial(cluster, admin, load)
            plain = [(await trial.once(controller=False)).seconds for _ in range(kills)]
            controller = [(await trial.once(controller=True)).seconds for _ in range(kills)]
    return Row(len(cluster.node_ids), rest, spaced, together, plain, controller)


def main() -> None:
    """Entry point."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--nodes", type=int, nargs="+", default=[3, 12, 24], help=f"from {REPLICAS} to {PARTITIONS}")
    parser.add_argument("--seconds", type=float, default=5, help="the length of each measurement of CPU")
    parser.add_argument("--kills", type=int, default=3, help="failovers of each kind")
    parser.add_argument("--baseline", type=Path, metavar="DIR", help="another checkout, installed in its own .venv")
    parser.add_argument("--path", type=Path, help="directory on the disk to measure")
    parser.add_argument("--base-port", type=int, help="the nodes' first port; by default they get random ones")
    arguments = parser.parse_args()
    if not all(REPLICAS <= nodes <= PARTITIONS for nodes in arguments.nodes):
        parser.error(f"--nodes must be from {REPLICAS} to {PARTITIONS}")
    if arguments.seconds * RATE < 1:
        parser.error("--seconds is too short for one record")
    programs: dict[str, Sequence[str]] = {"": PENSTOCKD}
    if arguments.baseline is not None:
        try:
            baseline = Checkout.checked(arguments.baseline)
        except CheckoutError as error:
            parser.error(str(error))
        programs[f" of {baseline.commit}"] = baseline.penstockd
    print(interpreter(), HEADER, sep="\n\n", flush=True)
    signal.signal(signal.SIGTERM, lambda *_: sys.exit("terminated"))
    for nodes in arguments.nodes:
        for note, program in programs.items():
            with running(nodes, program, arguments.path, arguments.base_port) as cluster:
                print(asyncio.run(measure(cluster, arguments.seconds, arguments.kills)).line(note), flush=True)


if __name__ == "__main__":
    main()
