"""Honest clients that come in crowds from one address, quiet or slow, to a node with TLS and access control."""

import asyncio
import contextlib
import resource
import ssl
import time
from collections import Counter
from collections.abc import Awaitable, Callable, Iterator
from pathlib import Path

import grpc
import pytest
import uvloop

from penstock.node.settings.config import NodeLimits
from penstock.v1 import cluster_service_pb2, cluster_service_pb2_grpc, producer_service_pb2, producer_service_pb2_grpc
from tests.floods import test_grpc, test_http, test_kafka
from tests.floods.flooded import TOPIC, FloodedNode, flooded_node
from tests.nghttp2 import needs_nghttp2
from tests.node.network.loop_grpc import ends
from tests.node.network.stepped_tls import SteppedClient
from tests.waiting import wait_until

pytestmark = [pytest.mark.long, needs_nghttp2, pytest.mark.timeout(1_200)]

CROWD = 5_000
SLOW_S = 2.0
"""A slow client waits so long in its handshake, and again before its login."""
REST_S = 25.0
"""Twice as long as a node keeps a connection that neither logs in nor is quiet."""
ALL_STRANGERS_MIB = 300 if ssl.OPENSSL_VERSION_INFO < (3, 1) else 450
"""What docs/operations/sizing.md states for any number of connections without credentials."""
ENDED = "; ended one from"
ROUND_ROBIN = "grpc.lb_policy_name", "round_robin"
"""Such a channel connects again as soon as it has lost its connection, also without a call."""


def needs_files(count: int) -> pytest.MarkDecorator:
    hard = resource.getrlimit(resource.RLIMIT_NOFILE)[1]
    return pytest.mark.skipif(0 <= hard < 2 * count, reason=f"needs {2 * count} open files")


def warnings_of(node: FloodedNode) -> set[str]:
    with node.channel() as channel:
        ask, token = cluster_service_pb2_grpc.ClusterServiceStub(channel).GetHealth, test_grpc.token_of(node)
        health = ask(cluster_service_pb2.GetHealthRequest(), metadata=tuple(token.items()), wait_for_ready=True)
    return {one.reason for one in (*health.problems, *health.warnings)}


def connections_at(port: int) -> set[str]:
    """Return the clients' ends of the established connections."""
    tables = [path for path in (Path("/proc/net/tcp"), Path("/proc/net/tcp6")) if path.exists()]
    rows = [line.split() for path in tables for line in path.read_text().splitlines()[1:]]
    return {row[2] for row in rows if row[1].endswith(f":{port:04X}") and row[3] == "01"}


def rest(node: FloodedNode, port: int, title: str) -> None:
    """Check that the same connections stay, and print what they cost."""
    before, began_s = connections_at(port), node.loop_s()
    time.sleep(REST_S)
    share = (node.loop_s() - began_s) / REST_S
    print(f"{title}: {len(before)} connections, {node.mib()} MiB, peak {node.mib('VmHWM')} MiB, {share:.1%} of a core")
    assert connections_at(port) == before


@contextlib.contextmanager
def channels(node: FloodedNode, count: int) -> Iterator[list[grpc.Channel]]:
    with contextlib.ExitStack() as stack:
        yield [stack.enter_context(node.channel(ROUND_ROBIN)) for _ in range(count)]


def publish_on_all(node: FloodedNode, crowd: list[grpc.Channel]) -> None:
    """All call at once. No call is repeated."""
    request = producer_service_pb2.PublishRequest(topic=TOPIC, records=[{"value": bytes(2_000)}])
    how = {"metadata": tuple(test_grpc.token_of(node).items()), "timeout": 300, "wait_for_ready": True}
    calls = [producer_service_pb2_grpc.ProducerServiceStub(one).Publish.future(request, **how) for one in crowd]
    assert Counter(call.code() for call in calls) == {grpc.StatusCode.OK: len(crowd)}


@pytest.mark.parametrize(
    ("library", "count"),
    [
        ("nghttp2", 300),
        pytest.param("h2", 300, marks=pytest.mark.nightly),
        pytest.param("nghttp2", CROWD, marks=[pytest.mark.nightly, needs_files(CROWD)]),
    ],
    indirect=["library"],
)
def test_quiet_channels_come_to_rest_after_a_restart(node: FloodedNode, count: int) -> None:
    port = node.ports.client_port
    print(f"without clients: {node.mib()} MiB")
    with channels(node, count) as crowd:
        publish_on_all(node, crowd)
        node.restart()
        wait_until(lambda: len(connections_at(port)) >= count, timeout_s=600)
        node.cluster.wait_serving()
        if count == CROWD:
            wait_until(lambda: "CONNECTIONS_REFUSED" not in warnings_of(node), timeout_s=600)
            time.sleep(REST_S)  # the last handshakes may have timed out
            rest(node, port, "quiet")
        publish_on_all(node, crowd)
        if count == CROWD:
            rest(node, port, "logged in")
    assert ENDED not in node.log()


