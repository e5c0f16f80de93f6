"""A group of a release's cluster whose commit lists finished records after its offset (see contents.py)."""

import asyncio

import pytest

from penstock.client import Admin, Consumer, HandlerError, Producer, Record, Stop
from tests.released.calls import WAIT_S

NAME = "interrupted"
"""The topic, and its group."""
KEYS = (b"first", b"fails", b"other", b"fails", b"other", b"fails")
FINISHED, UNFINISHED = [0, 2, 4], [1, 3, 5]


async def fill(bootstrap: str) -> None:
    """Let a handler fail when the records of all other keys are finished."""
    finished, are_all_finished = [], asyncio.Event()

    async def handle(record: Record) -> None:
        if record.key == b"fails":
            await are_all_finished.wait()
            raise OSError("the database is down")
        finished.append(record.offset)
        if sorted(finished) == FINISHED:
            are_all_finished.set()

    async with Admin(bootstrap) as admin, Producer(bootstrap) as producer:
        await admin.create_topic(NAME, 1, 3)
        for key in KEYS:
            await producer.send_and_wait(NAME, b"", key=key)
    async with Consumer(bootstrap, group=NAME, topics=[NAME]) as consumer, asyncio.timeout(WAIT_S):
        with pytest.raises(HandlerError):
            await consumer.process(handle, on_failure=Stop())


async def check_that_only_the_rest_is_processed(bootstrap: str) -> None:
    offsets = []

    async def handle(record: Record) -> None:
        offsets.append(record.offset)
        if record.offset == UNFINISHED[-1]:
            consumer.stop()

    async with Consumer(bootstrap, group=NAME, topics=[NAME]) as consumer, asyncio.timeout(WAIT_S):
        await consumer.process(handle)
    assert sorted(offsets) == UNFINISHED
