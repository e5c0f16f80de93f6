"""What no client of Kafka's would send: the connection ends or the request is refused, and nothing else suffers."""

import asyncio
import itertools
import random
import socket
import struct
from collections.abc import Iterator

import confluent_kafka
import grpc
import pytest

from penstock.client import Consumer, PenstockError, Producer
from penstock.client.local.cluster import DevCluster
from penstock.node.kafka.errors import ErrorCode
from penstock.node.kafka.server.frames import MAX_FRAME_BYTES
from penstock.node.kafka.server.versions import APIS
from penstock.node.kafka.wire import WriteBuffer
from penstock.protocol.reasons import Reason
from penstock.v1 import schema_service_pb2, schema_service_pb2_grpc
from tests.kafka.access.raw_client import RawClient, part
from tests.kafka.clients.python_clients import (
    RECORDS_OF_TWO,
    confluent_reads,
    confluent_writes,
    create,
    kafka_python,
)
from tests.kafka.listener.generated import both_ways

pytestmark = pytest.mark.long


def frame(key: int, version: int, body: bytes, *, flexible: bool = False) -> bytes:
    """A request with this header."""
    content = struct.pack(">hhih", key, version, 1, -1) + (b"\0" if flexible else b"") + body
    return struct.pack(">i", len(content)) + content


def sent(cluster: DevCluster, data: bytes) -> bytes:
    """What a node answers until it closes the connection, or falls silent after an answer."""
    host, _, port = cluster.plan.nodes[0].bootstrap.rpartition(":")
    with socket.create_connection((host, int(port)), timeout=60) as connection:
        try:
            connection.sendall(data)
            connection.shutdown(socket.SHUT_WR)
            answer = b""
            while part := connection.recv(65536):
                answer += part
        except ConnectionError:
            return b""
        return answer


def nonsense() -> Iterator[bytes]:
    """Sizes that lie, halves of requests, random bytes behind true headers."""
    yield struct.pack(">i", MAX_FRAME_BYTES + 1)
    yield struct.pack(">i", -5) + bytes(100)
    yield b"\x16\x03\x01\x02\x00\x01\x00" + bytes(500)  # a client that begins with TLS
    yield b"GET / HTTP/1.1\r\nHost: localhost\r\n\r\n"
    yield frame(999, 0, b"")
    yield frame(3, 99, b"")
    chance = random.Random(1)
    for api in APIS.values():
        for version in (api.first, api.last):
            flexible = version >= api.request.flexible
            yield frame(api.key, version, b"\x7f\xff\xff\xff" * 4, flexible=flexible)
            yield frame(api.key, version, chance.randbytes(60), flexible=flexible)
            yield frame(api.key, version, b"", flexible=flexible)[:-1]


def test_nonsense_disturbs_nobody_else(kafka):
    create(kafka.bootstrap, "calm")
    for data in nonsense():
        sent(kafka, data)
    confluent_writes(kafka.bootstrap, "calm", RECORDS_OF_TWO)
    assert confluent_reads(kafka.bootstrap, "calm", 2) == RECORDS_OF_TWO
    assert all(kafka.is_running(node_id) for node_id in kafka.node_ids)
    log = kafka.log_path(1).read_text()
    assert "Traceback" not in log
    assert "closed the connection of a Kafka client" in log


def test_a_batch_that_is_none_is_refused_with_its_reason(kafka):
    create(kafka.bootstrap, "refusing")
    request = both_ways("ProduceRequest")
    topic = request.writers[9].__globals__["TopicProduceData"]
    part = request.writers[9].__globals__["PartitionProduceData"]
    out = WriteBuffer()
    asked = request.message(
        None, -1, 1000, [topic("refusing", partition_data=[part(0, [b"no batch at all"]), part(7, None)])]
    )
    request.writers[9](out, asked)
    message = b"".join(out.buffers())
    for node in itertools.cycle(kafka.plan.nodes):  # one of them leads partition 0, or will in a moment
        host, _, port = node.bootstrap.rpartition(":")
        with socket.create_connection((host, int(port)), timeout=60) as connection:
            connection.sendall(frame(0, 9, message, flexible=True))
            answer = connection.recv(65536)
        assert b"refusing" in answer
        if b"a record batch has at least" in answer:
            assert b"has partitions 0 to 0, not 7" in answer
            return


