"""Values with schemas: in the Python client, on the command line, in tables, and checked by the nodes."""

import asyncio
import json
import random
from collections.abc import Callable
from functools import partial
from typing import Any, NamedTuple

import pyarrow as pa
from confluent_kafka.schema_registry import SchemaRegistryClient, avro, json_schema, protobuf
from confluent_kafka.serialization import MessageField, SerializationContext
from google.protobuf import json_format

from benchmarks.features import inputs
from benchmarks.features import schema_inputs as shipments
from benchmarks.features.checks import WAIT_S, expect
from benchmarks.features.clients import KAFKA, POLL_RECORDS, kafka_messages, kafka_send, rewritten_by_kafka, send
from benchmarks.features.commands import TO_END, expect_lines, lines_file, penstock
from benchmarks.features.inputs import Sent
from benchmarks.features.results import Aim
from benchmarks.features.row import Row
from benchmarks.features.site import Site
from penstock import client
from penstock.client.local.plan import HOST

_HEAD_BYTES = 5
"""A value begins with a zero and its schema's id."""
type Make = Callable[[random.Random, int], Any]


class Kind(NamedTuple):
    """A schema, and its values."""

    name: str
    title: str
    schema: Any
    value: Make
    plain: Make
    """The same value as JSON has it."""
    parse: Callable[[str], Any]
    """How a program gets the value from that JSON."""

    @property
    def ours(self) -> Any:
        """The schema as Penstock's client takes it."""
        return client.Schema(json.dumps(self.schema)) if isinstance(self.schema, dict) else self.schema


AVRO = Kind(
    "avro", "nested Avro", shipments.AVRO, shipments.shipment, shipments.plain_shipment,
    lambda line: shipments.from_plain(json.loads(line)),
)  # fmt: skip
WIDE = Kind(
    "avro-wide", "Avro with 60 nullable fields", shipments.WIDE_AVRO, shipments.wide_row, shipments.wide_row, json.loads
)
JSON = Kind(
    "json-schema", "JSON Schema", shipments.JSON_SCHEMA, shipments.plain_shipment, shipments.plain_shipment, json.loads
)
PROTOBUF = Kind(
    "protobuf", "Protobuf", shipments.ShipmentMessage, shipments.shipment_message, shipments.plain_shipment,
    lambda line: json_format.Parse(line, shipments.ShipmentMessage()),
)  # fmt: skip


def _confluent(kind: Kind, site: Site, topic: str) -> tuple[Callable[[Any], Any], Callable[[Any], Any]]:
    """Return Confluent's serializer and deserializer."""
    url = f"http://{HOST}:{site.node.schemas_port}"
    registry: Any = site.shared("registry", lambda: SchemaRegistryClient({"url": url}))
    context, by_topic = SerializationContext(topic, MessageField.VALUE), {"subject.name.strategy.type": "TOPIC"}
    write: Any
    load: Any
    if kind is PROTOBUF:
        write = protobuf.ProtobufSerializer(kind.schema, registry, by_topic)
        load = protobuf.ProtobufDeserializer(kind.schema, by_topic)
    elif kind is JSON:
        write = json_schema.JSONSerializer(json.dumps(kind.schema), registry, conf=by_topic)
        load = json_schema.JSONDeserializer(json.dumps(kind.schema), conf=by_topic)
    else:
        write = avro.AvroSerializer(registry, json.dumps(kind.schema), conf=by_topic)
        load = avro.AvroDeserializer(registry, conf=by_topic)
    return partial(write, ctx=context), partial(load, ctx=context)


def _send(kind: Kind, site: Site, n: int) -> None:
    topic, records = site.topic(), [Sent(value) for value in inputs.pooled(kind.value, n)]
    with site.timed():
        send(site, topic, records, value_schema=kind.ours)
    site.expect_records(topic, n)


