"""The suites' own clients, which fill the inputs of an application and read its outputs. They are confluent-kafka's."""

import time
from collections.abc import Callable, Mapping
from typing import Any

from confluent_kafka import OFFSET_BEGINNING, Consumer, KafkaError, KafkaException, Message, Producer, TopicPartition
from confluent_kafka.admin import AdminClient, ConfigResource, NewTopic

from tests.suites.applications.harness import POLL_S, WAIT_TIMEOUT_S, Harness, StalledError

PARTITIONS = 3
"""Of each topic, so that each node leads one."""
CALL_TIMEOUT_S = 60.0
READ_RECORDS = 10_000
WEEK_MS = str(7 * 24 * 3600 * 1000)


class Clients:
    """The clients of one cluster. They are closed with the harness."""

    def __init__(self, harness: Harness, bootstrap: str, security: Mapping[str, str] | None = None) -> None:
        self._harness = harness
        # They would report each attempt to reach the killed node.
        self._settings: dict[str, Any] = {"bootstrap.servers": bootstrap, "log_level": 0, **(security or {})}
        self._admin = AdminClient(self._settings)
        self._producer = Producer({**self._settings, "enable.idempotence": True})
        harness.callback(self._producer.purge)

    def create(self, topic: str, settings: Mapping[str, str] | None = None) -> None:
        """Create a topic with the cluster's default number of replicas."""
        new = NewTopic(topic, PARTITIONS, config=dict(settings or {}))
        self._admin.create_topics([new], request_timeout=CALL_TIMEOUT_S)[topic].result()

    def topics(self) -> set[str]:
        """Return the names of all topics."""
        return set(self._admin.list_topics(timeout=CALL_TIMEOUT_S).topics)

    def leaders(self, topic: str) -> dict[int, int]:
        """Return the leader of each partition; nothing if there is no such topic. Never creates it."""
        found = self._admin.list_topics(timeout=CALL_TIMEOUT_S).topics.get(topic)
        return {number: partition.leader for number, partition in found.partitions.items()} if found else {}

    def settings(self, topic: str) -> dict[str, str]:
        """Return the settings of a topic."""
        resource = ConfigResource(ConfigResource.Type.TOPIC, topic)
        entries = self._admin.describe_configs([resource], request_timeout=CALL_TIMEOUT_S)[resource].result()
        return {name: entry.value for name, entry in entries.items()}

    def send(self, topic: str, number: int, value: bytes, **fields: Any) -> None:
        """Send the record with this number, without waiting. The partitions take turns."""
        self._producer.produce(topic, value, str(number), partition=number % PARTITIONS, **fields)
        self._producer.poll(0)

    def committed(self, group: str, topic: str) -> list[int]:
        """Return a group's offset in each partition: a negative one if it has none."""
        consumer = self._consumer(group)
        try:
            partitions = [TopicPartition(topic, number) for number in range(PARTITIONS)]
            return [partition.offset for partition in consumer.committed(partitions, CALL_TIMEOUT_S)]
        finally:
            consumer.close()

    def commit(self, group: str, topic: str, offset: int) -> list[str]:
        """Commit the same offset for each partition. Returns why that is not possible yet."""
        consumer = self._consumer(group)
        try:
            offsets = [TopicPartition(topic, number, offset) for number in range(PARTITIONS)]
            consumer.commit(offsets=offsets, asynchronous=False)
        except KafkaException as error:
            return [str(error)]
        finally:
            consumer.close()
        return []

    def follow(self, topic: str, number_of: Callable[[Message], int]) -> Callable[[], set[int]]:
        """Return a function that tells which numbers have been committed to a topic, which need not exist yet."""
        consumer = self._consumer()
        self._harness.callback(consumer.close)
        numbers: set[int] = set()

        def arrived() -> set[int]:
            if not consumer.assignment():
                self._assign(consumer, topic)
            numbers.update(number_of(one) for one in consumer.consume(READ_RECORDS, 0) if not one.error())
            return numbers

        return arrived

    def bounds(self, topic: str) -> list[tuple[int, int]]:
        """Return the start and the end of each partition."""
        consumer = self._consumer()
        try:
            partitions = [TopicPartition(topic, number) for number in range(PARTITIONS)]
            return [consumer.get_watermark_offsets(partition, CALL_TIMEOUT_S) for partition in partitions]
        finally:
            consumer.close()

    def delete_records(self, topic: str, below: int) -> None:
        """Move the start of each partition to this offset."""
        partitions = [TopicPartition(topic, number, below) for number in range(PARTITIONS)]
        for deleted in self._admin.delete_records(partitions, request_timeout=CALL_TIMEOUT_S).values():
            deleted.result()

    def delete(self, topic: str) -> None:
        """Delete a topic."""
        self._admin.delete_topics([topic], request_timeout=CALL_TIMEOUT_S)[topic].result()

    def read(self, topic: str, isolation: str = "read_committed") -> list[Message]:
        """Read all records of a topic anew. Raises StalledError."""
        consumer = self._consumer(isolation=isolation)
        records, deadline = [], time.monotonic() + WAIT_TIMEOUT_S
        try:
            unfinished = self._assign(consumer, topic)
            while unfinished:
                if time.monotonic() > deadline:
                    raise StalledError(f"{topic}.read", [f"no end of the partitions {sorted(unfinished)}"])
                for message in consumer.consume(READ_RECORDS, POLL_S):
                    if (error := message.error()) is None:
                        records.append(message)
                    elif error.code() == KafkaError._PARTITION_EOF:
                        unfinished.discard(message.partition())
                    elif error.fatal():
                        raise KafkaException(error)
        finally:
            consumer.close()
        return records

    def _assign(self, consumer: Consumer, topic: str) -> set[int]:
        partitions = set(self.leaders(topic))
        consumer.assign([TopicPartition(topic, number, OFFSET_BEGINNING) for number in partitions])
        return partitions

    def _consumer(self, group: str = "suite", isolation: str = "read_committed") -> Consumer:
        reading = {"isolation.level": isolation, "enable.partition.eof": True, "enable.auto.commit": False}
        return Consumer({**self._settings, **reading, "group.id": group})


def number_in_key(record: Message) -> int:
    """Return the number of a record that `Clients.send` has sent."""
    return int(record.key() or b"")
