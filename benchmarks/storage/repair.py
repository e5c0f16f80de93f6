"""Measures what damage costs on three real nodes: its repair, and the check that looks for it.

    python -m benchmarks.repair [--gigabytes 5] [--rounds 3] [--seconds 10] [--rate 500] [--path DIR]

One partition is filled, so the disk needs room for three times `--gigabytes`. Then its leader gets a flipped bit, and
loses a segment. A consumer meets each; the program prints the bytes that were copied, and the consumer's longest wait.

After that, small records are written to another topic: by turns without a check, while all nodes check on command, and
while all check in the background without a pause between passes. That is a setting, so the nodes are restarted for it.
"""

import argparse
import asyncio
import os
import re
import signal
import statistics
import sys
import time
from collections.abc import Callable
from contextlib import suppress
from dataclasses import replace
from pathlib import Path

from benchmarks.common.cluster import new_cluster
from benchmarks.common.procfs import PROC
from benchmarks.storage.dropping import GIGABYTE, open_loop
from penstock.cli.bench.machine import interpreter
from penstock.client import Admin, Consumer, PenstockError, Producer, TopicPartition
from penstock.client.local.cluster import DevCluster

LARGE = TopicPartition("large", 0)
PADDING = os.urandom(10_000)
RECORD = re.compile(rb"record (\d{12})")
REPAIRED = re.compile(r"repaired the damage .*? with (\d+) bytes")
PATIENCE_S, POLL_S, WARM_S = 120.0, 0.1, 2.0
WITHOUT, ON_COMMAND, BACKGROUND = "without a check", "check on command", "check in the background"


def _value(offset: int) -> bytes:
    return b"record %012d" % offset + PADDING


async def _fill(bootstrap: str, records: int) -> None:
    async with Producer(bootstrap, linger_ms=5, batch_bytes=256 * 1024) as producer:
        sent = 0
        while sent < records:
            sent += producer.send_many_nowait(LARGE.topic, [_value(n) for n in range(sent, min(sent + 200, records))])
            await producer.wait_for_room()


async def _settled(admin: Admin) -> None:
    """Wait until all replicas are in sync, and each partition has its preferred leader."""
    async with asyncio.timeout(PATIENCE_S):
        while True:
            with suppress(PenstockError):  # it is not settled yet
                partitions = [one for topic in (await admin.describe_cluster()).topics for one in topic.partitions]
                is_even = all(one.leader == one.replicas[0] and len(one.isr) == len(one.replicas) for one in partitions)
                if is_even and (await admin.health()).healthy:
                    return
                await admin.elect_preferred_leaders()
            await asyncio.sleep(POLL_S)


# ---- repairs


def _flip_a_bit(segment: Path, at: int) -> None:
    with segment.open("r+b") as file:
        os.pwrite(file.fileno(), bytes([os.pread(file.fileno(), 1, at)[0] ^ 1]), at)
        os.fsync(file.fileno())


async def _longest_wait_s(bootstrap: str, first: int, last: int) -> float:
    """Read and compare the records from `first` to `last`. Return the longest time without one."""
    async with asyncio.timeout(PATIENCE_S), Consumer(bootstrap) as consumer:
        await consumer.assign({LARGE: first})
        longest_s, since_s = 0.0, time.perf_counter()
        while first <= last:
            if records := await consumer.poll():
                longest_s = max(longest_s, time.perf_counter() - since_s)
                if any(record.value != _value(offset) for offset, record in enumerate(records, first)):
                    raise RuntimeError(f"the records from offset {first} on are not those that were written")
                first, since_s = first + len(records), time.perf_counter()
    return longest_s


async def _repair(cluster: DevCluster, leader: int, segment: Path, harm: Callable[[Path, int], None]) -> str:
    """Damage a segment of the leader, read its records twice, and return the statistics."""
    content = await asyncio.to_thread(segment.read_bytes)
    positions = {int(found[1]): found.start() for found in RECORD.finditer(content)}  # in the file, by offset
    log = cluster.log_path(leader)
    known = len(REPAIRED.findall(log.read_text()))
    harm(segment, positions[statistics.median_low(positions)])
    waited_s = await _longest_wait_s(cluster.bootstrap, min(positions), max(positions))
    async with asyncio.timeout(PATIENCE_S):
        while not REPAIRED.findall(log.read_text())[known:]:  # noqa: ASYNC110  it is another process's log
            await asyncio.sleep(POLL_S)
    usual_s = await _longest_wait_s(cluster.bootstrap, min(positions), max(positions))
    copied = sum(map(int, REPAIRED.findall(log.read_text())[known:]))
    size = f"a segment with {len(positions) * len(PADDING) / 1e6:.0f} MB: {copied / 1e6:.2f} MB copied"
    return f"{size}; the reader waited at most {waited_s:.2f} s, and {usual_s:.2f} s when it read them again"


