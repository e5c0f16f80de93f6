"""Calls fail soon if the cluster refuses connections. They wait if it was reached before, or may be starting."""

import asyncio
import random
import socket
from collections.abc import Iterator
from typing import Any

import pytest
from grpc import StatusCode
from grpc.aio import AioRpcError, Metadata

from penstock.client import Admin, Consumer, Producer, RequestTimeoutError, TopicPartition, UnavailableError, blocking
from penstock.client.clock import SystemClock
from penstock.client.errors import RefusedError
from penstock.client.network.callee import ClusterIdentityGuard
from penstock.client.network.dependencies import ClientDependencies
from penstock.client.network.retry import REFUSED_TIMEOUT_MS, CallRetryPolicy, RetryingCaller
from penstock.protocol.errors import PenstockError
from penstock.protocol.reasons import Reason
from tests.client.reference_server import Cluster

pytestmark = pytest.mark.long

SOON_MS = REFUSED_TIMEOUT_MS + 500


class HastyClock(SystemClock):
    """Time passes only while the client sleeps between two attempts, and then at once."""

    def __init__(self) -> None:
        self.now_ms = 0.0

    def monotonic_ms(self) -> int:
        return int(self.now_ms)

    async def sleep_ms(self, duration_ms: float) -> None:
        self.now_ms += duration_ms
        await asyncio.sleep(0)


@pytest.fixture
def refusing() -> Iterator[list[str]]:
    """Addresses that refuse connections. The ports are bound, so that no other program takes them, and not open."""
    with socket.socket() as one, socket.socket() as two:
        for bound in (one, two):
            bound.bind(("127.0.0.1", 0))
        yield [f"127.0.0.1:{bound.getsockname()[1]}" for bound in (one, two)]


def hasty(client: Any) -> HastyClock:
    clock = HastyClock()
    client._dependencies = ClientDependencies(clock=clock, watchdog=None)
    return clock


async def test_a_request_names_the_address_and_the_reason(refusing: list[str]) -> None:
    admin = Admin(refusing[0])
    clock = hasty(admin)
    async with admin:
        with pytest.raises(RequestTimeoutError, match=rf"{refusing[0]} refuses connections: is the broker running\?"):
            await admin.list_topics()
        assert clock.now_ms <= SOON_MS
    async with Admin(refusing) as admin:
        with pytest.raises(RefusedError, match=rf"{' and '.join(sorted(refusing))} refuse \w+: is the cluster"):
            await admin.create_topic("orders")


async def test_records_and_readers_fail_as_soon(refusing: list[str]) -> None:
    async with Producer(refusing[0]) as producer, Consumer(refusing[0]) as consumer:
        with pytest.raises(RefusedError):
            await producer.send_and_wait("orders", b"x")
        with pytest.raises(RefusedError):
            await consumer.assign([TopicPartition("orders", 0)], "earliest")
        producer.send_nowait("orders", b"x")
        with pytest.raises(RefusedError):
            await producer.flush()
    with pytest.raises(RefusedError):
        await Consumer(refusing[0], topics="orders").open()


async def test_a_member_of_a_group_is_told_by_each_poll(refusing: list[str]) -> None:
    async with Consumer(refusing[0], topics="orders", group="billing") as consumer:
        for _ in range(2):
            with pytest.raises(RefusedError):
                await consumer.poll(timeout=60)


def test_the_blocking_face_says_the_same(refusing: list[str]) -> None:
    with blocking.Admin(refusing[0]) as admin, pytest.raises(RefusedError, match="is the broker running"):
        admin.list_topics()


@pytest.mark.parametrize("kind", ["admin", "producer", "consumer"])
async def test_an_explicit_timeout_is_waited_for(refusing: list[str], kind: str) -> None:
    client: Any = {
        "admin": lambda: Admin(refusing[0], timeout_ms=20_000),
        "producer": lambda: Producer(refusing[0], delivery_timeout_ms=20_000),
        "consumer": lambda: Consumer(refusing[0], request_timeout_ms=20_000),
    }[kind]()
    clock = hasty(client)
    call = {
        "admin": lambda: client.list_topics(include_internal=True),
        "producer": lambda: client.send_and_wait("orders", b"x"),
        "consumer": lambda: client.assign_topics("orders", "earliest"),
    }[kind]
    async with client:
        with pytest.raises(RequestTimeoutError, match=r"last error: .* refuses connections"):
            await call()
        assert clock.now_ms > 18_000


async def test_a_cluster_that_was_reached_is_waited_for(cluster: Cluster) -> None:
    """Its nodes are probably restarting."""
    broker = cluster.brokers[1]
    admin = Admin(broker.address)
    clock = hasty(admin)
    async with admin:
        await admin.list_topics()
        await broker.stop()
        began_ms = clock.now_ms
        with pytest.raises(RequestTimeoutError, match="no broker served the call within 30000 ms"):
            await admin.list_topics()
        assert clock.now_ms - began_ms > 28_000


class Brokers:
    """Replaces BrokerConnectionPool. Each address has an error."""

    def __init__(self, **errors: UnavailableError) -> None:
        self.errors = errors
        self.is_closed = False
        self.cluster = ClusterIdentityGuard()

    def gives_up(self, error: RefusedError) -> bool:
        return True

    async def ready(self, address: str) -> Any:
        raise self.errors[address]


@pytest.mark.parametrize(("other", "is_soon"), [("refuses", True), ("is silent", False)])
async def test_only_where_all_addresses_refuse(other: str, is_soon: bool) -> None:
    clock, refused = HastyClock(), RefusedError(Reason.NOT_SERVING, "b refuses", {"address": "b"})
    brokers: Any = Brokers(
        a=refused if other == "refuses" else UnavailableError(Reason.NOT_SERVING, "silent"), b=refused
    )
    caller = RetryingCaller(brokers, lambda: ("a", "b"), clock, random.Random(1))
    with pytest.raises(RequestTimeoutError):
        await caller.call(lambda _: None, None, object, CallRetryPolicy(10_000))
    assert (clock.now_ms <= SOON_MS) == is_soon


async def test_a_refusal_that_lasts_until_the_timeout_keeps_its_advice():
    class Overloaded(Brokers):
        async def ready(self, address):
            raise AioRpcError(StatusCode.RESOURCE_EXHAUSTED, Metadata(), Metadata(), "raise limits.transactional_ids")

    clock = HastyClock()
    caller = RetryingCaller(Overloaded(), lambda: ("a",), clock, random.Random(1))
    with pytest.raises(PenstockError, match=r"raise limits\.transactional_ids") as refused:
        await caller.call(lambda _: None, None, object, CallRetryPolicy(10_000, write=True))
    assert refused.value.reason is Reason.OVERLOADED
    assert clock.now_ms >= 9_000
