"""The same few calls for each Python client of Kafka's protocol, and for Penstock's own.

A `Sent` is a record as every client can write and read it. `WRITERS` and `READERS` are functions by the client's name.
"""

import asyncio
import time
from collections.abc import Callable, Sequence
from typing import Any, NamedTuple

import confluent_kafka
import kafka as kafka_python
from aiokafka import AIOKafkaConsumer, AIOKafkaProducer
from aiokafka import TopicPartition as AioPartition
from confluent_kafka.admin import AdminClient, NewTopic
from kafka import codec

from penstock.client import blocking
from penstock.client.records import TopicPartition

TIMEOUT_S = 120.0
NOT_INSTALLED = [name for name in ("snappy", "lz4", "zstd") if not getattr(codec, f"has_{name}")()]
"""Codecs that kafka-python has not here. It would need other packages."""


class Sent(NamedTuple):
    """A record."""

    key: bytes | None
    value: bytes | None
    headers: tuple[tuple[str, bytes], ...]
    timestamp_ms: int


Records = Sequence[Sent]


def create(bootstrap: str, topic: str, **config: str) -> None:
    """Create a topic with one partition and three replicas."""
    admin = AdminClient({"bootstrap.servers": bootstrap})
    admin.create_topics([NewTopic(topic, 1, 3, config=config)])[topic].result(TIMEOUT_S)


# Writers


def confluent_writes(bootstrap: str, topic: str, records: Records, **settings: Any) -> None:
    """Librdkafka."""
    producer = confluent_kafka.Producer({"bootstrap.servers": bootstrap, "enable.idempotence": True, **settings})
    failed: list[Any] = []
    for key, value, headers, timestamp_ms in records:
        told = lambda error, _: failed.append(error) if error else None  # noqa: E731
        producer.produce(topic, value, key, 0, headers=list(headers), timestamp=timestamp_ms, on_delivery=told)
    assert producer.flush(TIMEOUT_S) == 0
    assert not failed


def aiokafka_writes(bootstrap: str, topic: str, records: Records) -> None:
    """The client for asyncio."""

    async def write() -> None:
        async with AIOKafkaProducer(bootstrap_servers=bootstrap, compression_type="lz4") as producer:
            for key, value, headers, timestamp_ms in records:
                await producer.send(topic, value, key, 0, timestamp_ms, list(headers))

    asyncio.run(asyncio.wait_for(write(), TIMEOUT_S))


def kafka_python_writes(bootstrap: str, topic: str, records: Records) -> None:
    """The client in plain Python."""
    producer = kafka_python.KafkaProducer(bootstrap_servers=bootstrap, compression_type="gzip")
    sent = [
        producer.send(topic, value, key, list(headers), 0, timestamp_ms)
        for key, value, headers, timestamp_ms in records
    ]
    for future in sent:
        future.get(TIMEOUT_S)
    producer.close()


def penstock_writes(bootstrap: str, topic: str, records: Records) -> None:
    """Penstock's own client, by gRPC."""
    with blocking.Producer(bootstrap) as producer:
        deliveries = [
            producer.send(topic, value, key=key, partition=0, headers=headers, timestamp_ms=timestamp_ms)
            for key, value, headers, timestamp_ms in records
        ]
    for delivery in deliveries:
        delivery.result()


WRITERS: dict[str, Callable[[str, str, Records], None]] = {
    "confluent": confluent_writes,
    "confluent gzip": lambda *asked: confluent_writes(*asked, **{"compression.type": "gzip"}),
    "confluent snappy": lambda *asked: confluent_writes(*asked, **{"compression.type": "snappy"}),
    "confluent lz4": lambda *asked: confluent_writes(*asked, **{"compression.type": "lz4"}),
    "confluent zstd": lambda *asked: confluent_writes(*asked, **{"compression.type": "zstd"}),
    "aiokafka": aiokafka_writes,
    "kafka-python": kafka_python_writes,
    "penstock": penstock_writes,
}


# Readers. Each returns the first `count` records of partition 0.


def confluent_reads(bootstrap: str, topic: str, count: int) -> list[Sent]:
    """Librdkafka."""
    settings = {"bootstrap.servers": bootstrap, "group.id": "none", "enable.auto.commit": False}
    consumer = confluent_kafka.Consumer(settings)
    consumer.assign([confluent_kafka.TopicPartition(topic, 0, 0)])
    found, deadline = [], time.monotonic() + TIMEOUT_S
    while len(found) < count and time.monotonic() < deadline:
        message = consumer.poll(1)
        if message is not None:
            assert message.error() is None
            found.append(Sent(message.key(), message.value(), tuple(message.headers() or ()), message.timestamp()[1]))
    consumer.close()
    return found


def aiokafka_reads(bootstrap: str, topic: str, count: int) -> list[Sent]:
    """The client for asyncio."""

    async def read() -> list[Sent]:
        async with AIOKafkaConsumer(bootstrap_servers=bootstrap, auto_offset_reset="earliest") as consumer:
            consumer.assign([AioPartition(topic, 0)])
            return [_plain(await consumer.getone()) for _ in range(count)]

    return asyncio.run(asyncio.wait_for(read(), TIMEOUT_S))


def kafka_python_reads(bootstrap: str, topic: str, count: int) -> list[Sent]:
    """The client in plain Python."""
    consumer = kafka_python.KafkaConsumer(
        bootstrap_servers=bootstrap, auto_offset_reset="earliest", consumer_timeout_ms=TIMEOUT_S * 1000
    )
    consumer.assign([kafka_python.TopicPartition(topic, 0)])
    found = [_plain(record) for _, record in zip(range(count), consumer, strict=False)]
    consumer.close()
    return found


def penstock_reads(bootstrap: str, topic: str, count: int) -> list[Sent]:
    """Penstock's own client, by gRPC."""
    with blocking.Consumer(bootstrap) as consumer:
        consumer.assign({TopicPartition(topic, 0): 0})
        return [_plain(record) for _, record in zip(range(count), consumer, strict=False)]


def _plain(record: Any) -> Sent:
    stamp = record.timestamp_ms if hasattr(record, "timestamp_ms") else record.timestamp
    return Sent(record.key, record.value, tuple(map(tuple, record.headers)), stamp)


READERS: dict[str, Callable[[str, str, int], list[Sent]]] = {
    "confluent": confluent_reads,
    "aiokafka": aiokafka_reads,
    "kafka-python": kafka_python_reads,
    "penstock": penstock_reads,
}


RECORDS_OF_TWO = [Sent(b"k", b"v", (), 1_700_000_000_000), Sent(None, b"w", (("h", b""),), 1_700_000_000_001)]
