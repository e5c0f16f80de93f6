"""Transactions of the Python client: over partitions and groups, with faults of clients and nodes."""

import asyncio
import itertools
from collections import Counter
from collections.abc import Callable

import pytest

from penstock.client import (
    Admin,
    CommitFailedError,
    Consumer,
    OutcomeUnknownError,
    PenstockError,
    Producer,
    ProducerFencedError,
    TopicPartition,
    TransactionAbortedError,
    UnknownTopicError,
    blocking,
)
from penstock.client.local.cluster import DevCluster
from tests.names import new_name
from tests.simulation.scripted import SimulatedCluster, simulated
from tests.waiting import until

PARTITIONS = 3


async def topic(boot: str, *, records: int = 0) -> str:
    """Make a topic with so many records in each partition."""
    name = new_name("transactions")
    async with Admin(boot) as admin:
        await admin.create_topic(name, partitions=PARTITIONS)
    async with Producer(boot) as producer:
        for number, partition in itertools.product(range(records), range(PARTITIONS)):
            await producer.send(name, b"%d/%d" % (partition, number), partition=partition)
    return name


async def read(boot: str, name: str, isolation: str = "read_committed") -> list[bytes]:
    """Read the topic up to its high watermark."""
    found: list[bytes] = []
    async with Consumer(boot, isolation=isolation) as consumer:  # type: ignore[arg-type]  # one of the two
        await consumer.assign_topics([name], start="earliest")
        ends = await consumer.end_offsets(consumer.assignment(), "read_uncommitted")
        while any(consumer.position(partition) < end for partition, end in ends.items()):
            found += [record.value or b"" for record in await consumer.poll()]
    return found


@pytest.fixture(scope="module")
def boot(node: DevCluster) -> str:
    return node.bootstrap


async def test_partitions_show_a_transaction_together_or_not_at_all(boot: str) -> None:
    name = await topic(boot)
    async with Producer(boot, transactional_id=new_name("id")) as producer:
        for number in range(4):
            async with producer.transaction() as tx:
                for partition in range(PARTITIONS):
                    await tx.send(name, b"%d" % number, partition=partition)
                if number % 2:
                    await tx.flush()  # so that there is something to abort
                    await tx.abort()
    assert Counter(await read(boot, name)) == {b"0": PARTITIONS, b"2": PARTITIONS}
    assert Counter(await read(boot, name, "read_uncommitted")) == {b"%d" % n: PARTITIONS for n in range(4)}


async def copy(boot: str, source: str, target: str, group: str, transactional_id: str, count: int = 1) -> Counter[str]:
    """Copy records in transactions until the target has so many. Return how the transactions ended."""
    ends: Counter[str] = Counter()
    producer = Producer(boot, transactional_id=transactional_id)
    consumer = Consumer(boot, group=group, topics=source, isolation="read_committed", auto_commit=False)
    async with producer, consumer:
        while ends["records"] < count:
            try:
                async with producer.transaction(consumer) as tx:
                    records = await consumer.poll(20, timeout=0.1)
                    for record in records:
                        await tx.send(target, record.value, partition=record.partition)
            except TransactionAbortedError:
                ends["aborted"] += 1
            else:
                ends["committed"] += 1
                ends["records"] += len(records)
    return ends


async def test_what_is_read_is_written_once_while_members_come_and_go(boot: str) -> None:
    source, target, group = await topic(boot, records=200), await topic(boot), new_name("group")
    everything = Counter(await read(boot, source))
    running = [asyncio.create_task(copy(boot, source, target, group, new_name("id"), 150)) for _ in range(2)]
    await asyncio.wait(running, return_when=asyncio.FIRST_COMPLETED)
    running.append(asyncio.create_task(copy(boot, source, target, group, new_name("id"), 10_000)))
    while len(found := await read(boot, target)) < len(everything):  # noqa: ASYNC110 - the tasks tell nobody
        await asyncio.sleep(0.05)
    for task in running:
        task.cancel()
    await asyncio.gather(*running, return_exceptions=True)
    assert Counter(found) == Counter(await read(boot, target)) == everything


