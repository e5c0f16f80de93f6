"""Measures what the backup service and a node need for an old tier of many slow partitions (`tiers --aims`)."""

import asyncio
import os
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path
from typing import NamedTuple

from benchmarks.common.cluster import serving
from benchmarks.common.procfs import usage
from benchmarks.storage.tier_bucket import LOCATION, CountingBucket, Traffic, counting_bucket
from benchmarks.storage.tier_history import CONFIG, KEPT, RUN_MS, TOPIC, HistoryOwner, HistorySize, HistoryWriter
from penstock.backup.calls.cluster import BackupAdmin
from penstock.backup.concurrency import for_each
from penstock.backup.formats.backup_format import BackupManifest, OffsetGap, empty_batches
from penstock.backup.formats.tier_format import sequence_of
from penstock.backup.locations.repository import NOTICE
from penstock.backup.plans.pack_plan import MERGED_RUNS
from penstock.backup.plans.restore_plan import mark_of
from penstock.client import Admin, Consumer, Producer, TopicPartition
from penstock.client.local.cluster import PENSTOCKD, DevCluster
from penstock.client.local.plan import make_plan
from penstock.client.local.ports import free_ports
from penstock.v1 import backup_service_pb2 as pb

MIB, MEGABYTE = 2**20, 10**6
NODE, SERVICE = "node", "service"
DOLLARS_A_MILLION = {"PUT": 5.0, "LIST": 5.0, "GET": 0.4, "DELETE": 0.0}
RUNS_A_MONTH = 30 * 24 * 3_600_000 // RUN_MS
CHECK_REQUESTS = 5
"""A node checks one tier every five minutes of its own clock: it reads two bytes, and at most three indexes."""
SEEK_DELAY_S, SEEK_RECORDS, SEEK_RECORD_BYTES = 0.06, 20, 50_000
CALLS_AT_ONCE, TIMEOUT_S, SETTLE_S = 32, 120, 10


class ProcessCost(NamedTuple):
    """What a process has needed for something."""

    seconds: float
    cpu_s: float
    peak_bytes: int
    traffic: Traffic

    def __str__(self) -> str:
        requests, size = self.traffic.requests.total(), self.traffic.sizes.total() / MEGABYTE
        text = f"{self.seconds:.1f} s, {self.cpu_s:.1f} s of CPU, {self.peak_bytes / MIB:.0f} MiB"
        return f"{text}, {requests:,} requests with {size:,.0f} MB"


@dataclass(frozen=True, slots=True)
class CycleStats:
    """The statistics of MERGED_RUNS runs, of which the last one merges."""

    size: HistorySize
    service: ProcessCost
    """Its traffic includes the node's."""
    node_cpu_s: float

    def requests(self, method: str) -> float:
        """Return the requests of one kind in an average run, with the node's check."""
        counted = sum(count for kind, count in self.service.traffic.requests.items() if kind.method == method)
        return counted / MERGED_RUNS + CHECK_REQUESTS * (method == "GET")

    def ratio(self, method: str) -> float:
        """Return the bytes that requests of one kind have moved, for each byte of the records' values."""
        moved = sum(size for kind, size in self.service.traffic.sizes.items() if kind.method == method)
        return moved / (MERGED_RUNS * self.size.partitions * self.size.record_bytes)


# ---- processes


def _environment(bucket: CountingBucket, client: str) -> dict[str, str]:
    """Return the variables for a process. None is left that could lead it to another bucket or cluster."""
    own = {name: value for name, value in os.environ.items() if not name.startswith(("AWS_", "PENSTOCK_"))}
    return own | bucket.environment(client)


@contextmanager
def _new_node(bucket: CountingBucket) -> Iterator[DevCluster]:
    removed = [f"--unset={name}" for name in os.environ if name.startswith("AWS_")]
    program = ["env", *removed, *map("=".join, bucket.environment(NODE).items()), *PENSTOCKD]
    with tempfile.TemporaryDirectory(prefix="penstock-bench-") as folder:
        plan = make_plan(free_ports(2), tier_location=LOCATION)
        with serving(DevCluster.create(Path(folder), plan, program)) as cluster:
            yield cluster


def _pid(cluster: DevCluster) -> int:
    if (process := cluster.process(1)) is None:
        raise SystemExit(f"the node has ended:\n{cluster.log_tail(1)}")
    return process.pid


def _restart(cluster: DevCluster, bucket: CountingBucket) -> ProcessCost:
    """Restart the node. Return the time until it serves, and all else that it needs up to SETTLE_S later."""
    cluster.stop()
    bucket.take_traffic()
    began_s = time.monotonic()
    cluster.start()
    cluster.wait_serving()
    seconds = time.monotonic() - began_s
    time.sleep(SETTLE_S)
    used = usage(_pid(cluster))
    return ProcessCost(seconds, used.cpu_s, used.rss_peak, bucket.take_traffic())


