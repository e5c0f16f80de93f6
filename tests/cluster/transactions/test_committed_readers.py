"""Readers with the default settings, and the ends that they are told, beside aborted and open transactions."""

import asyncio
import contextlib
from collections.abc import AsyncIterator

import grpc
import pytest

from penstock.client import Admin, Consumer, NewRecord, Producer, Timestamp, TopicPartition, blocking
from penstock.client.consumer import runtime
from penstock.client.local.cluster import DevCluster
from penstock.v1 import consumer_service_pb2 as pb
from penstock.v1.common_pb2 import ISOLATION_READ_UNCOMMITTED
from penstock.v1.consumer_service_pb2_grpc import ConsumerServiceStub
from tests.commands import Commands
from tests.names import new_name
from tests.waiting import until

RECORDS_END, STABLE, LOG_END = 5, 8, 10
"""Those of the fixture `held`."""


class Ledger:
    """A topic with one partition, and its writers."""

    def __init__(self, boot: str, admin: Admin, plain: Producer, bank: Producer) -> None:
        self.boot, self.admin, self.plain, self.bank = boot, admin, plain, bank
        self.name = new_name("ledger")
        self.partition = TopicPartition(self.name, 0)
        self.open = contextlib.AsyncExitStack()

    async def write(self, *values: bytes, commit: bool) -> None:
        async with self.bank.transaction() as tx:
            for value in values:
                await tx.send(self.name, value)
            await tx.flush()
            if not commit:
                await tx.abort()
        await self.settle()

    async def settle(self) -> None:
        """Commit the open transaction, if there is one, and wait for the markers."""

        async def is_stable() -> bool:
            return await self.end(isolation="read_committed") == await self.end(isolation="read_uncommitted")

        await self.open.aclose()
        await until(is_stable)

    async def end(self, position="latest", **options) -> int:
        return (await self.admin.list_offsets(self.name, position, **options))[0].offset

    def consumer(self, **options) -> Consumer:
        return Consumer(self.boot, topics=[self.name], **options)

    async def subscribe(self, values: list[bytes], **fields) -> None:
        async with grpc.aio.insecure_channel(self.boot.split(",")[0]) as channel:
            request = pb.SubscribeRequest(topics=[self.name], until_end=True, **fields)
            async for response in ConsumerServiceStub(channel).Subscribe(request, timeout=60):
                values += [record.value for record in response.records]


@pytest.fixture
async def ledger(node: DevCluster) -> AsyncIterator[Ledger]:
    boot = node.bootstrap
    async with (
        Admin(boot) as admin,
        Producer(boot) as plain,
        Producer(boot, transactional_id=new_name("bank"), transaction_timeout_ms=600_000) as bank,
    ):
        ledger = Ledger(boot, admin, plain, bank)
        await admin.create_topic(ledger.name, partitions=1)
        async with ledger.open:
            yield ledger


@pytest.fixture
async def held(ledger: Ledger) -> Ledger:
    """0 first, 1 aborted, 2 marker, 3 and 4 committed, 5 marker, 6 aborted, 7 marker, 8 open, 9 behind."""
    await ledger.plain.send_and_wait(ledger.name, b"first")
    await ledger.write(b"aborted", commit=False)
    await ledger.write(b"a", b"b", commit=True)
    await ledger.write(b"aborted", commit=False)
    tx = await ledger.open.enter_async_context(ledger.bank.transaction())
    await tx.send_and_wait(ledger.name, b"open")
    await ledger.plain.send_and_wait(ledger.name, b"behind")
    return ledger


async def read_to_the_end(consumer: Consumer) -> list[bytes]:
    ends, values = await consumer.end_offsets(consumer.assignment()), []
    async with asyncio.timeout(60):
        while any(consumer.position(partition) < end for partition, end in ends.items()):
            values += [record.value for record in await consumer.poll()]
    return values


async def test_consumers_get_committed_records_and_admin_has_their_ends(held: Ledger, monkeypatch) -> None:
    monkeypatch.setattr(runtime, "FIRST_WAIT_MS", 1)

    def read_blocking() -> tuple[int, int, list[bytes]]:
        with blocking.Admin(held.boot) as admin, blocking.Consumer(held.boot, topics=[held.name]) as consumer:
            lag, records = consumer.lag()[held.partition], iter(consumer)
            return admin.list_offsets(held.name)[0].offset, lag, [next(records).value for _ in range(lag)]

    assert await asyncio.to_thread(read_blocking) == (RECORDS_END, 3, [b"first", b"a", b"b"])
    assert [await held.end(), await held.end(Timestamp(2**50))] == [RECORDS_END, STABLE]
    async with held.consumer() as consumer, held.consumer(start="latest") as follower:
        for isolation, end in ((None, RECORDS_END), ("read_committed", STABLE), ("read_uncommitted", LOG_END)):
            assert await consumer.end_offsets([held.partition], isolation) == {held.partition: end}
            assert await held.end(isolation=isolation) == end
        assert await read_to_the_end(consumer) == [b"first", b"a", b"b"]
        async with held.consumer(isolation="read_uncommitted") as other:
            assert await read_to_the_end(other) == [b"first", b"aborted", b"a", b"b", b"aborted", b"open", b"behind"]
        await held.settle()
        assert await read_to_the_end(consumer) == await read_to_the_end(follower) == [b"open", b"behind"]


