"""Clients that reach another node, or another cluster, at the address of a broker."""

import asyncio
import contextlib
from collections.abc import AsyncIterator, Iterator, Sequence
from dataclasses import dataclass, replace
from pathlib import Path

import grpc
import pytest

from penstock.client import Admin, Consumer, Producer, TopicPartition
from penstock.client.errors import InvalidRequestError, UnavailableError, UnknownTopicError
from penstock.client.local.cluster import DevCluster
from penstock.client.local.plan import make_plan
from penstock.client.local.ports import free_ports
from penstock.protocol.calls import answer_of
from penstock.protocol.errors import PenstockError
from penstock.protocol.reasons import Reason
from penstock.v1 import topic_service_pb2, topic_service_pb2_grpc
from tests.cluster.conftest import CALM
from tests.cluster.reading import create_topic
from tests.nodes import formatted, running
from tests.waiting import until

pytestmark = pytest.mark.long

WAIT_MS = 60_000
GONE_AFTER_S = "penstock.client.network.callee.GONE_AFTER_S"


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


@pytest.mark.parametrize("size", [1, 900_000])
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
        assert (await admin.compact_store(2, validate_only=True)).node_id == 2
        assert "this is node 1, but the call is for node 2" in str((await admin.broker_usage())[1].address_error)


