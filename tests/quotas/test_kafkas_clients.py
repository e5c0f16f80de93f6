"""Kafka's clients above their limits, at a real node."""

import time

import confluent_kafka
import pytest

from penstock.client.blocking import Admin
from penstock.client.local.cluster import DevCluster
from tests.kafka.access.raw_client import RawClient, part

pytestmark = pytest.mark.long

RECORD_BYTES = 10_000


def test_a_producer_that_never_pauses_keeps_its_limit_and_writes_each_record_once(
    admin: Admin, node: DevCluster
) -> None:
    """It is not idempotent, and sends at once what takes longer than its request.timeout.ms."""
    rate, count = 100_000, 100
    admin.create_topic("flood", 1)
    admin.set_quota({"producer_byte_rate": rate}, client_id="flood")
    settings = {"client.id": "flood", "batch.size": 100_000, "request.timeout.ms": 3_000}
    producer = confluent_kafka.Producer({"bootstrap.servers": f"127.0.0.1:{node.plan.nodes[0].kafka_port}", **settings})
    offsets: list[int] = []
    began_s = time.monotonic()
    for _ in range(count):
        producer.produce("flood", bytes(RECORD_BYTES), on_delivery=lambda _, message: offsets.append(message.offset()))
    assert producer.flush(120) == 0
    assert time.monotonic() - began_s > 8, "1 MB, less a second of the limit and the last batch"
    assert offsets == list(range(count))
    assert admin.list_offsets("flood")[0].offset == count


def test_a_new_connection_does_not_free_a_consumer_of_its_debt(admin: Admin, node: DevCluster) -> None:
    port = node.plan.nodes[0].kafka_port
    admin.create_topic("read", 1)
    producer = confluent_kafka.Producer({"bootstrap.servers": f"127.0.0.1:{port}"})
    producer.produce("read", bytes(RECORD_BYTES))
    assert producer.flush(60) == 0
    admin.set_quota({"consumer_byte_rate": 10}, user="ANONYMOUS")
    wanted = [part("Fetch", "FetchTopic", topic="read", partitions=[part("Fetch", "FetchPartition", partition=0)])]

    def fetch() -> tuple[bool, int, int]:
        with RawClient(port) as client:
            answer = client.call("Fetch", 11, topics=wanted)
        (found,) = answer.responses[0].partitions
        return bool(found.records), found.high_watermark, answer.throttle_time_ms

    assert [fetch(), fetch()] == [(True, 1, 5_000), (False, 1, 5_000)]
    admin.remove_quota(user="ANONYMOUS")
    assert fetch() == (True, 1, 0)