def test_a_topic_that_a_request_names_twice_is_not_created(kafka):
    port = int(kafka.plan.nodes[0].bootstrap.rpartition(":")[2])
    topics = [part("CreateTopics", "CreatableTopic", name, count, 3) for name, count in (("a", 1), ("b", 2), ("b", 3))]
    with RawClient(port) as client:
        created = client.call("CreateTopics", topics=topics, timeout_ms=60_000).topics
        assert {topic.name: topic.error_code for topic in created} == {
            "a": ErrorCode.NONE,
            "b": ErrorCode.INVALID_REQUEST,
        }
        (found,) = client.call("Metadata", topics=[part("Metadata", "MetadataRequestTopic", bytes(16), "b")]).topics
        assert found.error_code == ErrorCode.UNKNOWN_TOPIC_OR_PARTITION


async def test_grpc_clients_may_begin_at_the_port_for_kafkas_clients(kafka):
    """Also while others use it; after the first contact they use the node's own port."""
    first_contact = kafka.plan.nodes[1].bootstrap
    create(kafka.bootstrap, "both")
    async with (
        Producer(first_contact) as producer,
        Consumer(first_contact, topics=["both"], start="earliest") as consumer,
    ):
        await producer.send_and_wait("both", b"value")
        async with asyncio.timeout(120):
            assert (await anext(aiter(consumer))).value == b"value"


def by_librdkafka(bootstrap: str, topic: str, value: bytes) -> int:
    """Return the code of the error for one record, or 0."""
    told: list[confluent_kafka.KafkaError | None] = []
    producer = confluent_kafka.Producer({"bootstrap.servers": bootstrap})
    producer.produce(topic, value, on_delivery=lambda error, _: told.append(error))
    assert producer.flush(120) == 0
    return told[0].code() if told[0] else 0


def by_kafka_python(bootstrap: str, topic: str, value: bytes) -> str:
    """Return the text of the error for one record."""
    producer = kafka_python.KafkaProducer(bootstrap_servers=bootstrap)
    with pytest.raises(kafka_python.errors.InvalidRecordError) as caught:
        producer.send(topic, value).get(120)
    producer.close()
    return str(caught.value)


async def test_a_topic_refuses_records_without_a_schema_of_its_own(kafka):
    bootstrap = kafka.plan.nodes[0].bootstrap
    await asyncio.to_thread(create, kafka.bootstrap, "strict", **{"confluent.value.schema.validation": "true"})
    ids = []
    async with grpc.aio.insecure_channel(bootstrap) as channel, Producer(bootstrap) as producer:
        schemas = schema_service_pb2_grpc.SchemaServiceStub(channel)
        for subject, text in (("strict-value", '"string"'), ("lax-value", '"int"')):
            schema = schema_service_pb2.Schema(type=schema_service_pb2.SCHEMA_TYPE_AVRO, text=text)
            request = schema_service_pb2.RegisterSchemaRequest(subject=subject, schema=schema)
            answer = await schemas.RegisterSchema(request, timeout=120, wait_for_ready=True)
            ids.append(answer.registered.id.to_bytes(5, "big"))
        await producer.send_and_wait("strict", ids[0] + b"\x02a")
        assert await asyncio.to_thread(by_librdkafka, kafka.bootstrap, "strict", ids[0] + b"\x02a") == 0
        for wrong, words in ((b"text", "does not begin"), (ids[1], "not of the subject"), (b"\0\0\1\0\0", "unknown")):
            with pytest.raises(PenstockError, match=words) as caught:
                await producer.send_and_wait("strict", wrong)
            assert caught.value.reason is Reason.SCHEMA_MISMATCH
            code = await asyncio.to_thread(by_librdkafka, kafka.bootstrap, "strict", wrong)
            assert code == confluent_kafka.KafkaError.INVALID_RECORD
            assert words in await asyncio.to_thread(by_kafka_python, kafka.bootstrap, "strict", wrong)
