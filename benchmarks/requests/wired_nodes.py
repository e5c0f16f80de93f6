"""Three nodes' replicas and stores in one process, joined by queues instead of gRPC. Everything else is real.

Each node leads a third of the partitions. There is no consensus: all nodes get the same metadata at the start. Messages
are serialized as between real nodes.
"""

import asyncio
import contextlib
import os
import random
import sys
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Any

from penstock.node.coordinators.transaction.owners import NO_OWNERS
from penstock.node.partitions.replicas import ReplicaManager, ReplicaManagerDependencies, ReplicationOptions
from penstock.node.partitions.replication.wire import read_request, read_response
from penstock.node.process.clock import monotonic_ms
from penstock.node.process.counters import NodeCounters
from penstock.node.requests.locator import PartitionLocator
from penstock.raft.metadata.image import Address, MetadataImage, NodeInfo, PartitionInfo, TopicInfo
from penstock.raft.metadata.topic_config import TopicConfig
from penstock.storage import Committer, Outcome, PartitionKey, RecordStart, Store, StoreOptions, Write, Writer
from penstock.v1 import common_pb2

NODES = (1, 2, 3)
TOPIC = bytes(15) + b"t"
LAG_MAX_MS = 3_600_000
"""The machine may be so busy that followers fall behind. They must stay in sync, or nothing is measured."""
MESSAGES = 4
"""A queue holds this many messages. Then the sender waits, as it does when gRPC's window is full."""
FAILED = 70


class Wire:
    """One side of a stream. It has the methods of gRPC's contexts and calls that nodes use."""

    def __init__(self, inbox: asyncio.Queue[bytes], outbox: asyncio.Queue[bytes], parse: Callable[[bytes], Any]):
        self._inbox = inbox
        self._outbox = outbox
        self._parse = parse

    async def read(self) -> Any:
        """Return the next message."""
        return self._parse(await self._inbox.get())

    async def write(self, message: Any) -> None:
        """Send a message, which may be serialized already."""
        await self._outbox.put(message if isinstance(message, bytes) else message.SerializeToString())

    def cancel(self) -> None:
        """Do nothing: the process ends with the benchmark."""

    def add_done_callback(self, _: object) -> None:
        """Do nothing: the stream has no status."""


def wires(parse_request: Callable[[bytes], Any], parse_response: Callable[[bytes], Any]) -> tuple[Wire, Wire]:
    """Return the client's and the server's side of a new stream."""
    up: asyncio.Queue[bytes] = asyncio.Queue(MESSAGES)
    down: asyncio.Queue[bytes] = asyncio.Queue(MESSAGES)
    return Wire(down, up, parse_response), Wire(up, down, parse_request)


class Channel:
    """Reaches the replication service of a node."""

    def __init__(self, replicas: ReplicaManager) -> None:
        self._replicas = replicas
        self._tasks: list[asyncio.Task[None]] = []

    def stream_stream(self, *_: object, **__: object) -> Callable[[], Wire]:
        """Return the only method that a follower calls."""
        return self._replicate

    def _replicate(self) -> Wire:
        client, server = wires(read_request, read_response)
        self._tasks.append(asyncio.create_task(self._replicas.source.replicate(None, server)))
        return client

    async def close(self) -> None:
        """Do nothing."""


