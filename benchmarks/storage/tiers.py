"""Measures tiered storage on one real node: a topic of ten times its store, or years of many slow partitions.

    python -m benchmarks.tiers LOCATION [--store-megabytes 1000] [--rounds 3]
    python -m benchmarks.tiers --aims [--days 365 3650] [--record-bytes 7000 1000 100] [--commands]

LOCATION is an empty folder or prefix of a bucket. `backup create` saves to it every second while a producer writes.
Then the node is restarted, and a consumer alternately reads from the tier and from a topic that is only on the disk.

--aims has a bucket of its own on loopback, which counts requests and bytes. It generates the history that `backup
create --every 5m --keep 3 --keep-days 14` leaves if each partition gets a record between two runs. Then the service
makes the runs of one hour, which include a merge of the packs, with a clock that skips the waits. The first size of
records is measured at each age, and the others at the first age. Last, `consume --offset -1d` reads from a bucket that
answers after 60 ms. --commands adds `backup prune` and `backup restore --attach`, which go through the whole history.
"""

import argparse
import asyncio
import os
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Sequence
from pathlib import Path

from benchmarks.common.procfs import usage
from benchmarks.storage.tier_aims import measure_seek, measure_service
from benchmarks.storage.tier_history import LEAST_DAYS, HistorySize
from penstock.client import Admin, Consumer, Producer, TopicPartition
from penstock.client.local.cluster import DevCluster
from penstock.client.local.plan import make_plan
from penstock.client.local.ports import free_ports

RECORD_BYTES, MEGABYTE = 1_000, 10**6
VALUES = [os.urandom(RECORD_BYTES) for _ in range(1_000)]


async def _fill(cluster: DevCluster, topic: str, megabytes: int) -> None:
    """Write megabyte after megabyte. The producer waits by itself while the store is full."""
    async with Producer(cluster.bootstrap, linger_ms=5, batch_bytes=256 * 1024, compression="none") as producer:
        for _ in range(megabytes):
            sent = 0
            while sent < len(VALUES):
                sent += producer.send_many_nowait(topic, VALUES[sent:])
                await producer.wait_for_room()


async def _read(cluster: DevCluster, topic: str, start: int, records: int) -> float:
    """Read and check records. Return the node's processor time in ms for each megabyte."""
    process, offset = cluster.process(1), start
    pid = 0 if process is None else process.pid
    async with Consumer(cluster.bootstrap) as consumer:
        await consumer.assign([TopicPartition(topic, 0)], start=start)
        before_s = usage(pid).cpu_s
        while offset < start + records:
            for record in await consumer.poll(10_000, timeout=5.0):
                if (record.offset, record.value) != (offset, VALUES[offset % len(VALUES)]):
                    raise SystemExit(f"{topic} has a wrong record at offset {offset}")
                offset += 1
        return 1000 * (usage(pid).cpu_s - before_s) * MEGABYTE / ((offset - start) * RECORD_BYTES)


async def _measure(cluster: DevCluster, options: argparse.Namespace) -> None:
    store, part = options.store_megabytes, options.store_megabytes // 4
    async with Admin(cluster.bootstrap) as admin:
        await admin.create_topic("disk", 1, 1)
        await admin.create_topic("tier", 1, 1, {"remote_storage": True, "local_retention_bytes": MEGABYTE})
    await _fill(cluster, "disk", part)
    command = ["backup", "create", options.location, "--topics", "tier", "--every", "1s", "--keep", "1"]
    began_s = time.monotonic()
    service = await asyncio.create_subprocess_exec(
        sys.executable, "-m", "penstock", *command, "--bootstrap-server", cluster.bootstrap, stdout=subprocess.DEVNULL
    )
    try:
        await _fill(cluster, "tier", 10 * store)
    finally:
        service.terminate()
        await service.wait()
    print(f"a store of {store} MB took {10 * store} MB in {time.monotonic() - began_s:.0f} s")
    cluster.stop()
    cluster.start()
    cluster.wait_serving()
    records = part * len(VALUES)
    costs = [
        (await _read(cluster, "tier", number * records, records), await _read(cluster, "disk", 0, records))
        for number in range(options.rounds)
    ]
    tier, disk = (statistics.median(column) for column in zip(*costs, strict=True))
    print(f"the node's processor time for each MB: {tier:.1f} ms from the tier, {disk:.1f} ms from the disk")


def _measure_aims(options: argparse.Namespace) -> None:
    first, *others = options.record_bytes
    for days in options.days:
        measure_service(HistorySize(options.partitions, days, first), with_commands=options.commands)
    for record_bytes in others:
        measure_service(HistorySize(options.partitions, options.days[0], record_bytes), with_commands=False)
    if options.seek_partitions:
        measure_seek(options.seek_partitions)


def main(arguments: Sequence[str] | None = None) -> None:
    """Run the benchmark, and print its statistics."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    what = parser.add_mutually_exclusive_group(required=True)
    what.add_argument("location", nargs="?")
    what.add_argument("--aims", action="store_true")
    parser.add_argument("--store-megabytes", type=int, default=1_000)
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--partitions", type=int, default=1_000)
    parser.add_argument("--days", type=int, nargs="+", default=[365, 3_650])
    parser.add_argument("--record-bytes", type=int, nargs="+", default=[7_000, 1_000, 100])
    parser.add_argument("--seek-partitions", type=int, default=128, help="0 leaves the consumer out")
    parser.add_argument("--commands", action="store_true")
    options = parser.parse_args(arguments)
    if min(options.days) < LEAST_DAYS:
        parser.error(f"a history has at least {LEAST_DAYS} days")
    if options.aims:
        _measure_aims(options)
        return
    limits = {"store_bytes": options.store_megabytes * MEGABYTE}
    plan = make_plan(free_ports(2), limits=limits, tier_location=options.location)
    with tempfile.TemporaryDirectory() as folder:
        cluster = DevCluster.create(Path(folder), plan)
        try:
            cluster.start()
            cluster.wait_serving()
            asyncio.run(_measure(cluster, options))
        finally:
            cluster.stop()


if __name__ == "__main__":
    main()
