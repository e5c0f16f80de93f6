"""Our bytes are those of Confluent's serializers, and each side reads the other's."""

import json
from collections.abc import Callable
from datetime import UTC, date, datetime
from decimal import Decimal
from typing import Any
from uuid import UUID

import pytest
from confluent_kafka.schema_registry import Schema as Registered
from confluent_kafka.schema_registry import SchemaRegistryClient
from confluent_kafka.schema_registry.avro import AvroDeserializer, AvroSerializer
from confluent_kafka.schema_registry.json_schema import JSONDeserializer, JSONSerializer
from confluent_kafka.schema_registry.protobuf import ProtobufDeserializer, ProtobufSerializer
from confluent_kafka.serialization import MessageField, SerializationContext
from google.protobuf import descriptor_pb2, descriptor_pool, message_factory

from penstock.client import Schema
from penstock.client.schemas.codec import SchemaCodec, SchemaText, head_of, id_of
from penstock.v1 import cluster_service_pb2, topic_service_pb2
from tests.client.schemas.models import Address, Card, Cash, Color, Order

pytestmark = pytest.mark.long

CONTEXT = SerializationContext("orders", MessageField.VALUE)
ORDER = Order(
    UUID(int=5),
    datetime(2026, 1, 31, 12, tzinfo=UTC),
    date(2026, 2, 1),
    Decimal("12.5"),
    Color.BLUE,
    Address(street="é"),
    Cash(Decimal("3")),
    prices={"a": Decimal("-1")},
    former=None,
)
FIELDS = [{"name": "a", "type": ["null", "string"]}, {"name": "b", "type": "double"}]
AVRO = {"type": "record", "name": "R", "fields": FIELDS}
JSON = {"type": "object", "title": "R", "properties": {"a": {"type": "string"}}}


def nested_type() -> Any:
    """Make a class like that of `message Second { message First {} message Inner { int32 number = 1; } }`."""
    file = descriptor_pb2.FileDescriptorProto(name="nested.proto", package="tests", syntax="proto3")
    file.message_type.add(name="First")
    around = file.message_type.add(name="Second")
    around.nested_type.add(name="First")
    inner = around.nested_type.add(name="Inner")
    inner.field.add(name="number", number=1, type=descriptor_pb2.FieldDescriptorProto.TYPE_INT32, label=1)
    pool = descriptor_pool.DescriptorPool()
    pool.Add(file)
    return message_factory.GetMessageClass(pool.FindMessageTypeByName("tests.Second.Inner"))


@pytest.fixture
def registry() -> SchemaRegistryClient:
    """Confluent's own registry in memory."""
    client: SchemaRegistryClient = SchemaRegistryClient.new_client({"url": "mock://"})
    return client


def check(theirs: Callable[..., Any], read: Callable[..., Any], ours: SchemaCodec, value: Any, given: Any) -> None:
    """`given`: the value as their serializer takes it."""
    data = theirs(given, CONTEXT)
    assert head_of(id_of(data)) + ours.encode(value) == data
    assert ours.decoder(ours.schema)(data) == value
    assert read(data, CONTEXT) == given


@pytest.mark.parametrize(
    ("schema", "value"),
    [
        (AVRO, {"a": "é", "b": 0.5}),
        (AVRO, {"a": None, "b": 1.0}),
        ("string", "text"),
        ("long", 1 << 40),
        ("bytes", b"\0\1"),
        ({"type": "array", "items": "int"}, [1, 2]),
        ([{"type": "record", "name": name, "fields": [{"name": "x", "type": "int"}]} for name in "AB"], {"x": 1}),
    ],
)
def test_avro(registry: SchemaRegistryClient, schema: Any, value: Any) -> None:
    text = json.dumps(schema)
    check(AvroSerializer(registry, text), AvroDeserializer(registry), Schema(schema).codec("avro"), value, value)


def test_avro_of_a_class(registry: SchemaRegistryClient) -> None:
    codec: Any = Schema(Order).codec("avro")
    theirs = AvroSerializer(registry, codec.schema.text)
    data = theirs(codec._dump(ORDER), CONTEXT)
    assert head_of(id_of(data)) + codec.encode(ORDER) == data
    read = AvroDeserializer(registry)(data, CONTEXT)
    assert (read["price"], read["color"], read["placed"]) == (Decimal("12.500000000"), "BLUE", ORDER.placed)


def test_json(registry: SchemaRegistryClient) -> None:
    value = {"a": "é", "b": [1, 2.5, None]}
    text = json.dumps(JSON)
    check(JSONSerializer(text, registry), JSONDeserializer(text), Schema(JSON).codec("json"), value, value)


def test_json_of_a_class(registry: SchemaRegistryClient) -> None:
    codec = Schema(Address, format="json").codec("json")
    theirs = JSONSerializer(codec.schema.text, registry, lambda model, _: model.model_dump(by_alias=True))
    address = Address(street="é")
    assert codec.encode(address) == theirs(address, CONTEXT)[5:]


@pytest.mark.parametrize(
    "message",
    [
        topic_service_pb2.ReplicaAssignment(replicas=[1, 2]),
        topic_service_pb2.CreateTopicRequest(name="a", partitions=3),
        cluster_service_pb2.GetMetadataResponse(),
        nested_type()(number=5),
    ],
    ids=lambda message: message.DESCRIPTOR.name,
)
def test_protobuf(registry: SchemaRegistryClient, message: Any) -> None:
    kind = type(message)
    codec = Schema(kind).codec("protobuf")
    check(
        ProtobufSerializer(kind, registry, {"use.deprecated.format": False}),
        ProtobufDeserializer(kind, {"use.deprecated.format": False}, registry),
        codec,
        message,
        message,
    )
    registered = registry.get_latest_version("orders-value")
    assert registered.schema.schema_str == codec.schema.text
    check_references(registry, registered.schema, codec.schema)
    assert str(Schema.as_written().decoder(codec.schema)(head_of(1) + codec.encode(message))) == str(message)


def check_references(registry: SchemaRegistryClient, theirs: Registered, ours: SchemaText) -> None:
    assert {reference.name for reference in theirs.references or ()} == ours.uses.keys()
    for reference in theirs.references or ():
        assert reference.subject == reference.name
        used = registry.get_version(reference.subject, reference.version).schema
        assert used.schema_str == ours.uses[reference.name].text
        check_references(registry, used, ours.uses[reference.name])


def test_another_message_type_of_the_same_file_is_refused() -> None:
    writer = Schema(topic_service_pb2.CreateTopicRequest).codec("protobuf")
    reader = Schema(topic_service_pb2.ReplicaAssignment).codec("protobuf")
    read = reader.decoder(writer.schema)
    with pytest.raises(ValueError, match=r"is a penstock\.v1\.CreateTopicRequest, not a penstock\.v1\.ReplicaAss"):
        read(head_of(1) + writer.encode(topic_service_pb2.CreateTopicRequest()))
    with pytest.raises(ValueError, match="it is a Card, not a"):
        writer.encode(Card("1"))


def test_the_long_form_of_a_path_is_read() -> None:
    kind = next(iter(topic_service_pb2.DESCRIPTOR.message_types_by_name.values()))
    codec = Schema(message_factory.GetMessageClass(kind)).codec("protobuf")
    assert codec.decoder(codec.schema)(head_of(1) + b"\2\0") == message_factory.GetMessageClass(kind)()