def _command(cluster: DevCluster, bucket: CountingBucket, line: str) -> ProcessCost:
    """Run a command of `penstock`. Its memory is sampled, since `wait4` would count that of this process too."""
    command = [sys.executable, "-m", "penstock", *line.split(), "--bootstrap-server", cluster.bootstrap]
    bucket.take_traffic()
    began_s, cpu_s, peak = time.monotonic(), 0.0, 0
    with subprocess.Popen(command, env=_environment(bucket, SERVICE), stdout=subprocess.DEVNULL) as process:  # noqa: S603  our own command
        while process.returncode is None:
            used = usage(process.pid)
            cpu_s, peak = used.cpu_s, max(peak, used.rss_peak)
            with suppress(subprocess.TimeoutExpired):
                process.wait(0.05)
    if process.returncode:
        raise SystemExit(f"`penstock {line}` has ended with exit code {process.returncode}")
    return ProcessCost(time.monotonic() - began_s, cpu_s, peak, bucket.take_traffic())


# ---- the service


async def _attach_history(cluster: DevCluster, bucket: CountingBucket, size: HistorySize) -> BackupManifest:
    """Generate a history, and give it to the node. A restore would do, but it writes all indexes again."""
    mark, partitions = mark_of("generated", skips_damaged=False, attaches=True), _partitions(TOPIC, size.partitions)
    async with BackupAdmin(cluster.bootstrap, timeout_ms=TIMEOUT_S * 1000) as admin:
        await admin.create_topic(TOPIC, size.partitions, 1, CONFIG | {"restoring": mark})
        topic_id, cluster_uuid = (await admin.describe_topic(TOPIC)).topic_id, (await admin.list_tiers()).cluster_uuid

        async def fill(partition: TopicPartition) -> None:
            await admin.writer(partition, topic_id, mark).write([*empty_batches(OffsetGap(0, size.end_offset))])

        await for_each(partitions, fill, CALLS_AT_ONCE)
        leader_epoch = (await admin.describe_tier(partitions[0], topic_id)).epochs[-1].leader_epoch
        owner = HistoryOwner(await admin.cluster_id(), cluster_uuid, topic_id, leader_epoch)
        manifest = await HistoryWriter(bucket, size, owner, admin.now_ms()).write()
        bucket.put(NOTICE, f"{cluster_uuid}\n".encode())
        catalog, sequence, stored = manifest.catalog, sequence_of(manifest.catalog), bucket.get(manifest.catalog)
        await admin.update_tier_location(
            0, pb.TierLocationState(catalog=catalog, sequence=sequence, created_ms=manifest.created_ms)
        )

        async def attach(partition: TopicPartition) -> None:
            request = pb.AttachTierRequest(topic_id=topic_id, partition=partition.partition, restored_start_offset=0)
            request.index, request.catalog_sequence = catalog, sequence
            request.index_size_bytes = 0 if stored is None else stored.size
            await admin.attach_tier(partition, request)

        await for_each(partitions, attach, CALLS_AT_ONCE)
        await admin.alter_topic(TOPIC, {}, reset=["restoring"])
    return manifest


def _partitions(topic: str, count: int) -> list[TopicPartition]:
    return [TopicPartition(topic, number) for number in range(count)]


async def _produce(cluster: DevCluster, partitions: Sequence[TopicPartition], record_bytes: int) -> None:
    """Give each partition one record."""
    async with Producer(cluster.bootstrap, compression="none") as producer:
        sent = [await producer.send(topic, os.urandom(record_bytes), partition=number) for topic, number in partitions]
        await asyncio.gather(*sent)


def _cycle(cluster: DevCluster, bucket: CountingBucket, size: HistorySize, began_ms: int) -> CycleStats:
    command = [sys.executable, "-m", "benchmarks.storage.tier_service", cluster.bootstrap]
    seconds = node_cpu_s = 0.0
    bucket.take_traffic()
    with subprocess.Popen(  # noqa: S603  our own program
        command, env=_environment(bucket, SERVICE), stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True
    ) as service:
        for run in range(1, MERGED_RUNS + 1):
            asyncio.run(_produce(cluster, _partitions(TOPIC, size.partitions), size.record_bytes))
            seconds, node_cpu_s = seconds - time.monotonic(), node_cpu_s - usage(_pid(cluster)).cpu_s
            print(began_ms + run * RUN_MS, file=service.stdin, flush=True)
            if service.stdout is None or not service.stdout.readline():
                raise SystemExit(f"run {run} of the service has failed")
            seconds, node_cpu_s = seconds + time.monotonic(), node_cpu_s + usage(_pid(cluster)).cpu_s
        used = usage(service.pid)
    return CycleStats(size, ProcessCost(seconds, used.cpu_s, used.rss_peak, bucket.take_traffic()), node_cpu_s)


async def _read_some(cluster: DevCluster, size: HistorySize) -> None:
    """Check that the node reads the oldest record, and what the last run has unpacked and merged."""
    offsets = 0, size.end_offset - 1, size.end_offset + MERGED_RUNS - 1
    for partition in {TopicPartition(TOPIC, 0), TopicPartition(TOPIC, size.partitions - 1)}:
        for offset in offsets:
            async with Consumer(cluster.bootstrap) as consumer:
                await consumer.assign([partition], start=offset)
                records = await consumer.poll(1, timeout=TIMEOUT_S)
            if [(one.offset, len(one.value or b"")) for one in records] != [(offset, size.record_bytes)]:
                raise SystemExit(f"partition {partition.partition} has no right record at offset {offset}")


