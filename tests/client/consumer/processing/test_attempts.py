"""What process() makes of handlers that fail during a stop, never run, or raise odd exceptions."""

import asyncio
import functools
import gc
import signal
import weakref
from collections.abc import Coroutine
from concurrent.futures import ThreadPoolExecutor, as_completed
from contextvars import Context, ContextVar

import pytest

from penstock.client import (
    Consumer,
    DeadLetter,
    Deduplicator,
    HandlerError,
    InvalidRequestError,
    Producer,
    RebalanceListener,
    Retry,
    Skip,
)
from penstock.client.consumer import callables
from penstock.client.consumer.processing.policies import PREFIX, Failure, reason_of
from tests.client.consumer.processing.test_process import P0, consumer, fill  # noqa: F401 - a fixture
from tests.refusing import REFUSING
from tests.waiting import until, wait_until

# ruff: noqa: F811 - the argument of the tests is that fixture

CONNECTION = ContextVar("connection", default=None)


@pytest.fixture
def no_time_for_gaps(monkeypatch):
    """With 0, the millisecond of the stop would count."""
    monkeypatch.setattr("penstock.client.consumer.processing.run.GAPS_MS", -1)
    monkeypatch.setattr("penstock.client.consumer.processing.run.UNNOTED_GAPS_MS", -1)


def stop_from_outside(consumer):
    Context().run(consumer.stop)


# ---- stopping


@pytest.mark.parametrize("unpacks", [False, True])
async def test_a_task_group_that_fails_during_a_stop_has_failed_and_holds_its_key(cluster, consumer, unpacks):
    fill(cluster, [b"a", b"a", b"b"])
    done = []

    async def store(record):
        if record.offset == 0:
            await until(lambda: done)
            consumer.stop()
            raise ConnectionError
        done.append(record.offset)

    async def handle(record):
        try:
            async with asyncio.TaskGroup() as tasks:
                tasks.create_task(store(record))
        except ExceptionGroup as errors:
            raise errors.exceptions[0] if unpacks else errors from None

    with pytest.raises(HandlerError, match="offset 0 failed"):
        await consumer.process(handle)
    assert (done, consumer.position(P0)) == ([2], 0)


async def test_a_handler_that_is_cut_off_during_a_stop_holds_its_key(cluster, consumer):
    fill(cluster, [b"a", b"a", b"b"])
    done = []

    async def handle(record):
        if record.offset == 0:
            await until(lambda: done)
            consumer.stop()
            asyncio.current_task().cancel()
            await asyncio.Event().wait()
        done.append(record.offset)

    await consumer.process(handle, on_failure=Skip())
    assert (done, consumer.position(P0)) == ([2], 0)


async def test_a_failed_task_group_leaves_nothing_to_the_next_record(cluster, consumer):
    fill(cluster, [b"a", b"a"])

    async def fail():
        raise ConnectionError

    async def handle(record):
        if record.offset == 1:
            consumer.stop()
            raise asyncio.CancelledError
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(fail())

    assert (await consumer.process(handle, on_failure=Skip(), concurrency=1)).skipped == 2


@pytest.mark.usefixtures("no_time_for_gaps")
@pytest.mark.parametrize("how", ["nothing", "seek", "position", "lag"])
async def test_the_next_run_leaves_finished_records_out_unless_the_program_counts_on_them(cluster, consumer, how):
    fill(cluster, [b"a", b"a", b"b", b"a"])
    done = []

    async def handle(record):
        if record.offset == 0:
            await until(lambda: done)
        if record.offset in {0, 3}:
            stop_from_outside(consumer)
        done.append(record.offset)

    await consumer.process(handle)
    assert done == [2, 0]
    if how == "seek":
        await consumer.seek(P0, 1)
    elif how == "position":
        assert consumer.position(P0) == 1
    elif how == "lag":
        assert (await consumer.lag())[P0] == 3
    await consumer.process(handle)
    assert (sorted(done[2:]), consumer.position(P0)) == ([1, 3] if how == "nothing" else [1, 2, 3], 4)


@pytest.mark.usefixtures("no_time_for_gaps")
@pytest.mark.parametrize("kind", ["plain", "coroutine", "task"])
async def test_a_handler_that_stops_at_the_last_record_has_the_earlier_ones_done(cluster, consumer, kind):
    fill(cluster, [b"a", b"a", b"a", b"last"])
    done = []

    def finish(record):
        if record.key == b"last":
            consumer.stop()
        done.append(record.offset)

    def plain(record):
        wait_until(lambda: done or record.key == b"last")
        finish(record)

    async def handle(record):
        await until(lambda: done or record.key == b"last")
        finish(record)

    async def in_task(record):
        await asyncio.gather(handle(record))

    await consumer.process({"plain": plain, "coroutine": handle, "task": in_task}[kind])
    assert (done, consumer.position(P0)) == ([3, 0, 1, 2], 4)


