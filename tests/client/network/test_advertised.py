"""A cluster that answers at its bootstrap address, while the addresses that it advertises cannot be reached."""

import asyncio
import logging
import socket
from collections.abc import AsyncIterator, Iterator
from typing import Any

import grpc
import pytest

from penstock.cli import run
from penstock.client import Consumer, Producer, RequestTimeoutError
from penstock.client.errors import UnavailableError
from penstock.client.network.advertised import unreachable
from penstock.client.network.dependencies import ClientDependencies
from penstock.client.network.session import ClientSession
from penstock.protocol.connecting import plain_reason
from tests.client.conftest import HOUR_MS, ServedCluster, with_clock
from tests.client.reference_server import Cluster, reference_cluster
from tests.commands import run_process
from tests.waiting import until

pytestmark = pytest.mark.long

NO_HOST = (
    "errors resolving broker-1:9092: [field:hostname lookup error:address lookup failed for broker-1:9092: "
    "Domain name not found]"
)
REFUSED = "failed to connect to all addresses; last error: UNKNOWN: ipv4:10.0.0.5:9092: Connection refused"

SILENT = (
    "failed to connect to all addresses; last error: UNKNOWN: ipv4:10.0.0.5:9092: connection attempt timed out before "
    "receiving SETTINGS frame"
)


@pytest.mark.parametrize(
    ("details", "plain"),
    [
        (NO_HOST, "the name of the host is unknown here"),
        ("DNS resolution failed for broker-1:9092: timeout", "the name of the host is unknown here"),
        (REFUSED, "connection refused"),
        ("failed to connect; last error: UNKNOWN: ipv4:10.0.0.5:9092: No route to host", "No route to host"),
        (SILENT, "no answer"),
        ("Deadline Exceeded", "no answer"),
        ("TimeoutError", "no answer"),
        ("Stream removed (Socket closed)", "the connection was closed"),
        ("Cancelling all calls", "the connection was closed"),
        ("Internal error from Core", "the connection was closed"),
        ("this is node 2: another cluster", "this is node 2: another cluster"),
        ("", "no answer"),
    ],
)
def test_reasons_in_few_words(details: str, plain: str) -> None:
    assert plain_reason(details) == plain


def test_an_address_that_was_mapped_already() -> None:
    error = unreachable("10.0.0.5:9092", 1, "localhost:19092", "connection refused")
    assert "cannot connect to localhost:19092, which address_map gives for 10.0.0.5:9092 of node 1" in error.message


@pytest.fixture
async def cluster() -> AsyncIterator[Cluster]:
    async with reference_cluster(1) as made:
        made.create("orders")
        yield made


@pytest.fixture
def closed_port() -> Iterator[int]:
    """Nobody listens there, and nobody else can."""
    with socket.socket() as bound:
        bound.bind(("127.0.0.1", 0))
        yield bound.getsockname()[1]


@pytest.fixture
def silent_port() -> Iterator[int]:
    """Accepts connections, and says nothing."""
    with socket.create_server(("127.0.0.1", 0)) as listener:
        yield listener.getsockname()[1]


def advise(cluster: Cluster, port: int, why: str) -> str:
    return (
        f"cannot connect to 127.0.0.1:{port}, which node 1 advertises: {why}. If the node is running, set "
        "advertise.client there to an address that this machine can reach, or map the address: "
        f"address_map={{'127.0.0.1:{port}': 'HOST:PORT'}}, or --address-map 127.0.0.1:{port}=HOST:PORT"
        f". This client reaches only {cluster.bootstrap()}; producers and consumers need each node"
    )


async def final_error(cluster: Cluster) -> RequestTimeoutError:
    """What a producer says whose delivery timeout ends when it has noticed that it cannot connect."""
    async with with_clock(Producer(cluster.bootstrap())) as (producer, clock):
        delivery = await producer.send("orders", b"x")
        streams = producer._dispatcher._streams
        await until(lambda: any(stream.trouble is not None for stream in streams.values()))
        clock.skip(HOUR_MS)
        with pytest.raises(RequestTimeoutError) as caught:
            await delivery
    return caught.value


async def test_the_final_error_says_what_to_change(cluster: Cluster, closed_port: int) -> None:
    cluster.brokers[1].advertised_port = closed_port
    error = await final_error(cluster)
    advice = advise(cluster, closed_port, "connection refused")
    text = f"not sent within the delivery timeout; last error: NOT_SERVING: {advice}"
    assert error.message == text
    assert error.metadata["node_id"] == "1"


