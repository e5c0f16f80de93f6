"""Consumers in transactions, on a real node: no record is skipped, whatever the application does."""

import asyncio
from collections.abc import AsyncIterator
from typing import NamedTuple

import pytest

from penstock.client import (
    ClientClosedError,
    Consumer,
    Delivery,
    InvalidRequestError,
    PenstockError,
    Producer,
    Record,
    TransactionAbortedError,
)
from penstock.client.local.cluster import DevCluster
from tests.cluster.transactions.test_client_transactions import PARTITIONS, read, topic
from tests.names import new_name

pytestmark = pytest.mark.long


class Pair(NamedTuple):
    """A program that reads 5 records from each partition of `source` and writes to `target`."""

    boot: str
    producer: Producer
    consumer: Consumer
    source: str
    target: str

    async def poll(self, count: int = 5 * PARTITIONS) -> list[Record]:
        found: list[Record] = []
        while len(found) < count:
            found += await self.consumer.poll(count - len(found))
        return found

    async def committed(self) -> set[int]:
        found = await self.consumer.committed(self.consumer.assignment())
        return {-1 if one is None else one.offset for one in found.values()}


@pytest.fixture
async def pair(node: DevCluster) -> AsyncIterator[Pair]:
    boot = node.bootstrap
    source, target = await topic(boot, records=5), await topic(boot)
    producer = Producer(boot, transactional_id=new_name("id"))
    consumer = Consumer(boot, group=new_name("group"), topics=source, auto_commit=False)
    async with producer, consumer:
        yield Pair(boot, producer, consumer, source, target)


async def test_a_consumer_that_would_have_joined_later_is_taken_back(pair: Pair) -> None:
    async def move(*, fail: bool = False) -> int:
        async with pair.producer.transaction() as tx:
            records = await pair.poll()
            for record in records:
                await tx.send(pair.target, record.value)
            if fail:
                raise ZeroDivisionError
            await tx.commit_offsets(pair.consumer)
        return len(records)

    with pytest.raises(ZeroDivisionError):
        await move(fail=True)
    late = asyncio.create_task(pair.consumer.poll(timeout=0.1))
    assert await late == []  # it stands behind the records of the aborted transaction
    with pytest.raises(TransactionAbortedError, match="aborted transaction"):
        async with pair.producer.transaction() as tx:
            await tx.commit_offsets(pair.consumer)
    assert await move() == 5 * PARTITIONS
    assert sorted(await read(pair.boot, pair.target)) == sorted(await read(pair.boot, pair.source))
    assert await pair.committed() == {5}


async def test_offsets_of_the_application_are_the_only_ones(pair: Pair) -> None:
    async with pair.producer.transaction(pair.consumer) as tx:
        await pair.poll()
        await tx.commit_offsets(pair.consumer, dict.fromkeys(pair.consumer.assignment(), 2))
    assert await pair.committed() == {2}


async def test_a_consumer_takes_part_in_one_transaction_at_a_time(pair: Pair) -> None:
    async with Producer(pair.boot, transactional_id=new_name("id")) as other, pair.producer.transaction(pair.consumer):
        with pytest.raises(InvalidRequestError, match="another open transaction"):
            await other.transaction(pair.consumer).__aenter__()
    async with pair.producer.transaction(pair.consumer):
        pass


async def test_what_a_callback_sends_is_committed_too(pair: Pair) -> None:
    async with pair.producer.transaction() as tx:

        def told(delivery: Delivery | None, error: PenstockError | None) -> None:
            assert delivery is not None, error
            tx.send_nowait(pair.target, b"second", partition=1)

        tx.send_nowait(pair.target, b"first", partition=0, on_delivery=told)
    assert sorted(await read(pair.boot, pair.target)) == [b"first", b"second"]


async def test_an_abort_goes_back_to_where_the_application_has_sought_to(pair: Pair) -> None:
    async with pair.producer.transaction(pair.consumer):
        await pair.poll()
    for partition in pair.consumer.assignment():
        await pair.consumer.seek(partition, 0)
    for _ in range(2):
        async with pair.producer.transaction(pair.consumer) as tx:
            assert {record.offset for record in await pair.poll()} == set(range(5))
            await tx.abort()


async def test_records_that_are_handed_out_after_an_abort_come_again(pair: Pair) -> None:
    async with pair.producer.transaction(pair.consumer) as tx:
        await tx.abort()
        await pair.poll()
    async with pair.producer.transaction(pair.consumer):
        assert len(await pair.poll()) == 5 * PARTITIONS


async def test_a_consumer_that_is_closed_in_the_block_ends_it(pair: Pair) -> None:
    async def move() -> None:
        async with pair.producer.transaction(pair.consumer) as tx:
            await pair.poll()
            await tx.send(pair.target, b"lost")
            await pair.consumer.close()

    with pytest.raises((ClientClosedError, TransactionAbortedError)):
        await move()
    assert await read(pair.boot, pair.target) == []


async def test_a_failure_ends_waits_in_the_block(pair: Pair) -> None:
    waiting = []

    async def write() -> None:
        async with pair.producer.transaction() as tx:
            waiting.append(await tx.send(pair.target, b"a", partition=0))
            await tx.send("missing", b"b")
            await tx.flush()

    with pytest.raises(PenstockError):
        await write()
    assert waiting[0].done()