async def test_all_records_after_a_failed_one_come_again(cluster, consumer):
    fill(cluster, [b"first", b"a", b"b", b"a"])
    done, failures = [], [ConnectionError()]

    async def handle(record):
        if record.key == b"a" and failures:
            await until(lambda: len(done) == 2)
            raise failures.pop()
        if record.offset == 3:
            consumer.stop()
        done.append(record.offset)

    with pytest.raises(HandlerError):
        await consumer.process(handle)
    await asyncio.wait_for(consumer.process(handle), 60)
    assert sorted(done[2:]) == [1, 2, 3]


async def test_a_last_record_stops_the_next_run_too_if_earlier_ones_were_left(cluster, consumer):
    fill(cluster, [b"first", b"a", b"b", b"last", b"a"])
    done, hangs = [], [asyncio.Event()]

    async def handle(record):
        if record.key == b"a" and hangs:
            await hangs.pop().wait()
        if record.key == b"last":
            consumer.stop()
        done.append(record.offset)

    await consumer.process(handle, stop_timeout_ms=100)
    assert done == [0, 2, 3]
    await asyncio.wait_for(consumer.process(handle), 60)
    assert sorted(set(done[3:]) - {4}) == [1, 3]


async def test_a_record_that_has_stopped_a_run_never_comes_again_after_a_later_one_of_its_key(cluster, consumer):
    fill(cluster, [b"first", b"a", b"b", b"b", b"c", b"a"])
    done, hangs = [], [asyncio.Event()]

    async def handle(record):
        if record.key == b"a" and hangs:
            await hangs.pop().wait()
        if record.offset == 2:
            await until(lambda: 4 in done)
            consumer.stop()
        done.append(record.offset)

    await consumer.process(handle, stop_timeout_ms=1000)
    running = asyncio.create_task(consumer.process(handle))
    await until(lambda: 5 in done)
    consumer.stop()
    await running
    assert done == [0, 4, 2, 3, 1, 5]


async def test_a_stop_without_a_group_finishes_the_earlier_records(cluster, consumer, monkeypatch):
    """Its program may keep the position, and nothing else."""
    monkeypatch.setattr("penstock.client.consumer.processing.run.GAPS_MS", -1)
    fill(cluster, [b"a", b"a", b"b"])
    done = []

    async def handle(record):
        if record.offset == 0:
            await until(lambda: done)
            stop_from_outside(consumer)
        done.append(record.offset)

    await consumer.process(handle)
    assert (done, consumer.position(P0)) == ([2, 0, 1], 3)


@pytest.mark.usefixtures("no_time_for_gaps")
@pytest.mark.parametrize("has_stopped_itself", [False, True])
async def test_a_signal_that_interrupts_a_handler_leaves_the_backlog_alone(cluster, consumer, has_stopped_itself):
    fill(cluster, [b"a", b"a", b"a", b"last"])
    done = []

    async def handle(record):
        if record.key == b"a":
            await until(lambda: done)
            signal.raise_signal(signal.SIGUSR1)
        elif has_stopped_itself:
            consumer.stop()
        done.append(record.offset)

    former = signal.signal(signal.SIGUSR1, lambda *_: consumer.stop())
    try:
        await consumer.process(handle)
    finally:
        signal.signal(signal.SIGUSR1, former)
    assert (done, consumer.position(P0)) == ([3, 0], 1)


async def test_a_stop_does_not_wait_for_a_late_retry(cluster, consumer, monkeypatch):
    fill(cluster, [b"a"])

    async def handle(record):
        consumer.stop()
        raise ConnectionError

    policy = Retry(backoff_ms=100_000, max_backoff_ms=100_000)
    assert (await asyncio.wait_for(consumer.process(handle, on_failure=policy), 20)).failed == 1


@pytest.mark.usefixtures("no_time_for_gaps")
async def test_a_stop_does_not_wait_for_a_dead_letter_that_cannot_be_written(cluster, consumer, monkeypatch, caplog):
    monkeypatch.setattr("penstock.client.consumer.processing.run.POLICY_MS", 10)
    monkeypatch.setattr(Producer, "send", lambda *_, **__: asyncio.Event().wait())
    fill(cluster, [b"a"])

    async def handle(record):
        stop_from_outside(consumer)
        raise ConnectionError

    statistics = await asyncio.wait_for(consumer.process(handle, on_failure=DeadLetter("dead")), 20)
    assert (statistics.dead_lettered, consumer.position(P0)) == (0, 0)
    assert "the dead letter of orders-0 offset 0 takes too long" in caplog.text


