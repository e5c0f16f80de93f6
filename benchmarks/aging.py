"""Measures a store that is large, old and not cached, on one node of Penstock or of Kafka, through Kafka's protocol.

    python -m benchmarks.aging deleting [--gigabytes 4]      two topics are written side by side; one is deleted
    python -m benchmarks.aging small [--gigabytes 0.1]       what small batches take, and what is written for them
    python -m benchmarks.aging turnover [--gigabytes 15]     mixed batches replace what retention keeps, three times

Each record is a batch of its own, from an idempotent producer. Bytes read and written are those of the node's process
at the disk (/proc/PID/io). `small` needs its default size: with less, the
journal is still growing. The data is kept below --folder, a disk, and removed at the end.
"""

import argparse
import os
import random
import shutil
import signal
import statistics
import tempfile
import time
from collections.abc import Callable, Iterable, Iterator
from itertools import cycle, islice
from pathlib import Path
from typing import Any

from confluent_kafka import Consumer, Producer, TopicPartition
from confluent_kafka.admin import (  # type: ignore[attr-defined]  # documented there, but not declared
    AdminClient,
    AlterConfigOpType,
    ConfigEntry,
    ConfigResource,
    NewTopic,
)

from benchmarks.aging_nodes import KafkaNode, Node, PenstockNode
from benchmarks.procfs import disk_io, usage

KIB, MIB, GIGABYTE = 1 << 10, 1 << 20, 10**9
WAIT_S = 180
RETURNED = 0.9
"""Space counts as returned when this share of what was deleted has left the disk."""
MIXED = (KIB,) * 8 + (4 * KIB,) * 4 + (16 * KIB,) * 4 + (64 * KIB,) * 2 + (256 * KIB, 900 * KIB)
_RANDOM = os.urandom(2 * MIB)
_PRODUCER = {"enable.idempotence": True, "batch.num.messages": 1, "linger.ms": 0, "queue.buffering.max.kbytes": 16_384}

Batch = tuple[str, int, int]
"""Topic, partition and size."""


class Client:
    """Writes to a node and manages its topics."""

    def __init__(self, node: Node) -> None:
        self._settings: dict[str, Any] = {"bootstrap.servers": node.bootstrap, "log_level": 2}
        self._admin = AdminClient(self._settings)
        self._producer = Producer(self._settings | _PRODUCER)
        self._probe = Producer(self._settings | _PRODUCER)
        self._random = random.Random(1)  # noqa: S311  only places in _RANDOM

    def create(self, topic: str, partitions: int, settings: dict[str, str] | None = None) -> None:
        """Create a topic."""
        self._admin.create_topics([NewTopic(topic, partitions, 1, config=settings or {})])[topic].result(WAIT_S)

    def delete(self, topic: str) -> None:
        """Delete a topic."""
        self._admin.delete_topics([topic])[topic].result(WAIT_S)

    def retain(self, topic: str, size: int) -> None:
        """Let each partition keep so many bytes."""
        entry = ConfigEntry("retention.bytes", str(size), incremental_operation=AlterConfigOpType.SET)
        resource = ConfigResource(ConfigResource.Type.TOPIC, topic, incremental_configs=[entry])
        self._admin.incremental_alter_configs([resource])[resource].result(WAIT_S)

    def write(self, batches: Iterable[Batch]) -> None:
        """Write as fast as the node takes them, and wait for all."""
        for batch in batches:
            self._send(self._producer, batch)
        _flush(self._producer)

    def timed(self, batch: Batch) -> float:
        """Write one batch by a producer of its own. Return the ms until its acknowledgement."""
        began = time.perf_counter()
        self._send(self._probe, batch)
        _flush(self._probe)
        return 1000 * (time.perf_counter() - began)

    def _send(self, producer: Producer, batch: Batch) -> None:
        topic, partition, size = batch
        at = self._random.randrange(MIB)
        while True:
            try:
                producer.produce(topic, _RANDOM[at : at + size], partition=partition, on_delivery=_check)
            except BufferError:
                producer.poll(0.1)
            else:
                return

    def read(self, topic: str, partition: int, records: int) -> None:
        """Read a partition from its start."""
        consumer = Consumer(self._settings | {"group.id": "aging", "enable.auto.commit": False})
        try:
            consumer.assign([TopicPartition(topic, partition, 0)])
            if len(consumer.consume(records, WAIT_S)) != records:
                raise TimeoutError(f"{topic}/{partition} has fewer than {records} records")
        finally:
            consumer.close()


