"""Measures records with request ids: their rate from one process, and what a node keeps for each id.

    python -m benchmarks.request_ids [--records 100000] [--path DIR]

Three nodes, six partitions, and records of 100 bytes, sent a thousand at a time as the outbox of the manual does.
"""

import argparse
import asyncio
import time
from pathlib import Path

import lmdb

from benchmarks.common.cluster import new_cluster
from benchmarks.common.procfs import usage
from penstock.cli.bench.machine import interpreter
from penstock.client import Admin, Producer
from penstock.client.local.cluster import DevCluster
from penstock.storage.disk_space import OVERHEAD
from penstock.storage.layout import DATABASES

AT_ONCE, VALUE = 1_000, bytes(100)


def nodes_cpu_s(cluster: DevCluster) -> float:
    """Return the processor time of all nodes so far."""
    return sum(usage(process.pid).cpu_s for process in map(cluster.process, cluster.node_ids) if process is not None)


def id_bytes(cluster: DevCluster) -> float:
    """Return how much of a stopped node's capacity each id in its state store takes. The latest are in its journal."""
    with lmdb.open(str(cluster.data_dir(1) / "store"), readonly=True, lock=False, max_dbs=len(DATABASES)) as store:
        databases = [store.open_db(name, create=False) for name in (b"producers", b"known", b"expiry")]
        with store.begin() as txn:
            stats = [txn.stat(database) for database in databases]
    size_bytes = sum(one["psize"] * (one["branch_pages"] + one["leaf_pages"]) for one in stats)
    return float(OVERHEAD * size_bytes / max(1, stats[0]["entries"]))


async def send(cluster: DevCluster, records: int, what: str) -> None:
    """Send the records with the ids from 0 on, and print the statistics."""
    async with Producer(cluster.bootstrap) as producer:
        began_s, own_s, cpu_s = time.perf_counter(), time.process_time(), nodes_cpu_s(cluster)
        for first in range(0, records, AT_ONCE):
            ids = [f"outbox-{number}" for number in range(first, min(records, first + AT_ONCE))]
            await asyncio.gather(
                *[await producer.send("events", VALUE, key=one.encode(), request_id=one) for one in ids]
            )
        rate = records / (time.perf_counter() - began_s)
    own_us, nodes_us = (1e6 * spent / records for spent in (time.process_time() - own_s, nodes_cpu_s(cluster) - cpu_s))
    print(f"{what}: {rate:,.0f} a second; each takes {own_us:.0f} µs in the client, {nodes_us:.0f} µs in all nodes")


async def create(cluster: DevCluster) -> None:
    """Create the topic."""
    async with Admin(cluster.bootstrap) as admin:
        await admin.create_topic("events", 6)


def main() -> None:
    """Entry point."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--records", type=int, default=100_000)
    parser.add_argument("--path", type=Path, default=None, help="directory on the disk to use")
    arguments = parser.parse_args()
    print(interpreter(), flush=True)
    with new_cluster(3, arguments.path) as cluster:
        asyncio.run(create(cluster))
        asyncio.run(send(cluster, arguments.records, "new ids"))
        print(f"a node has {usage(cluster.process(1).pid).rss_anon >> 20} MiB of memory")  # type: ignore[union-attr]  # it runs
        asyncio.run(send(cluster, arguments.records // 10, "repeats"))
        cluster.stop()
        print(f"each replica keeps {id_bytes(cluster):.0f} bytes for an id")


if __name__ == "__main__":
    main()
