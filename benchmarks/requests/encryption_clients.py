"""The producers and consumers of `benchmarks.encryption`: of Penstock's API, and of Kafka's with confluent-kafka."""

import asyncio
import time
from collections.abc import Awaitable, Callable, Mapping
from typing import NamedTuple

from confluent_kafka import Consumer, KafkaError, KafkaException, Message, Producer, TopicPartition

from penstock.cli.bench.consumers import ThroughputConsumer
from penstock.cli.bench.producers import LoadGenerator
from penstock.cli.bench.workload import BenchmarkPhase, BenchmarkPlan, make_values
from penstock.client import TopicPartition as Partition

PARTITIONS = 6
STALLED_S = 60.0
"""The run fails if no record is delivered or read for this long."""
POLL_S = 0.1
POLL_RECORDS = 10_000
POLL_EVERY = 1_000
"""The producer polls for delivery reports after this many records."""


class Servers(NamedTuple):
    """A cluster as clients see it."""

    grpc: str
    kafka: str
    environment: Mapping[str, str]
    """What Penstock's clients need for TLS; empty without."""


class Topic(NamedTuple):
    """A topic to fill and to read. It is the same for all kinds of clients."""

    name: str
    records: int
    record_bytes: int


type Work = Callable[[Servers, Topic], Awaitable[float]]
"""Returns the seconds from the first record to the last."""


class Client(NamedTuple):
    """One kind of client."""

    produce: Work
    consume: Work


async def _produce(servers: Servers, topic: Topic) -> float:
    phase = BenchmarkPhase(records=topic.records)
    plan = BenchmarkPlan(topic.name, PARTITIONS, topic.record_bytes, phase)
    async with LoadGenerator(servers.grpc, plan, asyncio.Event()) as sender:
        tally = await sender.run(phase)
    if tally.done != topic.records:
        raise RuntimeError(f"{tally.done} of {topic.records} records were acknowledged")
    return tally.seconds


async def _consume(servers: Servers, topic: Topic) -> float:
    partitions = [Partition(topic.name, partition) for partition in range(PARTITIONS)]
    return (
        await ThroughputConsumer(servers.grpc, partitions, "batches", STALLED_S).read(records=topic.records)
    ).seconds


async def _kafka_produce(servers: Servers, topic: Topic) -> float:
    return await asyncio.to_thread(_kafka_produce_all, servers, topic)


async def _kafka_consume(servers: Servers, topic: Topic) -> float:
    return await asyncio.to_thread(_kafka_consume_all, servers, topic)


def _kafka_settings(servers: Servers) -> dict[str, str | int | bool]:
    settings: dict[str, str | int | bool] = {"bootstrap.servers": servers.kafka}
    if servers.environment:
        settings |= {
            "security.protocol": "ssl",
            "ssl.ca.location": servers.environment["PENSTOCK_TLS_CA"],
            "ssl.certificate.location": servers.environment["PENSTOCK_TLS_CERTIFICATE"],
            "ssl.key.location": servers.environment["PENSTOCK_TLS_KEY"],
        }
    return settings


def _kafka_produce_all(servers: Servers, topic: Topic) -> float:
    failed: list[KafkaError] = []

    def delivered(error: KafkaError | None, _: Message) -> None:
        if error is not None:
            failed.append(error)

    producer = Producer({**_kafka_settings(servers), "enable.idempotence": True, "linger.ms": 5})
    producer.list_topics(topic.name, STALLED_S)
    values = make_values(topic.record_bytes, compressible=False, seed=0)
    began = time.monotonic()
    for number in range(topic.records):
        while True:
            try:
                producer.produce(topic.name, values[number % len(values)], on_delivery=delivered)
                break
            except BufferError:
                producer.poll(POLL_S)
        if number % POLL_EVERY == 0:
            producer.poll(0)
    left = producer.flush(STALLED_S)
    if left or failed:
        raise RuntimeError(f"{left} records were not delivered, {len(failed)} failed: {failed[:1]}")
    return time.monotonic() - began


def _kafka_consume_all(servers: Servers, topic: Topic) -> float:
    consumer = Consumer({**_kafka_settings(servers), "group.id": "benchmark", "enable.auto.commit": False})
    consumer.list_topics(topic.name, STALLED_S)
    began = heard = time.monotonic()
    consumer.assign([TopicPartition(topic.name, partition, 0) for partition in range(PARTITIONS)])
    read = 0
    while read < topic.records:
        messages = consumer.consume(min(POLL_RECORDS, topic.records - read), POLL_S)
        for message in messages:
            if (error := message.error()) is not None:
                raise KafkaException(error)
        read += len(messages)
        heard = time.monotonic() if messages else heard
        if time.monotonic() - heard > STALLED_S:
            raise TimeoutError(f"{topic.records - read} records were not read")
    consumer.close()
    return heard - began


CLIENTS = {"grpc": Client(_produce, _consume), "kafka": Client(_kafka_produce, _kafka_consume)}
