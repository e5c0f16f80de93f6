"""What a callback may do with the blocking producer that called it: all but wait, which would never end there."""

import threading
from collections.abc import Callable
from typing import Any

import pytest

from penstock.client import BufferFullError, Delivery, blocking
from penstock.client.blocking import record_sender
from tests.client.conftest import ServedCluster

INSIDE = "inside its own callback"


def during_a_callback(producer: blocking.Producer, act: Callable[[], Any]) -> Any:
    """Return what `act` returns or raises inside a callback."""
    outcome: list[Any] = []
    ended = threading.Event()

    def callback(*_: object) -> None:
        try:
            outcome.append(act())
        except Exception as error:  # noqa: BLE001 - the test looks at it
            outcome.append(error)
        ended.set()

    producer.send_nowait("orders", b"first", on_delivery=callback)
    assert ended.wait(60)
    return outcome[0]


def test_it_may_send_until_the_memory_is_full(served: ServedCluster, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(record_sender, "HANDOVER_RECORDS", 3)
    served.cluster.create("orders")
    with blocking.Producer(served.cluster.bootstrap()) as producer:
        sent = during_a_callback(producer, lambda: [producer.send("orders", b"%d" % number) for number in range(3)])
        assert [future.result(60).offset for future in sent] == [1, 2, 3]
        full = during_a_callback(producer, lambda: [producer.send("orders", b"") for _ in range(4)])
        assert isinstance(full, BufferFullError)
        assert "callback" in str(full)
    assert len(served.cluster.records("orders")) == 8


def test_it_may_not_wait_for_memory(served: ServedCluster, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(record_sender, "HANDOVER_RECORDS", 1)
    served.cluster.create("orders")
    with blocking.Producer(served.cluster.bootstrap()) as producer:
        assert during_a_callback(producer, producer.wait_for_room) is None  # there is capacity

        def fill() -> None:
            producer.send_nowait("orders", b"second")
            producer.wait_for_room()

        refused = during_a_callback(producer, fill)
        assert isinstance(refused, RuntimeError)
        assert INSIDE in str(refused)


@pytest.mark.parametrize("wait", ["result", "exception"])
def test_it_may_not_wait_for_a_delivery(served: ServedCluster, wait: str) -> None:
    served.cluster.create("orders")
    with blocking.Producer(served.cluster.bootstrap()) as producer:
        futures = []

        def send() -> None:
            futures.append(producer.send("orders", b"second"))
            getattr(futures[0], wait)()

        refused = during_a_callback(producer, send)
        assert isinstance(refused, RuntimeError)
        assert INSIDE in str(refused)
        assert futures[0].result(60).offset == 1
        assert isinstance(during_a_callback(producer, futures[0].result), Delivery)  # it is there: no wait


def test_it_may_not_close(served: ServedCluster) -> None:
    """And what it could not do has no effect: nothing is lost."""
    served.cluster.create("orders")
    with blocking.Producer(served.cluster.bootstrap(), linger_ms=60_000) as producer:
        lingering = producer.send("orders", b"a", partition=0)
        producer.flush()
        assert lingering.result(60).offset == 0
        producer.send_nowait("orders", b"b")
        refused: list[BaseException] = []

        def callback(*_: object) -> None:
            try:
                producer.close()
            except RuntimeError as error:
                refused.append(error)

        producer.send_nowait("orders", b"c", on_delivery=callback)
        producer.flush()
        assert len(refused) == 1
        assert INSIDE in str(refused[0])
        assert producer.send_and_wait("orders", b"d").offset == 3