async def test_an_admin_finds_its_cluster_when_another_has_its_only_bootstrap_address(
    calm_cluster: DevCluster, namesake: DevCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(GONE_AFTER_S, 0.0)
    first = calm_cluster.plan.nodes[0].client
    async with Admin(namesake.bootstrap) as other, names_of(calm_cluster) as names:
        await other.create_topic("bills", 1, 1)
        async with Admin(first, address_map=through(names), timeout_ms=WAIT_MS) as admin:
            await create_topic(admin, "bills", 1)
            await admin.list_topics()
            names[first].gives(namesake.bootstrap)
            await admin.list_topics()  # a change on a connection that breaks would have an unknown outcome
            await admin.delete_topic("bills")
            assert "bills" not in [topic.name for topic in await admin.list_topics()]
        assert [topic.name for topic in await other.list_topics()] == ["bills"]


async def test_a_send_without_acks_waits_for_a_node_that_takes_it(
    calm_cluster: DevCluster, namesake: DevCluster
) -> None:
    bootstrap = calm_cluster.bootstrap
    async with Admin(bootstrap) as admin, names_of(calm_cluster) as names:
        await create_topic(admin, "no-acks", 1)
        options = {"address_map": through(names), "acks": "none", "delivery_timeout_ms": WAIT_MS}
        async with (
            Producer(bootstrap, **options) as producer,
            Consumer(bootstrap, topics=["no-acks"], start="earliest") as consumer,
        ):
            await producer.send_and_wait("no-acks", b"first")
            assert await values(consumer, 1) == [b"first"]
            for name in names.values():
                name.gives(namesake.bootstrap)
            await until(lambda: all(name.reached for name in names.values()))  # so it has noticed the break
            sending = asyncio.create_task(producer.send_and_wait("no-acks", b"second"))
            await until(lambda: all(len(name.reached) > 2 for name in names.values()))
            assert not sending.done()
            for advertised, name in names.items():
                name.target = advertised
            await sending
            assert await values(consumer, 1) == [b"second"]


@dataclass
class Before:
    number: int


@dataclass
class After:
    text: str


async def test_clients_outlive_their_cluster(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    monkeypatch.setattr("penstock.client.network.metadata.REFRESH_INTERVAL_MS", 500)
    plan = make_plan(free_ports(2), limits=CALM)
    bootstrap, patient = plan.nodes[0].client, {"delivery_timeout_ms": WAIT_MS}
    async with contextlib.AsyncExitStack() as stack:
        opened = stack.enter_async_context
        with running(formatted(tmp_path / "former", plan)):
            admin, deleter, trimmer, mender = [await opened(Admin(bootstrap, timeout_ms=WAIT_MS)) for _ in range(4)]
            for topic in ("gone", "t", "typed"):
                await admin.create_topic(topic, 1, 1)
            await asyncio.gather(deleter.list_topics(), trimmer.trim_topic("t", "everything"), mender.list_topics())
            producer = await opened(Producer(bootstrap, **patient))
            typed = await opened(Producer(bootstrap, value_schema=Before, delivery_timeout_ms=3_000))
            biller = await opened(Producer(bootstrap, transactional_id="biller", **patient))
            alone = await opened(Consumer(bootstrap, topics=["typed"], start="earliest", value_schema=Before))
            member = await opened(Consumer(bootstrap, group="g", topics=["t"], start="latest", auto_commit=False))
            await until_assigned(member)
            await producer.send_and_wait("t", b"former")
            await typed.send_and_wait("typed", Before(1))
            assert (await values(alone, 1), await values(member, 1)) == ([Before(1)], [b"former"])
        with running(formatted(tmp_path / "anew", plan)):
            async with Admin(bootstrap) as new:
                for topic in ("t", "typed"):
                    await new.create_topic(topic, 1, 1)
            for number in range(3):  # they get the producer ids, and the schema id, that the former cluster gave out
                async with Producer(bootstrap) as new_producer:
                    await new_producer.send_and_wait("t", b"%d" % number)
            await new_schema(bootstrap)
            monkeypatch.setattr(GONE_AFTER_S, 0.5)
            changes = deleter.delete_topic("t"), trimmer.trim_topic("t", "everything"), mender.undrain_broker(1)
            for error in await asyncio.gather(*changes, return_exceptions=True):
                assert isinstance(error, UnavailableError)
                assert "starts over" in error.message
            await admin.create_topic("u", 1, 1)
            assert {topic.name for topic in await deleter.list_topics()} == {"t", "typed", "u", "other"}
            await until(
                lambda: caplog.text.count("The former one was") == 7 and caplog.text.count("open it again") >= 2
            )
            await producer.send_and_wait("t", b"anew")
            assert await values(member, 4) == [b"0", b"1", b"2", b"anew"]
            with pytest.raises(InvalidRequestError, match="another cluster"):
                async with biller.transaction(member):
                    pass
            with pytest.raises(PenstockError):
                await typed.send_and_wait("typed", Before(3))
            async with Producer(bootstrap, value_schema=Before) as new_producer:
                await new_producer.send_and_wait("typed", Before(2))
            with pytest.raises(UnknownTopicError):
                await values(alone, 1)
            await alone.seek(TopicPartition("typed", 0), "earliest")
            assert await values(alone, 1) == [Before(2)]
            await stack.aclose()


async def until_assigned(member: Consumer) -> None:
    async with asyncio.timeout(WAIT_MS / 1000):
        while not member.assignment():
            assert not await member.poll(timeout=0.05)


async def new_schema(bootstrap: str) -> None:
    async with Admin(bootstrap) as admin, Producer(bootstrap, value_schema=After) as producer:
        await admin.create_topic("other", 1, 1)
        await producer.send_and_wait("other", After("x"))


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
            ("penstock-cluster-uuid", "upgraded:", "cluster"),
            ("penstock-node-id", "2", "node"),
            ("penstock-node-id", "x" * 5_000, "node"),
            ("penstock-cluster-uuid", "5f0c1b1e", "cluster"),
            ("penstock-cluster-id-bin", b"\xff" * 5_000, "cluster"),
        ):
            with pytest.raises(PenstockError) as refused:
                await answer_of(stub.ListTopics(request, metadata=tuple({**own, key: value}.items())))
            assert (refused.value.reason, refused.value.metadata) == (Reason.NOT_SERVING, {"wrong_addressee": wrong})
            assert len(refused.value.message) < 1_000
