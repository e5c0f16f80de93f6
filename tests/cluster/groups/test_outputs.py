"""A record is committed only when what was sent for it is stored, and a failure belongs to whoever has sent it."""

import asyncio
import logging
import threading
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import AsyncExitStack, suppress
from contextvars import Context
from functools import partial

import pytest

from penstock.client import (
    CommitFailedError,
    DeadLetter,
    Deduplicator,
    HandlerError,
    PenstockError,
    Producer,
    Retry,
    Skip,
    UnknownTopicError,
    blocking,
)
from penstock.client.consumer.group import commits
from penstock.client.consumer.processing import run
from penstock.client.producer import lifecycle, losses, output_watcher
from tests import relays
from tests.names import new_name
from tests.relays import ORDERS, soon
from tests.waiting import until, wait_until

pytestmark = pytest.mark.long
admin, invoices, orders = relays.admin, relays.invoices, relays.orders
NEVER_MS = 600_000


@pytest.fixture
def calm_cluster(node):
    return node


@pytest.fixture
def billing(orders):
    return orders.reader("group")


@pytest.fixture
def short_last_wait(monkeypatch):
    for module in commits, run:
        monkeypatch.setattr(module, "LAST_WAIT_MS", 50)


@pytest.fixture
def waits(monkeypatch, caplog):
    """Returns the lines in which a commit has said what holds it."""
    monkeypatch.setattr(output_watcher, "WARN_AFTER_MS", 0)
    return lambda: [line for line in caplog.messages if "waits, because" in line]


async def bill_the_first(consumer, producer, topic="invoices"):
    await producer.send(topic, (await anext(consumer)).value)
    await anext(consumer)


async def take(consumer, count):
    return [await anext(consumer) for _ in range(count)]


async def polls_until_committed(billing, consumer, offset):
    async def poll():
        await consumer.poll(0, 0)
        return await billing.committed()

    await until(poll, lambda committed: committed == offset)


# ---- outputs that are pending


async def test_an_order_is_committed_only_when_its_invoice_is_stored(billing, invoices, waits):
    async with billing(auto_commit_interval_ms=1) as consumer, Producer(invoices.bootstrap()) as producer:
        await bill_the_first(consumer, producer)
        [line] = await until(waits)
        assert "'invoices'" in line
        assert await billing.committed() == 0
        invoices.answer_gate.set()
        await until(billing.committed, lambda offset: offset == 1)


@pytest.mark.parametrize("is_awaited", [True, False])
async def test_a_commit_by_hand_waits_too_and_ends_the_linger(billing, invoices, waits, is_awaited):
    async with billing(auto_commit=False) as consumer, Producer(invoices.bootstrap(), linger_ms=60_000) as producer:
        await bill_the_first(consumer, producer)
        committing = asyncio.create_task(consumer.commit()) if is_awaited else consumer.commit_soon()
        await until(waits)
        assert await billing.committed() == 0
        invoices.answer_gate.set()
        await until(billing.committed, lambda offset: offset == 2)
        await (committing or asyncio.sleep(0))


@pytest.mark.parametrize("is_answered", [True, False])
@pytest.mark.parametrize("closed_first", ["producer", "consumer"])
async def test_after_an_exception_an_order_is_committed_if_its_invoice_is_stored(
    billing, invoices, monkeypatch, closed_first, is_answered
):
    async def program():
        consumer, producer = billing(auto_commit_interval_ms=NEVER_MS), Producer(invoices.bootstrap())
        async with AsyncExitStack() as stack:
            for client in (consumer, producer) if closed_first == "producer" else (producer, consumer):
                await stack.enter_async_context(client)
            await bill_the_first(consumer, producer)
            raise KeyError("the second order")

    invoices.hold_answers = not is_answered
    monkeypatch.setattr(lifecycle, "SILENCE_S", 60 if is_answered else 0.05)
    monkeypatch.setattr(commits, "LAST_WAIT_MS", 60_000 if is_answered else 50)
    with pytest.raises(KeyError):
        await program()
    assert await billing.committed() == is_answered


async def test_a_rebalance_commits_no_order_whose_invoice_is_pending(admin, billing, invoices, short_last_wait):
    await admin.create_topic(other := new_name("other"), partitions=1)
    async with billing(auto_commit_interval_ms=1) as consumer, Producer(invoices.bootstrap()) as producer:
        await bill_the_first(consumer, producer)
        consumer.pause(*consumer.assignment())
        await consumer.subscribe([other])
        async with asyncio.timeout(60):
            while [one.topic for one in consumer.assignment()] != [other] or len(consumer.group_member.granted) > 1:
                await consumer.poll(timeout=0.05)
        assert await billing.committed() == 0
        invoices.answer_gate.set()


