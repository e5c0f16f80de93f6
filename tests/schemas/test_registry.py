"""The schema registry of a real cluster.

Any node registers, and every node answers. Confluent's serializers, unchanged, write by Kafka's protocol and read back;
other clients read the same records."""

import io
import json
import uuid
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import AsyncExitStack
from typing import Any

import aiokafka
import fastavro
import grpc
import pytest
from confluent_kafka import Consumer, Producer
from confluent_kafka.admin import AdminClient, NewTopic
from confluent_kafka.schema_registry import Schema, SchemaRegistryClient, SchemaRegistryError
from confluent_kafka.schema_registry.avro import AvroDeserializer, AvroSerializer
from confluent_kafka.schema_registry.json_schema import JSONDeserializer, JSONSerializer
from confluent_kafka.schema_registry.protobuf import ProtobufDeserializer, ProtobufSerializer
from confluent_kafka.serialization import MessageField, SerializationContext

from penstock.client.local.cluster import DevCluster
from penstock.protocol.calls import from_call
from penstock.protocol.reasons import Reason
from penstock.v1 import schema_service_pb2 as pb
from penstock.v1.schema_service_pb2_grpc import SchemaServiceStub

pytestmark = pytest.mark.long

ORDER = {"customer": "ä", "total": 7}
AVRO = json.dumps(
    {
        "type": "record",
        "name": "Order",
        "fields": [{"name": "customer", "type": "string"}, {"name": "total", "type": "long"}],
    }
)
JSON = json.dumps(
    {
        "$schema": "http://json-schema.org/draft-07/schema#",
        "title": "Order",
        "type": "object",
        "properties": {"customer": {"type": "string"}, "total": {"type": "integer"}},
        "required": ["customer"],
    }
)
PLAIN = {"use.deprecated.format": False}
REFERENCE = pb.SchemaReference(name="ä", subject="s", version=3)


SCHEMA = '{"type":"record","name":"Order","fields":[{"name":"id","type":"long"}]}'
WITH_TOTAL = SCHEMA.replace("]}", ',{"name":"total","type":"double"}]}')


@pytest.fixture
async def nodes(cluster: DevCluster) -> AsyncIterator[list[SchemaServiceStub]]:
    async with AsyncExitStack() as stack:
        channels = [
            await stack.enter_async_context(grpc.aio.insecure_channel(node.client, [("grpc.enable_http_proxy", 0)]))
            for node in cluster.plan.nodes
        ]
        yield [SchemaServiceStub(channel) for channel in channels]


async def reason(call: object) -> Reason:
    with pytest.raises(grpc.RpcError) as caught:
        await call  # type: ignore[misc]
    return from_call(caught.value).reason


async def test_each_node_has_what_another_one_registered(nodes: list[SchemaServiceStub]) -> None:
    schema = pb.Schema(text=SCHEMA)
    found = [
        (await node.RegisterSchema(pb.RegisterSchemaRequest(subject=f"s{place}", schema=schema))).registered
        for place, node in enumerate(nodes)
    ]
    assert len({one.id for one in found}) == 1
    for node in reversed(nodes):
        assert (await node.GetSchema(pb.GetSchemaRequest(id=found[0].id))).schema.schema.text == SCHEMA
        listed: set[str] = set()
        while not listed >= {"s0", "s1", "s2"}:  # the others hear of a change after a moment
            answer = await node.ListSubjects(pb.ListSubjectsRequest(prefix="s"))
            listed = {subject.subject for subject in answer.subjects}


async def test_a_bad_schema_disturbs_no_node(nodes: list[SchemaServiceStub]) -> None:
    for text, expected in (("{", Reason.INVALID_SCHEMA), ("[" * 500_000, Reason.INVALID_SCHEMA)):
        request = pb.RegisterSchemaRequest(subject="bad", schema=pb.Schema(text=text))
        assert await reason(nodes[0].RegisterSchema(request)) is expected
    await nodes[1].RegisterSchema(pb.RegisterSchemaRequest(subject="o", schema=pb.Schema(text=SCHEMA)))
    changed = pb.RegisterSchemaRequest(subject="o", schema=pb.Schema(text=WITH_TOTAL))
    assert await reason(nodes[2].RegisterSchema(changed)) is Reason.INCOMPATIBLE_SCHEMA
    checked = await nodes[1].CheckSchema(pb.CheckSchemaRequest(subject="o", schema=changed.schema))
    assert [problem.version for problem in checked.incompatibilities] == [1]
    assert await reason(nodes[0].GetSchema(pb.GetSchemaRequest(id=999))) is Reason.UNKNOWN_SCHEMA


async def test_deletion(nodes: list[SchemaServiceStub]) -> None:
    registered = await nodes[0].RegisterSchema(pb.RegisterSchemaRequest(subject="d", schema=pb.Schema(text='"int"')))
    for_good = pb.DeleteSchemasRequest(subject="d", permanent=True)
    assert await reason(nodes[0].DeleteSchemas(for_good)) is Reason.SCHEMA_IN_USE
    assert list((await nodes[1].DeleteSchemas(pb.DeleteSchemasRequest(subject="d"))).versions) == [1]
    asked = pb.GetSchemaRequest(id=registered.registered.id)
    assert (await nodes[1].GetSchema(asked)).schema.deleted
    assert await reason(nodes[1].GetSchema(pb.GetSchemaRequest(subject="d"))) is Reason.UNKNOWN_SUBJECT
    assert list((await nodes[1].DeleteSchemas(for_good)).versions) == [1]
    assert await reason(nodes[1].GetSchema(asked)) is Reason.UNKNOWN_SCHEMA