async def test_a_broker_that_does_not_answer(
    cluster: Cluster, silent_port: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("penstock.client.network.connection.CONNECT_TIMEOUT_MS", 100)
    cluster.brokers[1].advertised_port = silent_port
    assert "node 1 advertises: no answer" in (await final_error(cluster)).message


async def test_the_log_says_it_once_after_seconds(
    cluster: Cluster, closed_port: int, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    attempts: list[str] = []

    def explain(address: str, *details: Any) -> UnavailableError:
        attempts.append(address)
        return unreachable(address, *details)

    monkeypatch.setattr("penstock.client.network.connection.SAY_AFTER_S", 0.1)
    monkeypatch.setattr("penstock.client.network.connection.unreachable", explain)
    cluster.brokers[1].advertised_port = closed_port
    caplog.set_level(logging.WARNING, "penstock.client")
    async with with_clock(Consumer(cluster.bootstrap())) as (consumer, clock):
        assigning = asyncio.create_task(consumer.assign_topics("orders", "earliest"))
        await until(lambda: bool(caplog.records))
        assert len(attempts) > 1
        more = len(attempts) + 2
        await until(lambda: len(attempts) >= more)
        clock.skip(HOUR_MS)
        with pytest.raises(RequestTimeoutError):
            await assigning
    assert [one.message for one in caplog.records] == [advise(cluster, closed_port, "connection refused")]


async def test_an_address_map_helps(cluster: Cluster, closed_port: int) -> None:
    cluster.brokers[1].advertised_port = closed_port
    mapped = {f"127.0.0.1:{closed_port}": cluster.brokers[1].address}
    async with Producer(cluster.bootstrap(), address_map=mapped) as producer:
        assert (await producer.send_and_wait("orders", b"x")).offset == 0


def test_the_command_line_takes_an_address_map(served: ServedCluster, closed_port: int) -> None:
    for number in (2, 3):
        served.run(served.cluster.brokers.pop(number).stop())
    served.cluster.create("orders")
    broker = served.cluster.brokers[1]
    broker.advertised_port = closed_port
    mapped = f"127.0.0.1:{closed_port}={broker.address}"

    def penstock(*arguments: str) -> str:
        return run_process(*arguments, "-b", broker.address, stdin=b"two apples\n").out

    penstock("produce", "orders", "--address-map", mapped)
    assert penstock("--address-map", mapped, "topic", "list").startswith("TOPIC")
    read = penstock("consume", "orders", "--from-beginning", "--exit-at-end", "--address-map", mapped)
    assert read == "two apples\n"


@pytest.mark.parametrize("wrong", ["here", "a:1=b", "a=b:1", "a:1=b:99999"])
def test_a_wrong_address_map(wrong: str, capsys: pytest.CaptureFixture[str]) -> None:
    assert run(["topic", "list", "--address-map", wrong]) == 2
    assert f"'{wrong}' is not HOST:PORT=HOST:PORT" in " ".join(capsys.readouterr().err.replace("\n", " ").split())


def down(address: str, node_id: int, state: str = "is down") -> str:
    return f"cannot connect to {address}: node {node_id} {state}; `penstock cluster health` says more"


@pytest.fixture
async def session() -> AsyncIterator[tuple[Cluster, ClientSession]]:
    """Three brokers, and a client that has its metadata from the first and has connected to no other."""
    async with reference_cluster(3) as cluster:
        client = ClientSession(cluster.brokers[1].address, None, ClientDependencies())
        await client.metadata.refresh(30_000)
        yield cluster, client
        await client.close()


async def stop(cluster: Cluster, client: ClientSession, node_id: int) -> str:
    """Stop a broker, and return its address when the client's connection has ended."""
    address = cluster.brokers[node_id].address
    await cluster.brokers[node_id].stop()
    await until(lambda: not client.connections.get(address).is_connected)
    return address


async def failure(client: ClientSession, address: str) -> str:
    with pytest.raises(UnavailableError) as caught:
        await client.connections.ready(address)
    return caught.value.message


async def test_a_node_that_has_answered_before_is_down(session: tuple[Cluster, ClientSession]) -> None:
    cluster, client = session
    await client.connections.ready(cluster.brokers[3].address)
    address = await stop(cluster, client, 3)
    assert await failure(client, address) == down(address, 3)


async def test_a_node_that_is_fenced_is_down(session: tuple[Cluster, ClientSession]) -> None:
    cluster, client = session
    address = await stop(cluster, client, 3)
    await client.metadata.refresh(30_000, at_controller=True)
    assert await failure(client, address) == down(address, 3)


async def test_without_a_controller_nobody_fences_the_nodes_that_are_down(
    session: tuple[Cluster, ClientSession],
) -> None:
    cluster, client = session
    address = await stop(cluster, client, 3)
    client.metadata.catalog.controller = None
    assert await failure(client, address) == down(address, 3, "is probably down, and the cluster has no controller")


async def test_when_all_nodes_are_down_no_address_is_blamed(session: tuple[Cluster, ClientSession]) -> None:
    cluster, client = session
    _, _, address = [await stop(cluster, client, node_id) for node_id in (1, 2, 3)]
    assert await failure(client, address) == down(address, 3, "is probably down, and no other node is connected")


async def test_the_log_has_each_outage_of_a_node_once(
    session: tuple[Cluster, ClientSession], monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    monkeypatch.setattr("penstock.client.network.connection.SAY_AFTER_S", 0.0)
    caplog.set_level(logging.INFO, "penstock.client")
    cluster, client = session
    address = cluster.brokers[3].address
    for outage in (1, 2):
        channel = client.connections.get(address).channel
        await until(lambda: channel.get_state(try_to_connect=True) is grpc.ChannelConnectivity.READY)  # noqa: B023  used at once
        await client.connections.ready(address)
        await stop(cluster, client, 3)
        await failure(client, address)
        await failure(client, address)
        assert [(one.levelname, one.message) for one in caplog.records] == [("INFO", down(address, 3))] * outage
        await cluster.brokers[3].start()


async def test_the_log_gives_the_cluster_time_to_notice_an_outage(
    session: tuple[Cluster, ClientSession], monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    monkeypatch.setattr("penstock.client.network.connection.SAY_AFTER_S", 1_000.0)
    caplog.set_level(logging.INFO, "penstock.client")
    cluster, client = session
    address = await stop(cluster, client, 3)
    await failure(client, address)
    client.connections._failing_since_s[address] -= 1_000.0
    await failure(client, address)
    assert not caplog.records  # the metadata still says that the node is up
    client.metadata.catalog.controller = None
    told = await failure(client, address)
    assert [one.message for one in caplog.records] == [told]
