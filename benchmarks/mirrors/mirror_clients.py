"""The producers and the consumer of `benchmarks.mirror`. They use confluent-kafka with Kafka and with Penstock."""

import time
from typing import NamedTuple

from confluent_kafka import Consumer, KafkaError, KafkaException, Message, Producer, TopicPartition
from confluent_kafka.admin import AdminClient, NewTopic  # type: ignore[attr-defined]  # exports are not marked

from penstock.cli.bench.workload import make_values

STALLED_S = 120.0
"""The run fails if a step makes no progress for this long."""
POLL_S = 0.1
PACE_S = 0.001
RECORD_BYTES = 1024
LAG_PARTITIONS = 10
_ERRORS = {"log_level": 3}


class DataSet(NamedTuple):
    """A topic of random values, which do not compress."""

    topic: str
    partitions: int
    megabytes: float
    """The size of all values together."""
    record_bytes: int
    batch_records: int

    @property
    def records(self) -> int:
        """The number of records in the topic."""
        return int(self.megabytes * 1e6) // self.record_bytes


class Sightings(NamedTuple):
    """When a client saw each record, and the CPU time that it used."""

    at: dict[tuple[int | None, int | None], float]
    """The monotonic time of each record, by partition and offset. The clock is the same in all processes."""
    cpu_s: float


def create(bootstrap: str, topic: str, partitions: int) -> None:
    """Create a topic with one replica."""
    admin = AdminClient({"bootstrap.servers": bootstrap, **_ERRORS})
    admin.create_topics([NewTopic(topic, partitions, 1)], request_timeout=STALLED_S)[topic].result()


def fill(bootstrap: str, data: DataSet) -> None:
    """Create the topic and write its records, in full batches."""
    create(bootstrap, data.topic, data.partitions)
    batching = {"batch.num.messages": data.batch_records, "linger.ms": 1_000, "delivery.report.only.error": True}
    failed: list[KafkaError] = []
    producer = Producer({"bootstrap.servers": bootstrap, "acks": 1, **batching, **_ERRORS})
    values = make_values(data.record_bytes, compressible=False, seed=0)

    def undelivered(error: KafkaError | None, _: Message) -> None:
        failed.extend([error] if error else [])

    for number in range(data.records):
        partition = number // data.batch_records % data.partitions
        while True:
            try:
                producer.produce(data.topic, values[number % len(values)], partition=partition, on_delivery=undelivered)
                break
            except BufferError:
                producer.poll(POLL_S)
    before = data.records
    while 0 < (left := producer.flush(STALLED_S)) < before:
        before = left
    if left or failed:
        raise RuntimeError(f"{left} records of {data.topic} were not delivered, {len(failed)} failed: {failed[:1]}")


def write_paced(bootstrap: str, topic: str, rate: int, records: int) -> Sightings:
    """Write at a fixed rate to the partitions in turn. Return when each record was acknowledged."""
    at: dict[tuple[int | None, int | None], float] = {}

    def delivered(error: KafkaError | None, message: Message) -> None:
        if error is not None:
            raise KafkaException(error)
        at[message.partition(), message.offset()] = time.monotonic()

    producer = Producer({"bootstrap.servers": bootstrap, "enable.idempotence": True, "linger.ms": 5, **_ERRORS})
    producer.list_topics(topic, STALLED_S)
    values = make_values(RECORD_BYTES, compressible=False, seed=0)
    began, cpu_s = time.monotonic(), time.process_time()
    for number in range(records):
        while time.monotonic() < began + number / rate:
            producer.poll(PACE_S)
        producer.produce(topic, values[number % len(values)], partition=number % LAG_PARTITIONS, on_delivery=delivered)
        producer.poll(0)
    if left := producer.flush(STALLED_S):
        raise TimeoutError(f"{left} records of {topic} were not delivered")
    return Sightings(at, time.process_time() - cpu_s)


def read_all(bootstrap: str, topic: str, records: int) -> Sightings:
    """Read so many records from the start. Return when each arrived."""
    at: dict[tuple[int | None, int | None], float] = {}
    consumer = Consumer({"bootstrap.servers": bootstrap, "group.id": "lag", "enable.auto.commit": False, **_ERRORS})
    consumer.assign([TopicPartition(topic, partition, 0) for partition in range(LAG_PARTITIONS)])
    cpu_s = time.process_time()
    while len(at) < records:
        message = consumer.poll(STALLED_S)
        if message is None:
            raise TimeoutError(f"{records - len(at)} records of {topic} have not arrived")
        if (error := message.error()) is not None:
            raise KafkaException(error)
        at[message.partition(), message.offset()] = time.monotonic()
    consumer.close()
    return Sightings(at, time.process_time() - cpu_s)
