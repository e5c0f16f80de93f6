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