def _kafka_send(kind: Kind, site: Site, n: int) -> None:
    topic, values = site.topic(), inputs.pooled(kind.value, n)
    with site.timed():
        write, _ = _confluent(kind, site, topic)
        kafka_send(site, topic, ((write(value), None, (), None) for value in values))
    site.expect_records(topic, n)


def _kafka_send_objects(site: Site, n: int) -> None:
    topic, values = site.topic(), inputs.pooled(shipments.shipment_object, n)
    with site.timed():
        write, _ = _confluent(AVRO, site, topic)
        kafka_send(site, topic, ((write(shipments.from_object(value)), None, (), None) for value in values))
    site.expect_records(topic, n)


def _framed_json(site: Site, topic: str, n: int) -> list[Sent]:
    """Register the JSON Schema for a topic, and return records that name it, without the time to check them."""
    head = site.admin.register_schema(f"{topic}-value", JSON.schema).id.to_bytes(_HEAD_BYTES)
    return [Sent(head + text) for text in inputs.pooled(_shipment_text, n)]


def _shipment_text(rng: random.Random, at: int) -> bytes:
    return inputs.as_json(shipments.plain_shipment(rng, at))


def _filled(kind: Kind, site: Site, n: int) -> str:
    """Return a topic of one partition with n values."""

    def fill() -> str:
        topic = site.topic(1)
        if kind is JSON:
            send(site, topic, _framed_json(site, topic, n))
        else:
            send(site, topic, map(Sent, inputs.pooled(kind.value, n)), value_schema=kind.ours)
        site.expect_records(topic, n)
        return topic

    return site.shared(("encoded", kind.name, n), fill)


def _kafka_filled(kind: Kind, site: Site, n: int) -> str:
    return rewritten_by_kafka(site, _filled(kind, site, n), n, 1)


def _read(kind: Kind, site: Site, n: int) -> None:
    async def work(topic: str) -> object:
        seen, last = 0, None
        async with client.Consumer(site.address, topics=[topic], value_schema=kind.ours) as consumer:
            while seen < n:
                for record in await consumer.poll(POLL_RECORDS):
                    seen, last = seen + 1, record.value
        return last

    topic = _filled(kind, site, n)
    with site.timed():
        last = asyncio.run(asyncio.wait_for(work(topic), WAIT_S))
    expect("the last value", last, inputs.pooled(kind.value, n)[-1])


def _kafka_read(kind: Kind, site: Site, n: int) -> None:
    topic, last = _kafka_filled(kind, site, n), None
    with site.timed():
        _, load = _confluent(kind, site, topic)
        for message in kafka_messages(site, topic, n):
            last = load(message.value())
    expect("the last value", last, inputs.pooled(kind.value, n)[-1])


def _encode(kind: Kind, site: Site, n: int, *, is_ours: bool) -> None:
    topic = site.topic()
    path = lines_file(site, kind.name, n, lambda: map(inputs.as_json, inputs.pooled(kind.plain, n)))
    if is_ours:
        site.admin.register_schema(f"{topic}-value", kind.schema)
        with site.timed():
            penstock(site, "produce", topic, path, "--encode")
    else:
        with site.timed(), path.open(encoding="utf-8") as lines:
            write, _ = _confluent(kind, site, topic)
            kafka_send(site, topic, ((write(kind.parse(line)), None, (), None) for line in lines))
    site.expect_records(topic, n)


def _decode(kind: Kind, site: Site, n: int) -> None:
    topic = _filled(kind, site, n)
    with site.timed():
        output = penstock(site, "consume", topic, *TO_END, "--decode")
    expect_lines(output, n)
    expect("the last line", type(json.loads(output.read_bytes().splitlines()[-1])), dict)


def _kafka_decode(kind: Kind, site: Site, n: int) -> None:
    topic, output = _kafka_filled(kind, site, n), site.path("output")
    with site.timed(), output.open("w", encoding="utf-8") as file:
        _, load = _confluent(kind, site, topic)
        for message in kafka_messages(site, topic, n):
            # The command does not validate JSON either.
            value = json.loads(message.value()[_HEAD_BYTES:]) if kind is JSON else load(message.value())
            file.write(json.dumps(json_format.MessageToDict(value) if kind is PROTOBUF else value, default=str) + "\n")
    expect_lines(output, n)


