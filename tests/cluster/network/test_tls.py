"""A cluster that uses TLS everywhere: its clients, renewed certificates, and a node that is killed."""

import asyncio
import ssl
import urllib.request
from collections.abc import Iterator

import confluent_kafka
import grpc
import pytest

from penstock.client import Admin, Consumer, Producer
from penstock.v1 import consumer_service_pb2
from penstock.v1.consumer_service_pb2_grpc import ConsumerServiceStub
from tests.cluster.conftest import CALM
from tests.cluster.network.securing import NODES, Secured
from tests.cluster.reading import create_topic, read_all
from tests.cluster.writing import Writer, check
from tests.nodes import running

pytestmark = pytest.mark.long

TIMEOUT_S = 60


@pytest.fixture(scope="module")
def secured(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Secured]:
    found = Secured(tmp_path_factory.mktemp("secured"), **CALM)
    with found.patched() as cluster, running(cluster):
        yield found


async def test_all_kinds_of_clients(secured: Secured) -> None:
    """The gRPC clients begin at the port for Kafka's."""
    bootstrap, credentials = secured.cluster.bootstrap, secured.credentials
    async with Admin(bootstrap, credentials=credentials) as admin:
        await create_topic(admin, "both", 1)
    async with Producer(bootstrap, credentials=credentials) as producer:
        await producer.send_and_wait("both", b"one")
    kafka = confluent_kafka.Producer(secured.kafka())
    kafka.produce("both", b"two")
    assert await asyncio.to_thread(kafka.flush, TIMEOUT_S) == 0
    (rows,) = (await read_all(bootstrap, "both", credentials)).values()
    assert rows == [(0, b"one"), (1, b"two")]
    async with grpc.aio.secure_channel(secured.cluster.plan.nodes[1].client, credentials) as channel:
        request = consumer_service_pb2.SubscribeRequest(topics=["both"], group="stubs", until_end=True)
        async for response in (stubs := ConsumerServiceStub(channel)).Subscribe(request, timeout=TIMEOUT_S):
            assert [record.value for record in response.records] == [b"one", b"two"]
            await stubs.Acknowledge(consumer_service_pb2.AcknowledgeRequest(position=response.position))
    url = f"https://127.0.0.1:{secured.cluster.plan.nodes[0].schemas_port}/subjects"
    assert await asyncio.to_thread(fetch, url, secured.clients.context()) == b"[]"


def fetch(url: str, context: ssl.SSLContext) -> bytes:
    with urllib.request.urlopen(url, timeout=TIMEOUT_S, context=context) as answer:
        return answer.read()


@pytest.mark.nightly
@pytest.mark.own_cluster
async def test_certificates_are_renewed_and_a_node_is_killed_under_load(secured: Secured) -> None:
    cluster, credentials = secured.cluster, secured.credentials
    kafka = confluent_kafka.Producer(secured.kafka() | {"enable.idempotence": True, "linger.ms": 5})
    told: list[object] = []

    async def write_by_kafka(count: int) -> None:
        goal = len(told) + count
        for _ in range(count):
            kafka.produce("renewed-kafka", b"x", on_delivery=lambda error, _: told.append(error))
        while len(told) < goal:
            await asyncio.to_thread(kafka.poll, 0.1)

    async with (
        Admin(cluster.bootstrap, credentials=credentials) as admin,
        Producer(cluster.bootstrap, credentials=credentials, linger_ms=1) as producer,
    ):
        for topic in ("renewed", "renewed-kafka"):
            await create_topic(admin, topic, 6)
        writer = Writer(producer, "renewed")
        reading = asyncio.create_task(read_along(secured, "renewed", seen := set()))
        await writer.more(200)
        await write_by_kafka(200)
        for node_id in NODES:
            secured.renew(node_id)
            await writer.more(200)
            await write_by_kafka(200)
        assert writer.unknown == set()
        for node_id in NODES:
            cluster.kill(node_id)
            await writer.more(200)
            await write_by_kafka(200)
            cluster.start([node_id])
            await asyncio.to_thread(cluster.wait_serving)
            await writer.more(200)
        await writer.stop()
        while not seen.issuperset(writer.acknowledged):
            done, _ = await asyncio.wait([reading], timeout=0.02)
            assert not done, reading.result()
        reading.cancel()
    assert set(told) == {None}
    check(writer, await read_all(cluster.bootstrap, "renewed", credentials))


async def read_along(secured: Secured, topic: str, seen: set[bytes | None]) -> None:
    """Add the values of all records, as they come."""
    bootstrap, credentials = secured.cluster.bootstrap, secured.credentials
    async with Consumer(bootstrap, topics=[topic], start="earliest", credentials=credentials) as consumer:
        async for record in consumer:
            seen.add(record.value)
