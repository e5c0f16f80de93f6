"""Measures tiered storage on one real node: a topic of ten times its store, and what reading old records costs.

    python -m benchmarks.tiers LOCATION [--store-megabytes 1000] [--rounds 3]

LOCATION is an empty folder or prefix of a bucket. `backup create` saves to it every second while a producer writes.
Then the node is restarted, and a consumer alternately reads from the tier and from a topic that is only on the disk.
"""

import argparse
import asyncio
import os
import statistics
import subprocess
import sys
import tempfile
import time
from pathlib import Path

from benchmarks.common.procfs import usage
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


def main() -> None:
    """Run the benchmark, and print its figures."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("location")
    parser.add_argument("--store-megabytes", type=int, default=1_000)
    parser.add_argument("--rounds", type=int, default=3)
    options = parser.parse_args()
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
