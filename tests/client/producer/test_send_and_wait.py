"""`send_and_wait` returns the delivery or raises the error, does not linger, and keeps the order of the calls."""

import asyncio
import threading
from typing import Any

import pytest

from penstock.client import (
    ClientClosedError,
    InvalidRequestError,
    Producer,
    UnknownPartitionError,
    UnknownTopicError,
    blocking,
)
from penstock.client.blocking import record_sender
from penstock.client.producer.dispatcher import EXPIRY_INTERVAL_MS, BatchDispatcher
from tests.client.conftest import ServedCluster
from tests.client.reference_server import Cluster
from tests.waiting import until

FOREVER_MS = 60_000
"""A linger time that is longer than any test."""


@pytest.mark.parametrize("place", [{}, {"key": b"k"}, {"partition": 1}, {"key": b"k", "partition": 1}], ids=str)
async def test_it_does_not_linger(cluster: Cluster, place: dict[str, Any]) -> None:
    cluster.create("orders", 3)
    async with Producer(cluster.bootstrap(), linger_ms=FOREVER_MS) as producer:
        first = await producer.send_and_wait("orders", b"1", **place)  # the topic is not known yet
        second = await producer.send_and_wait("orders", b"2", timestamp_ms=77, **place)
        assert (first.offset, second.timestamp_ms) == (0, 77)
        assert [record.value for record in cluster.records("orders", second.partition)][-1] == b"2"


async def test_only_its_own_batch_is_hurried(cluster: Cluster) -> None:
    cluster.create("orders", 2)
    async with Producer(cluster.bootstrap(), linger_ms=FOREVER_MS) as producer:
        await producer.send_and_wait("orders", b"first", partition=0)
        lingering = await producer.send("orders", b"1", partition=1)
        before = await producer.send("orders", b"2", partition=0)
        await producer.send_and_wait("orders", b"3", partition=0)
        assert before.done()
        assert not lingering.done()


async def test_it_raises_what_the_future_would(cluster: Cluster) -> None:
    cluster.create("orders")
    async with Producer(cluster.bootstrap()) as producer:
        with pytest.raises(UnknownTopicError):
            await producer.send_and_wait("nope", b"x")
        with pytest.raises(UnknownPartitionError):
            await producer.send_and_wait("orders", b"x", partition=7)
    with pytest.raises(ClientClosedError):
        await producer.send_and_wait("orders", b"x")


async def test_a_cancelled_wait_leaves_the_producer_as_it_was(cluster: Cluster) -> None:
    cluster.create("orders")
    async with Producer(cluster.bootstrap()) as producer:
        await producer.send_and_wait("orders", b"0")
        cluster.hold_answers = True
        waiting = asyncio.create_task(producer.send_and_wait("orders", b"1"))
        await until(lambda: len(cluster.records("orders")) == 2)
        waiting.cancel()
        await asyncio.wait([waiting])
        assert waiting.cancelled()
        cluster.hold_answers = False
        cluster.answer_gate.set()
        assert (await producer.send_and_wait("orders", b"2")).offset == 2


def test_the_blocking_face_keeps_the_order_and_does_not_linger(served: ServedCluster) -> None:
    served.cluster.create("orders")
    with blocking.Producer(served.cluster.bootstrap(), linger_ms=FOREVER_MS) as producer:
        for _ in range(3):
            futures = [producer.send("orders", b"x") for _ in range(700)]  # more than are taken over in one turn
            delivery = producer.send_and_wait("orders", b"y")
            assert [future.result().offset for future in futures] == list(range(delivery.offset - 700, delivery.offset))
        with pytest.raises(UnknownTopicError):
            producer.send_and_wait("nope", b"x")


