"""Small batches of a crowd of producers wait in lists, and keep what is their own. Real connections, real partition."""

import asyncio
import random
import struct
from dataclasses import fields, replace
from types import SimpleNamespace
from typing import Any

import pytest

from benchmarks.requests.wired_nodes import locator_of
from penstock.node.guard.access.audit import NoAuditLog
from penstock.node.guard.quotas.meter import QuotaManager
from penstock.node.kafka import append_lists
from penstock.node.kafka.api import HandlerDependencies, HandlerState
from penstock.node.kafka.append_lists import CROWD, MAX_BATCH_BYTES, AppendLists
from penstock.node.kafka.errors import ErrorCode
from penstock.node.kafka.messages.produce import PartitionProduceData, ProduceRequest, TopicProduceData
from penstock.node.kafka.records import produce
from penstock.node.kafka.records.produce import _DelayedProduce
from penstock.node.kafka.server.connection import KafkaConnection
from penstock.node.kafka.server.listener_state import KafkaListenerState
from penstock.node.kafka.wire import WriteBuffer
from penstock.node.network.in_flight_limit import InFlightLimit
from penstock.node.process.clock import wall_ms
from penstock.node.settings.config import NodeLimits
from penstock.protocol.batch import NewRecord, ProducerStamp, build
from penstock.protocol.kafka_batch import kafka_prefix
from penstock.protocol.mirror_setting import MirrorOrigin, MirrorSetting
from penstock.protocol.payload import to_kafka
from penstock.raft.metadata.command import KAFKA_LEVEL
from penstock.raft.metadata.image import MetadataImage, PartitionInfo, TopicConfig, TopicInfo
from penstock.raft.metadata.quotas import QuotaEntity
from penstock.v1 import common_pb2
from tests.kafka.listener.generated import both_ways
from tests.mutation import SourceMutant
from tests.node.partitions.replica import KEY, Replica
from tests.waiting import until

pytestmark = pytest.mark.long

VERSION = 7
NEVER_S = 3_600.0


class Node:
    """Kafka's port in front of one partition, whose follower fetches when it is told to."""

    def __init__(self, **config: Any) -> None:
        self.replica = Replica()
        self.view = SimpleNamespace()
        self.quotas: dict[QuotaEntity, dict[str, float]] = {}
        self.configure(**config)
        limits = NodeLimits()
        used = {
            "config": SimpleNamespace(limits=limits),
            "view": self.view,
            "locator": locator_of(1, self.view, SimpleNamespace(find=lambda _: self.replica.partition)),
            "access": SimpleNamespace(audit=NoAuditLog(), authorizer=SimpleNamespace(enforces=False)),
            "quotas": QuotaManager(lambda: dict(self.quotas)),
            "in_flight": InFlightLimit(limits.produce_node_bytes),
            "state": HandlerState(),
        }
        parts: Any = {field.name: used.get(field.name) for field in fields(HandlerDependencies)}
        self.shared = KafkaListenerState(HandlerDependencies(**parts), lambda *_: None)

    def configure(self, **config: Any) -> None:
        info = PartitionInfo(0, (1, 2), (1, 2), (), 1, 1, 0, 1)
        topic = TopicInfo(KEY.topic_id, "t", TopicConfig(**config), (info,))
        image = MetadataImage(1, "c", 1, {}, {KEY.topic_id: topic}, {"t": KEY.topic_id})
        self.view.image = replace(image, feature_level=KAFKA_LEVEL)

    def crowd(self) -> list[Producer]:
        """Return producers whose batches are appended and not committed, so many that the next one waits."""
        return [Producer(self).send() for _ in range(CROWD)]

    @property
    def end(self) -> int:
        return self.replica.partition.log_end_offset

    async def replicate(self) -> None:
        self.replica.replicate()
        await turns()


