"""The client of `aging`. It uses Kafka's protocol. Each record is a batch of its own, from an idempotent producer."""

import os
import random
import time
from collections.abc import Callable, Iterable
from typing import Any

from confluent_kafka import Consumer, Producer, TopicPartition
from confluent_kafka.admin import (  # type: ignore[attr-defined]  # documented there, but not declared
    AdminClient,
    AlterConfigOpType,
    ConfigEntry,
    ConfigResource,
    NewTopic,
)
lazy import kafka

KIB, MIB = 1 << 10, 1 << 20
WAIT_S = 180
PRODUCERS = 16
"""Each has at most five requests in flight, and librdkafka puts one batch into a request."""
_POLL_S = 0.1
_RANDOM = os.urandom(2 * MIB)
_PRODUCER = {
    "enable.idempotence": True,
    "batch.num.messages": 1,
    "linger.ms": 0,
    "queue.buffering.max.kbytes": 4096,
    "socket.nagle.disable": True,
}

type Batch = tuple[str, int, int]
"""Topic, partition and size."""


class Client:
    """Writes to a node and manages its topics. One thread may call `timed` while another one calls `write`."""

    def __init__(self, bootstrap: str) -> None:
        self._bootstrap = bootstrap
        self._settings: dict[str, Any] = {"bootstrap.servers": bootstrap, "log_level": 2}
        self._admin = AdminClient(self._settings)
        self._probe = Producer(self._settings | _PRODUCER)
        self._producers: list[Producer] = []
        self._producer_of: dict[tuple[str, int], int] = {}  # the index of the producer that writes to each partition
        self._random = random.Random(1)  # noqa: S311  it only picks offsets into _RANDOM

    def create(self, topic: str, partitions: int, settings: dict[str, str] | None = None) -> None:
        """Create a topic with one replica of each partition."""
        self._admin.create_topics([NewTopic(topic, partitions, 1, config=settings or {})])[topic].result(WAIT_S)
        _wait(lambda: self._in_sync(topic) == partitions, f"{topic} has no leaders")

    def delete(self, topic: str) -> None:
        """Delete a topic."""
        self._admin.delete_topics([topic])[topic].result(WAIT_S)

    def retain(self, topic: str, size: int) -> None:
        """Let each partition keep so many bytes."""
        entry = ConfigEntry("retention.bytes", str(size), incremental_operation=AlterConfigOpType.SET)
        resource = ConfigResource(ConfigResource.Type.TOPIC, topic, incremental_configs=[entry])
        self._admin.incremental_alter_configs([resource])[resource].result(WAIT_S)

    def replicate(self, topic: str, partition: int) -> None:
        """Make node 2 a replica of a partition of node 1, and wait until it is in sync."""
        admin = kafka.KafkaAdminClient(bootstrap_servers=self._bootstrap)
        try:
            errors = admin.alter_partition_reassignments({kafka.TopicPartition(topic, partition): [1, 2]})
        finally:
            admin.close()
        if any(errors.values()):
            raise RuntimeError(f"the reassignment was refused: {errors}")
        _wait(lambda: self._in_sync(topic, replicas=2) == 1, f"node 2 is not in sync for {topic}/{partition}")

    def wait_for(self, topic: str, partitions: int, nodes: int) -> None:
        """Wait until so many nodes are registered, and the topic's partitions have leaders."""
        _wait(lambda: len(self._admin.list_topics(timeout=WAIT_S).brokers) == nodes, f"there are no {nodes} nodes")
        _wait(lambda: self._in_sync(topic) == partitions, f"{topic} has no leaders")

    def _in_sync(self, topic: str, replicas: int = 1) -> int:
        """Count the partitions that have a leader and so many replicas in sync."""
        found = self._admin.list_topics(timeout=WAIT_S).topics.get(topic)
        return sum(one.leader > 0 and len(one.isrs) == replicas for one in found.partitions.values()) if found else 0

    def write(self, batches: Iterable[Batch]) -> None:
        """Write as fast as the node takes them, and wait for all. A partition has one producer."""
        for batch in batches:
            index = self._producer_of.setdefault(batch[:2], len(self._producer_of) % PRODUCERS)
            if index == len(self._producers):
                self._producers.append(Producer(self._settings | _PRODUCER))
            self._send(self._producers[index], batch)
        for producer in self._producers:
            _flush(producer)

    def timed(self, batch: Batch) -> float:
        """Write one batch by a producer of its own. Return its latency in ms."""
        began = time.perf_counter()
        self._send(self._probe, batch)
        _flush(self._probe)
        return 1000 * (time.perf_counter() - began)

    def _send(self, producer: Producer, batch: Batch) -> None:
        topic, partition, size = batch
        at = self._random.randrange(MIB)
        value = _RANDOM[at : at + size]
        while True:
            try:
                producer.produce(topic, value, partition=partition, on_delivery=_check)
            except BufferError:
                producer.poll(_POLL_S)
            else:
                return

    def read(self, topic: str, partition: int, records: int) -> None:
        """Read a partition from its start."""
        consumer = Consumer(self._settings | {"group.id": "aging", "enable.auto.commit": False})
        try:
            consumer.assign([TopicPartition(topic, partition, 0)])
            if sum(record.error() is None for record in consumer.consume(records, WAIT_S)) != records:
                raise TimeoutError(f"{topic}/{partition} has fewer than {records} records")
        finally:
            consumer.close()


def _check(error: object, _: object) -> None:
    if error is not None:
        raise RuntimeError(f"a batch was not written: {error}")


def _flush(producer: Producer) -> None:
    if producer.flush(WAIT_S):
        raise TimeoutError("batches were not acknowledged")


def _wait(condition: Callable[[], bool], failure: str) -> None:
    deadline = time.monotonic() + WAIT_S
    while not condition():
        if time.monotonic() > deadline:
            raise TimeoutError(failure)
        time.sleep(_POLL_S)