@pytest.mark.long
@simulated()
async def test_after_an_abort_the_same_records_come_again(cluster: SimulatedCluster) -> None:
    boot = cluster.bootstrap
    source, target, group = await topic(boot, records=5), await topic(boot), new_name("group")
    producer = Producer(boot, transactional_id=new_name("id"))
    consumer = Consumer(boot, group=group, topics=source, auto_commit=False)
    first: list[bytes | None] = []

    async def write(*, fail: bool) -> list[bytes | None]:
        async with producer.transaction(consumer) as tx:
            values: list[bytes | None] = []
            while len(values) < 5 * PARTITIONS:
                values += [record.value for record in await consumer.poll()]
            for value in values:
                await tx.send(target, value, partition=0)
            first.extend(values)
            if fail:
                await tx.flush()
                raise ZeroDivisionError
            return values

    async with producer, consumer:
        with pytest.raises(ZeroDivisionError):
            await write(fail=True)
        assert all(found is None for found in (await consumer.committed(consumer.assignment())).values())
        again = await write(fail=False)
        committed = await consumer.committed(consumer.assignment())
        assert [found and found.offset for found in committed.values()] == [5] * PARTITIONS
    assert Counter(again) == Counter(first[: 5 * PARTITIONS])
    assert Counter(await read(boot, target)) == Counter(again)


@pytest.mark.long
@simulated()
async def test_the_last_instance_keeps_the_id(cluster: SimulatedCluster) -> None:
    boot = cluster.bootstrap
    name, transactional_id = await topic(boot), new_name("id")
    async with Producer(boot, transactional_id=transactional_id) as former:
        tx = former.transaction()
        await tx.__aenter__()
        await tx.send_and_wait(name, b"old", partition=0)
        async with Producer(boot, transactional_id=transactional_id) as present:
            assert await read(boot, name) == []  # and it does not wait: the former transaction has ended
            with pytest.raises(ProducerFencedError):
                await tx.__aexit__(None)
            async with present.transaction() as tx:
                await tx.send(name, b"new", partition=0)
    assert await read(boot, name) == [b"new"]


@pytest.mark.long
@simulated()
async def test_a_transaction_that_is_open_for_too_long_is_aborted_and_says_so(cluster: SimulatedCluster) -> None:
    boot = cluster.bootstrap
    name = await topic(boot)
    async with Producer(boot, transactional_id=new_name("id"), transaction_timeout_ms=300) as producer:

        async def write() -> None:
            async with producer.transaction() as tx:
                await tx.send_and_wait(name, b"late", partition=0)
                while not await is_ended(boot, name):  # noqa: ASYNC110 - the cluster has no event for it
                    await asyncio.sleep(0.05)

        with pytest.raises(TransactionAbortedError, match="timeout"):
            await write()
        async with producer.transaction() as tx:
            await tx.send(name, b"next", partition=0)
    assert await read(boot, name) == [b"next"]


async def is_ended(boot: str, name: str) -> bool:
    """Whether no transaction is open in the topic."""
    async with Admin(boot) as admin:
        stable = await admin.list_offsets(name, "latest", isolation="read_committed")
        return stable == await admin.list_offsets(name, "latest", isolation="read_uncommitted")


@pytest.mark.long
@simulated()
async def test_a_topic_that_is_deleted_in_the_middle_holds_up_nothing(cluster: SimulatedCluster) -> None:
    boot = cluster.bootstrap
    name, gone = await topic(boot), await topic(boot)
    async with Producer(boot, transactional_id=new_name("id")) as producer, Admin(boot) as admin:

        async def write() -> None:
            async with producer.transaction() as tx:
                await tx.send_and_wait(gone, b"a", partition=0)
                await admin.delete_topic(gone)
                await until(lambda: gone not in producer._dispatcher.routes)
                await tx.send(gone, b"b", partition=0)

        with pytest.raises(UnknownTopicError):
            await write()
        async with producer.transaction() as tx:
            await tx.send(name, b"c", partition=0)
    assert await read(boot, name) == [b"c"]