class Producer(asyncio.Transport):
    """An idempotent producer with its connection."""

    def __init__(self, node: Node) -> None:
        super().__init__()
        self.answers: list[Any] = []
        self.sent = 0
        self._connection = KafkaConnection(node.shared)
        self._connection.connection_made(self)
        self.id = self._connection.info.id

    def send(self, value: bytes = b"v", acks: int = -1) -> Producer:
        batch = build([NewRecord(b"k", value, wall_ms())], stamp=ProducerStamp(self.id, 0, self.sent))
        return self.send_batch(to_kafka(batch.SerializeToString(), 0).run(), acks)

    def send_batch(self, payload: bytes, acks: int = -1) -> Producer:
        data = PartitionProduceData(0, [kafka_prefix(0, 0, len(payload)), payload])
        out = WriteBuffer()
        out += struct.pack(">hhih3s", 0, VERSION, self.sent, 3, b"app")
        topics = [TopicProduceData(name="t", partition_data=[data])]
        both_ways("ProduceRequest").writers[VERSION](out, ProduceRequest(None, acks, 30_000, topics))
        body = b"".join(out.buffers())
        self.put(struct.pack(">i", len(body)) + body)
        self.sent += 1
        return self

    def put(self, data: bytes) -> None:
        while data:
            buffer = self._connection.get_buffer(-1)
            size = min(len(buffer), len(data))
            buffer[:size], data = data[:size], data[size:]
            self._connection.buffer_updated(size)

    def leave(self) -> None:
        self._connection.connection_lost(None)

    def writelines(self, list_of_data: Any) -> None:
        rest = memoryview(b"".join(list_of_data))
        while rest:
            end = 4 + struct.unpack_from(">i", rest)[0]
            response, _ = both_ways("ProduceResponse").read_within(100, VERSION, rest[:end], 8)
            self.answers.append(response.responses[0].partition_responses[0])
            rest = rest[end:]

    def set_write_buffer_limits(self, high: int | None = None, low: int | None = None) -> None:
        """There is no buffer."""

    @property
    def offsets(self) -> list[int]:
        return [answer.base_offset for answer in self.answers]

    @property
    def errors(self) -> list[int]:
        return [answer.error_code for answer in self.answers]


async def turns() -> None:
    for _ in range(5):
        await asyncio.sleep(0)


