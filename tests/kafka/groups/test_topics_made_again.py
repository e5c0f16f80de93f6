"""A topic is deleted and made again at once, while a consumer of Kafka's reads it."""

import time

import confluent_kafka
import pytest

from penstock.client import blocking
from penstock.client.local.cluster import DevCluster

pytestmark = pytest.mark.long

WAIT_S = 60.0


def write(bootstrap: str, topic: str, word: str, count: int) -> set[bytes]:
    """Write so many records, and return their values."""
    values = [b"%s %d" % (word.encode(), number) for number in range(count)]
    with blocking.Producer(bootstrap) as producer:
        for sent in [producer.send(topic, value) for value in values]:
            sent.result(WAIT_S)
    return set(values)


def read(consumer: confluent_kafka.Consumer, wanted: set[bytes]) -> set[bytes]:
    """Read until all values have come. Return what is missing after a minute."""
    missing, deadline = set(wanted), time.monotonic() + WAIT_S
    while missing and time.monotonic() < deadline:
        missing -= {message.value() for message in consumer.consume(100, 0.2) if message.error() is None}
    return missing


@pytest.mark.parametrize(
    "setting",
    [("group.protocol", "consumer"), ("partition.assignment.strategy", "cooperative-sticky")],
    ids=lambda setting: setting[1],
)
def test_a_consumer_reads_the_new_topic_from_its_beginning(kafka: DevCluster, setting: tuple[str, str]) -> None:
    topic = f"again-{setting[1]}"
    consumer = confluent_kafka.Consumer(
        {"bootstrap.servers": kafka.bootstrap, "group.id": topic, "auto.offset.reset": "earliest", "log_level": 2}
        | dict([setting])
    )
    with blocking.Admin(kafka.bootstrap) as admin:
        admin.create_topic(topic, 1)
        consumer.subscribe([topic])
        assert not read(consumer, write(kafka.bootstrap, topic, "old", 5))
        admin.delete_topic(topic)
        admin.create_topic(topic, 1)
        assert not read(consumer, write(kafka.bootstrap, topic, "new", 20))
    consumer.close()
