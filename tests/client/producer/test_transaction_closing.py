"""Producers that are closed, and waits that are cancelled, while a transaction is open or ends."""

import asyncio
import threading
from contextlib import suppress
from dataclasses import replace

import pytest

from penstock.client import (
    ClientClosedError,
    OutcomeUnknownError,
    PenstockError,
    Producer,
    TransactionAbortedError,
    UnavailableError,
    blocking,
)
from penstock.client.producer.transaction_manager import TransactionManager
from penstock.protocol.reasons import Reason
from tests.client.conftest import ServedCluster, SkippingClock, is_ours
from tests.client.reference_server import Cluster
from tests.waiting import until, wait_until


@pytest.fixture
def orders(cluster: Cluster) -> Cluster:
    cluster.create("orders")
    return cluster


async def test_a_cancelled_question_for_the_cause_aborts_all_the_same(orders: Cluster) -> None:
    transactions = orders.transactions
    gate = transactions.gates["describe"] = asyncio.Event()
    async with Producer(orders.bootstrap(), transactional_id="billing") as producer:

        async def write() -> None:
            async with producer.transaction() as tx:
                await tx.send_and_wait("orders", b"a")
                transactions.end(transactions.programs["billing"], "aborted", "open for longer than 60000 ms")
                await tx.send("orders", b"b")

        writing = asyncio.create_task(write())
        await until(lambda: "describe" in transactions.calls)
        writing.cancel()
        with pytest.raises(asyncio.CancelledError):
            await writing
        gate.set()
        async with producer.transaction() as tx:
            await tx.send("orders", b"c")
    assert transactions.committed("orders") == [b"c"]


async def test_closing_while_the_cause_is_asked_for_ends_the_block(orders: Cluster) -> None:
    transactions = orders.transactions
    transactions.gates["describe"] = asyncio.Event()
    producer = Producer(orders.bootstrap(), transactional_id="billing")
    await producer.open()

    async def write() -> None:
        async with producer.transaction() as tx:
            await tx.send_and_wait("orders", b"a")
            transactions.end(transactions.programs["billing"], "aborted", "open for longer than 60000 ms")
            await tx.send("orders", b"b")

    writing = asyncio.create_task(write())
    await until(lambda: "describe" in transactions.calls)
    await producer.close()
    with pytest.raises(TransactionAbortedError):
        await writing


async def test_closing_before_the_commit_was_sent_aborts_and_says_so(orders: Cluster) -> None:
    producer = Producer(orders.bootstrap(), transactional_id="billing")
    await producer.open()

    async def write() -> None:
        nonlocal closing
        async with producer.transaction() as tx:
            await tx.send_and_wait("orders", b"a")
            closing = asyncio.create_task(producer.close())  # runs when the end of the block waits first

    closing: asyncio.Task[None]
    with pytest.raises(ClientClosedError, match="aborted"):
        await write()
    await closing
    assert orders.transactions.markers("orders") == [False]


async def test_closing_waits_for_a_commit_that_was_sent(orders: Cluster) -> None:
    gate = orders.transactions.gates["end"] = asyncio.Event()
    producer = Producer(orders.bootstrap(), transactional_id="billing")
    await producer.open()

    async def write() -> None:
        async with producer.transaction() as tx:
            await tx.send("orders", b"a")

    writing = asyncio.create_task(write())
    await until(lambda: "end" in orders.transactions.calls)
    closing = asyncio.create_task(producer.close())
    await until(lambda: producer._lifecycle.is_closing)
    gate.set()
    await writing
    await closing
    assert orders.transactions.committed("orders") == [b"a"]


async def test_a_commit_that_is_not_answered_while_closing_is_unknown(orders: Cluster) -> None:
    orders.transactions.gates["end"] = asyncio.Event()
    producer = Producer(orders.bootstrap(), transactional_id="billing")
    await producer.open()

    async def write() -> None:
        async with producer.transaction() as tx:
            await tx.send("orders", b"a")

    writing = asyncio.create_task(write())
    await until(lambda: "end" in orders.transactions.calls)
    await producer.close(0.0)
    with pytest.raises(OutcomeUnknownError, match="open new ones"):
        await writing


@pytest.mark.parametrize("closes", [True, False])
async def test_an_abort_that_no_coordinator_took_is_repeated(orders: Cluster, closes: bool) -> None:
    """Also if no other transaction follows. Else readers of committed records would wait until it times out."""
    transactions = orders.transactions
    producer, clock = Producer(orders.bootstrap(), transactional_id="billing"), SkippingClock()
    producer._dependencies = replace(producer._dependencies, clock=clock)
    async with producer:
        async with producer.transaction() as tx:
            await tx.send_and_wait("orders", b"a")
            transactions.faults.extend([Reason.LEADER_NOT_AVAILABLE] * 10_000)
            aborting = asyncio.create_task(tx.abort())
            await until(lambda: "end" in transactions.calls)
            clock.skip(producer.config.delivery_timeout_ms)
            await aborting
        assert transactions.markers("orders") == []
        transactions.faults.clear()
        if not closes:
            await until(lambda: transactions.markers("orders") == [False])
    assert transactions.markers("orders") == [False]