@pytest.fixture(autouse=True)
def lists_wait_for_commits(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(append_lists, "MAX_WAIT_S", NEVER_S)


async def test_nothing_waits_while_few_batches_are_under_way() -> None:
    node = Node()
    node.crowd()
    assert node.end == CROWD


async def test_a_list_begins_when_what_was_before_it_is_committed_and_each_gets_its_own_offset() -> None:
    node = Node()
    node.crowd()
    listed = [Producer(node).send() for _ in range(3)]
    await turns()
    assert node.end == CROWD
    await node.replicate()
    assert node.end == CROWD + 3
    assert [one.answers for one in listed] == [[], [], []]
    await node.replicate()
    assert [one.offsets for one in listed] == [[CROWD], [CROWD + 1], [CROWD + 2]]


async def test_a_stuck_follower_holds_a_list_only_for_a_moment(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(append_lists, "MAX_WAIT_S", 0.001)
    node = Node()
    node.crowd()
    Producer(node).send()
    assert node.end == CROWD
    await until(lambda: node.end == CROWD + 1)


@pytest.mark.parametrize(
    ("config", "options"),
    [
        ({}, {"acks": 1}),
        ({}, {"acks": 0}),
        ({}, {"value": bytes(MAX_BATCH_BYTES)}),
        ({"timestamp_type": common_pb2.TIMESTAMP_TYPE_APPEND}, {}),
    ],
)
async def test_other_batches_do_not_wait(config: dict[str, Any], options: dict[str, Any]) -> None:
    node = Node(**config)
    node.crowd()
    Producer(node).send(**options)
    assert node.end == CROWD + 1


async def test_a_connections_next_batch_does_not_overtake_and_does_not_wait() -> None:
    node = Node()
    node.crowd()
    producer = Producer(node).send().send()
    assert node.end == CROWD + 2
    await node.replicate()
    assert producer.offsets == [CROWD, CROWD + 1]


async def test_the_batch_of_a_client_that_leaves_is_appended_at_once_and_only_once() -> None:
    """Programs may end without waiting for their last answer."""
    node = Node()
    node.crowd()
    Producer(node).send().leave()
    assert node.end == CROWD + 1
    other = Producer(node).send()
    await node.replicate()
    await node.replicate()
    assert (other.offsets, node.end) == ([CROWD + 1], CROWD + 2)


@pytest.mark.parametrize(("client_id", "waits"), [("other", True), ("app", False)])
async def test_only_a_clients_own_quota_keeps_it_out_of_lists(client_id: str, waits: bool) -> None:
    node = Node()
    node.crowd()
    node.quotas[QuotaEntity(None, client_id)] = {"producer_byte_rate": 1e9}
    Producer(node).send()
    assert node.end == CROWD + (not waits)


async def test_the_end_of_the_leadership_answers_a_list_at_once() -> None:
    node = Node()
    node.crowd()
    producer = Producer(node).send()
    node.replica.lose()
    await turns()
    assert producer.errors in ([ErrorCode.NOT_LEADER_OR_FOLLOWER], [ErrorCode.LEADER_NOT_AVAILABLE])
    assert node.end == CROWD


async def test_a_topic_that_has_become_a_mirror_takes_no_batch_that_has_waited() -> None:
    node = Node()
    node.crowd()
    producer = Producer(node).send()
    node.configure(mirror=str(MirrorSetting(MirrorOrigin("other", "t", KEY.topic_id))))
    await node.replicate()
    assert node.end == CROWD
    assert len(producer.errors) == 1
    assert all(producer.errors)


async def test_random_schedules_acknowledge_each_batch_once_in_its_order_and_only_when_it_is_committed() -> None:
    for seed in range(20):
        rng, node = random.Random(seed), Node()
        producers = [Producer(node) for _ in range(3 * CROWD)]
        for _ in range(150):
            producer, chance = rng.choice(producers), rng.random()
            if chance < 0.1:
                node.replica.flush()
                node.replica.fetch(rng.randint(node.replica.partition.high_watermark, node.end))
            elif chance < 0.3:
                await asyncio.sleep(0)
            elif producer.sent - len(producer.answers) < rng.choice((1, 1, 1, 5)):
                producer.send(bytes(MAX_BATCH_BYTES if chance > 0.95 else 1))
            assert all(max(one.offsets, default=-1) < node.replica.partition.high_watermark for one in producers)
        for _ in range(3):
            await node.replicate()
        log = node.replica.log.read(0, node.end, 1 << 30)
        for one in producers:
            own = [batch for batch in log if batch.header.producer_id == one.id]
            assert [batch.header.base_sequence for batch in own] == list(range(one.sent))
            assert one.offsets == [batch.base_offset for batch in own]


@pytest.mark.parametrize(
    ("test", "owner", "name", "text", "substitute"),
    [
        (
            test_random_schedules_acknowledge_each_batch_once_in_its_order_and_only_when_it_is_committed,
            _DelayedProduce,
            "begin",
            "connection.limits.append_lists.make_way(connection.id)",
            "pass",
        ),
        (
            test_the_batch_of_a_client_that_leaves_is_appended_at_once_and_only_once,
            KafkaConnection,
            "_end",
            "self._shared.limits.append_lists.make_way(self.info.id)",
            "pass",
        ),
        (
            test_a_topic_that_has_become_a_mirror_takes_no_batch_that_has_waited,
            produce,
            "_writable",
            "refuse_producers(topic)",
            "pass",
        ),
        (
            test_the_end_of_the_leadership_answers_a_list_at_once,
            AppendLists,
            "open_for",
            " or not partition.is_leader",
            "",
        ),
    ],
)
def test_deliberate_bugs_are_noticed(test: Any, owner: Any, name: str, text: str, substitute: str) -> None:
    SourceMutant(lambda: asyncio.run(test()), owner, name, text, substitute).check()