def _check(error: object, _: object) -> None:
    if error is not None:
        raise RuntimeError(f"a batch was not written: {error}")


def _flush(producer: Producer) -> None:
    if producer.flush(WAIT_S):
        raise TimeoutError("batches were not acknowledged")


def _quantile(values: list[float], share: float) -> float:
    return sorted(values)[min(len(values) - 1, int(share * len(values)))]


# ---- deleting


def deleting(node: Node, size: int) -> None:
    """Write two topics of this size, then read, delete and shorten them, each time without the cache."""
    client, partitions, batch_bytes = Client(node), 50, 16 * KIB
    for topic, count in (("kept", partitions), ("deleted", partitions), ("probe", 1)):
        client.create(topic, count)
    fresh_ms = _large_ms(client)
    each = size // partitions // batch_bytes
    places = [(topic, partition, batch_bytes) for partition in range(partitions) for topic in ("kept", "deleted")]
    client.write(islice(cycle(places), each * len(places)))
    node.start_uncached()
    client, before = Client(node), disk_io(node.pid).read
    client.read("kept", 7, each)
    read = disk_io(node.pid).read - before
    print(f"one old partition of 100, bytes read for each: {read / each / batch_bytes:.2f}")
    _remove("deleting a topic", node, size, lambda client: client.delete("deleted"))
    aged_ms = _large_ms(Client(node))
    print(f"a batch of 256 KiB, p50: {fresh_ms:.2f} ms when fresh, {aged_ms:.2f} afterwards: {aged_ms / fresh_ms:.2f}")
    _remove("retention of a fifth", node, size * 4 // 5, lambda client: client.retain("kept", size // 5 // partitions))


def _large_ms(client: Client) -> float:
    """Return the median time for a batch of 256 KiB."""
    return statistics.median(_for_seconds(3, client, ("probe", 0, 256 * KIB)))


def _for_seconds(seconds: float, client: Client, batch: Batch) -> list[float]:
    """Write a batch again and again, one after the other. Return the ms of each."""
    deadline, times = time.monotonic() + seconds, [client.timed(batch)]
    while time.monotonic() < deadline:
        times.append(client.timed(batch))
    return times


def _remove(name: str, node: Node, size: int, remove: Callable[[Client], None]) -> None:
    """Remove so many bytes while small batches are written one after the other."""
    node.start_uncached()
    client, small = Client(node), ("probe", 0, 100)
    _for_seconds(3, client, small)  # a warm-up
    calm = _for_seconds(5, client, small)
    left, read, began = node.disk_bytes() - RETURNED * size, disk_io(node.pid).read, time.monotonic()
    remove(client)
    busy: list[float] = []
    while not (is_returned := node.disk_bytes() <= left) and time.monotonic() - began < WAIT_S / 2:
        busy += _for_seconds(0.5, client, small)
    returned = f"after {time.monotonic() - began:.1f} s" if is_returned else "no"
    print(f"{name}: bytes read for each {(disk_io(node.pid).read - read) / size:.4f}; space returned: {returned}")
    for share in (0.5, 0.99) if busy else ():
        times = f"{_quantile(calm, share):.2f} ms before, {_quantile(busy, share):.2f} meanwhile"
        print(f"    small batches, p{round(100 * share)}: {times}")


# ---- small batches


def small(node: Node, size: int) -> None:
    """Write this much in batches of 1 KiB, ten at a time, and a fifth of it in batches of 100 B."""
    client, partitions = Client(node), 10
    for batch_bytes, total, at_once in ((KIB, size, 10), (100, size // 5, 1000)):
        topic, rounds = f"of-{batch_bytes}", total // batch_bytes // at_once
        client.create(topic, partitions)
        batches = [(topic, index % partitions, batch_bytes) for index in range(at_once)]
        for _ in range(rounds):  # until the journal has its full length, and is as full as it usually is
            client.write(batches)
        disk, written = node.disk_bytes(), disk_io(node.pid).written
        for _ in range(rounds):
            client.write(batches)
        values = rounds * at_once * batch_bytes
        taken, wrote = (node.disk_bytes() - disk) / values, (disk_io(node.pid).written - written) / values
        print(f"values of {batch_bytes} B, {at_once} at a time: times on the disk {taken:.2f}, written {wrote:.1f}")


# ---- turnover


def turnover(node: Node, size: int) -> None:
    """Fill 200 partitions, then write as much three times more. In each round one of ten topics is made anew."""
    client, topics, partitions = Client(node), [f"topic-{index}" for index in range(10)], 20
    settings = {"retention.bytes": str(size // len(topics) // partitions)}
    client.create("probe", 1)
    for topic in topics:
        client.create(topic, partitions, settings)
    rounds = []
    for number in range(4):
        if number:
            client.delete(topics[number])
            topics[number] += "-again"
            client.create(topics[number], partitions, settings)
        rounds.append(_round(node, client, _mixed(topics, partitions, size), size))
        speed, p99_ms, memory = rounds[-1]
        disk = f"disk {node.disk_bytes() / size:.2f}"
        print(f"round {number}: {speed:.0f} MB/s, small batches p99 {p99_ms:.0f} ms, {memory:.0f} MiB, {disk}")
    speed, p99_ms, memory = (last / first for first, last in zip(rounds[0], rounds[-1], strict=True))
    print(f"last over first: throughput {speed:.2f}, p99 {p99_ms:.2f}, memory {memory:.2f}")


def _round(node: Node, client: Client, batches: Iterator[Batch], size: int) -> tuple[float, float, float]:
    """Return MB/s, the p99 in ms of a small batch after each hundred, and the node's own memory in MiB."""
    began, latencies = time.perf_counter(), list[float]()

    def probed() -> Iterator[Batch]:
        for number, batch in enumerate(batches):
            yield batch
            if not number % 100:
                latencies.append(client.timed(("probe", 0, 100)))

    client.write(probed())
    return size / 1e6 / (time.perf_counter() - began), _quantile(latencies, 0.99), usage(node.pid).rss_anon / MIB


def _mixed(topics: list[str], partitions: int, size: int) -> Iterator[Batch]:
    chance = random.Random(2)  # noqa: S311  the same in each round
    while size > 0:
        batch = chance.choice(topics), chance.randrange(partitions), chance.choice(MIXED)
        size -= batch[2]
        yield batch


MEASUREMENTS = {"deleting": (deleting, 4.0), "small": (small, 0.1), "turnover": (turnover, 15.0)}
"""With their default sizes in GB."""


def main(arguments: argparse.Namespace) -> None:
    """Run one measurement on a new node."""
    measure, gigabytes = MEASUREMENTS[arguments.what]
    signal.signal(signal.SIGTERM, signal.default_int_handler)  # so that the node is stopped
    folder = Path(tempfile.mkdtemp(prefix="penstock-aging-", dir=arguments.folder))
    try:
        node = KafkaNode(folder) if arguments.system == "kafka" else PenstockNode(folder)
        try:
            node.start()
            measure(node, int((arguments.gigabytes or gigabytes) * GIGABYTE))
        finally:
            node.stop()
    finally:
        shutil.rmtree(folder, ignore_errors=True)


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("what", choices=MEASUREMENTS)
    parser.add_argument("--system", choices=("penstock", "kafka"), default="penstock")
    parser.add_argument("--gigabytes", type=float)
    parser.add_argument("--folder", default=tempfile.gettempdir())
    main(parser.parse_args())
