"""`flush` and `close` raise what the program has no other way to see. One warning counts what nobody hears of."""

import asyncio
import gc
from collections.abc import Iterator
from concurrent.futures import wait
from contextlib import suppress

import pytest
import typer

from penstock.client import (
    ClientClosedError,
    InvalidRequestError,
    OutcomeUnknownError,
    Producer,
    RecordTooLargeError,
    UnknownPartitionError,
    UnknownTopicError,
    blocking,
)
from penstock.client.producer import losses
from tests.client.conftest import HOUR_MS, ServedCluster, with_clock
from tests.client.reference_server import Cluster
from tests.refusing import REFUSING
from tests.waiting import until

NOBODY = "a producer gave up {} that nobody waited for: "
NO_TOPIC = "topic 'nope' does not exist"


@pytest.mark.parametrize("kept", [2, 100])
async def test_futures_that_nobody_asks(
    cluster: Cluster, caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch, kept: int
) -> None:
    monkeypatch.setattr(losses, "MAX_FUTURES", kept)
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
    monkeypatch.setattr(losses, "WARN_AFTER_S", 0)
    producer = Producer(cluster.bootstrap())
    await producer.open()
    producer.send_nowait("nope", b"")
    await producer.send("nope", b"")
    await until(lambda: bool(caplog.messages))
    with pytest.raises(UnknownTopicError):  # a log line does not reach the program
        await producer.close()
    assert caplog.messages == [NOBODY.format("2 records") + NO_TOPIC]


FAILURES = {
    "unknown topic": (UnknownTopicError, {"topic": "nope"}),
    "unknown partition": (UnknownPartitionError, {"topic": "orders", "partition": 7}),
    "invalid record": (InvalidRequestError, {"topic": "orders", "timestamp_ms": 2**70}),
    "refused by the leader": (RecordTooLargeError, {"topic": "orders"}),
}


def failing(cluster: Cluster, failure: str) -> tuple[type[Exception], dict]:
    cluster.create("orders")
    cluster.faults.extend(["RECORD_TOO_LARGE"] * 100)
    return FAILURES[failure]


@pytest.fixture
def no_collector() -> Iterator[None]:
    """A future must not count as kept only because the producer has it in a cycle."""
    gc.disable()
    yield
    gc.enable()


@pytest.mark.usefixtures("no_collector")
@pytest.mark.parametrize("tracing", [False, True])
@pytest.mark.parametrize("end", ["flush", "close"])
@pytest.mark.parametrize("failure", FAILURES)
async def test_the_failure_of_a_dropped_future_is_raised(
    cluster: Cluster, caplog: pytest.LogCaptureFixture, failure: str, end: str, tracing: bool
) -> None:
    error, record = failing(cluster, failure)
    async with Producer(cluster.bootstrap(), tracing=tracing) as producer:
        for _ in range(3):
            await producer.send(value=b"", **record)
        with pytest.raises(error, match="3 records failed"):
            await getattr(producer, end)()
    assert caplog.messages == []


@pytest.mark.usefixtures("no_collector")
@pytest.mark.parametrize("tracing", [False, True])
@pytest.mark.parametrize("end", ["flush", "close"])
@pytest.mark.parametrize("failure", FAILURES)
def test_the_blocking_producer_raises_it_too(served: ServedCluster, failure: str, end: str, tracing: bool) -> None:
    error, record = failing(served.cluster, failure)
    with blocking.Producer(served.cluster.bootstrap(), tracing=tracing) as producer:
        for _ in range(3):
            producer.send(value=b"", **record)
        with pytest.raises(error, match="3 records failed"):
            getattr(producer, end)()


async def test_a_future_that_is_dropped_after_its_failure_counts_as_dropped(cluster: Cluster) -> None:
    async with Producer(cluster.bootstrap()) as producer:
        await until((await producer.send("nope", b"")).done)
        with pytest.raises(UnknownTopicError):
            await producer.flush()