def test_a_blocking_wait_sets_a_timer_only_for_its_deadline(
    served: ServedCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    served.cluster.create("orders")
    arm, delays_ms = BatchDispatcher._arm, []

    def noted(self: BatchDispatcher, at_ms: float) -> None:
        delays_ms.append(at_ms - self._clock.monotonic_ms())
        arm(self, at_ms)

    monkeypatch.setattr(BatchDispatcher, "_arm", noted)
    with blocking.Producer(served.cluster.bootstrap(), linger_ms=FOREVER_MS) as producer:
        for _ in range(3):
            producer.send_and_wait("orders", b"x")
        assert len(delays_ms) >= 3
        assert max(delays_ms) <= EXPIRY_INTERVAL_MS


@pytest.mark.parametrize("method", ["send_and_wait", "send"])
def test_a_lone_record_is_taken_in_one_step_and_more_are_expected_unless_its_caller_waits(
    served: ServedCluster, monkeypatch: pytest.MonkeyPatch, method: str
) -> None:
    served.cluster.create("orders")
    begin, seen, has_begun = blocking.Producer._begin_drain, [], threading.Event()

    def noted(self: Any) -> None:
        begin(self)
        seen.append((self._queued_records(), self._drainer.done()))
        has_begun.set()

    monkeypatch.setattr(blocking.Producer, "_begin_drain", noted)
    with blocking.Producer(served.cluster.bootstrap()) as producer:
        getattr(producer, method)("orders", b"x")
        assert has_begun.wait(30)
    assert seen == [(0, method == "send_and_wait")]


def test_a_flush_takes_the_records_of_a_send_that_has_not_woken_the_background_thread(served: ServedCluster) -> None:
    """A signal handler may flush in the middle of a `send`."""
    served.cluster.create("orders")
    with blocking.Producer(served.cluster.bootstrap()) as producer:
        producer._drain_due = True
        producer.send_nowait("orders", b"x")
        producer.flush(10)
        assert len(served.cluster.records("orders")) == 1


@pytest.mark.parametrize("is_interrupted", [False, True])
def test_a_failure_is_logged_only_if_the_wait_for_it_was_interrupted(
    served: ServedCluster, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture, is_interrupted: bool
) -> None:
    def interrupt() -> None:
        raise KeyboardInterrupt

    with blocking.Producer(served.cluster.bootstrap()) as producer, monkeypatch.context() as patch:
        if is_interrupted:
            patch.setattr(record_sender, "unlocked", interrupt)
        with pytest.raises(KeyboardInterrupt if is_interrupted else UnknownTopicError):
            producer.send_and_wait("nope", b"x")
    assert ("gave up 1 record that nobody waited for" in caplog.text) is is_interrupted


def test_a_wait_does_not_linger_after_an_interrupted_one(
    served: ServedCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    served.cluster.create("orders")
    with blocking.Producer(served.cluster.bootstrap(), linger_ms=FOREVER_MS) as producer:
        hand_over = producer._hand_over

        def interrupted(record: Any, *, wait: bool) -> None:
            hand_over(record, wait=wait)
            raise KeyboardInterrupt

        with producer._changed:  # so the background thread takes both records together
            monkeypatch.setattr(producer, "_hand_over", interrupted)
            with pytest.raises(KeyboardInterrupt):
                producer.send_and_wait("orders", b"interrupted")
            monkeypatch.undo()
            producer.send_and_wait("orders", b"second")
        producer.send_nowait("orders", b"lingers")
        assert producer.send_and_wait("orders", b"last").offset == 3


def test_a_refused_record_does_not_stop_the_blocking_producer(served: ServedCluster) -> None:
    served.cluster.create("orders")
    with blocking.Producer(served.cluster.bootstrap()) as producer:
        for _ in range(2):  # the topic is not known yet, then it is
            with pytest.raises(UnknownPartitionError):
                producer.send_and_wait("orders", b"x", partition=99)
            assert producer.send("orders", b"y").result(10)


def test_an_unexpected_error_of_one_record_does_not_stop_the_others(
    served: ServedCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    served.cluster.create("orders")
    real = Producer.send_nowait

    def broken(self: Producer, topic: str, value: bytes | None, **rest: Any) -> None:
        if value == b"bad":
            raise ZeroDivisionError
        real(self, topic, value, **rest)

    def also_broken(*_: object) -> None:
        raise ZeroDivisionError

    monkeypatch.setattr(Producer, "send_nowait", broken)
    monkeypatch.setattr(Producer, "end_linger", also_broken)
    with blocking.Producer(served.cluster.bootstrap()) as producer:
        with pytest.raises(InvalidRequestError, match="ZeroDivisionError"):
            producer.send("orders", b"bad").result(10)
        assert producer.send_and_wait("orders", b"good").offset == 0
        assert producer.send("orders", b"good").result(10).offset == 1


def test_many_threads_wait_at_the_same_time(served: ServedCluster) -> None:
    served.cluster.create("orders")
    offsets: list[int] = []
    with blocking.Producer(served.cluster.bootstrap(), linger_ms=FOREVER_MS) as producer:

        def work() -> None:
            offsets.extend(producer.send_and_wait("orders", b"x").offset for _ in range(20))

        threads = [threading.Thread(target=work) for _ in range(4)]
        for thread in threads:
            thread.start()
        for thread in threads:
            thread.join()
    assert sorted(offsets) == list(range(80))


def test_waiting_inside_a_callback_is_refused_before_anything_is_sent(served: ServedCluster) -> None:
    served.cluster.create("orders")
    caught: list[BaseException] = []
    with blocking.Producer(served.cluster.bootstrap()) as producer:

        def callback(*_: object) -> None:
            try:
                producer.send_and_wait("orders", b"y")
            except RuntimeError as error:
                caught.append(error)

        producer.send_nowait("orders", b"x", on_delivery=callback)
    assert len(caught) == 1
    assert [record.value for record in served.cluster.records("orders")] == [b"x"]


def test_waiting_inside_a_callback_is_refused_as_the_first_call_too(served: ServedCluster) -> None:
    served.cluster.create("orders")
    caught: list[BaseException] = []
    with blocking.Producer(served.cluster.bootstrap()) as one, blocking.Producer(served.cluster.bootstrap()) as other:

        def callback(*_: object) -> None:
            try:
                other.send_and_wait("orders", b"y")
            except RuntimeError as error:
                caught.append(error)

        one.send_nowait("orders", b"x", on_delivery=callback)
        one.flush()
    assert len(caught) == 1