async def test_a_commit_that_waits_does_not_hold_up_a_rebalance(admin, billing, invoices, waits, short_last_wait):
    await admin.create_topic(other := new_name("other"), partitions=1)
    async with billing(auto_commit=False) as consumer, Producer(invoices.bootstrap()) as producer:
        await bill_the_first(consumer, producer)
        committing = asyncio.create_task(consumer.commit())
        await until(waits)
        await consumer.subscribe([other])
        with pytest.raises(CommitFailedError, match="not stored yet"):
            await soon(committing)
        assert await billing.committed() == 0
        await producer.abandon()
        with suppress(PenstockError):
            await consumer.close()


@pytest.mark.parametrize("by_hand", [True, False])
async def test_a_blocking_consumer_in_a_coroutine_commits_although_that_loops_producer_cannot_run(billing, by_hand):
    """Otherwise its commit would never end, and each run of such a job would get the same records."""
    async with Producer(billing.bootstrap) as producer:
        with billing.blocking(auto_commit_interval_ms=NEVER_MS) as consumer:
            records = iter(consumer)
            producer.send_nowait(next(records).topic, b"the invoice")
            consumer.commit() if by_hand else next(records)
    assert await billing.committed() == 1


async def test_a_stop_of_process_commits_only_the_orders_whose_invoices_are_stored(billing, invoices, short_last_wait):
    async def bill(order):
        if order.offset == 2:
            await producer.send("invoices", order.value)
        if order.offset == ORDERS - 1:
            handled.set()

    handled = asyncio.Event()
    async with billing() as consumer, Producer(invoices.bootstrap()) as producer:
        running = asyncio.create_task(consumer.process(bill, stop_timeout_ms=50))
        await soon(handled.wait())  # the later orders of its partition do not wait for the invoice
        consumer.stop()
        await running
        invoices.answer_gate.set()
    [committed] = (await billing.admin.group_offsets(billing.name)).values()
    assert (committed.offset, committed.metadata) == (2, "")


# ---- outputs that fail


async def loop(consumer, send):
    async for order in consumer:
        await send(order)


async def polls_with_commit(consumer, send):
    while True:
        for order in await consumer.poll():
            await send(order)
        await consumer.commit()


async def polls_with_commit_soon(consumer, send):
    while True:
        for order in await consumer.poll():
            await send(order)
        consumer.commit_soon()


async def tasks(consumer, send):
    while True:
        await asyncio.gather(*map(send, await consumer.poll()))


@pytest.mark.parametrize("has_futures", [True, False])
@pytest.mark.parametrize("way", [loop, polls_with_commit, polls_with_commit_soon, tasks])
async def test_a_failed_invoice_stops_the_commit_and_the_orders_come_again(billing, invoices, way, has_futures):
    async def send(order):
        await producer.send("later", order.value) if has_futures else producer.send_nowait("later", order.value)

    invoices.hold_answers = False
    settings = {"auto_commit": way in (loop, tasks), "auto_commit_interval_ms": 1}
    async with billing(**settings) as consumer:
        async with Producer(invoices.bootstrap()) as producer:
            with pytest.raises(UnknownTopicError, match="sent to 'later' has failed"):
                await soon(way(consumer, send))
        assert await billing.committed() == 0
        assert [one.offset for one in await take(consumer, ORDERS)] == list(range(ORDERS))
        await consumer.commit()
    assert await billing.committed() == ORDERS


def blocking_loop(consumer, send):
    for order in consumer:
        send(order)


def blocking_pool(consumer, send):
    with ThreadPoolExecutor(2) as pool:
        while True:
            list(pool.map(send, consumer.poll()))
            consumer.commit()


@pytest.mark.parametrize("way", [blocking_loop, blocking_pool])
async def test_so_it_is_without_asyncio_and_with_a_pool(billing, way):
    def program():
        settings = {"auto_commit": way is blocking_loop, "auto_commit_interval_ms": 20}
        with billing.blocking(**settings) as consumer, suppress(UnknownTopicError):  # noqa: SIM117
            with blocking.Producer(billing.bootstrap) as producer:
                with pytest.raises(UnknownTopicError, match="has failed"):
                    way(consumer, lambda order: producer.send("missing", order.value) and None)
                assert next(iter(consumer)).offset == 0

    await asyncio.to_thread(program)
    assert await billing.committed() == 0


