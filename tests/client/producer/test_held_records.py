"""A record that waits for its topic's metadata, or for memory after that, fails when its delivery timeout is over."""

import asyncio

import pytest

from penstock.client import BufferFullError, Producer, RequestTimeoutError
from penstock.client.network.metadata import MetadataUpdater
from penstock.client.producer.dispatcher import BatchDispatcher
from penstock.protocol.reasons import Reason

TIMEOUT_MS = 300


async def never(*_):
    await asyncio.Event().wait()


def no_memory(*_):
    raise BufferFullError(Reason.OVERLOADED, "the buffer is full")


@pytest.mark.parametrize("waits_for", ["the controller", "memory"])
async def test_a_held_record_fails_at_its_delivery_timeout(cluster, monkeypatch, waits_for):
    cluster.create("orders")
    async with Producer(cluster.bootstrap(), delivery_timeout_ms=60_000) as producer:
        await producer._session.metadata.topic("orders", 60_000)
        producer._dispatcher.held._timeout_ms = TIMEOUT_MS
        monkeypatch.setattr(MetadataUpdater, "newest_topic", never)
        monkeypatch.setattr(BatchDispatcher, "wait_for_memory", never)
        monkeypatch.setattr(BatchDispatcher, "put", no_memory)
        for _ in range(2):
            delivery = await producer.send("orders", b"v", partition=int(waits_for == "the controller"))
            with pytest.raises(RequestTimeoutError, match="not sent within the delivery timeout"):
                await asyncio.wait_for(delivery, 30.0)
        assert producer._dispatcher.held.bytes_held == 0


async def test_records_after_one_that_failed_while_it_was_held_are_no_duplicates(cluster, monkeypatch):
    cluster.create("orders")
    put = BatchDispatcher.put

    def no_memory_for_large(dispatcher, route, record, deadline_ms):
        (no_memory if b"large" in record else put)(dispatcher, route, record, deadline_ms)

    monkeypatch.setattr(BatchDispatcher, "wait_for_memory", never)
    monkeypatch.setattr(BatchDispatcher, "put", no_memory_for_large)
    async with Producer(cluster.bootstrap(), delivery_timeout_ms=60_000) as producer:
        held = producer._dispatcher.held
        first = await producer.send("orders", b"first", partition=0)
        held._timeout_ms = TIMEOUT_MS
        large = await producer.send("orders", b"large", partition=0)
        held._timeout_ms = 60_000
        assert (await first).offset == 0
        held._set_timer("orders")
        with pytest.raises(RequestTimeoutError):
            await large
        assert (await producer.send_and_wait("orders", b"next", partition=0)).offset == 1
