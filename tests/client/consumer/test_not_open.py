"""A consumer that is not open says so from each method, and what to do. Opening it twice does no harm."""

import inspect
from collections.abc import Callable
from typing import Any

import pytest

from penstock.client import ClientClosedError, Consumer, TopicPartition, blocking
from tests.refusing import REFUSING

P0 = TopicPartition("orders", 0)
ARGUMENTS: dict[str, Any] = {"topic": "orders", "topics": "orders", "partitions": [P0], "partition": P0, "to": 0}
"""For the parameters that have no default, by name."""
ANSWERED = {"open", "close", "assignment", "stop"}
ANSWERED_IN_ASYNCIO = {*ANSWERED, "statistics"}


def calls_of(consumer: Any, without: set[str]) -> list[tuple[str, Callable[[], Any]]]:
    found = []
    for name, method in inspect.getmembers(type(consumer), inspect.isfunction):
        if name.startswith("_") or name in without:
            continue
        needed = list(inspect.signature(method).parameters.values())[1:]
        given = [ARGUMENTS.get(one.name, print) for one in needed if one.default is one.empty]
        if name in {"assign", "assign_topics"}:
            given.append("earliest")
        found.append((name, lambda name=name, given=given: getattr(consumer, name)(*given)))
    assert len(found) > 15
    return found


async def finished(result: Any) -> Any:
    return await result if inspect.isawaitable(result) else result


async def test_asyncio() -> None:
    never, closed = Consumer(REFUSING), Consumer(REFUSING)
    await closed.open()
    await closed.close()
    for consumer in (never, closed):
        for name, call in [*calls_of(consumer, ANSWERED_IN_ASYNCIO), ("iterating", lambda c=consumer: anext(c))]:
            if name == "topic_id" and consumer is closed:
                continue  # a handler may still need it
            with pytest.raises(ClientClosedError, match=r"is not open: use `async with Consumer\(...\)` or await"):
                pytest.fail(f"{name} gave {await finished(call())!r}")
        assert consumer.assignment() == ()
        assert consumer.group_member is None
        assert consumer.statistics().processed == 0
        consumer.stop()
        await consumer.close()


def test_blocking() -> None:
    never, closed = blocking.Consumer(REFUSING), blocking.Consumer(REFUSING)
    closed.open()
    closed.close()
    for consumer in (never, closed):
        for name, call in [*calls_of(consumer, ANSWERED), ("iterating", lambda c=consumer: next(iter(c)))]:
            if name == "topic_id" and consumer is closed:
                continue
            with pytest.raises(ClientClosedError, match=r"is not open: use `with Consumer\(...\)` or open\(\)"):
                pytest.fail(f"{name} gave {call()!r}")
        assert consumer.assignment() == ()
        assert consumer.group_member is None
        consumer.stop()
        consumer.close()


async def test_opening_twice_opens_once() -> None:
    consumer = Consumer(REFUSING)
    await consumer.open()
    opened = consumer._runtime
    async with consumer:
        assert consumer._runtime is opened


def test_opening_twice_in_the_blocking_consumer() -> None:
    consumer = blocking.Consumer(REFUSING)
    consumer.open()
    thread = consumer._thread
    assert thread is not None
    with consumer:
        assert thread.users == 1
    assert thread.users == 0