async def test_a_close_raises_the_failure_that_stops_its_commit(billing, invoices):
    async with Producer(invoices.bootstrap()) as producer:
        with pytest.raises(UnknownTopicError, match="has failed"):
            async with billing(auto_commit_interval_ms=NEVER_MS) as consumer:
                await bill_the_first(consumer, producer, "missing")
    assert await billing.committed() == 0


@pytest.mark.parametrize("is_checked", [True, False])
async def test_a_kept_future_holds_the_commits_until_it_is_checked_or_dropped_however_late(
    billing, invoices, monkeypatch, caplog, is_checked
):
    monkeypatch.setattr(losses, "WARN_AFTER_S", 0)
    async with billing(auto_commit_interval_ms=1) as consumer, Producer(invoices.bootstrap()) as producer:
        kept = await producer.send("missing", (await anext(consumer)).value)
        await anext(consumer)
        await until(lambda: "gave up 1 record" in caplog.text)
        await until(partial(consumer.poll, 0, 0), lambda _: "not committed" in caplog.text)
        assert await billing.committed() == 0
        if is_checked:
            assert isinstance(kept.exception(), UnknownTopicError)
            await polls_until_committed(billing, consumer, 2)
        else:
            del kept
            with pytest.raises(UnknownTopicError):
                await soon(loop(consumer, lambda _: asyncio.sleep(0)))


@pytest.mark.parametrize("is_kept", [True, False])
async def test_a_blocking_loop_with_a_backlog_goes_on_or_raises(billing, caplog, is_kept):
    def program():
        producer = blocking.Producer(billing.bootstrap)
        with suppress(UnknownTopicError), producer, billing.blocking(auto_commit_interval_ms=1) as consumer:
            records = iter(consumer)
            kept = [producer.send("missing", next(records).value)][:is_kept]
            next(records)
            group = consumer._runtime.group
            wait_until(lambda: group.outputs.failed)
            wait_until(
                lambda: consumer.commit_soon() or ("not committed" in caplog.text and (is_kept or group.is_stopped))
            )
            wait_until(lambda: is_kept or not group.goes_on())
            if is_kept:
                assert [next(records).offset for _ in range(3)] == [2, 3, 4]
                assert kept[0].exception()
            else:
                with pytest.raises(UnknownTopicError, match="has failed"):
                    next(records)
                assert next(iter(consumer)).offset == 0

    await soon(asyncio.to_thread(program))


@pytest.mark.parametrize("seen_by", ["flush", "future", "callback", "await"])
async def test_a_failure_that_the_program_has_seen_holds_no_commit(billing, invoices, seen_by):
    async with billing(auto_commit_interval_ms=1) as consumer, Producer(invoices.bootstrap()) as producer:
        await anext(consumer)
        future = await producer.send("missing", b"")
        if seen_by == "callback":
            future.add_done_callback(lambda sent: sent.exception())
        with pytest.raises(UnknownTopicError):  # noqa: PT012 - the ways to see it
            if seen_by == "flush":
                del future
                await producer.flush()
            await until(future.done if seen_by == "future" else lambda: True)
            await future
        await polls_until_committed(billing, consumer, 1)


@pytest.mark.parametrize(("flushes_each", "committed"), [(True, 2), (False, 0)])
async def test_an_error_of_flush_that_ends_the_program_keeps_its_order_uncommitted(
    billing, invoices, flushes_each, committed
):
    async def program():
        async with billing(auto_commit_interval_ms=NEVER_MS) as consumer, Producer(invoices.bootstrap()) as producer:
            async for order in consumer:
                await producer.send("missing" if order.offset == 2 else "invoices", order.value)
                if flushes_each or order.offset == ORDERS - 1:
                    await producer.flush()

    invoices.hold_answers = False
    with pytest.raises(UnknownTopicError):
        await program()
    assert await billing.committed() == committed


@pytest.mark.parametrize("exits", [True, False])
async def test_a_job_that_has_caught_the_error_of_flush_commits_unless_it_exits_for_it(billing, invoices, exits):
    with suppress(SystemExit):
        async with billing(auto_commit_interval_ms=NEVER_MS) as consumer, Producer(invoices.bootstrap()) as producer:
            await bill_the_first(consumer, producer, "missing")
            with pytest.raises(UnknownTopicError):
                await producer.flush()
            if exits:
                raise SystemExit(1)
    assert await billing.committed() == (not exits)