def measure_service(size: HistorySize, *, with_commands: bool) -> CycleStats:
    """Measure one cycle of the service on a history, and print the statistics.

    `with_commands` adds the commands that go through the whole history.
    """
    with counting_bucket() as bucket:
        with _new_node(bucket) as cluster:
            latest = asyncio.run(_attach_history(cluster, bucket, size))
            title = f"{size.partitions:,} partitions, {size.days:,} days, records of {size.record_bytes:,} bytes"
            print(f"\n{title}: {len(bucket):,} objects with {latest.size / 10**9:,.1f} GB of records", flush=True)
            stats = _cycle(cluster, bucket, size, latest.created_ms)
            _print_cycle(stats)
            print(f"  a node's restart: {_restart(cluster, bucket)}", flush=True)
            asyncio.run(_read_some(cluster, size))
            if with_commands:
                line = f"backup prune {LOCATION} --keep {KEPT.last} --keep-days {KEPT.days}"
                print(f"  backup prune: {_command(cluster, bucket, line)}", flush=True)
        if with_commands:
            with _new_node(bucket) as cluster:
                line = f"backup restore {LOCATION} --attach --take-over --timeout {TIMEOUT_S}"
                print(f"  backup restore --attach: {_command(cluster, bucket, line)}", flush=True)
                asyncio.run(_read_some(cluster, size))
    return stats


def _print_cycle(stats: CycleStats) -> None:
    service, requests = stats.service, {method: stats.requests(method) for method in DOLLARS_A_MILLION}
    dollars = sum(count * DOLLARS_A_MILLION[method] for method, count in requests.items()) * RUNS_A_MONTH / 10**6
    kinds = ", ".join(f"{count:.1f} {method}" for method, count in requests.items())
    times = (seconds / MERGED_RUNS for seconds in (service.seconds, service.cpu_s, stats.node_cpu_s))
    print(f"  peak memory of the service: {service.peak_bytes / MIB:.0f} MiB")
    print(f"  requests of a run: {sum(requests.values()):.0f} ({kinds}), ${dollars:.2f} a month")
    print(f"  for each byte of a value: {stats.ratio('PUT'):.2f} uploaded, {stats.ratio('GET'):.2f} read")
    print("  a run takes {:.1f} s, with {:.1f} s of the service's CPU and {:.1f} s of the node's".format(*times))
    for kind, count in sorted(service.traffic.requests.items()):
        kilobytes = service.traffic.sizes[kind] / MERGED_RUNS / 1000
        print(f"    {' '.join(kind):<30} {count / MERGED_RUNS:6.1f} requests {kilobytes:10,.0f} KB")
    print(f"    {'node GET, its check':<30} {CHECK_REQUESTS:6.1f} requests at most, which are added", flush=True)


# ---- a search by time


async def _fill_wide_topic(cluster: DevCluster, partitions: Sequence[TopicPartition]) -> None:
    async with Admin(cluster.bootstrap) as admin:
        await admin.create_topic(TOPIC, len(partitions), 1, CONFIG)
    for _ in range(SEEK_RECORDS):
        await _produce(cluster, partitions, SEEK_RECORD_BYTES)


async def _wait_off_disk(cluster: DevCluster, partitions: Sequence[TopicPartition]) -> None:
    async with BackupAdmin(cluster.bootstrap) as admin, asyncio.timeout(TIMEOUT_S):
        topic_id = (await admin.describe_topic(TOPIC)).topic_id
        for partition in partitions:
            while (await admin.describe_tier(partition, topic_id)).local_start_offset < SEEK_RECORDS:  # noqa: ASYNC110  another process does it
                await asyncio.sleep(0.1)


def measure_seek(partition_count: int) -> ProcessCost:
    """Measure a consumer that begins a day ago on a wide topic which is only in a distant bucket, and print it."""
    partitions = _partitions(TOPIC, partition_count)
    line = f"consume {TOPIC} --offset -1d --max-records 1 --output-encoding hex"
    with counting_bucket() as bucket, _new_node(bucket) as cluster:
        asyncio.run(_fill_wide_topic(cluster, partitions))
        from_disk = _command(cluster, bucket, line)
        _command(cluster, bucket, f"backup create {LOCATION}")
        asyncio.run(_wait_off_disk(cluster, partitions))
        bucket.delay_s = SEEK_DELAY_S
        _restart(cluster, bucket)
        before_s = usage(_pid(cluster)).cpu_s
        from_tier = _command(cluster, bucket, line)
        node_cpu_s = usage(_pid(cluster)).cpu_s - before_s
    print(f"\n{line}, {partition_count} partitions of 1 MB")
    print(f"  from the disk: {from_disk}\n  from the bucket, which answers after 60 ms: {from_tier}")
    print(f"  for that, the node needs {node_cpu_s:.1f} s of CPU")
    return from_tier