@pytest.mark.nightly
def test_health_reports_that_quiet_channels_end_each_other_until_they_fit(tmp_path: Path) -> None:
    with flooded_node(tmp_path, quiet_connections=5) as node, channels(node, 10) as crowd:
        for channel in crowd:
            channel.subscribe(lambda _: None, try_to_connect=True)
        wait_until(lambda: "CONNECTIONS_REFUSED" in node.log(), timeout_s=120)
        assert "more than 5 connections of gRPC have made no call; ended one from 127.0.0.1" in node.log()
        for channel in crowd[3:]:
            channel.close()
        assert "CONNECTIONS_REFUSED" in warnings_of(node)
        wait_until(lambda: "CONNECTIONS_REFUSED" not in warnings_of(node))


# ---- slow clients

Login = Callable[[SteppedClient, FloodedNode], Awaitable[None]]


async def at_grpc(client: SteppedClient, node: FloodedNode) -> None:
    greeting = ends.PREFACE + ends.frame(ends.SETTINGS) + ends.frame(ends.SETTINGS, flags=ends.ACK)
    client.writer.write(client.sealed(greeting + test_grpc.users(node).login))
    while (head := await client.read(9))[3] != ends.DATA:
        await client.read(int.from_bytes(head[:3]))


async def at_kafka(client: SteppedClient, node: FloodedNode) -> None:
    client.writer.write(client.sealed(test_kafka.login("PLAIN", f"\0root\0{node.token}".encode())))
    for _ in range(2):
        assert (await client.read(int.from_bytes(await client.read(4))))[4:6] == b"\0\0"


def at_http(request: Callable[[FloodedNode], bytes]) -> Login:
    async def log_in(client: SteppedClient, node: FloodedNode) -> None:
        client.writer.write(client.sealed(request(node)))
        assert await client.read(12) == b"HTTP/1.1 200"

    return log_in


LOGINS = {
    "client": at_grpc,
    "kafka": at_kafka,
    "schemas": at_http(lambda node: test_http.head("GET /subjects", f"Authorization: Bearer {node.token}")),
    "console": at_http(lambda node: test_http.post("/api/Login", b'{"secret": "%b"}' % node.token.encode(), "")),
    "metrics": at_http(lambda _: test_http.head("GET /metrics")),
}


async def come_slowly(node: FloodedNode, name: str) -> None:
    """Each client tries until its handshake begins. From then on it must succeed."""
    port, context, staying = getattr(node.ports, f"{name}_port"), node.context(), []

    async def begin() -> SteppedClient:
        while True:
            with contextlib.suppress(OSError), contextlib.ExitStack() as unless_begun:
                client = await SteppedClient.connect(port, context)
                unless_begun.callback(client.writer.transport.abort)
                await asyncio.wait_for(client.hello(), 20)
                unless_begun.pop_all()
                return client

    async def stay(client: SteppedClient) -> None:
        with contextlib.suppress(OSError), contextlib.closing(client.writer):
            while await client.read(1 << 20):
                pass

    async def come() -> None:
        client = await begin()
        await asyncio.sleep(SLOW_S)
        await client.finish()
        await asyncio.sleep(SLOW_S)
        await LOGINS[name](client, node)
        staying.append(asyncio.create_task(stay(client)))

    coming, began_s = [], time.monotonic()
    for _ in range(CROWD):
        coming.append(asyncio.create_task(come()))
        await asyncio.sleep(0)  # or this process would be too busy for those that have begun
    results = await asyncio.gather(*coming, return_exceptions=True)
    print(f"{name}: all came in {time.monotonic() - began_s:.0f} s")
    assert Counter(map(repr, results)) == {"None": CROWD}
    if name != "client":  # these clients answer no pings
        await asyncio.sleep(SLOW_S)
        await asyncio.to_thread(rest, node, port, name)
    for task in staying:
        task.cancel()
    await asyncio.wait(staying)


@pytest.mark.nightly
@needs_files(CROWD)
@pytest.mark.parametrize("name", LOGINS)
def test_each_slow_login_that_has_begun_succeeds(tmp_path: Path, name: str) -> None:
    with flooded_node(tmp_path, kafka_connections=2 * CROWD) as node:
        node.restart()
        node.cluster.wait_serving()
        print(f"without clients: {node.mib()} MiB")
        uvloop.run(come_slowly(node, name))
        assert ENDED not in node.log()
        wait_until(lambda: "CONNECTIONS_REFUSED" not in warnings_of(node))


# ---- strangers in the same numbers


@pytest.mark.nightly
@needs_files(NodeLimits().quiet_connections + 500)
@test_grpc.libraries
def test_more_strangers_than_a_node_keeps_and_then_their_worst(node: FloodedNode) -> None:
    crowd = test_grpc.strangers(node, NodeLimits().quiet_connections + 500)
    with node.flooded(ALL_STRANGERS_MIB) as toll:
        test_grpc.run(node, crowd, test_grpc.unread_responses({}), toll, 10)
    assert "connections of gRPC have made no call" in node.log()
