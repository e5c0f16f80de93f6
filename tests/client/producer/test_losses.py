"""Failed records that nobody hears of are counted in one warning, and no others."""

import asyncio
from concurrent.futures import wait

import pytest

from penstock.client import Producer, UnknownTopicError, blocking
from penstock.client.producer import deliveries
from tests.client.conftest import ServedCluster
from tests.client.reference_server import Cluster
from tests.waiting import until

NOBODY = "a producer gave up {} that nobody waited for: "
NO_TOPIC = "topic 'nope' does not exist"


@pytest.mark.parametrize("kept", [2, 100])
async def test_futures_that_nobody_asks(
    cluster: Cluster, caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch, kept: int
) -> None:
    monkeypatch.setattr(deliveries, "MAX_FUTURES", kept)
    async with Producer(cluster.bootstrap()) as producer:
        futures = [await producer.send("nope", b"") for _ in range(5)]
        producer.send_nowait("nope", b"", on_delivery=lambda *_: None)
        futures[0].cancel()
        with pytest.raises(UnknownTopicError):
            await futures[4]
    assert caplog.messages == [f"{NOBODY.format('4 records')}the producer was closed; {NO_TOPIC}"]


def test_the_same_of_the_blocking_producer(served: ServedCluster, caplog: pytest.LogCaptureFixture) -> None:
    with blocking.Producer(served.cluster.bootstrap()) as producer:
        futures = [producer.send("nope", b"") for _ in range(5)]
        wait(futures)
        assert isinstance(futures[0].exception(), UnknownTopicError)
        with pytest.raises(UnknownTopicError):
            producer.send_and_wait("nope", b"")
    assert caplog.messages == [f"{NOBODY.format('4 records')}the producer was closed; {NO_TOPIC}"]


async def test_what_is_raised_or_awaited_gives_no_warning(cluster: Cluster, caplog: pytest.LogCaptureFixture) -> None:
    producer = Producer(cluster.bootstrap())
    await producer.open()
    producer.send_nowait("nope", b"")
    with pytest.raises(UnknownTopicError):
        await producer.flush()
    waiting = asyncio.gather(await producer.send("nope", b""), return_exceptions=True)
    await producer.abandon()
    await waiting
    assert caplog.messages == []


async def test_a_producer_that_stays_open_warns_too_and_only_once(
    cluster: Cluster, caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(deliveries, "WARN_AFTER_S", 0)
    producer = Producer(cluster.bootstrap())
    await producer.open()
    producer.send_nowait("nope", b"")
    await producer.send("nope", b"")
    await until(lambda: bool(caplog.messages))
    await producer.abandon()
    assert caplog.messages == [NOBODY.format("2 records") + NO_TOPIC]
