"""Measures the longest step of the event loop in a node with many topics, groups and request ids.

    python -m benchmarks.loop_steps [--request-ids 1000000] [--groups 10000] [--topics 1000] [--path DIR]

Node 1 is the only voter, leads all topics (one partition each), and coordinates all groups (one committed offset each,
no members). Topics and groups are made by calls. The request ids are written into its store while it is stopped, all
into one partition, whose records are then removed. Node 2 joins later, and gets that partition by a seed.

For each operation, a line has its duration and the longest step (see `watched_node`): in processor time of the
loop's thread, and on the clock, which includes waiting for other threads and processes. The last column is the longest
garbage collection of any thread. The exit code is 1 if a step or a collection took more than 100 ms of processor time.
"""

import argparse
import asyncio
import contextlib
import signal
import sys
import tempfile
import time
import urllib.request
from collections.abc import AsyncIterator, Iterator
from dataclasses import replace
from pathlib import Path
from typing import NamedTuple

import grpc
from kafka import KafkaAdminClient

from benchmarks.metadata import watched_node
from benchmarks.metadata.scale import several
from penstock.cli.bench.machine import interpreter
from penstock.client import Admin, TopicPartition
from penstock.client.local.cluster import DevCluster
from penstock.client.local.plan import HOST, make_plan
from penstock.client.local.ports import free_ports
from penstock.node.process.clock import wall_ms
from penstock.protocol.batch import NewRecord, build, header_of, request_stamp
from penstock.raft.cluster import RaftConfig
from penstock.storage import (
    Append,
    CheckpointHighWatermark,
    Committer,
    Flush,
    LogBatch,
    MoveStart,
    PartitionKey,
    Store,
    StoreOptions,
    Write,
)
from penstock.v1 import producer_service_pb2, producer_service_pb2_grpc

LIMIT_MS = 100
WATCHED = (sys.executable, "-P", watched_node.__file__)
IDS = TopicPartition("topic-0", 0)
"""The partition with the request ids."""
AT_ONCE = 50
ASKED_GROUPS = 100
"""Asking for this many groups reaches all coordinators."""
IDS_IN_A_COMMIT = 10_000
KAFKA_GROUPS = 1_000
"""A node describes at most this many groups in one request."""
CALL_LIMIT_MS = 120_000
LIMIT_S = 1_800
POLL_S = 0.5
AFTER_S = 0.5
"""Steps within this time after an operation count for the operation too."""
SNAPSHOT_ENTRIES: int = RaftConfig.__dataclass_fields__["snapshot_entries"].default  # type: ignore[assignment]  # has one


class Sizes(NamedTuple):
    """How many request ids, groups and topics the node has."""

    request_ids: int
    groups: int
    topics: int


# ---- the state


def new_nodes(folder: Path) -> DevCluster:
    """Plan the two nodes."""
    ports = free_ports(8)
    plan = make_plan(ports[:4]).with_metrics(ports[4:6])
    nodes = tuple(replace(node, kafka_port=port) for node, port in zip(plan.nodes, ports[6:], strict=True))
    return DevCluster.create(folder, replace(plan, nodes=nodes), WATCHED)


async def fill(cluster: DevCluster, sizes: Sizes) -> None:
    """Give node 1 its topics, its request ids, and all groups but one. It is stopped afterwards."""
    await _start(cluster, 1)
    async with _admin(cluster) as admin:
        await several(sizes.topics, AT_ONCE, lambda number: admin.create_topic(f"topic-{number}", 1, 1))
        await several(sizes.groups - 1, AT_ONCE, lambda number: admin.alter_offsets(f"group-{number}", {IDS: 0}))
        topic = await admin.describe_topic(IDS.topic)
    await asyncio.to_thread(cluster.stop)
    _write_ids(cluster.data_dir(1) / "store", PartitionKey(topic.topic_id, IDS.partition), sizes.request_ids)


