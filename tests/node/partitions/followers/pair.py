"""A leader and a follower in two racks, without threads and network: real partitions, streams and handler of Fetch.

The test moves the messages of the replication stream, and commits what was written.
"""

import asyncio
import random
from collections.abc import Callable
from dataclasses import replace
from types import SimpleNamespace
from typing import Any

from penstock.node.guard.quotas.meter import UNLIMITED
from penstock.node.kafka.api import ConnectionState, HandlerState, RequestContext
from penstock.node.kafka.authorization import open_permissions
from penstock.node.kafka.messages.fetch import FetchPartition, FetchRequest, FetchTopic, PartitionData
from penstock.node.kafka.records import fetch
from penstock.node.partitions import Partition, PartitionReadRequest
from penstock.node.partitions.batch_formats import BatchConversionCache
from penstock.node.partitions.replication.events import LeaderAndIsr
from penstock.node.partitions.replication.fetcher import ReplicaFetcher
from penstock.node.partitions.replication.source import FollowerStream
from penstock.node.partitions.replication.tail import TailCacheBudget
from penstock.node.partitions.replication.wire import read_request, read_response
from penstock.protocol.address import Address
from penstock.protocol.errors import PenstockError
from penstock.protocol.reasons import Reason
from penstock.raft.metadata.image import MetadataImage, NodeInfo, PartitionInfo, TopicConfig, TopicInfo
from penstock.storage import CreateLog
from tests.node.partitions.replica import COMMITTED, KEY, Replica, request
from tests.node.requests.locators import lone_locator
from tests.simulation.store.memory_disk import MemoryDisk

RACKS = {1: "a", 2: "b", 3: "c"}
HERE = Address("127.0.0.1", 1)


class Node(Replica):
    """A replica that has no role yet, and the handler of Fetch on its node."""

    cluster_id, node_epoch, credit_bytes = "c", 1, 1 << 20

    def __init__(self, node_id: int, view: Any) -> None:
        self.node_id = node_id
        self.disk = MemoryDisk()
        self.disk.format("c", node_id, lambda: bytes(16))
        self.store, self.committer = self.disk.open()
        self.committer.commit([CreateLog(KEY)])
        self.queue, self.questions, self.damage = [], [], []
        self.on_damage = self.damage.append
        self.clock_ms, self.tail_budget, self.registrar = 0, TailCacheBudget(1 << 20), self
        self.during_read: Callable[[], None] = lambda: None
        self.is_serving = True
        self.reached_quotas = {}
        self.partition = Partition(KEY, self)
        self.partition.shell.attach(self.log)
        self.locator = lone_locator(node_id, view, self, lambda: self.is_serving)
        self.locator.rack = RACKS[node_id]
        self.config = SimpleNamespace(node_id=node_id, kafka_read_from_followers=True)
        self.state, self.converted, self.quotas = HandlerState(), BatchConversionCache(), UNLIMITED
        self.connection = ConnectionState(1, "127.0.0.1")

    @property
    def image(self) -> MetadataImage:
        return self.locator.image

    def find(self, _key: object) -> Partition:
        return self.partition

    def replica(self, _key: object) -> object:
        return self.partition.shell

    async def read_decided(self, *where: Any) -> Any:
        found = await super().read_decided(*where)
        self.during_read()
        return found

    async def offsets(self, offset: int = 0, isolation: int = COMMITTED, **epochs: int) -> list[int] | Reason:
        """Read once, as a consumer in this rack. Return the offsets of the records, or why it was refused."""
        try:
            asked = PartitionReadRequest(offset, 1 << 20, isolation, from_follower=True, **epochs)
            return [batch.base_offset for batch in await self.partition.read(asked) if batch.header.record_count]
        except PenstockError as error:
            return error.reason

    async def kafka(self, offset: int = 0, epoch: int = 1, rack: str = "b", **fields: Any) -> PartitionData | None:
        """Send a Fetch. Return what its response says of the partition."""
        topics = [FetchTopic("t", partitions=[FetchPartition(0, epoch, offset, partition_max_bytes=1 << 20)])]
        context = RequestContext(12, "app", self.connection, self, open_permissions("Fetch"))
        response = await fetch.handle(FetchRequest(topics=topics, rack_id=rack, **fields), context)
        assert not response.error_code
        return response.responses[0].partitions[0] if response.responses else None


class Pair:
    """Node 1 leads and node 2 follows. Node 3 is a replica that never connects."""

    def __init__(self) -> None:
        nodes = {n: NodeInfo(n, 1, b"", b"", HERE, HERE, rack, kafka_address=HERE) for n, rack in RACKS.items()}
        self.image = MetadataImage(1, "c", 1, nodes, {}, {"t": KEY.topic_id})
        self.leader, self.follower = Node(1, self), Node(2, self)
        self._streams = 0
        self.tell({1, 2})

    def tell(self, isr: set[int], leader_epoch: int = 1, only: Node | None = None, leader: int = 1) -> None:
        """Give the nodes new metadata."""
        version = self.image.version + 1
        info = PartitionInfo(0, (1, 2, 3), tuple(sorted(isr)), (), leader, leader_epoch, version, 1)
        topic = TopicInfo(KEY.topic_id, "t", TopicConfig(), (info,))
        self.image = replace(self.image, version=version, topics={KEY.topic_id: topic})
        for node in [only] if only else [self.leader, self.follower]:
            view = LeaderAndIsr(leader, leader_epoch, version, (1, 2, 3), frozenset(isr), 1, 1)
            node.partition.shell.on_view(view, 1)
            node.flush()

    def change_node(self, **fields: Any) -> None:
        """Change the follower's registration."""
        self.image = replace(self.image, nodes={**self.image.nodes, 2: replace(self.image.nodes[2], **fields)})

    async def connect(self) -> None:
        """Open a new stream, as far as the follower's request for a session."""
        self._streams += 1
        sent: asyncio.Queue[bytes] = asyncio.Queue()

        async def read() -> object:
            return read_request(await sent.get())

        self.link = ReplicaFetcher(self.follower, 1, random.Random(0), lambda: self._streams)
        self.stream = FollowerStream(self.leader, SimpleNamespace(read=read))
        await self.link._hello(SimpleNamespace(write=sent.put), 1)
        await self.stream.welcome()
        self.link._members[KEY] = self.follower.partition.shell
        self.link._connect(self.follower.partition.shell)

    def up(self) -> None:
        """The follower's message arrives."""
        self.stream._take(*read_request(self.link._message()))

    def down(self) -> None:
        """The leader's message arrives."""
        self.stream._on_progress_due()
        self.link._take(*read_response(self.stream._message()))

    def settle(self) -> None:
        """Everything that was appended is committed, and the follower knows it."""
        for step in (self.leader.flush, self.up, self.down, self.follower.flush, self.up, self.down):
            step()

    def write(self, count: int = 1) -> None:
        """Commit records outside of transactions, one in each batch."""
        for _ in range(count):
            self.leader.send(request())
        self.settle()


async def pair_with(records: int) -> Pair:
    pair = Pair()
    await pair.connect()
    pair.write(records)
    return pair