@pytest.mark.long
@simulated()
async def test_offsets_of_a_lost_partition_abort(cluster: SimulatedCluster) -> None:
    """Another member reads its records again, so what was written for them must not be seen."""
    boot = cluster.bootstrap
    source, target, group = await topic(boot, records=3), await topic(boot), new_name("group")
    producer = Producer(boot, transactional_id=new_name("id"))
    consumer = Consumer(boot, group=group, topics=source, auto_commit=False)
    async with producer, consumer:

        async def write() -> None:
            async with producer.transaction(consumer) as tx:
                while not (records := await consumer.poll()):
                    pass
                await tx.send(target, records[0].value, partition=0)
                other = TopicPartition(target, 0)
                with pytest.raises(TransactionAbortedError) as refused:
                    await tx.commit_offsets(consumer, {other: 1})
                assert isinstance(refused.value.__cause__, CommitFailedError)

        with pytest.raises(TransactionAbortedError):
            await write()
    assert await read(boot, target) == []


@pytest.mark.long
def test_the_blocking_clients_do_the_same(boot: str) -> None:
    """Also by iterating, which takes records ahead."""
    source, target = asyncio.run(topic(boot, records=20)), asyncio.run(topic(boot))
    producer = blocking.Producer(boot, transactional_id=new_name("id"))
    consumer = blocking.Consumer(boot, group=new_name("group"), topics=source, auto_commit=False)
    copied = 0

    def write(tx: blocking.Transaction, count: int) -> None:
        for record in itertools.islice(consumer, count):
            tx.send(target, record.value, partition=record.partition)

    def fail() -> None:
        with producer.transaction(consumer) as tx:
            write(tx, 4)
            raise ZeroDivisionError

    with producer, consumer:
        while copied < 20 * PARTITIONS:
            with pytest.raises(ZeroDivisionError):
                fail()
            with producer.transaction(consumer) as tx:
                write(tx, 5)
            copied += 5
    assert Counter(asyncio.run(read(boot, target))) == Counter(asyncio.run(read(boot, source)))


@pytest.mark.long
async def test_killed_nodes_tear_nothing(start_cluster: Callable[..., DevCluster]) -> None:
    """Leaders, coordinators and the controller are killed one after the other while pairs are written."""
    cluster = start_cluster()
    name = await topic(cluster.bootstrap)
    ends: dict[bytes, str] = {}

    async def write(transactional_id: str) -> None:
        numbers = itertools.count()
        while True:
            async with Producer(cluster.bootstrap, transactional_id=transactional_id) as producer:
                for number in numbers:
                    value = f"{transactional_id}/{number}".encode()
                    try:
                        async with producer.transaction() as tx:
                            for partition in range(PARTITIONS):
                                await tx.send(name, value, partition=partition)
                    except OutcomeUnknownError:
                        ends[value] = "unknown"
                        break
                    except PenstockError:
                        ends[value] = "aborted"
                    else:
                        ends[value] = "committed"

    writers = [asyncio.create_task(write(new_name("id"))) for _ in range(4)]
    for node_id in cluster.node_ids:
        goal = len(ends) + 40
        await until(lambda goal=goal: len(ends) >= goal or any(task.done() for task in writers))  # type: ignore[misc]
        await asyncio.to_thread(cluster.kill, node_id)
        goal = len(ends) + 40
        await until(lambda goal=goal: len(ends) >= goal or any(task.done() for task in writers))  # type: ignore[misc]
        await asyncio.to_thread(cluster.start, [node_id])
        await asyncio.to_thread(cluster.wait_serving)
    for task in writers:
        task.cancel()
    results = await asyncio.gather(*writers, return_exceptions=True)
    assert all(isinstance(result, asyncio.CancelledError) for result in results)
    found = Counter(await read(cluster.bootstrap, name))
    assert set(found.values()) == {PARTITIONS}
    for value, end in ends.items():
        assert end == "unknown" or (value in found) == (end == "committed"), (value, end)