# ---- functions that would never run


def generator(*_):
    yield


async def async_generator(*_):
    yield


async def coroutine(*_):
    pass


def decorated(function):
    @functools.wraps(function)
    async def wrapper(record):
        return function(record)

    return wrapper


class Yielding:
    __call__ = async_generator


class Awaiting:
    __call__ = coroutine


GENERATORS = [generator, async_generator, functools.partial(generator), Yielding(), functools.partial(Yielding())]
HIDDEN = [lambda _: generator(), lambda record: async_generator(record.value), decorated(generator)]
HIDDEN += [(lambda function: lambda record: function(record))(generator)]  # noqa: PLC3002, PLW0108 - a decorator without `wraps`


def delegating(record):
    return generator(record)


async def delegating_later(record):
    return async_generator(record)


HIDDEN += [delegating, delegating_later, lambda record: (print(byte) for byte in record.value)]
HIDDEN += [lambda record: map(print, record.value), lambda record: filter(print, record.value)]


@pytest.mark.parametrize("handler", GENERATORS + HIDDEN)
async def test_a_handler_that_would_never_run_is_refused_whatever_the_policy(cluster, consumer, handler):
    fill(cluster, [b"a"])
    with pytest.raises(InvalidRequestError, match=r"the handler has (a `yield`|returned a (generator|`map`|`filter`))"):
        await asyncio.wait_for(consumer.process(handler, on_failure=Skip()), 20)
    assert (consumer.statistics().processed, consumer.statistics().skipped, consumer.position(P0)) == (0, 0, 0)


async def test_a_coroutine_that_a_handler_returns_is_awaited_and_other_results_are_ignored(cluster, consumer):
    fill(cluster, [b"a"])

    async def work():
        consumer.stop()
        return iter(b"result")

    async def handle(record):
        return work()

    assert (await asyncio.wait_for(consumer.process(handle), 20)).processed == 1


async def test_a_coroutine_of_a_library_is_awaited_too(cluster, consumer):
    fill(cluster, [b"a"])
    sent = []

    class Request(Coroutine):
        """Like what `session.post` of aiohttp returns."""

        send = throw = None

        def __await__(self):
            sent.append("request")
            yield from ()

    async def handle(record):
        consumer.stop()
        return Request()

    await asyncio.wait_for(consumer.process(handle), 20)
    assert sent == ["request"]


@pytest.mark.parametrize("kind", ["map", "as_completed", "deduplicated", "started", "started async"])
async def test_a_handler_whose_work_has_begun_may_return_a_generator(cluster, consumer, tmp_path, caplog, kind):
    fill(cluster, [b"a", b"b", b"c"])
    sent = []
    callables._warned.clear()

    def started(record):
        next(steps := generator())
        sent.append(record.offset)
        return steps

    async def started_async(record):
        await anext(steps := async_generator())
        sent.append(record.offset)
        return steps

    with ThreadPoolExecutor(1) as pool, Deduplicator(tmp_path / "done.db") as marks:
        handlers = {"map": lambda record: pool.map(sent.append, [record.offset])}
        handlers["as_completed"] = lambda record: as_completed([pool.submit(sent.append, record.offset)])
        handlers |= {"deduplicated": marks.wrap(handlers["map"]), "started": started, "started async": started_async}
        running = asyncio.create_task(consumer.process(handlers[kind]))
        await until(lambda: running.done() or consumer.statistics().processed == 3)
        consumer.stop()
        await running
    assert sorted(sent) == [0, 1, 2]
    assert caplog.text.count("the handler has returned a generator of") == (not kind.startswith("started"))


@pytest.mark.parametrize("handler", [generator, *HIDDEN])
async def test_a_deduplicator_marks_no_record_whose_handler_has_not_run(cluster, consumer, tmp_path, handler):
    fill(cluster, [b"a"])
    with Deduplicator(tmp_path / "done.db") as marks:
        with pytest.raises(InvalidRequestError, match="the handler has"):
            await asyncio.wait_for(consumer.process(marks.wrap(handler)), 20)
        await asyncio.wait_for(consumer.process(marks.wrap(lambda _: consumer.stop())), 20)
        assert marks.duplicates == 0


@pytest.mark.parametrize("callback", [*GENERATORS, coroutine, Awaiting()])
async def test_callbacks_that_would_never_run_are_refused(callback):
    with pytest.raises(InvalidRequestError, match="on_skip"):
        Skip(callback)
    async with Consumer(REFUSING, group="billing") as member:
        with pytest.raises(InvalidRequestError, match="on_done"):
            member.commit_soon(on_done=callback)


