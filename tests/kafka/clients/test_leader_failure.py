"""Leaders are killed under an idempotent producer of Kafka's: nothing is lost, and nothing is there twice."""

import time
from collections import Counter

import confluent_kafka
import pytest
from confluent_kafka.admin import AdminClient, NewTopic

from tests.kafka.clients.python_clients import TIMEOUT_S

pytestmark = pytest.mark.long

RECORDS = 20_000
KILLED_AT = (RECORDS // 4, RECORDS // 2)


@pytest.mark.own_cluster
def test_no_record_is_lost_or_doubled(kafka):
    admin = AdminClient({"bootstrap.servers": kafka.bootstrap})
    admin.create_topics([NewTopic("steady", 3, 3)])["steady"].result(TIMEOUT_S)
    producer = confluent_kafka.Producer(
        {"bootstrap.servers": kafka.bootstrap, "enable.idempotence": True, "linger.ms": 5, "log_level": 2}
    )
    told: Counter[str] = Counter()

    def on_delivery(error, message) -> None:
        told["failed" if error else "acknowledged"] += 1

    for number in range(RECORDS):
        if number in KILLED_AT:
            node_id = kafka.node_ids[KILLED_AT.index(number)]
            kafka.kill(node_id)
            kafka.start([node_id])
        producer.produce("steady", b"%d" % number, partition=number % 3, on_delivery=on_delivery)
        producer.poll(0)
    assert producer.flush(2 * TIMEOUT_S) == 0
    assert told == {"acknowledged": RECORDS}
    found = read(kafka.bootstrap)
    for partition, values in found.items():
        assert values == list(range(partition, RECORDS, 3)), f"partition {partition}"


def read(bootstrap: str) -> dict[int, list[int]]:
    """Return the values of each partition, in order, up to the present end."""
    consumer = confluent_kafka.Consumer({"bootstrap.servers": bootstrap, "group.id": "r", "enable.auto.commit": False})
    consumer.assign([confluent_kafka.TopicPartition("steady", partition, 0) for partition in range(3)])
    found: dict[int, list[int]] = {0: [], 1: [], 2: []}
    deadline = time.monotonic() + TIMEOUT_S
    while sum(map(len, found.values())) < RECORDS and time.monotonic() < deadline:
        for message in consumer.consume(1000, 1):
            if message.error() is None:
                found[message.partition()].append(int(message.value()))
    consumer.close()
    return found