@pytest.fixture(scope="module")
def registry(registry_url: str) -> Iterator[SchemaRegistryClient]:
    with SchemaRegistryClient({"url": registry_url}) as client:
        yield client


@pytest.fixture
def topic(cluster: DevCluster) -> str:
    name = f"orders-{uuid.uuid4()}"
    admin = AdminClient({"bootstrap.servers": cluster.bootstrap})
    admin.create_topics([NewTopic(name, 1, 3)])[name].result(60)
    return name


Make = Callable[[SchemaRegistryClient], Any]
KINDS: dict[str, tuple[Make, Make, object]] = {
    "avro": (lambda r: AvroSerializer(r, AVRO), AvroDeserializer, ORDER),
    "json": (lambda r: JSONSerializer(JSON, r), lambda r: JSONDeserializer(None, schema_registry_client=r), ORDER),
    "protobuf": (
        lambda r: ProtobufSerializer(pb.SchemaReference, r, PLAIN),
        lambda r: ProtobufDeserializer(pb.SchemaReference, PLAIN, r),
        REFERENCE,
    ),
}


@pytest.mark.parametrize("kind", KINDS)
def test_what_a_serializer_writes_its_deserializer_reads(
    cluster: DevCluster, registry: SchemaRegistryClient, registry_url: str, topic: str, kind: str
) -> None:
    serializer, deserializer, value = KINDS[kind]
    context = SerializationContext(topic, MessageField.VALUE)
    data = serializer(registry)(value, context)
    producer = Producer({"bootstrap.servers": cluster.bootstrap})
    producer.produce(topic, data)
    assert producer.flush(60) == 0
    with SchemaRegistryClient({"url": registry_url}) as another:  # with an empty cache
        assert deserializer(another)(_read(cluster, topic), context) == value
    assert registry.get_latest_version(f"{topic}-value").version == 1


async def test_another_client_reads_the_schema_by_the_id_in_the_record(
    cluster: DevCluster, registry: SchemaRegistryClient, topic: str
) -> None:
    data = AvroSerializer(registry, AVRO)(ORDER, SerializationContext(topic, MessageField.VALUE))
    async with aiokafka.AIOKafkaProducer(bootstrap_servers=cluster.bootstrap) as producer:
        await producer.send_and_wait(topic, data)
    async with aiokafka.AIOKafkaConsumer(
        topic, bootstrap_servers=cluster.bootstrap, auto_offset_reset="earliest"
    ) as consumer:
        value = (await consumer.getone()).value
    assert value[0] == 0
    schema = registry.get_schema(int.from_bytes(value[1:5], "big")).schema_str
    assert fastavro.schemaless_reader(io.BytesIO(value[5:]), json.loads(schema)) == ORDER


def test_a_serializer_writes_nothing_that_a_new_consumer_could_not_read(registry: SchemaRegistryClient) -> None:
    context = SerializationContext(f"orders-{uuid.uuid4()}", MessageField.VALUE)
    with_default = AVRO.replace("]}", ', {"name": "unit", "type": "string", "default": "kg"}]}')
    oldest = AvroSerializer(registry, AVRO)(ORDER, context)
    AvroSerializer(registry, with_default)(ORDER, context)
    for refused in (
        with_default.replace(', "default": "kg"', ""),
        with_default.replace('"long"', '{"type": "long", "logicalType": "timestamp-millis"}'),
    ):
        with pytest.raises(SchemaRegistryError) as caught:
            AvroSerializer(registry, refused)(ORDER | {"unit": "g"}, context)
        assert caught.value.http_status_code == 409
    assert AvroDeserializer(registry, with_default)(oldest, context) == ORDER | {"unit": "kg"}


def test_the_client_for_the_registry(registry: SchemaRegistryClient) -> None:
    subject = f"a/ä {uuid.uuid4()}"
    schema = Schema(AVRO, "AVRO")
    schema_id = registry.register_schema(subject, schema)
    assert registry.lookup_schema(subject, schema).schema_id == schema_id
    assert subject in registry.get_subjects()
    assert registry.get_versions(subject) == [1]
    broken = Schema(AVRO.replace("total", "sum"), "AVRO")
    assert not registry.test_compatibility(subject, broken)
    with pytest.raises(SchemaRegistryError) as caught:
        registry.register_schema(subject, broken)
    assert (caught.value.http_status_code, caught.value.error_code) == (409, 40901)
    registry.set_compatibility(subject, "NONE")
    assert registry.get_compatibility(subject) == "NONE"
    assert registry.register_schema(subject, broken) != schema_id
    for permanent in (False, True):
        assert registry.delete_subject(subject, permanent=permanent) == [1, 2]


def _read(cluster: DevCluster, topic: str) -> bytes:
    settings = {"bootstrap.servers": cluster.bootstrap, "group.id": topic, "auto.offset.reset": "earliest"}
    consumer = Consumer(settings)
    try:
        consumer.subscribe([topic])
        message = consumer.poll(120)
        assert message is not None
        assert message.error() is None
        value = message.value()
        assert isinstance(value, bytes)
        return value
    finally:
        consumer.close()