async def test_a_listener_that_would_never_run_is_refused():
    listener = type("Listener", (RebalanceListener,), {"on_revoked": async_generator})()
    with pytest.raises(InvalidRequestError, match="on_revoked has a `yield`"):
        Consumer(REFUSING, group="billing", listener=listener)
    async with Consumer(REFUSING, group="billing") as member:
        with pytest.raises(InvalidRequestError, match="on_revoked has a `yield`"):
            await member.subscribe("orders", listener=listener)


@pytest.mark.parametrize(("callback", "kind"), [(lambda _: coroutine(), "coroutine"), (delegating, "generator")])
async def test_a_callback_that_hides_its_work_is_logged(cluster, consumer, caplog, callback, kind):
    fill(cluster, [b"a"])
    await consumer.process(lambda _: consumer.stop() or 1 / 0, on_failure=Skip(callback))
    assert f"NeverRunError: INVALID_ARGUMENT: on_skip has returned a {kind}" in caplog.text


# ---- odd exceptions


class NumberError(Exception):
    def __str__(self):
        return 503  # noqa: PLE0307 - the case


class MuteError(NumberError):
    def __repr__(self):
        raise RuntimeError


class FieldsError(Exception):
    def __getattr__(self, name):
        return {}[name]


class EmptyError(Exception):
    def __len__(self):
        return 0


@pytest.mark.parametrize("kind", ["coroutine", "plain", "parse"])
@pytest.mark.parametrize(
    ("error", "message"),
    [(NumberError, "NumberError()"), (MuteError, "<it has no readable message>"), (FieldsError, ""), (EmptyError, "")],
)
async def test_the_policy_applies_to_an_odd_exception(cluster, consumer, caplog, kind, error, message):
    caplog.set_level("CRITICAL", "penstock")  # pytest's handler raises what it cannot format
    fill(cluster, [b"a"])

    def fail(record):
        raise error

    async def fail_on_loop(record):
        fail(record)

    options = {"parse": fail if kind == "parse" else None, "on_failure": Retry(2, 0, then=DeadLetter("dead"))}
    running = asyncio.create_task(consumer.process(fail_on_loop if kind == "coroutine" else fail, **options))
    await until(lambda: running.done() or consumer.statistics().dead_lettered)
    consumer.stop()
    await running
    (letter,) = cluster.records("dead")
    headers = {header.key.removeprefix(PREFIX): header.value.decode() for header in letter.headers}
    assert (headers["message"], "raise error" in headers["stack"]) == (message, True)
    assert reason_of(Failure(None, error(), 1, "handle")).endswith(f"{error.__name__}: {message}")


class Buffer:
    """Stands for a large local variable."""


@pytest.mark.parametrize("kind", ["coroutine", "plain", "daemon", "parse"])
@pytest.mark.parametrize("policy", [Skip(), Retry(2, 0, then=DeadLetter("dead"))])
async def test_a_failed_handlers_locals_need_no_garbage_collection(cluster, consumer, caplog, kind, policy):
    caplog.set_level("CRITICAL", "penstock")  # pytest keeps the errors that are logged
    fill(cluster, [b"%d" % number for number in range(10)])
    alive = weakref.WeakSet()

    def fail(record):
        alive.add(buffer := Buffer())
        raise ConnectionError(len([buffer]))

    async def fail_on_loop(record):
        fail(record)

    options = {"parse": fail if kind == "parse" else None, "stop_timeout_ms": 1000 if kind == "daemon" else None}
    gc.disable()
    try:
        handler = fail_on_loop if kind == "coroutine" else fail
        running = asyncio.create_task(consumer.process(handler, on_failure=policy, **options))
        await until(lambda: consumer.statistics().skipped + consumer.statistics().dead_lettered == 10)
        await until(lambda: not alive)
    finally:
        gc.enable()
        consumer.stop()
    await running


# ---- contexts


@pytest.mark.parametrize(("context", "connections"), [("call", 40), ("worker", 4)])
async def test_with_a_context_for_each_worker_a_handler_keeps_its_connection(cluster, consumer, context, connections):
    fill(cluster, [b"%d" % number for number in range(40)])
    used, together = [], asyncio.Barrier(4)

    async def handle(record):
        CONNECTION.set(CONNECTION.get() or object())
        await together.wait()
        used.append(CONNECTION.get())
        if len(used) == 40:
            consumer.stop()

    await consumer.process(handle, concurrency=4, context=context)
    assert (len(set(used)), CONNECTION.get()) == (connections, None)