async def repairs(arguments: argparse.Namespace, cluster: DevCluster) -> None:
    """Fill the partition, and damage two of its largest segments."""
    async with Admin(cluster.bootstrap) as admin:
        await admin.create_topic(LARGE.topic, 1, len(cluster.node_ids))
        await admin.create_topic("beside", 1, len(cluster.node_ids))
        await _fill(cluster.bootstrap, int(arguments.gigabytes * GIGABYTE) // len(PADDING))
    await asyncio.to_thread(_restart, cluster, 0)  # so no node has records in memory, and no check finds the damage
    async with Admin(cluster.bootstrap) as admin:
        await _settled(admin)
        leader = (await admin.describe_topic(LARGE.topic)).partitions[0].replicas[0]
    closed = sorted((cluster.data_dir(leader) / "store" / "segments").glob("*.mdb"))[:-1]
    *_, flipped, missing = sorted(closed, key=lambda path: path.stat().st_size)
    print("a flipped bit in", await _repair(cluster, leader, flipped, _flip_a_bit), flush=True)
    print("the loss of", await _repair(cluster, leader, missing, lambda path, _: path.unlink()), flush=True)


# ---- checks


def _read_bytes(cluster: DevCluster) -> int:
    """Return what the nodes have read from the disk."""
    processes = filter(None, map(cluster.process, cluster.node_ids))
    return sum(int((PROC / str(one.pid) / "io").read_text().split("read_bytes:")[1].split()[0]) for one in processes)


async def _keep_checking(admin: Admin, node_id: int) -> None:
    while True:
        await admin.check_store(node_id)


async def _phase(arguments: argparse.Namespace, cluster: DevCluster, name: str) -> float:
    """Write small records, and return their p99 in milliseconds."""
    async with Admin(cluster.bootstrap) as admin, asyncio.TaskGroup() as group:
        await _settled(admin)
        checks = [group.create_task(_keep_checking(admin, node)) for node in cluster.node_ids if name == ON_COMMAND]
        await open_loop(cluster.bootstrap, arguments.rate, WARM_S, None)
        before = _read_bytes(cluster)
        histogram, _ = await open_loop(cluster.bootstrap, arguments.rate, arguments.seconds, None)
        rate = (_read_bytes(cluster) - before) / len(cluster.node_ids) / arguments.seconds / 1e6
        for check in checks:
            check.cancel()
    p50, p99 = histogram.percentile(50), histogram.percentile(99)
    print(f"{name:24} p50 {p50:6.2f} ms  p99 {p99:6.2f} ms  each node reads {rate:.0f} MB/s", flush=True)
    return p99


def _restart(cluster: DevCluster, interval_ms: int) -> None:
    cluster.stop()
    cluster.save_plan(replace(cluster.plan, limits={"store_check_interval_ms": interval_ms}))
    cluster.start()
    cluster.wait_serving()


async def checks(arguments: argparse.Namespace, cluster: DevCluster) -> None:
    """Measure the three phases in each round. Ratios are taken within a round."""
    p99: dict[str, list[float]] = {WITHOUT: [], ON_COMMAND: [], BACKGROUND: []}
    for number in range(arguments.rounds):
        for interval_ms, names in ((0, [WITHOUT, ON_COMMAND][:: -1 if number % 2 else 1]), (1_000, [BACKGROUND])):
            await asyncio.to_thread(_restart, cluster, interval_ms)
            for name in names:
                p99[name].append(await _phase(arguments, cluster, name))
    for name in (ON_COMMAND, BACKGROUND):
        ratios = sorted(one / other for one, other in zip(p99[name], p99[WITHOUT], strict=True))
        print(f"{name}: p99 over that without, {statistics.median(ratios):.2f} ({ratios[0]:.2f} to {ratios[-1]:.2f})")


def main() -> None:
    """Entry point."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--gigabytes", type=float, default=5, help="size of the partition, at least 0.3")
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--seconds", type=float, default=10, help="duration of each phase")
    parser.add_argument("--rate", type=int, default=500, help="small records per second")
    parser.add_argument("--path", type=Path, default=None, help="directory on the disk to measure")
    arguments = parser.parse_args()
    if arguments.gigabytes < 0.3 or min(arguments.rounds, arguments.seconds, arguments.rate) <= 0:
        parser.error("--gigabytes must be at least 0.3, and the other numbers above 0")
    print(interpreter(), flush=True)
    signal.signal(signal.SIGTERM, lambda *_: sys.exit("terminated"))
    with new_cluster(3, arguments.path) as cluster, asyncio.Runner() as runner:
        runner.run(repairs(arguments, cluster))
        runner.run(checks(arguments, cluster))


if __name__ == "__main__":
    main()