def _write_ids(path: Path, key: PartitionKey, count: int) -> None:
    with contextlib.closing(Store.open(path, StoreOptions(durability="os"))) as store:
        committer = Committer(store)
        (log,) = [log for log in store.logs() if log.key == key]
        epoch, message = log.state.acted_epoch, build([NewRecord(None, b"x", wall_ms())])
        header, payload = header_of(message), message.SerializeToString()

        def commit(*writes: Write) -> None:
            for outcome in committer.commit(writes):
                if outcome.error is not None:
                    raise outcome.error
            while committer.sweep():
                pass

        for first in range(0, count, IDS_IN_A_COMMIT):
            offsets, now_ms = range(first, min(count, first + IDS_IN_A_COMMIT)), wall_ms()
            stamped = ((offset, header.stamped(request_stamp(_request_id(offset)))) for offset in offsets)
            commit(Append(log, epoch, tuple(LogBatch(at, at, epoch, now_ms, each, payload) for at, each in stamped)))
        commit(CheckpointHighWatermark(log, count), MoveStart(log, epoch, count), Flush(log))
        committer.sync()


def _request_id(number: int) -> str:
    return f"request-{number}"


async def _start(cluster: DevCluster, node_id: int) -> None:
    await asyncio.to_thread(cluster.start, [node_id])
    await asyncio.to_thread(cluster.wait_serving, [node_id])


def _admin(cluster: DevCluster) -> Admin:
    return Admin(cluster.plan.nodes[0].client, timeout_ms=CALL_LIMIT_MS)


# ---- the table


class Table:
    """Prints a line for each operation and each running node."""

    def __init__(self, cluster: DevCluster) -> None:
        self._cluster = cluster
        self.longest_ms = 0.0
        print(f"{'':40}{'node':>5}{'took, s':>9}{'step, ms':>10}{'on the clock':>14}{'collection':>12}")

    @contextlib.asynccontextmanager
    async def line(self, what: str) -> AsyncIterator[None]:
        """Measure the operation in the body of the `with` statement."""
        began_s = time.monotonic()
        yield
        took_s = time.monotonic() - began_s
        await asyncio.sleep(AFTER_S)
        for node_id in filter(self._cluster.is_running, self._cluster.node_ids):
            found = watched_node.steps_in(self._cluster.log_path(node_id).read_text())
            steps = [step for step in found if step.ended_s >= began_s]
            cpu_ms = 1000 * max((step.cpu_s for step in steps if not step.is_collection), default=0)
            clock_ms = 1000 * max((step.wall_s for step in steps), default=0)
            collection_ms = 1000 * max((step.cpu_s for step in steps if step.is_collection), default=0)
            self.longest_ms = max(self.longest_ms, cpu_ms, collection_ms)
            print(f"{what:40}{node_id:5}{took_s:9.1f}{cpu_ms:10.0f}{clock_ms:14.0f}{collection_ms:12.0f}", flush=True)


# ---- the operations


async def start(cluster: DevCluster, table: Table) -> None:
    """Start node 1, and wait until its coordinators have loaded their groups."""
    async with table.line("start"):
        await _start(cluster, 1)
        async with _admin(cluster) as admin:
            some = (await admin.list_groups())[:ASKED_GROUPS]
            await asyncio.gather(*(admin.group_offsets(group.group_id) for group in some))


async def calls(cluster: DevCluster, table: Table) -> None:
    """Change, list and describe by gRPC."""
    async with _admin(cluster) as admin:
        async with table.line("create a topic"):
            await admin.create_topic("new", 1, 1)
        async with table.line("delete a topic"):
            await admin.delete_topic("new")
        async with table.line("create a group"):
            await admin.alter_offsets("new", {IDS: 0})
        async with table.line("gRPC: list and describe topics"):
            await admin.list_topics()
            await admin.describe_topic(IDS.topic)
            await admin.describe_cluster()
            await admin.list_logs()
        async with table.line("gRPC: list and describe groups"):
            await admin.list_groups()
            await admin.describe_group("new")
        async with table.line("health"):
            await admin.health()


async def kafka_calls(cluster: DevCluster, table: Table) -> None:
    """List by Kafka's protocol, and describe many with one request, as Kafka's own tools do."""
    with contextlib.closing(KafkaAdminClient(bootstrap_servers=cluster.plan.nodes[0].bootstrap)) as admin:
        async with table.line("Kafka: list and describe all topics"):
            await asyncio.to_thread(lambda: admin.describe_topics(admin.list_topics()))
        async with table.line("Kafka: list groups"):
            groups = await asyncio.to_thread(admin.list_groups)
        async with table.line("Kafka: describe all groups"):
            for first in range(0, len(groups), KAFKA_GROUPS):
                some = [group["group_id"] for group in groups[first : first + KAFKA_GROUPS]]
                await asyncio.to_thread(admin.describe_groups, some)


