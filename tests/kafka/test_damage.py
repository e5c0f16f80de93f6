"""A client of Kafka's meets records of which no copy is left."""

import asyncio

import pytest

from penstock.client.local.cluster import DevCluster
from tests.cluster.storage.test_damage import write_and_damage
from tests.garbage import LEAVES_SOCKETS_OPEN

confluent_kafka = pytest.importorskip("confluent_kafka")
pytestmark = [pytest.mark.long, LEAVES_SOCKETS_OPEN]


@pytest.mark.own_cluster
async def test_it_gets_all_records_before_the_loss_and_then_an_error(kafka: DevCluster) -> None:
    await write_and_damage(kafka, "lost", dict.fromkeys(kafka.node_ids, 7))
    kafka.start()
    await asyncio.to_thread(kafka.wait_serving)
    consumer = confluent_kafka.Consumer({"bootstrap.servers": kafka.bootstrap, "group.id": "g", "log_level": 0})
    consumer.assign([confluent_kafka.TopicPartition("lost", 0, 0)])
    offsets = []
    while (message := consumer.poll(1)) is None or message.error() is None or "offset" not in message.error().str():
        offsets += [message.offset()] if message is not None and message.error() is None else []
    consumer.close()
    assert (offsets, "at offset 7" in message.error().str()) == (list(range(7)), True)