@pytest.mark.parametrize("raised_by", ["a poll", "the close"])
async def test_a_future_that_is_kept_for_ever_is_raised_in_the_end(billing, invoices, monkeypatch, raised_by):
    async def program():
        async with billing(auto_commit_interval_ms=1 if raised_by == "a poll" else NEVER_MS) as consumer:
            kept.append(await producer.send("missing", (await anext(consumer)).value))
            await (loop(consumer, lambda _: asyncio.sleep(0)) if raised_by == "a poll" else anext(consumer))

    kept = []
    monkeypatch.setattr(commits, "KEPT_MS", 10)
    async with Producer(invoices.bootstrap()) as producer:
        with pytest.raises(UnknownTopicError, match="has failed"):
            await soon(program())
    assert await billing.committed() == 0


@pytest.mark.parametrize("flushes_in_time", [True, False])
async def test_a_program_that_catches_the_error_of_flush_goes_on_although_a_commit_has_met_it(
    billing, invoices, caplog, flushes_in_time
):
    async with billing(auto_commit_interval_ms=1) as consumer, Producer(invoices.bootstrap()) as producer:
        await take(consumer, 2)
        await producer.send("missing", b"")
        await until(lambda: flushes_in_time or "not committed" in caplog.text or consumer.commit_soon())
        with pytest.raises(UnknownTopicError):
            await producer.flush()
        await polls_until_committed(billing, consumer, 2)


@pytest.mark.parametrize("hidden_by", ["asyncio.wait", "the flush of another"])
async def test_what_raises_nothing_in_the_loop_does_not_count_as_seen(billing, invoices, hidden_by):
    async def flush():
        with suppress(UnknownTopicError):
            await producer.flush()

    async def serve():
        async with billing(auto_commit=False) as consumer:
            await anext(consumer)
            if hidden_by == "asyncio.wait":
                await asyncio.wait([await producer.send("missing", b"")])
            else:
                await asyncio.create_task(unknown_sender(), context=Context())
                await asyncio.create_task(flush(), context=Context())
            await consumer.commit()

    async def unknown_sender():
        await producer.send("missing", b"")

    async with Producer(invoices.bootstrap()) as producer:
        with pytest.raises(UnknownTopicError, match="has failed"):
            await serve()
    assert await billing.committed() == 0


async def test_the_failure_that_a_request_gets_from_its_flush_stops_no_commit(billing, invoices):
    async def request():
        await producer.send("missing", b"")
        sent.set()
        with pytest.raises(UnknownTopicError):
            await producer.flush()

    sent = asyncio.Event()
    async with billing(auto_commit=False) as consumer, Producer(invoices.bootstrap()) as producer:
        await anext(consumer)
        requesting = asyncio.create_task(request(), context=Context())
        await sent.wait()
        await consumer.commit()
        await requesting
    assert await billing.committed() == 1


async def test_a_transaction_commits_no_order_whose_plain_output_has_failed(billing, invoices):
    async with (
        billing(auto_commit=False) as consumer,
        Producer(billing.bootstrap, transactional_id=billing.name) as transacting,
        Producer(invoices.bootstrap()) as producer,
    ):
        with pytest.raises(PenstockError, match="sent to 'missing' has failed"):
            async with transacting.transaction(consumer):
                await bill_the_first(consumer, producer, "missing")
        assert (await anext(consumer)).offset == 0
    assert await billing.committed() == 0


# ---- process()


async def test_a_failed_invoice_is_the_failure_of_its_handler(billing, invoices):
    async def bill(order):
        await producer.send("missing" if order.offset == 2 else "invoices", order.value)

    invoices.hold_answers = False
    async with billing() as consumer, Producer(invoices.bootstrap()) as producer:
        with pytest.raises(HandlerError) as raised:
            await soon(consumer.process(bill))
    assert (raised.value.failure.record.offset, type(raised.value.failure.error)) == (2, UnknownTopicError)
    assert await billing.committed() == 2


async def test_a_handler_that_catches_the_error_of_its_producers_close_has_not_failed(billing):
    def bill(order):
        with suppress(UnknownTopicError), blocking.Producer(billing.bootstrap) as producer:
            producer.send("missing", order.value)
        consumer.stop()

    async with billing() as consumer:
        assert (await consumer.process(bill)).failed == 0
    assert await billing.committed() >= 1


