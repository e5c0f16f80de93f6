"""A blocked event loop does not use up a record's time. A jump of the loop's and the client's clock is the block."""

import asyncio
from contextlib import asynccontextmanager

import pytest

from penstock.client import OutcomeUnknownError, Producer, RequestTimeoutError
from penstock.client.network.metadata import MetadataUpdater
from penstock.client.producer import delivery_clock
from penstock.client.producer.delivery_clock import DeliveryClock
from penstock.client.producer.produce_stream import LeaderProduceStream
from penstock.client.tasks import let_loop_run
from penstock.protocol.reasons import Reason
from tests.client.conftest import HOUR_MS, with_clock
from tests.waiting import until


@pytest.fixture
async def blocking(cluster, monkeypatch):
    """Opens a producer, and gives a function that blocks its loop for an hour."""
    loop = asyncio.get_running_loop()
    cluster.create("orders")

    @asynccontextmanager
    async def opened(**options):
        async with with_clock(Producer(cluster.bootstrap(), **options)) as (producer, clock):
            monkeypatch.setattr(loop, "time", lambda real=loop.time: real() + clock.skipped_ms / 1000)
            yield producer, lambda: clock.skip(HOUR_MS)

    return opened


@pytest.mark.parametrize("waits_for", ["its lookup to begin", "its lookup to end", "its batch to leave"])
async def test_a_record_outlasts_a_block(blocking, monkeypatch, waits_for):
    lookups, look_up = [], MetadataUpdater.topic

    async def time_out_once(metadata, name, timeout_ms):
        lookups.append(name)
        if len(lookups) == 1:
            await asyncio.sleep(timeout_ms / 1000)
            raise RequestTimeoutError(Reason.NOT_SERVING, "no broker served the call")
        return await look_up(metadata, name, timeout_ms)

    async with blocking() as (producer, block):
        if waits_for == "its batch to leave":
            await producer.send_and_wait("orders", b"first")
        elif waits_for == "its lookup to end":
            monkeypatch.setattr(MetadataUpdater, "topic", time_out_once)
        before = await producer.send("orders", b"before")
        if waits_for == "its lookup to end":
            await until(lambda: lookups)
        block()
        after = await producer.send("orders", b"after")
        assert (await before).offset + 1 == (await after).offset


async def test_a_block_is_not_taken_for_the_silence_of_a_leader(cluster, blocking, monkeypatch):
    """The answer may lie unread. Without idempotence, a stream that is given up makes the outcome unknown."""
    given_up = []
    monkeypatch.setattr(LeaderProduceStream, "break_off", lambda _: given_up.append(True))
    async with blocking(idempotence=False) as (producer, block):
        await producer.send_and_wait("orders", b"first")
        cluster.hold_answers = True
        await producer.send("orders", b"second")
        (stream,) = producer._dispatcher._streams.values()
        await until(lambda: stream.oldest_attempt_ms() is not None)
        block()
        await let_loop_run()
        assert not given_up
        assert stream.silence_ms() >= delivery_clock.MOST_COUNTED_MS
        await producer.abandon()


@pytest.mark.parametrize("waits_for", ["its topic", "an answer"])
async def test_a_loop_that_blocks_again_and_again_gets_its_failure(cluster, blocking, monkeypatch, waits_for):
    async with blocking() as (producer, block):
        if waits_for == "its topic":
            monkeypatch.setattr(MetadataUpdater, "topic", lambda *_: asyncio.Event().wait())
        else:
            await producer.send_and_wait("orders", b"first")
            cluster.hold_answers = True
        delivery, blocks = await producer.send("orders", b"v"), 0
        while not delivery.done():
            assert blocks <= 120
            block()
            blocks += 1
            await let_loop_run()
        assert blocks > 20
        assert isinstance(delivery.exception(), RequestTimeoutError | OutcomeUnknownError)


@pytest.mark.parametrize(("timeout_ms", "counted_ms"), [(120_000, 1_100), (2_000, 200)])
async def test_only_the_start_of_a_block_counts_and_idle_time_is_no_block(monkeypatch, timeout_ms, counted_ms):
    now_s = 1e9
    monkeypatch.setattr(asyncio.get_running_loop(), "time", lambda: now_s)
    clock = DeliveryClock(lambda: int(now_s * 1000), timeout_ms, has_records=lambda: False)
    began_ms = clock.now_ms()
    for _ in range(2):
        now_s += 60
        assert clock.now_ms() - began_ms == counted_ms
    await let_loop_run()
    now_s += 60
    assert clock.now_ms() - began_ms == counted_ms + 60_000
    clock.close()