@pytest.mark.long
async def test_the_end_waits_once_for_an_open_transaction_and_says_what_stays_held_back(
    held: Ledger, monkeypatch, caplog
) -> None:
    async with held.consumer() as impatient, held.consumer() as patient, held.consumer(group=held.name) as member:
        monkeypatch.setattr(runtime, "FIRST_WAIT_MS", 1)
        assert await read_to_the_end(impatient) == [b"first", b"a", b"b"]
        assert f"an open transaction holds back 2 offsets in {held.name}-0" in caplog.text
        caplog.clear()
        monkeypatch.setattr(runtime, "FIRST_WAIT_MS", 600_000)
        for consumer in (impatient, member):
            assert await asyncio.wait_for(consumer.end_offsets([held.partition]), 60) == {held.partition: RECORDS_END}
        values, _ = await asyncio.gather(read_to_the_end(patient), held.settle())
        assert values == [b"first", b"a", b"b", b"open", b"behind"]
        assert "holds back" not in caplog.text


@pytest.mark.long
async def test_a_new_group_is_moved_to_the_end_of_the_topics_that_are_named(held: Ledger, capsys) -> None:
    penstock = Commands(capsys, held.boot)

    async def seek(line: str, code: int = 0) -> str:
        return (await asyncio.to_thread(penstock.run, "group", "seek", held.name, *line.split(), code=code)).output

    assert "could move in 1 partition" in await seek(f"--topic {held.name}:0 --to latest --dry-run")
    for line in ("--to latest --yes", f"--topic {held.name} --to earliest --yes"):
        assert "UNKNOWN_GROUP" in await seek(line, code=1)
    assert "is a new group" in await seek(f"--topic {held.name} --to latest --yes")
    assert (await held.admin.group_offsets(held.name))[held.partition].offset == STABLE


@pytest.mark.long
async def test_the_lag_counts_the_records_that_will_come(held: Ledger) -> None:
    async with held.consumer() as consumer:
        for left in (3, 2, 1):
            assert await consumer.lag() == {held.partition: left}
            await anext(consumer)
        assert await consumer.lag() == {held.partition: 0}
        await held.settle()
        assert await consumer.lag() == {held.partition: 2}
        await consumer.seek(held.partition, 1)
        assert await consumer.lag() == {held.partition: 4}


@pytest.mark.long
async def test_a_reader_at_the_end_can_append_at_its_position(ledger: Ledger) -> None:
    await ledger.write(b"a", commit=True)
    async with ledger.consumer() as consumer:
        await anext(consumer)
        assert await read_to_the_end(consumer) == []
        position = consumer.position(ledger.partition)
        (written,) = await ledger.plain.append(ledger.name, 0, [NewRecord(b"b")], expected_offset=position)
    assert written.offset == 2


@pytest.mark.long
async def test_a_poll_is_not_empty_while_records_follow_aborted_ones(ledger: Ledger) -> None:
    for _ in range(3):
        await ledger.write(bytes(100_000), commit=False)
    await ledger.plain.send_and_wait(ledger.name, b"last")
    async with ledger.consumer(max_response_bytes=1) as consumer:
        assert [record.value for record in await consumer.poll(timeout=60)] == [b"last"]


@pytest.mark.long
async def test_a_group_that_is_held_back_has_no_lag_and_shows_why(held: Ledger, capsys) -> None:
    penstock, group = Commands(capsys, held.boot), held.name
    for committed, lag, end in ((3, 5, RECORDS_END), (RECORDS_END, 0, RECORDS_END), (STABLE, 0, STABLE)):
        await held.admin.alter_offsets(group, {held.partition: committed})
        (row,) = (await held.admin.describe_group(group)).partitions
        assert (row.lag, row.held_back, row.log_end_offset) == (lag, LOG_END - STABLE, end)
    (shown,) = (await asyncio.to_thread(penstock, "group", "lag", group))["groups"]
    assert (shown["lag"], shown["held_back"]) == (0, 2)
    assert "2 held back by an open transaction" in await asyncio.to_thread(penstock.text, "group", "describe", group)
    trim = await asyncio.to_thread(penstock, "topic", "trim", held.name, "--before", "latest", "--dry-run")
    assert [(one["name"], one["at_most"]) for one in trim["affected"]["losses"]] == [(group, 2)]


@pytest.mark.long
async def test_a_group_is_not_moved_past_an_open_transaction(held: Ledger) -> None:
    await held.admin.alter_offsets(held.name, {held.partition: 0})
    for to, offset in (("latest", STABLE), ("latest-1", STABLE - 1), (Timestamp(2**50), STABLE)):
        assert [one.offset for one in await held.admin.reset_offsets(held.name, to)] == [offset]


@pytest.mark.long
async def test_subscribe_gives_committed_records_and_says_if_some_are_held_back(held: Ledger) -> None:
    alone, in_group, uncommitted, again = [], [], [], []
    member = {"group": held.name, "auto_acknowledge": True}
    error, *others = await asyncio.gather(
        held.subscribe(alone),
        held.subscribe(in_group, **member),
        held.subscribe(uncommitted, isolation=ISOLATION_READ_UNCOMMITTED),
        return_exceptions=True,
    )
    assert others == [None, None]
    assert error.code() == grpc.StatusCode.FAILED_PRECONDITION
    assert f"an open transaction holds back the remaining records of {held.name}-0" in error.details()
    assert (alone, in_group, len(uncommitted)) == ([b"first", b"a", b"b"], alone, 7)
    await held.settle()
    await asyncio.gather(held.subscribe(again), held.subscribe(in_group, **member))
    assert again == in_group == [b"first", b"a", b"b", b"open", b"behind"]
