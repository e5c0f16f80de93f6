"""Clients that reach another node, or another cluster, at the address of a broker."""

import asyncio
import contextlib
from collections.abc import AsyncIterator, Iterator, Sequence
from dataclasses import replace
from pathlib import Path

import grpc
import pytest

from penstock.client import Admin, Consumer, Producer
from penstock.client.errors import InvalidRequestError
from penstock.client.local.cluster import DevCluster
from penstock.client.local.plan import make_plan
from penstock.client.local.ports import free_ports
from penstock.protocol.calls import answer_of
from penstock.protocol.errors import PenstockError
from penstock.protocol.reasons import Reason
from penstock.v1 import topic_service_pb2, topic_service_pb2_grpc
from tests.client.conftest import until
from tests.cluster.conftest import CALM
from tests.cluster.reading import create_topic
from tests.nodes import formatted, running

WAIT_MS = 60_000


class Name:
    """Stands for a host name: it is looked up for each connection, and a connection stays where it went."""

    def __init__(self, target: str) -> None:
        self.target = target
        self.address = ""
        self.reached: list[str] = []
        self._writers: list[asyncio.StreamWriter] = []

    def gives(self, target: str) -> None:
        """The connections break, as when a pod ends, and new ones go there."""
        self.target, self.reached = target, []
        while self._writers:
            self._writers.pop().transport.abort()

    async def serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        target, reached = self.target, self.reached
        self._writers.append(writer)
        host, _, port = target.rpartition(":")
        far_reader, far_writer = await asyncio.open_connection(host, int(port))
        reached.append(target)
        await asyncio.gather(_copy(reader, far_writer), _copy(far_reader, writer))