def _table(site: Site, n: int) -> None:
    topic = _filled(WIDE, site, n)
    with site.timed():
        table = client.read_table(site.address, topic)
    _expect_wide(table, n)


def _kafka_table(site: Site, n: int) -> None:
    topic = _kafka_filled(WIDE, site, n)
    with site.timed():
        _, load = _confluent(WIDE, site, topic)
        table = pa.Table.from_pylist([load(message.value()) for message in kafka_messages(site, topic, n)])
    _expect_wide(table, n)


def _expect_wide(table: Any, n: int) -> None:
    expect("a column", table["long_7"].to_pylist(), [row["long_7"] for row in inputs.pooled(WIDE.value, n)])


def _validated(site: Site, n: int, *, is_on: bool) -> None:
    topic = site.topic(value_schema_validation=is_on)
    records = _framed_json(site, topic, n)
    with site.timed():
        kafka_send(site, topic, records)
    site.expect_records(topic, n)


def _sends(kind: Kind, n: int, aim: Aim | None = None) -> Row:
    ours, baseline = partial(_send, kind), partial(_kafka_send, kind)
    return Row(f"send-{kind.name}", f"`send`, {kind.title}", n, ours, f"{KAFKA}'s serializer", baseline, aim=aim)


def _reads(kind: Kind, n: int, aim: Aim | None = None) -> Row:
    ours, baseline = partial(_read, kind), partial(_kafka_read, kind)
    return Row(f"read-{kind.name}", f"`poll`, {kind.title}", n, ours, f"{KAFKA}'s deserializer", baseline, aim=aim)


def _encodes(kind: Kind, n: int, aim: Aim | None = None) -> Row:
    ours, baseline = partial(_encode, kind, is_ours=True), partial(_encode, kind, is_ours=False)
    title, against = f"`produce --encode`, {kind.title}", f"json, {KAFKA}'s serializer"
    return Row(f"produce-encode-{kind.name}", title, n, ours, against, baseline, aim=aim)


def _decodes(kind: Kind, n: int, aim: Aim | None = None) -> Row:
    ours, baseline = partial(_decode, kind), partial(_kafka_decode, kind)
    title = f"`consume --decode`, {kind.title}"
    return Row(f"consume-decode-{kind.name}", title, n, ours, f"{KAFKA}, json", baseline, aim=aim)


_OBJECTS = AVRO._replace(schema=shipments.Shipment, value=shipments.shipment_object)
ROWS = (
    _sends(AVRO, 900),
    _sends(WIDE, 400, Aim(1)),
    _sends(JSON, 1_000, Aim(0.3)),
    _sends(PROTOBUF, 3_000),
    Row(
        "send-dataclass", "`send`, nested dataclasses", 900, partial(_send, _OBJECTS),
        f"{KAFKA}'s serializer", _kafka_send_objects,
    ),
    _reads(AVRO, 1_000),
    _reads(WIDE, 400),
    _reads(JSON, 1_200, Aim(0.3)),
    _reads(PROTOBUF, 6_000),
    _encodes(AVRO, 500),
    _encodes(WIDE, 300, Aim(2)),
    _encodes(JSON, 500),
    _encodes(PROTOBUF, 400),
    _decodes(AVRO, 700),
    _decodes(JSON, 2_000, Aim(1.5)),
    _decodes(PROTOBUF, 600),
    Row(
        "table-avro-wide", f"`read_table`, {WIDE.title}", 600, _table,
        f"{KAFKA}'s deserializer, pyarrow", _kafka_table,
    ),
    Row(
        "validated", "a Kafka producer to a topic that checks JSON Schema", 6_000, partial(_validated, is_on=True),
        "a topic that does not", partial(_validated, is_on=False),
    ),
)  # fmt: skip