@pytest.mark.parametrize("has_letters", [False, True])
async def test_the_policy_decides_for_a_plain_handler_too(admin, billing, has_letters):
    def program():
        with billing.blocking() as consumer, blocking.Producer(billing.bootstrap) as producer:

            def bill(order):
                producer.send("missing" if order.offset == 2 else letters, order.value)
                if order.offset == ORDERS - 1:
                    consumer.stop()

            return consumer.process(bill, on_failure=DeadLetter(letters) if has_letters else Skip())

    await admin.create_topic(letters := new_name("letters"), partitions=1)
    counts = await asyncio.to_thread(program)
    assert (counts.processed, counts.failed, counts.skipped, counts.dead_lettered) == (
        ORDERS - 1,
        1,
        not has_letters,
        has_letters,
    )
    assert await billing.committed() == ORDERS


async def test_a_retry_repeats_the_later_orders_of_its_key_so_the_newest_invoice_is_the_last(billing, invoices):
    async def bill(order):
        calls[order.offset] += 1
        await producer.send("missing" if order.offset == 1 and calls[1] < 3 else "invoices", order.value)
        sent.append(order.offset)

    calls, sent, invoices.hold_answers = Counter(), [], False
    async with billing() as consumer, Producer(invoices.bootstrap()) as producer:
        running = asyncio.create_task(consumer.process(bill, on_failure=Retry(backoff_ms=1), commit_interval_ms=10))
        await until(billing.committed, lambda offset: offset == ORDERS)
        consumer.stop()
        await running
    assert sent[-(ORDERS - 1) :] == list(range(1, ORDERS))
    assert calls[0] == 1
    assert calls[1] == 3
    assert max(calls[offset] for offset in range(2, ORDERS)) <= 2


async def test_a_failure_in_a_handlers_pool_ends_process_and_the_next_run_has_all_orders(billing):
    async def bill(order):
        await asyncio.get_running_loop().run_in_executor(None, lambda: producer.send("missing", order.value) and None)

    async with billing() as consumer:
        with suppress(UnknownTopicError), blocking.Producer(billing.bootstrap) as producer:  # noqa: SIM117
            with pytest.raises(UnknownTopicError, match="has failed"):
                await soon(consumer.process(bill, commit_interval_ms=10))
        assert (await anext(consumer)).offset == 0
    assert await billing.committed() == 0


@pytest.mark.parametrize("way", ["coroutine", "plain", "by hand"])
async def test_a_record_whose_output_has_failed_is_not_marked(billing, invoices, tmp_path, way):
    async def bill(order):
        await producer.send(topics[order.offset], order.value)

    topics, invoices.hold_answers = ["invoices", "missing"], False
    async with billing(auto_commit=False) as consumer, Producer(invoices.bootstrap()) as producer:
        with Deduplicator(tmp_path / "billed.db") as once:
            records = await take(consumer, 2)
            with pytest.raises(UnknownTopicError):  # noqa: PT012 - it comes at the one or the other step
                for order in records:
                    if way == "coroutine":
                        await once.wrap(bill)(order)
                    elif way == "plain":
                        once.wrap(lambda order: producer.send_nowait(topics[order.offset], order.value))(order)
                    else:
                        await bill(order)
                        once.done(order)
                await consumer.commit()
            await until(lambda: [once.seen(order) for order in records] == [True, False])


# ---- whose record it is


async def test_the_failure_of_one_loop_does_not_stop_another(orders, invoices):
    async def serve(reader, topic):
        async with reader(auto_commit_interval_ms=1) as consumer:
            await loop(consumer, lambda order: producer.send(topic, order.value))

    billing, shipping, invoices.hold_answers = orders.reader("group"), orders.reader("group"), False
    async with Producer(invoices.bootstrap()) as producer:
        going_on = asyncio.create_task(serve(shipping, "invoices"))
        with pytest.raises(UnknownTopicError):
            await soon(asyncio.create_task(serve(billing, "missing")))
        await until(shipping.committed, lambda offset: offset == ORDERS)
        assert going_on.cancel()
        await asyncio.wait([going_on])
    assert await billing.committed() == 0


