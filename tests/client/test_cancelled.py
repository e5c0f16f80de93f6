"""A task that is cancelled while it closes a client ends. It must not go on as if nothing had happened."""

import asyncio
from collections.abc import Awaitable, Callable, Coroutine
from typing import Any

import pytest

from penstock.client import Consumer, Producer
from tests.client.conftest import is_ours
from tests.client.reference_server import Cluster
from tests.waiting import until

TURNS = 12
"""More turns of the event loop than closing takes before it waits for other processes."""


async def open_consumer(cluster: Cluster) -> Callable[[], Coroutine[Any, Any, None]]:
    consumer = Consumer(cluster.bootstrap(), topics="orders")
    await consumer.open()
    assert await consumer.poll(1, timeout=30.0)
    return consumer.close


async def open_producer(cluster: Cluster) -> Callable[[], Coroutine[Any, Any, None]]:
    producer = Producer(cluster.bootstrap())
    await producer.open()
    await producer.send_and_wait("orders", b"1")
    return producer.close


@pytest.mark.parametrize("opened", [open_consumer, open_producer])
async def test_a_cancellation_while_a_client_closes_is_not_lost(
    cluster: Cluster, opened: Callable[[Cluster], Awaitable[Callable[[], Coroutine[Any, Any, None]]]]
) -> None:
    cluster.create("orders")
    async with Producer(cluster.bootstrap()) as producer:
        await producer.send_and_wait("orders", b"0")
    caught = 0
    for turns in range(1, TURNS):
        before = asyncio.all_tasks()
        close = await opened(cluster)
        closing = asyncio.create_task(close())
        for _ in range(turns):
            await asyncio.sleep(0)
        was_running = closing.cancel()
        await asyncio.wait([closing])
        assert closing.cancelled() == was_running, turns
        caught += was_running
        await until(lambda known=before: not [task for task in asyncio.all_tasks() - known if is_ours(task)])
    assert caught > 1
