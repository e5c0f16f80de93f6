"""Subclasses that override the clients' public methods with the signatures of an earlier release keep working.

So the clients' own code passes a newer argument to such a method only if the program has given it.
"""

import inspect
from collections.abc import Callable
from typing import Any

import pytest

from penstock import client
from penstock.client import DeadLetter, Record, TopicPartition, blocking
from tests.client.conftest import ServedCluster, cluster, served  # noqa: F401 - fixtures
from tests.client.reference_server import Cluster
from tests.released.python_api import _signature
from tests.released.releases import RELEASES, read

# ruff: noqa: F811 - the arguments of the tests are those fixtures

pytestmark = [pytest.mark.long, pytest.mark.parametrize("release", RELEASES)]
ORDERS = TopicPartition("orders", 0)


def subclass(module: Any, name: str, release: str) -> Any:
    """Make a subclass whose methods take only the arguments that they had in the release. `calls` has their names."""
    base, calls = getattr(module, name), []

    def override(method: str, recorded: str) -> Callable[..., Any]:
        signature = _signature(recorded)

        def call(self: object, *arguments: object, **named: object) -> Any:
            signature.bind(*arguments, **named)
            calls.append(method)
            return getattr(base, method)(self, *arguments, **named)

        return call

    members = {path.partition(".")[::2]: text for path, text in read(release, "api.json")[module.__name__].items()}
    overrides = {
        method: override(method, text)
        for (owner, method), text in members.items()
        if owner == name and "def (" in text and inspect.isfunction(inspect.getattr_static(base, method))
    }
    return type(name, (base,), {**overrides, "calls": calls})


def values(cluster: Cluster, topic: str = "orders") -> list[bytes]:
    return [record.value for record in cluster.records(topic)]


async def test_a_producer_sends_through_its_overrides(cluster: Cluster, release: str) -> None:
    cluster.create("orders")
    async with subclass(client, "Producer", release)(cluster.bootstrap()) as producer:
        await producer.send("orders", b"1")
        await producer.send_and_wait("orders", b"2", key=b"k", headers=[("source", b"web")])
        producer.send_nowait("orders", b"3")
        producer.send_many_nowait("orders", [b"4"])
        await producer.flush()
    assert values(cluster) == [b"1", b"2", b"3", b"4"]
    assert (producer.calls.count("send"), producer.calls.count("send_nowait")) == (2, 4)


def test_a_blocking_producer_sends(served: ServedCluster, release: str) -> None:
    served.cluster.create("orders")
    with subclass(blocking, "Producer", release)(served.cluster.bootstrap()) as producer:
        producer.send("orders", b"1")
        producer.send_and_wait("orders", b"2", key=b"k", headers=[("source", b"web")])
        producer.send_nowait("orders", b"3")
        producer.send_many_nowait("orders", [b"4"])
        producer.flush()
    assert values(served.cluster) == [b"1", b"2", b"3", b"4"]


def test_a_blocking_producer_sends_through_a_wrapper_of_the_asyncio_method(
    served: ServedCluster, release: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Instrumentation replaces the method in the class, and so sees the records of both producers."""
    signature = _signature(read(release, "api.json")["penstock.client"]["Producer.send_nowait"])
    send_nowait = client.Producer.send_nowait

    def wrapper(self: Any, *arguments: Any, **named: Any) -> None:
        signature.bind(*arguments, **named)
        send_nowait(self, *arguments, **named)

    monkeypatch.setattr(client.Producer, "send_nowait", wrapper)
    served.cluster.create("orders")
    with blocking.Producer(served.cluster.bootstrap()) as producer:
        assert producer.send_and_wait("orders", b"1").offset == 0


async def test_a_consumer_processes_and_its_producer_writes_dead_letters(cluster: Cluster, release: str) -> None:
    async def fail(_: Record) -> None:
        consumer.stop()
        raise ZeroDivisionError

    cluster.create("orders")
    cluster.create("dead")
    async with (
        subclass(client, "Producer", release)(cluster.bootstrap()) as producer,
        subclass(client, "Consumer", release)(cluster.bootstrap()) as consumer,
    ):
        await producer.send_and_wait("orders", b"1")
        await consumer.assign([ORDERS], start="earliest")
        assert await consumer.lag() == {ORDERS: 1}
        await consumer.process(fail, on_failure=DeadLetter("dead", producer=producer))
    assert values(cluster, "dead") == [b"1"]
    assert {"lag", "poll"} <= set(consumer.calls)


def test_a_blocking_consumer_tells_its_lag(served: ServedCluster, release: str) -> None:
    served.cluster.create("orders")
    with subclass(blocking, "Consumer", release)(served.cluster.bootstrap()) as consumer:
        consumer.assign([ORDERS], start="earliest")
        assert consumer.lag() == {ORDERS: 0}
    assert "lag" in consumer.calls
