"""Measures how many records the client reads from a topic into an Arrow table per second of its processor time.

`read_table` takes turns with a loop on confluent-kafka that is tuned by hand: it knows the one schema, skips the
registry and the deserializers, and builds columns. Rates and ratios are the medians of the rounds.

Start it with `.venv/bin/python -m benchmarks.tables`, after `make check` has installed what it needs.
"""

import argparse
import io
import json
import secrets
import time
from collections.abc import Callable
from contextlib import ExitStack
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from functools import partial
from operator import attrgetter
from statistics import median
from typing import Any

import confluent_kafka
import fastavro
import pyarrow as pa
from google.protobuf import descriptor_pb2, descriptor_pool, message_factory

from penstock.client import Schema, read_table
from penstock.client.bench.machine import interpreter
from penstock.client.blocking import Admin, Producer
from penstock.client.schemas.codec import FORMATS, Format, head_of
from penstock.testing import LocalBroker

PARTITIONS = 4
DIFFERENT_VALUES = 5_000


@dataclass
class Order:
    """The value of each record."""

    id: int
    customer: str
    product: str
    quantity: int
    price: float
    paid: bool
    placed: datetime
    note: str | None


def _message_class() -> Any:
    kinds = {"id": 3, "customer": 9, "product": 9, "quantity": 3, "price": 1, "paid": 8, "placed": 3, "note": 9}
    fields: Any = [{"name": name, "number": at, "type": kinds[name], "label": 1} for at, name in enumerate(kinds, 1)]
    file = descriptor_pb2.FileDescriptorProto(name="order.proto", syntax="proto3")
    file.message_type.add(name="Order", field=fields)
    pool = descriptor_pool.DescriptorPool()
    pool.AddSerializedFile(file.SerializeToString())
    return message_factory.GetMessageClass(pool.FindMessageTypeByName("Order"))


OrderMessage = _message_class()
SCHEMAS: dict[Format, Schema[Any]] = {
    "avro": Schema(Order),
    "json": Schema(Order, format="json"),
    "protobuf": Schema(OrderMessage),
}


def _order(number: int, kind: Format) -> Any:
    placed = datetime(2026, 1, 1, tzinfo=UTC) + timedelta(seconds=number)
    note = "leave it at the door" if number % 4 else None
    price, paid = number / 7, number % 3 > 0
    order = Order(number, f"customer-{number}", f"product-{number % 900}", number % 9, price, paid, placed, note)
    return OrderMessage(**vars(order) | {"placed": int(placed.timestamp())}) if kind == "protobuf" else order


def fill(bootstrap: str, topic: str, kind: Format, count: int) -> None:
    """Write the records, four to a key."""
    with Admin(bootstrap) as admin, Producer(bootstrap) as producer:
        head = head_of(admin.register_schema(f"{topic}-value", SCHEMAS[kind]).id)
        values = [head + SCHEMAS[kind].codec(kind).encode(_order(number, kind)) for number in range(DIFFERENT_VALUES)]
        for number in range(count):
            producer.send(topic, values[number % len(values)], key=b"customer-%d" % (number % (count // 4)))


def _columns(kind: Format, values: list[bytes]) -> dict[str, Any]:
    names = list(Order.__annotations__)
    if kind == "protobuf":
        messages = [OrderMessage.FromString(value[6:]) for value in values]
        return {name: list(map(attrgetter(name), messages)) for name in names}
    if kind == "json":
        rows = json.loads(b"[%b]" % b",".join([value[5:] for value in values]))
    else:
        schema = fastavro.parse_schema(json.loads(SCHEMAS[kind].codec(kind).schema.text))
        stream = io.BytesIO(b"".join([value[5:] for value in values]))
        rows = [fastavro.schemaless_reader(stream, schema, None) for _ in values]
    return {name: [row[name] for row in rows] for name in names}


def tuned_loop(bootstrap: str, topic: str, kind: Format, count: int) -> Any:
    """Read the topic with confluent-kafka."""
    settings = {"group.id": "none", "enable.auto.commit": False, "fetch.queue.backoff.ms": 10}
    consumer = confluent_kafka.Consumer({"bootstrap.servers": bootstrap, **settings})
    consumer.assign([confluent_kafka.TopicPartition(topic, number, 0) for number in range(PARTITIONS)])
    tables = []
    while count:
        records: list[Any] = consumer.consume(min(10_000, count), 1)
        own = {
            "_partition": [one.partition() for one in records],
            "_offset": [one.offset() for one in records],
            "_time": [one.timestamp()[1] for one in records],
            "_key": [one.key() for one in records],
        }
        tables += [pa.table(_columns(kind, [one.value() for one in records]) | own)] if records else []
        count -= len(records)
    consumer.close()
    return pa.concat_tables(tables, promote_options="default")


def _processor_s(read: Callable[[], Any], rows: int) -> float:
    start = time.process_time()
    table = read()
    used = time.process_time() - start
    if len(table) != rows or table["id"].null_count:
        raise RuntimeError(f"{len(table)} rows instead of {rows}, of which {table['id'].null_count} are not decoded")
    return used


def measure(bootstrap: str, kind: Format, count: int, rounds: int) -> str:
    """Return a line with the rates for one format."""
    topic = f"tables-{secrets.token_hex(4)}"
    with Admin(bootstrap) as admin:
        admin.create_topic(topic, PARTITIONS)
        fill(bootstrap, topic, kind, count)
        readers = [
            (partial(tuned_loop, bootstrap, topic, kind, count), count),
            (partial(read_table, bootstrap, topic), count),
            (partial(read_table, bootstrap, topic, latest=True), count // 4),
        ]
        times = [[_processor_s(*reader) for reader in readers] for _ in range(rounds)]
        admin.delete_topic(topic)
    loop, whole, latest = (count / median(column) for column in zip(*times, strict=True))
    ratio = median(theirs / ours for theirs, ours, _ in times)
    return f"{kind}: tuned loop {loop:,.0f}; read_table {whole:,.0f} ({ratio:.2f} times); latest {latest:,.0f}"


def main() -> None:
    """Print the rates."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--records", type=int, default=100_000)
    parser.add_argument("--rounds", type=int, default=7)
    parser.add_argument("--bootstrap", help="a cluster to use, instead of a new broker")
    arguments = parser.parse_args()
    print(interpreter())
    with ExitStack() as stack:
        bootstrap = arguments.bootstrap or stack.enter_context(LocalBroker()).bootstrap
        for kind in FORMATS:
            print(measure(bootstrap, kind, arguments.records, arguments.rounds), flush=True)


if __name__ == "__main__":
    main()