async def metrics(cluster: DevCluster, table: Table) -> None:
    """Scrape the metrics."""

    def scrape() -> None:
        opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
        with opener.open(f"http://{HOST}:{cluster.plan.nodes[0].metrics_port}/metrics") as answer:
            answer.read()

    async with table.line("scrape the metrics"):
        await asyncio.to_thread(scrape)


async def snapshot(cluster: DevCluster, table: Table) -> None:
    """Change the metadata so often that Raft takes a snapshot."""
    async with _admin(cluster) as admin, table.line(f"{SNAPSHOT_ENTRIES} changes, and Raft's snapshot"):
        await several(
            SNAPSHOT_ENTRIES, AT_ONCE, lambda number: admin.set_quota({"producer_byte_rate": 1e9 + number}, user="none")
        )


async def collection(cluster: DevCluster, table: Table) -> None:
    """Let node 1 collect the garbage of all generations."""
    async with table.line("a full garbage collection"):
        cluster.signal(1, watched_node.COLLECT)
        await asyncio.sleep(AFTER_S)


async def replica(cluster: DevCluster, table: Table) -> None:
    """Let node 2 join, and give it the partition with the request ids."""
    async with table.line("a new node joins"):
        await _start(cluster, 2)
    async with _admin(cluster) as admin, table.line("add a replica, with a seed of the ids"):
        await admin.reassign_partitions({IDS: [1, 2]})
        while len((await admin.describe_topic(IDS.topic)).partitions[IDS.partition].isr) < 2:  # noqa: ASYNC110  polls
            await asyncio.sleep(POLL_S)


async def expiry(cluster: DevCluster, table: Table, request_ids: int) -> None:
    """Restart the nodes so that all request ids expire, and wait until one of the last is no longer a duplicate.

    Ids expire in the order of time and then of producer id. Each is tried only once, because the leader then caches it.
    """
    newest = map(_request_id, range((request_ids - 1) // IDS_IN_A_COMMIT * IDS_IN_A_COMMIT, request_ids))
    last = sorted(newest, key=lambda request_id: request_stamp(request_id).producer_id, reverse=True)
    records = [producer_service_pb2.PublishRecord(value=b"x")]
    requests = (producer_service_pb2.PublishRequest(topic=IDS.topic, request_id=one, records=records) for one in last)
    running = list(filter(cluster.is_running, cluster.node_ids))
    await asyncio.to_thread(cluster.stop)
    cluster.save_plan(replace(cluster.plan, limits={"producer_expiry_ms": 1_000}))
    async with table.line("start again, and the ids expire"):
        for node_id in running:
            await _start(cluster, node_id)
        async with grpc.aio.insecure_channel(cluster.plan.nodes[0].client) as channel:
            publish = producer_service_pb2_grpc.ProducerServiceStub(channel).Publish
            while (await publish(next(requests))).records[0].duplicate:  # noqa: ASYNC110  polls
                await asyncio.sleep(POLL_S)


async def measure(cluster: DevCluster, sizes: Sizes) -> float:
    """Return the longest step or collection in ms. Raises TimeoutError."""
    async with asyncio.timeout(LIMIT_S):
        await fill(cluster, sizes)
        table = Table(cluster)
        for part in (start, calls, kafka_calls, metrics, snapshot, collection, replica):
            await part(cluster, table)
        await expiry(cluster, table, sizes.request_ids)
    return table.longest_ms


@contextlib.contextmanager
def _nodes(path: Path | None) -> Iterator[DevCluster]:
    with tempfile.TemporaryDirectory(prefix="penstock-bench-", dir=path) as folder:
        cluster = new_nodes(Path(folder))
        try:
            yield cluster
        finally:
            cluster.stop()


def main() -> None:
    """Entry point."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--request-ids", type=int, default=1_000_000)
    parser.add_argument("--groups", type=int, default=10_000, help="at most 10,000")
    parser.add_argument("--topics", type=int, default=1_000)
    parser.add_argument("--path", type=Path, default=None, help="directory on the disk to measure")
    arguments = parser.parse_args()
    print(interpreter(), flush=True)
    signal.signal(signal.SIGTERM, signal.default_int_handler)  # so that the nodes are stopped
    with _nodes(arguments.path) as cluster:
        longest_ms = asyncio.run(measure(cluster, Sizes(arguments.request_ids, arguments.groups, arguments.topics)))
    sys.exit(longest_ms > LIMIT_MS)


if __name__ == "__main__":
    main()
