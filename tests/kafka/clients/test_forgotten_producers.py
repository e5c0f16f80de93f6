"""Idempotent producers of Kafka's that were idle for so long that the nodes have forgotten them."""

import confluent_kafka
import pytest
from aiokafka import AIOKafkaProducer

from penstock.client import blocking
from penstock.client.local.cluster import DevCluster
from penstock.storage import ExpireProducers, Store
from tests.kafka.clients.python_clients import TIMEOUT_S
from tests.storage.support import done

pytestmark = pytest.mark.long


def forget_all_producers(cluster: DevCluster) -> None:
    """Restart the nodes with stores in which all producers have expired."""
    for node_id in cluster.node_ids:
        cluster.kill(node_id)
        store = Store.open(cluster.data_dir(node_id) / "store")
        done(store, ExpireProducers(1 << 50))
        store.close()
    cluster.start()
    cluster.wait_serving()


@pytest.mark.own_cluster
async def test_producers_that_were_forgotten_go_on(kafka: DevCluster) -> None:
    with blocking.Admin(kafka.bootstrap) as admin:
        for topic in ("aiokafka", "confluent-kafka"):
            admin.create_topic(topic, 1)
    librdkafka = confluent_kafka.Producer(
        {"bootstrap.servers": kafka.bootstrap, "enable.idempotence": True, "log_level": 2}
    )
    async with AIOKafkaProducer(bootstrap_servers=kafka.bootstrap, enable_idempotence=True) as aio:

        async def send(value: bytes) -> list[int]:
            """Send a record with each client. Return the offsets."""
            told: list[int] = []
            librdkafka.produce("confluent-kafka", value, on_delivery=lambda _, message: told.append(message.offset()))
            assert librdkafka.flush(TIMEOUT_S) == 0
            sent = await aio.send_and_wait("aiokafka", value)
            return [sent.offset, *told]

        assert await send(b"before") == [0, 0]
        forget_all_producers(kafka)
        assert [await send(b"after"), await send(b"and on")] == [[1, 1], [2, 2]]