async def test_a_record_of_an_unknown_sender_holds_the_commits_unless_it_is_older_than_the_consumer(
    billing, invoices, waits
):
    with blocking.Producer(invoices.bootstrap()) as producer:
        send = partial(producer.send, "invoices", b"")
        send()
        async with billing(auto_commit=False) as consumer:
            await anext(consumer)
            await soon(consumer.commit())
            (thread := threading.Thread(target=send)).start()
            thread.join()
            await anext(consumer)
            committing = asyncio.create_task(consumer.commit())
            await until(waits)
            assert await billing.committed() == 1
            invoices.answer_gate.set()
            await committing
        await asyncio.to_thread(producer.flush)


@pytest.mark.parametrize("topic", ["invoices", "missing"])
@pytest.mark.parametrize("by_handler", [True, False])
async def test_log_lines_and_the_records_of_a_producer_that_says_so_hold_nothing(billing, invoices, by_handler, topic):
    class Publishing(logging.Handler):
        def emit(self, record):
            producer.send_nowait(topic, record.getMessage().encode())

    (logger := logging.Logger("shop")).addHandler(Publishing())
    await (producer := Producer(invoices.bootstrap(), holds_commits=by_handler)).open()
    async with billing(auto_commit=False) as consumer:
        for _ in await take(consumer, 2):
            logger.warning("billed") if by_handler else producer.send_nowait(topic, b"billed")
        await soon(consumer.commit())
    await producer.abandon()
    assert await billing.committed() == 2


async def test_a_close_by_another_task_commits_nothing_for_a_loop_that_has_died_of_its_flush(billing, invoices):
    async def relay():
        await bill_the_first(consumer, producer, "missing")
        await producer.flush()

    async with Producer(invoices.bootstrap()) as producer:
        consumer = await billing(auto_commit_interval_ms=NEVER_MS).__aenter__()
        await asyncio.gather(relay(), return_exceptions=True)
        with pytest.raises(UnknownTopicError, match="has failed"):
            await consumer.close()
    assert await billing.committed() == 0


async def test_a_flush_in_the_thread_of_a_task_from_before_the_first_poll_is_not_the_loops(billing, orders):
    async def health_check():
        await is_sent.wait()
        with suppress(UnknownTopicError):
            await asyncio.to_thread(producer.flush)

    is_sent = asyncio.Event()
    producer = blocking.Producer(billing.bootstrap)
    producer.open()
    producer.send_nowait(orders.topic, b"the service has started")
    checking = asyncio.create_task(health_check())
    async with billing(auto_commit=False) as consumer:
        producer.send_nowait("missing", (await anext(consumer)).value)
        is_sent.set()
        await checking
        with pytest.raises(UnknownTopicError, match="has failed"):
            await consumer.commit()
    await asyncio.to_thread(producer.close)
    assert await billing.committed() == 0


async def test_a_skipped_record_does_not_keep_a_loop_from_going_past_a_failed_mark(billing, orders, tmp_path):
    def program():
        with (
            Deduplicator(tmp_path / "billed.db") as once,
            blocking.Producer(billing.bootstrap) as producer,
            billing.blocking(auto_commit=False) as consumer,
        ):
            for topic, order in zip((None, orders.topic, "missing"), consumer, strict=False):
                if not once.seen(order) and topic is not None:
                    producer.send_nowait(topic, order.value)
                    with suppress(UnknownTopicError):
                        once.done(order)
            consumer.commit()

    await asyncio.to_thread(program)
    assert await billing.committed() == 3


async def test_a_close_commits_for_a_loop_whose_task_has_returned_after_its_flush_has_raised(billing, invoices):
    async def relay():
        await bill_the_first(consumer, producer, "missing")
        with pytest.raises(UnknownTopicError):
            await producer.flush()

    async with Producer(invoices.bootstrap()) as producer, billing(auto_commit_interval_ms=NEVER_MS) as consumer:
        await asyncio.create_task(relay())
    assert await billing.committed() == 1


async def test_a_failure_that_a_later_records_mark_has_raised_keeps_an_earlier_one_unmarked(billing, orders, tmp_path):
    def program():
        with (
            Deduplicator(tmp_path / "billed.db") as once,
            blocking.Producer(billing.bootstrap) as producer,
            billing.blocking(auto_commit=False) as consumer,
        ):
            first, second = next(records := iter(consumer)), next(records)
            once.seen(first)
            producer.send_nowait(orders.topic, b"")
            once.seen(second)
            producer.send_nowait("missing", first.value)
            for order in second, first:
                with pytest.raises(UnknownTopicError):
                    once.done(order)
            assert not once.seen(first)

    await asyncio.to_thread(program)
