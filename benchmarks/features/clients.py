"""Sends and reads with Penstock's Python client and with confluent-kafka, in the way that their manuals show."""

import asyncio
import time
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import closing
from typing import Any

import confluent_kafka as kafka

from benchmarks.features import inputs
from benchmarks.features.checks import WAIT_S, NotDoneError, expect
from benchmarks.features.inputs import PLAIN, Sent, Shape, Totals
from benchmarks.features.site import Site, new_name
from penstock import client

KAFKA = "confluent-kafka"
POLL_RECORDS = 500
_TLS_FILES = {
    "PENSTOCK_TLS_CA": "ssl.ca.location",
    "PENSTOCK_TLS_CERTIFICATE": "ssl.certificate.location",
    "PENSTOCK_TLS_KEY": "ssl.key.location",
}

type Fields = tuple[Any, bytes | None, inputs.Headers, int | None]
"""Those of a Sent."""
Writer = Callable[[Site, str, Iterable[Sent], Shape], None]
type Reader = Callable[[Site, str, int], Totals]


def send(site: Site, topic: str, records: Iterable[Fields], shape: Shape = PLAIN, **options: Any) -> None:
    """Send records with the asyncio producer, which gets the options."""

    async def work() -> None:
        options.update(compression=shape.compression, credentials=site.credentials)
        async with client.Producer(site.address, **options) as producer:
            if shape.is_single:  # a request id gives a record its own batch
                for at, (value, key, headers, _) in enumerate(records):
                    await producer.send(topic, value, key=key, headers=headers, request_id=f"request-{at:x}")
            else:
                for value, key, headers, timestamp_ms in records:
                    await producer.send(topic, value, key=key, headers=headers, timestamp_ms=timestamp_ms)
            await producer.flush()

    asyncio.run(work())


def read(site: Site, topic: str, n: int) -> Totals:
    """Read n records with the asyncio consumer, and look at each one's key, value and headers."""

    async def work() -> Totals:
        seen = size = headers = 0
        async with client.Consumer(site.address, topics=[topic], credentials=site.credentials) as consumer:
            while seen < n:
                for record in await consumer.poll(POLL_RECORDS):
                    seen += 1
                    size += len(record.value or b"") + len(record.key or b"")
                    headers += len(record.headers)
        return Totals(seen, size, headers)

    return asyncio.run(asyncio.wait_for(work(), WAIT_S))


def kafka_settings(site: Site) -> dict[str, Any]:
    """Return what each client of confluent-kafka needs."""
    tls = {_TLS_FILES[name]: path for name, path in site.cluster.client_environment.items()}
    protocol = "SSL" if tls else "PLAINTEXT"
    return {"bootstrap.servers": site.address, "enable.metrics.push": False, "security.protocol": protocol, **tls}


def kafka_producer(site: Site, shape: Shape = PLAIN, **more: Any) -> kafka.Producer:
    """Return a producer whose queue has no limit of records, so that its caller needs no loop for a full one."""
    settings = {"queue.buffering.max.messages": 0, "compression.type": shape.compression, **more}
    return kafka.Producer(kafka_settings(site) | settings | ({"batch.num.messages": 1} if shape.is_single else {}))


def kafka_send(site: Site, topic: str, records: Iterable[Fields], shape: Shape = PLAIN) -> None:
    """Send records with confluent-kafka."""
    producer = kafka_producer(site, shape)
    for value, key, headers, timestamp_ms in records:
        producer.produce(topic, value, key, headers=headers or None, timestamp=timestamp_ms or 0)  # type: ignore[arg-type]  # it takes any list
    expect("records that were not sent", producer.flush(WAIT_S), 0)


def kafka_consumer(site: Site, topic: str) -> kafka.Consumer:
    """Return a consumer of all partitions. Its shorter pause at a full queue saves time, and changes no work."""
    settings = {"group.id": new_name("group"), "enable.auto.commit": False, "fetch.queue.backoff.ms": 10}
    consumer = kafka.Consumer(kafka_settings(site) | settings)
    partitions = consumer.list_topics(topic, WAIT_S).topics[topic].partitions
    consumer.assign([kafka.TopicPartition(topic, partition, 0) for partition in partitions])
    return consumer


def kafka_polls(consumer: kafka.Consumer, n: int) -> Iterator[Sequence[Any]]:
    """Yield lists of messages until there were n. Raises NotDoneError."""
    deadline = time.monotonic() + WAIT_S
    while n:
        if time.monotonic() > deadline:
            raise NotDoneError(f"{n} records have not come")
        messages = consumer.consume(min(n, POLL_RECORDS), 1)
        for message in messages:
            if message.error():
                raise NotDoneError(str(message.error()))
        n -= len(messages)
        yield messages


def kafka_messages(site: Site, topic: str, n: int) -> Iterator[Any]:
    """Yield a topic's first n messages."""
    with closing(kafka_consumer(site, topic)) as consumer:
        for messages in kafka_polls(consumer, n):
            yield from messages


def kafka_read(site: Site, topic: str, n: int) -> Totals:
    """Do what `read` does, with confluent-kafka."""
    seen = size = headers = 0
    for message in kafka_messages(site, topic, n):
        seen += 1
        size += len(message.value()) + len(message.key() or b"")
        headers += len(message.headers() or ())
    return Totals(seen, size, headers)


def fill(site: Site, n: int, writer: Writer = send, shape: Shape = PLAIN, **config: Any) -> str:
    """Return a new topic with these settings, which has `inputs.records`."""
    topic = site.topic(shape.partitions, **config)
    writer(site, topic, inputs.records(n, shape), shape)
    site.expect_records(topic, n)
    return topic


def filled(site: Site, n: int, writer: Writer = send, shape: Shape = PLAIN) -> str:
    """Return such a topic for turns that only read it."""
    return site.shared(("filled", n, writer, shape), lambda: fill(site, n, writer, shape))


def readable(site: Site, n: int, writer: Writer, shape: Shape, *, is_converted: bool) -> str:
    """Return such a topic for a reader. A node keeps the batches that it has converted, so that needs a new topic."""
    return (fill if is_converted else filled)(site, n, writer, shape)


def rewritten_by_kafka(site: Site, topic: str, n: int, partitions: int) -> str:
    """Return a topic with the same keys and values from Kafka's producer, which a node need not convert for Kafka."""

    def rewrite() -> str:
        copy = site.topic(partitions)
        kafka_send(site, copy, [(one.value(), one.key(), (), None) for one in kafka_messages(site, topic, n)])
        site.expect_records(copy, n)
        return copy

    return site.shared(("rewritten", topic), rewrite)


def writing(writer: Writer, shape: Shape, site: Site, n: int, **config: Any) -> None:
    """Be the side that writes records to a new topic with these settings."""
    topic, records = site.topic(shape.partitions, **config), inputs.records(n, shape)
    with site.timed():
        writer(site, topic, records, shape)
    site.expect_records(topic, n)


def reading(reader: Reader, writer: Writer, shape: Shape, site: Site, n: int) -> None:
    """Be the side that reads what a writer has written."""
    topic = readable(site, n, writer, shape, is_converted=(reader, writer) == (kafka_read, send))
    reading_of(topic, reader, shape, site, n)


def reading_of(topic: str, reader: Reader, shape: Shape, site: Site, n: int) -> None:
    """Be the side that reads a topic which `fill` has made."""
    with site.timed():
        seen = reader(site, topic, n)
    expect("what was read", seen, site.shared(("totals", n, shape), lambda: inputs.totals(inputs.records(n, shape))))