async def _copy(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    with contextlib.suppress(OSError), contextlib.closing(writer):
        while data := await reader.read(1 << 16):
            writer.write(data)
            await writer.drain()


@contextlib.asynccontextmanager
async def names_of(cluster: DevCluster) -> AsyncIterator[dict[str, Name]]:
    """By advertised address."""
    names = {node.client: Name(node.client) for node in cluster.plan.nodes}
    async with contextlib.AsyncExitStack() as stack:
        for name in names.values():
            server = await stack.enter_async_context(await asyncio.start_server(name.serve, "127.0.0.1", 0))
            name.address = f"127.0.0.1:{server.sockets[0].getsockname()[1]}"
            stack.callback(name.gives, name.target)
        yield names


def through(names: dict[str, Name]) -> dict[str, str]:
    return {advertised: name.address for advertised, name in names.items()}


async def mislead(names: dict[str, Name], targets: Sequence[str], connections: int = 1) -> None:
    """The names give these addresses until clients have connected there. Then they are right again."""
    for name, target in zip(names.values(), targets, strict=True):
        name.gives(target)
    await until(lambda: sum(len(name.reached) for name in names.values()) >= connections)
    for advertised, name in names.items():
        name.target = advertised


def rotated(names: dict[str, Name]) -> list[str]:
    first, *others = names
    return [*others, first]


@pytest.fixture
def namesake(tmp_path: Path, calm_cluster: DevCluster) -> Iterator[DevCluster]:
    plan = replace(make_plan(free_ports(2), limits=CALM), cluster_id=calm_cluster.plan.cluster_id)
    with running(formatted(tmp_path, plan)) as cluster:
        yield cluster


async def values(consumer: Consumer, count: int) -> list[bytes | None]:
    found: list[bytes | None] = []
    while len(found) < count:
        found += [record.value for record in await consumer.poll(count, timeout=1.0)]
    return found


@pytest.mark.parametrize("size", [1, pytest.param(900_000, marks=pytest.mark.long)])
async def test_a_producer_leaves_the_nodes_that_have_swapped_addresses(calm_cluster: DevCluster, size: int) -> None:
    topic = f"written-{size}"
    async with Admin(calm_cluster.bootstrap) as admin, names_of(calm_cluster) as names:
        await create_topic(admin, topic, 3)
        options = {"address_map": through(names), "delivery_timeout_ms": WAIT_MS, "compression": "none"}
        async with Producer(calm_cluster.bootstrap, **options) as producer:

            async def write() -> list[int]:
                sent = [producer.send_and_wait(topic, bytes(size), partition=partition) for partition in range(3)]
                return [delivery.offset for delivery in await asyncio.gather(*sent)]

            assert await write() == [0, 0, 0]
            _, offsets = await asyncio.gather(mislead(names, rotated(names), 3), write())
            assert offsets == [1, 1, 1]


@pytest.mark.long
@pytest.mark.parametrize("is_stranger", [False, True], ids=["swapped", "stranger"])
async def test_a_member_of_a_group_reads_on(calm_cluster: DevCluster, namesake: DevCluster, is_stranger: bool) -> None:
    topic, bootstrap = f"read-{is_stranger}", calm_cluster.bootstrap
    async with Admin(bootstrap) as admin, Producer(bootstrap) as producer, names_of(calm_cluster) as names:
        await create_topic(admin, topic, 3)
        await producer.send_and_wait(topic, b"before")
        options = {"address_map": through(names), "start": "earliest"}
        async with Consumer(bootstrap, group=topic, topics=[topic], **options) as consumer:
            assert await values(consumer, 1) == [b"before"]
            await consumer.commit()
            await mislead(names, [namesake.bootstrap] * 3 if is_stranger else rotated(names), 3)
            for partition in range(3):
                await producer.send_and_wait(topic, b"after", partition=partition)
            assert await values(consumer, 3) == [b"after"] * 3
            await consumer.commit()
    async with Admin(namesake.bootstrap) as admin:
        assert not await admin.list_groups()


async def test_an_admin_changes_nothing_in_another_cluster(calm_cluster: DevCluster, namesake: DevCluster) -> None:
    async with Admin(namesake.bootstrap) as other, names_of(calm_cluster) as names:
        await other.create_topic("orders", 1, 1)
        async with Admin(calm_cluster.bootstrap, address_map=through(names), timeout_ms=WAIT_MS) as admin:
            await admin.create_topic("orders", 1, 1)
            await asyncio.gather(mislead(names, [namesake.bootstrap] * 3), admin.delete_topic("orders"))
            assert "orders" not in [topic.name for topic in await admin.list_topics()]
        assert [topic.name for topic in await other.list_topics()] == ["orders"]


async def test_no_node_answers_about_itself_in_the_place_of_another(calm_cluster: DevCluster) -> None:
    tunnel = dict.fromkeys((node.client for node in calm_cluster.plan.nodes), calm_cluster.plan.nodes[0].client)
    async with Admin(calm_cluster.bootstrap, address_map=tunnel) as admin:
        await create_topic(admin, "through-one-tunnel", 1)
        with pytest.raises(PenstockError, match="this is node 1, but the call is for node 2"):
            await admin.compact_store(2, validate_only=True)


@pytest.mark.long
async def test_clients_say_that_their_cluster_was_made_anew(
    calm_cluster: DevCluster, namesake: DevCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    bootstrap, advice = calm_cluster.bootstrap, "create the client again"
    async with names_of(calm_cluster) as names:
        options = {"address_map": through(names)}
        async with (
            Admin(bootstrap, **options) as admin,
            Producer(bootstrap, delivery_timeout_ms=WAIT_MS, **options) as producer,
            Consumer(bootstrap, **options) as alone,
            Consumer(bootstrap, group="anew", topics=["anew"], start="earliest", **options) as member,
        ):
            await create_topic(admin, "anew", 1)
            await producer.send_and_wait("anew", b"x")
            await alone.assign_topics(["anew"], "earliest")
            assert await values(alone, 1) == await values(member, 1) == [b"x"]
            monkeypatch.setattr("penstock.client.network.addressee.GONE_AFTER_S", 0.0)
            for name in names.values():
                name.gives(namesake.bootstrap)
            for call in (admin.list_topics, lambda: values(alone, 1), lambda: values(member, 1)):
                with pytest.raises(InvalidRequestError, match=advice):
                    await call()
            with pytest.raises(InvalidRequestError, match=advice):
                await producer.send_and_wait("anew", b"y")


async def test_a_node_serves_only_calls_that_name_it_or_nobody(calm_cluster: DevCluster) -> None:
    async with grpc.aio.insecure_channel(calm_cluster.plan.nodes[0].client) as channel:
        stub, request = topic_service_pb2_grpc.TopicServiceStub(channel), topic_service_pb2.ListTopicsRequest()
        plain, asking = (stub.ListTopics(request, metadata=m) for m in ((), [("penstock-cluster-uuid", "unknown")]))
        await asyncio.gather(plain, asking)
        assert not list(await plain.trailing_metadata())
        own = {**dict(iter(await asking.trailing_metadata())), "penstock-node-id": "1"}
        assert own["penstock-cluster-id-bin"] == calm_cluster.plan.cluster_id.encode()
        await stub.ListTopics(request, metadata=tuple(own.items()))
        for key, value, wrong in (
            ("penstock-node-id", "2", "node"),
            ("penstock-node-id", "x" * 5_000, "node"),
            ("penstock-cluster-uuid", "5f0c1b1e", "cluster"),
            ("penstock-cluster-id-bin", b"\xff" * 5_000, "cluster"),
        ):
            with pytest.raises(PenstockError) as refused:
                await answer_of(stub.ListTopics(request, metadata=tuple({**own, key: value}.items())))
            assert (refused.value.reason, refused.value.metadata) == (Reason.NOT_SERVING, {"wrong_addressee": wrong})
            assert len(refused.value.message) < 1_000