@pytest.mark.usefixtures("no_collector")
@pytest.mark.parametrize("request_id", [None, "order-1"])
@pytest.mark.parametrize("cause", ["delivery timeout", "close", "deleted topic"])
async def test_a_dropped_future_is_found_wherever_its_record_has_waited(
    cluster: Cluster, cause: str, request_id: str | None
) -> None:
    cluster.create("orders")
    async with with_clock(Producer(cluster.bootstrap())) as (producer, clock):
        await producer.send_and_wait("orders", b"")
        cluster.hold_answers = True
        await producer.send("orders", b"", request_id=request_id)
        await until(lambda: cluster.produce_batches == 2)
        if cause == "delivery timeout":
            clock.skip(HOUR_MS)
        elif cause == "deleted topic":
            cluster.drop("orders")
        with pytest.raises(OutcomeUnknownError):
            await (producer.close(0) if cause == "close" else producer.flush())


def test_records_that_a_close_gives_up_raise_with_the_cause() -> None:
    producer = blocking.Producer(REFUSING, delivery_timeout_ms=600_000)
    producer.open()
    producer.send("orders", b"")
    with pytest.raises(ClientClosedError, match=r"waited 0\.01 s for the cluster"):
        producer.close(0.01)


@pytest.mark.parametrize(
    ("end", "raised"),
    [
        (SystemExit(), UnknownTopicError),
        (SystemExit(0), UnknownTopicError),
        (typer.Exit(), UnknownTopicError),
        (SystemExit(3), SystemExit),
        (typer.Exit(3), typer.Exit),
        (KeyError("its own"), KeyError),
    ],
    ids=repr,
)
def test_a_block_that_has_lost_records_ends_with_a_failure(served: ServedCluster, end: BaseException, raised) -> None:
    def program() -> None:
        with blocking.Producer(served.cluster.bootstrap()) as producer:
            producer.send("nope", b"")
            raise end

    with pytest.raises(raised):
        program()


async def test_a_program_that_can_see_its_failures_gets_no_exception(cluster: Cluster) -> None:
    async def look_at_the_first_only() -> None:
        futures = [await producer.send("nope", b"") for _ in range(3)]
        await until(futures[-1].done)
        assert futures[0].exception()

    async with Producer(cluster.bootstrap()) as producer:
        await look_at_the_first_only()
        await producer.flush()
        called, kept = [], await producer.send("nope", b"")
        (await producer.send("nope", b"")).add_done_callback(lambda _: called.append(True))
        with suppress(TimeoutError, UnknownTopicError):
            async with asyncio.timeout(0):
                await (await producer.send("nope", b""))
        gc.collect()
        await producer.flush()
        assert (called, kept.done()) == ([True], True)
        del kept


async def test_a_look_at_one_failure_hides_no_other(cluster: Cluster) -> None:
    async with Producer(cluster.bootstrap()) as producer:
        await until((await producer.send("nope", b"")).done)
        await until((kept := await producer.send("other", b"")).done)
        assert kept.exception()
        with pytest.raises(UnknownTopicError, match="nope"):
            await producer.flush()


def test_neither_does_such_a_blocking_program(served: ServedCluster) -> None:
    served.cluster.create("orders")
    served.cluster.faults.extend(["RECORD_TOO_LARGE"] * 100)
    with blocking.Producer(served.cluster.bootstrap(), linger_ms=60_000) as producer:
        called, kept = [], producer.send("orders", b"")
        producer.send("orders", b"").add_done_callback(lambda _: called.append(True))
        with pytest.raises(TimeoutError):
            producer.send("orders", b"").result(0)
        gc.collect()
    assert (called, type(kept.exception())) == ([True], RecordTooLargeError)


async def test_a_batch_callback_has_the_failures_of_dropped_futures(cluster: Cluster) -> None:
    error, record = failing(cluster, "refused by the leader")
    batches = []
    async with Producer(cluster.bootstrap(), on_batch=batches.append) as producer:
        await producer.send(value=b"", **record)
    assert [type(batch.error) for batch in batches] == [error]
