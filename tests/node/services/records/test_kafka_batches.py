"""A topic with batches of Kafka's clients and others, read over gRPC by clients that know Kafka's form and by released
ones: a real leader and a real server, without replication."""

from collections.abc import AsyncIterator

import grpc
import pytest

from penstock.client.consumer.fetched import FetchedBatch, FetchedKafkaBatch, fetched
from penstock.client.records import Record, TopicPartition
from penstock.node.partitions import AppendRequest, AppendResult
from penstock.node.requests.validation import validate_kafka
from penstock.node.services.records.consumer_service import ConsumerService
from penstock.node.services.rpc.server import new_server
from penstock.node.settings.config import NodeLimits
from penstock.protocol.batch import NewRecord, ProducerStamp, build, header_of
from penstock.protocol.kafka_batch import kafka_prefix
from penstock.protocol.payload import to_kafka
from penstock.raft.metadata.image import TopicConfig, TopicInfo
from penstock.raft.metadata.view import MetadataCache
from penstock.v1 import common_pb2, consumer_service_pb2, consumer_service_pb2_grpc, record_pb2
from tests.node.partitions.replica import KEY, TIMEOUT_MS, Replica
from tests.node.requests.locators import lone_locator

NOW = 1_700_000_000_000
TOPIC = TopicInfo(KEY.topic_id, "t", TopicConfig(), ())
HERE = TopicPartition("t", 0)
HEADERS: list[tuple[str, bytes | None]] = [("name", b"x"), ("name", None)]


def records(first: int) -> list[NewRecord]:
    made = [NewRecord(b"k%d" % at, b"v", NOW + at, HEADERS if at % 3 == 0 else ()) for at in range(first, first + 3)]
    return [*made, NewRecord(None, None, NOW)]


def request(first: int, *, kafka: bool) -> AppendRequest:
    message = build(records(first), record_pb2.COMPRESSION_LZ4, ProducerStamp(7 if kafka else 8, 0, first // 8 * 4))
    header, payload = header_of(message), message.SerializeToString()
    if kafka:
        content = to_kafka(payload, 3).run()
        header, payload = validate_kafka(kafka_prefix(0, -1, len(content)) + content, TOPIC, NOW)
    return AppendRequest(header, payload, common_pb2.ACKS_ALL, NOW, TIMEOUT_MS)


@pytest.fixture
async def replica() -> Replica:
    """Its log has 4 batches of 4 records, by turns of either kind."""
    replica = Replica()
    for number in range(4):
        replica.send(request(number * 4, kafka=number % 2 == 1))
    replica.replicate()
    assert replica.partition.high_watermark == 16
    return replica


@pytest.fixture
async def consumer(replica: Replica) -> AsyncIterator[consumer_service_pb2_grpc.ConsumerServiceStub]:
    class Replicas:
        def find(self, key: object) -> object:
            return replica.partition if key == KEY else None

    locator = lone_locator(1, MetadataCache(), Replicas(), lambda: True)
    server = new_server()
    server.add_generic_rpc_handlers((ConsumerService(locator, NodeLimits()).handler(),))
    port = server.add_insecure_port("127.0.0.1:0")
    await server.start()
    async with grpc.aio.insecure_channel(f"127.0.0.1:{port}") as channel:
        yield consumer_service_pb2_grpc.ConsumerServiceStub(channel)
    await server.stop(None)


async def read(
    consumer: consumer_service_pb2_grpc.ConsumerServiceStub, *, takes: bool | None, offset: int = 0
) -> list[record_pb2.StoredBatch]:
    """Read to the end of the log. `takes` None: what a client sends that does not know of the field."""
    start = consumer_service_pb2.ConsumeStart(isolation=common_pb2.ISOLATION_READ_COMMITTED)
    if takes is not None:
        start.takes_kafka_batches = takes
    position = consumer_service_pb2.ConsumePosition(assignment_id=1, topic_id=KEY.topic_id, fetch_offset=offset)
    stream = consumer.Consume()
    asked = consumer_service_pb2.ConsumeRequest
    await stream.write(asked(start=start))
    await stream.write(asked(credit=consumer_service_pb2.ConsumeCredit(records=1_000, bytes=1_000_000)))
    await stream.write(asked(assign=consumer_service_pb2.ConsumeAssign(positions=[position])))
    found: list[record_pb2.StoredBatch] = []
    while not found or found[-1].last_offset < 15:
        for part in (await stream.read()).partitions:
            assert not part.HasField("error"), part.error
            found += part.batches
    await stream.done_writing()
    return found


def decoded(batches: list[record_pb2.StoredBatch]) -> list[Record]:
    found = []
    for stored in batches:
        batch = fetched(HERE, stored, stored.base_offset, None)
        batch.check_crc()
        found += batch.to_records()
    return found


EXPECTED = [
    Record(*HERE, offset, one.timestamp_ms, one.key, one.value, list(one.headers) or (), 1)
    for offset, one in enumerate(one for first in range(0, 16, 4) for one in records(first))
]


@pytest.mark.parametrize("takes", [None, False])
async def test_a_released_client_gets_record_batches_only(
    consumer: consumer_service_pb2_grpc.ConsumerServiceStub, takes: bool | None
) -> None:
    batches = await read(consumer, takes=takes)
    assert not any(stored.kafka_batch for stored in batches)
    assert [stored.batch.record_count for stored in batches] == [4] * 4
    assert decoded(batches) == EXPECTED
    for stored in batches:  # as released clients read it
        FetchedBatch(HERE, stored, stored.base_offset, None).check_crc()
        assert stored.batch.compression == record_pb2.COMPRESSION_LZ4


async def test_a_client_that_takes_kafkas_batches_gets_them_as_they_came(
    consumer: consumer_service_pb2_grpc.ConsumerServiceStub,
) -> None:
    batches = await read(consumer, takes=True, offset=5)
    assert [bool(stored.kafka_batch) for stored in batches] == [True, False, True]
    assert batches[0].kafka_batch == request(4, kafka=True).payload
    assert not batches[0].HasField("batch")
    assert type(fetched(HERE, batches[0], 5, None)) is FetchedKafkaBatch
    assert decoded(batches) == EXPECTED[4:]


async def test_a_repeated_batch_of_a_kafka_client_is_recognized(replica: Replica) -> None:
    (again,) = replica.send(request(4, kafka=True))
    assert isinstance(again, AppendResult)
    assert (again.duplicate, again.base_offset) == (True, 4)


async def test_searches_find_records_in_both_forms(replica: Replica) -> None:
    for offset in (1, 5, 13):
        found = await replica.partition.find_timestamp(NOW + offset, None, common_pb2.ISOLATION_READ_COMMITTED)
        assert (found.offset, found.timestamp_ms) == (offset, NOW + offset)