class WiredNode:
    """Store, writer and replicas of one node."""

    def __init__(self, node_id: int, folder: Path, nodes: dict[int, WiredNode], *, in_loop: bool) -> None:
        """With `in_loop`, commits run in the event loop, hidden from a profiler, and are the same in each run."""
        path = folder / str(node_id)
        Store.format(path, cluster_id="c", node_id=node_id)
        store, loop = Store.open(path, StoreOptions()), asyncio.get_running_loop()
        committer = Committer(store)
        committer.commit([RecordStart(bytes(16))])
        self.node_id = node_id
        self.replicas: ReplicaManager
        self.commits = 0

        def hop(outcomes: Sequence[Outcome]) -> None:
            with contextlib.suppress(RuntimeError):  # the benchmark has ended
                loop.call_soon_threadsafe(self._committed, outcomes)

        self._committer = committer
        self._queued: list[Write] = []
        submit: Callable[[Write], None] = self._queue
        if not in_loop:
            writer = Writer(committer, hop, _fail)
            writer.start()
            submit = writer.submit
        channel: Any = lambda leader: Channel(nodes[leader].replicas)  # noqa: E731
        unused: Any = None
        dependencies = ReplicaManagerDependencies(
            monotonic_ms,
            random.Random(node_id),  # noqa: S311 - jitter
            channel,
            unused,
            unused,
            unused,
            _fail,
            store_is_full=lambda: False,
            letter_reserve=unused,
            registrar=unused,
            tiers=None,
            repairer=unused,
            is_leader_whole=unused,
        )
        options = ReplicationOptions(replica_lag_max_ms=LAG_MAX_MS)
        self.replicas = ReplicaManager(("c", node_id), store, submit, options, dependencies)

    def _queue(self, write: Write) -> None:
        if not self._queued:
            asyncio.get_running_loop().call_soon(self._commit)
        self._queued.append(write)

    def _commit(self) -> None:
        writes, self._queued, profiler = self._queued, [], sys.getprofile()
        sys.setprofile(None)
        outcomes = self._committer.commit(writes)
        sys.setprofile(profiler)
        self._committed(outcomes)

    def _committed(self, outcomes: Sequence[Outcome]) -> None:
        self.commits += 1
        self.replicas.on_outcomes(outcomes)


def _fail(error: BaseException) -> None:
    sys.stderr.write(f"{error!r}\n")
    os._exit(FAILED)


def image_of(partitions: int) -> MetadataImage:
    """Return metadata with one topic. Partition p is led by node p mod 3 + 1, and all replicas are in sync."""
    durability = common_pb2.DURABILITY_COMMIT
    nodes = {
        node: NodeInfo(node, node, b"store", b"start", Address("h", node), Address("p", node), durability=durability)
        for node in NODES
    }
    infos = []
    for index in range(partitions):
        leader = leader_of(index)
        infos.append(PartitionInfo(index, (leader, *sorted({*NODES} - {leader})), NODES, (), leader, 0, 0, leader))
    topic = TopicInfo(TOPIC, "t", TopicConfig(min_insync_replicas=2), tuple(infos))
    return MetadataImage(max(NODES), "c", 1, nodes, {TOPIC: topic}, {"t": TOPIC})


def leader_of(partition: int) -> int:
    """Return the node that leads a partition."""
    return NODES[partition % len(NODES)]


async def start(folder: Path, image: MetadataImage, *, in_loop: bool = False) -> dict[int, WiredNode]:
    """Start the nodes, and wait until all partitions have their leaders."""
    nodes: dict[int, WiredNode] = {}
    for node_id in NODES:
        nodes[node_id] = WiredNode(node_id, folder, nodes, in_loop=in_loop)
    for node in nodes.values():
        node.replicas.apply(image, node.node_id)
    keys = [PartitionKey(TOPIC, info.partition) for info in image.topics[TOPIC].partitions]
    while not all(_leads(nodes[leader_of(key.partition)], key) for key in keys):  # noqa: ASYNC110 - no common event
        await asyncio.sleep(0.01)
    return nodes


def _leads(node: WiredNode, key: PartitionKey) -> bool:
    partition = node.replicas.find(key)
    return partition is not None and partition.is_leader


def locator_of(node_id: int, view: Any, replicas: Any) -> PartitionLocator:
    """Return the locator of a node that always serves, and has no controller."""

    async def no_barrier(_: float) -> int:
        return 0

    return PartitionLocator(
        node_id, view, replicas, lambda: True, barrier=no_barrier, counters=NodeCounters(), rack="", owners=NO_OWNERS
    )
