"""Measures what it costs to delete old data on a real cluster: retention and compaction while records are written.

    python -m benchmarks.dropping retention [--gigabytes 20] [--keep-gigabytes 1] [--partitions 4] [--nodes 1]
    python -m benchmarks.dropping compaction [--records 10000000] [--keys 1000000] [--nodes 1] [--rate 500]

`retention` prints the throughput of each quarter of the run, and the largest size of the store's files divided by the
live data. `compaction` prints how long a compaction takes, the memory of the node and the compacting process together
(without the pages of mapped files), and the latency of small batches that are written to another topic at a steady
rate, without and during the compaction. The data is kept below --folder, a disk, and removed at the end.
"""

import argparse
import asyncio
import os
import shutil
import tempfile
import time
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from itertools import pairwise
from pathlib import Path

from benchmarks.common.procfs import PROC, usage
from benchmarks.storage.aging_nodes import disk_bytes
from penstock.cli.bench.histogram import LatencyHistogram
from penstock.cli.bench.machine import interpreter
from penstock.client import Admin, BufferFullError, Producer
from penstock.client.local.cluster import DevCluster
from penstock.client.local.plan import make_plan
from penstock.client.local.ports import free_ports

GIGABYTE = 1_000_000_000
RECORD_BYTES = 1_000
KEY_BYTES = 16
VALUE_BYTES = 100
TURN_RECORDS = 1_000
SAMPLE_S = 0.25
MEBIBYTE = 1 << 20
COMPACTOR = "penstock.storage.compactor"


@dataclass(slots=True)
class Samples:
    """Samples the size of the stores' files and the memory of the nodes."""

    cluster: DevCluster
    disk_bytes: list[int] = field(default_factory=list)
    own_bytes: list[int] = field(default_factory=list)
    compacting: bool = False

    async def take(self) -> None:
        """Take samples until cancelled."""
        while True:
            self.take_one()
            await asyncio.sleep(SAMPLE_S)

    def take_one(self) -> None:
        """Take one sample. It has the largest value of any node."""
        nodes = self.cluster.node_ids
        self.disk_bytes.append(max(disk_bytes(self.cluster.data_dir(node) / "store") for node in nodes))
        children = {_pid(self.cluster, node): compactors(_pid(self.cluster, node)) for node in nodes}
        self.compacting = any(children.values())
        self.own_bytes.append(max(own_bytes([node, *found]) for node, found in children.items()))


def _pid(cluster: DevCluster, node_id: int) -> int:
    process = cluster.process(node_id)
    if process is None:
        raise RuntimeError(f"node {node_id} has ended:\n{cluster.log_tail(node_id)}")
    return process.pid


def compactors(parent: int) -> list[int]:
    """Return the processes that compact for a node.

    It asks only for the node's children. A scan of all processes would take milliseconds from the measuring loop.
    """
    found = []
    for thread in (PROC / str(parent) / "task").iterdir():
        with suppress(FileNotFoundError, ProcessLookupError):  # the thread or a child has just ended
            children = (thread / "children").read_text().split()
            found += [int(pid) for pid in children if COMPACTOR.encode() in (PROC / pid / "cmdline").read_bytes()]
    return found


def own_bytes(pids: Sequence[int]) -> int:
    """Memory of processes, without mapped files."""
    total = 0
    for pid in pids:
        try:
            total += usage(pid).rss_anon
        except ProcessLookupError:
            continue
    return total


# ---- retention