async def test_closing_ends_though_nobody_waits_for_the_abort_any_more(orders: Cluster) -> None:
    before = asyncio.all_tasks()
    orders.transactions.gates["end"] = asyncio.Event()
    producer = Producer(orders.bootstrap(), transactional_id="billing")
    await producer.open()
    async with producer.transaction() as tx:
        await tx.send_and_wait("orders", b"a")
        closing = asyncio.create_task(producer.close())
        await until(lambda: "end" in orders.transactions.calls)
        closing.cancel()
        with pytest.raises(asyncio.CancelledError):
            await closing
        assert not [task for task in asyncio.all_tasks() - before if is_ours(task)]
        await tx.abort()


@pytest.mark.parametrize("turns", range(6))
async def test_no_abort_is_repeated_after_the_close(
    orders: Cluster, monkeypatch: pytest.MonkeyPatch, turns: int
) -> None:
    """An attempt fails at about the moment at which the close gives up."""

    async def refuse(*_: object) -> None:
        for _ in range(turns):
            await asyncio.sleep(0)
        raise UnavailableError(Reason.LEADER_NOT_AVAILABLE, "no coordinator")

    before = asyncio.all_tasks()
    async with Producer(orders.bootstrap(), transactional_id="billing") as producer:
        tx = await producer.transaction().__aenter__()
        await tx.send_and_wait("orders", b"a")
        monkeypatch.setattr(TransactionManager, "_end", refuse)
        await producer.close(0)
    assert not [task for task in asyncio.all_tasks() - before if is_ours(task)]


async def test_a_transaction_that_waits_to_begin_is_refused_by_a_close(orders: Cluster) -> None:
    gate = orders.transactions.gates["end"] = asyncio.Event()
    async with Producer(orders.bootstrap(), transactional_id="billing") as producer:
        with suppress(LookupError):
            async with producer.transaction() as tx:
                await tx.send_and_wait("orders", b"a")
                raise LookupError
        beginning = asyncio.create_task(producer.transaction().__aenter__())
        await until(lambda: "end" in orders.transactions.calls)
        gate.set()
    with pytest.raises(ClientClosedError):
        await beginning


@pytest.mark.parametrize("then", ["close", "begin"])
async def test_an_abort_whose_task_was_cancelled_is_repeated(orders: Cluster, then: str) -> None:
    async with Producer(orders.bootstrap(), transactional_id="billing") as producer:
        with suppress(LookupError):
            async with producer.transaction() as tx:
                await tx.send_and_wait("orders", b"a")
                raise LookupError
        for task in filter(is_ours, asyncio.all_tasks()):
            task.cancel()
        if then == "begin":
            await producer.transaction().__aenter__()
    assert orders.transactions.markers("orders") == [False]


def test_a_blocking_producer_that_is_closed_by_another_thread_leaves_nobody_waiting(
    served: ServedCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Neither in `send` nor for a result, and the block says what has happened."""
    monkeypatch.setattr("penstock.client.blocking.record_sender.HANDOVER_RECORDS", 10)
    served.cluster.create("orders")
    producer = blocking.Producer(served.cluster.bootstrap(), transactional_id="billing")
    producer.open()
    held, free = threading.Event(), threading.Event()
    results = []

    def hold(*_: object) -> None:
        """Keep the background thread busy until the queue to it is full and somebody waits for capacity."""
        held.set()
        free.wait()

    def close() -> None:
        held.wait()
        wait_until(lambda: len(tx._handed) == 10)
        closing = threading.Thread(target=producer.close)
        closing.start()
        wait_until(lambda: isinstance(producer._refusal, ClientClosedError))
        free.set()
        closing.join()

    def write() -> None:
        with tx:
            tx.send_nowait("orders", b"first", on_delivery=hold)
            held.wait()
            results.extend(tx.send("orders", b"%d" % number) for number in range(1_000))

    tx = producer.transaction()
    closer = threading.Thread(target=close)
    closer.start()
    with pytest.raises(ClientClosedError, match="aborted"):
        write()
    closer.join()
    assert len(results) == 1_000
    assert all(isinstance(result.exception(), PenstockError) for result in results)
    assert served.cluster.transactions.committed("orders") == []
    assert not any(thread.name == "penstock-client" for thread in threading.enumerate())


async def test_a_commit_that_is_cancelled_before_its_records_have_results_is_logged(
    cluster: Cluster, caplog: pytest.LogCaptureFixture
) -> None:
    cluster.create("orders")
    async with Producer(cluster.bootstrap(), transactional_id="billing") as producer:
        block_has_ended = asyncio.Event()

        async def write() -> None:
            async with producer.transaction() as tx:
                tx.send_nowait("orders", b"dropped")
                block_has_ended.set()

        writing = asyncio.create_task(write())
        await block_has_ended.wait()
        writing.cancel()
        with pytest.raises(asyncio.CancelledError):
            await writing
    assert caplog.text.count("aborted its open transaction with 1 record: its commit was interrupted") == 1
    assert cluster.transactions.committed("orders") == []