async def retention(arguments: argparse.Namespace, cluster: DevCluster) -> None:
    """Write much more than the retention keeps."""
    keep = int(arguments.keep_gigabytes * GIGABYTE) // arguments.partitions
    total = int(arguments.gigabytes * GIGABYTE)
    samples = Samples(cluster)
    async with Admin(cluster.bootstrap) as admin:
        await admin.create_topic("churn", arguments.partitions, arguments.nodes, {"retention_bytes": keep})
        values = [os.urandom(RECORD_BYTES) for _ in range(TURN_RECORDS)]
        marks = [(0, time.perf_counter())]
        async with Producer(cluster.bootstrap, linger_ms=5, batch_bytes=arguments.batch_kib * 1024) as producer:
            written, sampled_s = 0, 0.0
            while written < total:
                taken = producer.send_many_nowait("churn", values)
                written += taken * RECORD_BYTES
                await producer.wait_for_room()
                if written >= total * len(marks) / 4:
                    await producer.flush()
                    marks.append((written, time.perf_counter()))
                if written >= total or time.monotonic() - sampled_s >= SAMPLE_S:
                    samples.take_one()
                    sampled_s = time.monotonic()
        rates = [(b[0] - a[0]) / (b[1] - a[1]) / 1e6 for a, b in pairwise(marks)]
        settled = samples.disk_bytes[len(samples.disk_bytes) // 4 :]
    live = keep * arguments.partitions
    print("MB/s of each quarter:", "  ".join(f"{rate:.0f}" for rate in rates))
    print(f"last over first quarter: {rates[-1] / rates[0]:.2f}")
    print(f"files at most {max(settled) / 1e9:.2f} GB for {live / 1e9:.2f} GB kept: {max(settled) / live:.2f}")
    print(f"own memory of a node at most {max(samples.own_bytes) // MEBIBYTE} MiB")


# ---- compaction


async def compaction(arguments: argparse.Namespace, cluster: DevCluster) -> None:
    """Compact a large topic while records are written to another one."""
    samples = Samples(cluster)
    async with Admin(cluster.bootstrap) as admin:
        await admin.create_topic("table", 1, arguments.nodes)
        await admin.create_topic("beside", 1, arguments.nodes)
        await _fill(cluster.bootstrap, arguments.records, arguments.keys)
        before, _ = await open_loop(cluster.bootstrap, arguments.rate, arguments.seconds, None)
        began = time.perf_counter()
        await admin.alter_topic("table", {"cleanup_policy": "compact"})
        watcher = asyncio.create_task(samples.take())
        during, took = await open_loop(cluster.bootstrap, arguments.rate, 3600, samples)
        watcher.cancel()
        after, _ = await open_loop(cluster.bootstrap, arguments.rate, arguments.seconds, None)
    print(f"compaction took {took - began:.1f} s; own memory at most {max(samples.own_bytes) // MEBIBYTE} MiB")
    for name, histogram in (("before", before), ("during", during), ("after", after)):
        print(f"{name:7} p50 {histogram.percentile(50):.2f} ms  p99 {histogram.percentile(99):.2f} ms")
    for node in cluster.node_ids:
        for line in cluster.log_path(node).read_text().splitlines():
            if "compacted" in line:
                print(line[:300])


async def _fill(bootstrap: str, records: int, keys: int) -> None:
    """Write the keys in turn, so that each key has many records all over the log."""
    value = os.urandom(VALUE_BYTES)
    async with Producer(bootstrap, linger_ms=20, batch_bytes=256 * 1024) as producer:
        for number in range(records):
            try:
                producer.send_nowait("table", value, key=b"%016d" % (number * 7919 % keys))
            except BufferFullError:
                await producer.wait_for_room()
                producer.send_nowait("table", value, key=b"%016d" % (number * 7919 % keys))
            if number % TURN_RECORDS == 0:
                await producer.wait_for_room()


async def open_loop(
    bootstrap: str, rate: int, seconds: float, samples: Samples | None
) -> tuple[LatencyHistogram, float]:
    """Measure single records at a steady rate. With `samples`: until a compaction has begun and ended."""
    histogram = LatencyHistogram()
    loop = asyncio.get_running_loop()
    waiting: set[asyncio.Task[None]] = set()
    seen, ended = False, 0.0

    async def one(due: float) -> None:
        await (await producer.send("beside", b"x" * VALUE_BYTES))
        histogram.record(int((time.perf_counter() - due) * 1e6))

    async with Producer(bootstrap, linger_ms=0) as producer:
        began = time.perf_counter()
        number = 0
        while time.perf_counter() - began < seconds:
            due = began + number / rate
            number += 1
            await asyncio.sleep(max(0.0, due - time.perf_counter()))
            task = loop.create_task(one(due))
            waiting.add(task)
            task.add_done_callback(waiting.discard)
            if samples is not None:
                seen = seen or samples.compacting
                if seen and not samples.compacting:
                    ended = ended or time.perf_counter()
                    if time.perf_counter() - ended > 2:
                        break
                else:
                    ended = 0.0
        await asyncio.gather(*waiting)
    return histogram, ended


def main(arguments: argparse.Namespace) -> None:
    """Run one of the two benchmarks."""
    folder = Path(tempfile.mkdtemp(prefix="penstock-dropping-", dir=arguments.folder))
    limits = {"compaction_interval_ms": 1_000}
    cluster = DevCluster.create(folder, make_plan(free_ports(2 * arguments.nodes), limits=limits))
    try:
        cluster.start()
        cluster.wait_serving()
        asyncio.run({"retention": retention, "compaction": compaction}[arguments.what](arguments, cluster))
    finally:
        cluster.stop()
        shutil.rmtree(folder, ignore_errors=True)


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("what", choices=("retention", "compaction"))
    parser.add_argument("--folder", default=tempfile.gettempdir())
    parser.add_argument("--nodes", type=int, default=1)
    parser.add_argument("--gigabytes", type=float, default=20)
    parser.add_argument("--keep-gigabytes", type=float, default=1)
    parser.add_argument("--partitions", type=int, default=4)
    parser.add_argument("--batch-kib", type=int, default=1024)
    parser.add_argument("--records", type=int, default=10_000_000)
    parser.add_argument("--keys", type=int, default=1_000_000)
    parser.add_argument("--rate", type=int, default=500)
    parser.add_argument("--seconds", type=float, default=20)
    asked = parser.parse_args()
    print(interpreter(), flush=True)
    main(asked)
