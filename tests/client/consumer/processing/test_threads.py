"""The thread of a plain handler takes its next record itself, but never one that the event loop would not give it."""

import asyncio
import os
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import asynccontextmanager
from contextvars import ContextVar

import pytest
from opentelemetry import trace
from opentelemetry.trace import StatusCode

from penstock.client import Deduplicator, HandlerError, InvalidRequestError, Record, Retry, Skip
from penstock.client.consumer.processing.calls import HandlerInvoker
from penstock.client.consumer.processing.core import RecordScheduler
from penstock.client.consumer.processing.handler_run import STINT_MS, HandlerRun
from penstock.client.consumer.processing.options import ProcessConfig
from penstock.client.consumer.processing.permit import PERMIT_MS, ThreadPermit
from penstock.client.consumer.processing.processor import RecordProcessor
from penstock.client.consumer.processing.run import ProcessingLoop
from penstock.client.tracing import RecordTracer
from tests.client.consumer.processing.test_rebalances import P0, ListSource, Run
from tests.client.consumer.processing.threads import PATIENCE_S, Plain, StillClock, unlocked_calls
from tests.client.test_tracing import Spans
from tests.mutation import SourceMutant
from tests.waiting import until

SEEN = ContextVar("seen", default=())


@asynccontextmanager
async def running(handler, keys, run=None, **settings):
    """Give a run with a record for each character of `keys`. A space is no key."""
    run = run or Run(ListSource(), StillClock())
    run.source.put(
        *(Record("orders", 0, at, 0, key.strip().encode() or None, b"", (), 3) for at, key in enumerate(keys))
    )
    async with handler.running(run.processor, run.processor.run(handler, ProcessConfig(**settings))) as run.task:
        await handler.reach(0)
        yield run


def fail(_):
    raise ConnectionError


async def returned():
    pass


@pytest.mark.parametrize("keys", ["aaaaa", "     ", "abcde"])
async def test_a_thread_goes_on_without_the_event_loop(keys):
    handler = Plain(0, acts={2: lambda _: "a result"})
    async with running(handler, keys, concurrency=1) as run:
        handler.let_go(0)
        assert handler.begun == [0, 1, 2, 3, 4]
    assert (run.task.result().processed, run.source.commits) == (5, [{P0: 5}])


async def test_a_thread_leaves_a_key_that_another_is_at():
    handler = Plain(0, 1)
    async with running(handler, "abbaa", concurrency=2):
        await handler.reach(1)
        handler.let_go(0)
        assert sorted(handler.begun) == [0, 1, 3, 4]


async def test_a_slow_record_that_a_thread_has_taken_holds_back_only_its_key_and_the_commit():
    handler = Plain(0, 2)
    async with running(handler, "aaaa", concurrency=2, commit_interval_ms=1) as run:
        handler.let_go(0, up_to=2)
        run.source.put(Record("orders", 0, 4, 0, b"b", b"", (), 3))
        await until(lambda: run.processor.statistics.processed == 3 and run.source.commits)
        assert (handler.begun, run.source.commits) == ([0, 1, 2, 4], [{P0: 2}])


async def test_the_loop_learns_what_a_thread_has_done_before_a_slow_record(monkeypatch):
    monkeypatch.setattr("penstock.client.consumer.processing.run.TICK_S", 10 * PATIENCE_S)
    handler = Plain(0, 2)
    async with running(handler, "aaab", concurrency=2, max_in_flight=3) as run:
        handler.let_go(0, up_to=2)
        await handler.reach(3)  # it is polled only when there is a free slot
        run.task.cancel()


async def test_all_slots_get_a_record():
    handler = Plain(*range(26))
    async with running(handler, "abcdefghijklmnopqrstuvwxyz", concurrency=25):
        await handler.reach(*range(25))
        assert len(handler.begun) == 25


@pytest.mark.parametrize(
    ("act", "error"), [(fail, HandlerError), (lambda _: map(print, ()), InvalidRequestError)], ids=["raises", "lazy"]
)
async def test_no_thread_goes_on_after_a_failure(act, error):
    handler = Plain(0, 1, acts={2: act})
    async with running(handler, "abaab", concurrency=2) as run:
        await handler.reach(1)
        handler.let_go(0)
        handler.let_go(1)
        assert sorted(handler.begun) == [0, 1, 2]
        with pytest.raises(error):
            await run.task
    assert (sorted(handler.begun), run.source.commits) == ([0, 1, 2], [{P0: 2}])


async def test_threads_go_on_again_when_the_policy_has_dealt_with_a_failure():
    handler = Plain(0, 2, acts={1: fail})
    async with running(handler, "aaaaa", concurrency=1, on_failure=Retry(2, 0, then=Skip())) as run:
        handler.let_go(0)
        await handler.reach(2)
        handler.let_go(2)
        assert (handler.begun, run.processor.statistics.skipped) == ([0, 1, 1, 2, 3, 4], 1)


async def test_no_thread_goes_on_after_a_stop_that_the_loop_has_not_seen():
    handler = Plain(0)
    async with running(handler, "aa") as run:
        stopping = threading.Thread(target=run.processor.stop)
        stopping.start()
        stopping.join()
        handler.let_go(0)
        await run.task
        assert (handler.begun, run.source.commits) == ([0], [{P0: 1}])


@pytest.mark.parametrize("context", ["call", "worker"])
async def test_what_a_handler_has_asked_of_the_loop_comes_before_the_next_record(context):
    loop = asyncio.get_running_loop()
    handler = Plain(0, acts={1: lambda _: loop.call_soon_threadsafe(run.processor.stop)})
    async with running(handler, "aaa", context=context) as run:
        handler.let_go(0)
        await run.task
        assert handler.begun == [0, 1]


async def test_no_thread_goes_on_while_the_loop_has_been_blocked_for_long():
    handler = Plain(0)
    async with running(handler, "aa") as run:
        run.clock.now_ms += PERMIT_MS
        handler.let_go(0)
        assert handler.begun == [0]
        await handler.reach(1)


async def test_no_thread_goes_on_or_waits_while_the_loop_uses_the_state():
    handler = Plain(0)
    async with running(handler, "aa") as run:
        with run.processor._run._lock:
            handler.let_go(0)
        assert handler.begun == [0]


@pytest.mark.parametrize("cancel_lost", [False, True])
async def test_a_thread_takes_no_record_of_a_lost_partition(cancel_lost):
    handler = Plain(0, 1)
    async with running(handler, "aaa", cancel_lost=cancel_lost) as run:
        handler.let_go(0, up_to=1)
        run.source.drainer.lost((P0,))
        handler.let_go(1)
    statistics = run.task.result()
    assert (handler.begun, run.source.commits, statistics.lost, statistics.in_flight) == ([0, 1], [], 1, 0)


async def test_a_revocation_waits_for_the_record_that_a_thread_has_taken():
    handler = Plain(0, 1)
    async with running(handler, "aaa") as run:
        handler.let_go(0, up_to=1)
        draining = asyncio.create_task(run.source.drainer.drain((P0,)))
        await until(lambda: run.processor._run._core.ending)
        assert not draining.done()
        handler.let_go(1)
        assert ((await draining)[P0].offset, handler.begun) == (2, [0, 1])


async def test_a_thread_takes_no_record_that_a_seek_has_dropped():
    handler = Plain(0)
    async with running(handler, "aaa") as run:
        run.processor.on_seek(P0, 2)
        handler.let_go(0)
        assert (handler.begun, run.processor.statistics.in_flight) == ([0, 1], 0)


async def test_a_coroutine_that_a_later_call_returns_is_awaited_before_the_next_record():
    async def work():
        handler.begun.append("work")

    handler = Plain(0, acts={1: lambda _: work()})
    async with running(handler, "aaa"):
        handler.let_go(0)
        await handler.reach(2)
    assert handler.begun == [0, 1, "work", 2]


@pytest.mark.parametrize(("context", "expected"), [("call", [(0,), (1,), (2,)]), ("worker", [(0,), (0, 1), (0, 1, 2)])])
async def test_the_calls_of_one_thread_have_their_contexts(context, expected):
    seen = []

    def note(record):
        SEEN.set((*SEEN.get(), record.offset))
        seen.append(SEEN.get()[1:])
        assert record.offset < 2

    token, skipped = SEEN.set(("caller",)), []
    handler, policy = Plain(0, acts=dict.fromkeys(range(3), note)), Skip(lambda _: skipped.append(SEEN.get()))
    async with running(handler, "aaa", concurrency=1, context=context, on_failure=policy):
        handler.let_go(0)
    SEEN.reset(token)
    assert (seen, skipped) == (expected, [("caller", *expected[2])])


@pytest.mark.parametrize("policy", [None, Skip()])
async def test_a_record_for_which_no_thread_could_be_started_ends_the_run_and_comes_again(monkeypatch, policy):
    def refuse(_):
        raise RuntimeError("can't start new thread")

    handler = Plain(0)
    async with running(handler, "a", **({"on_failure": policy} if policy else {})) as run:
        monkeypatch.setattr(threading.Thread, "start", refuse)
        run.source.put(Record("orders", 0, 1, 0, b"b", b"", (), 3))
        await until(lambda: run.processor.statistics.skipped or run.processor._run._error)
        handler.let_go(0)
        run.processor._run._threads.shutdown()  # the pool has kept the call, and now gets to it
    assert (handler.begun, run.source.commits, run.processor.statistics.failed) == ([0], [{P0: 1}], 0)
    with pytest.raises(InvalidRequestError, match=r"can't start new thread.*lower concurrency"):
        await run.task


async def test_a_record_for_which_a_deduplicator_gets_no_thread_is_not_skipped(monkeypatch, tmp_path):
    def refuse(_):
        raise RuntimeError("can't start new thread")

    async def handler(_):
        pytest.fail("nobody knows whether the record is a duplicate")

    run = Run(ListSource(), StillClock())
    run.source.put(Record("orders", 0, 0, 0, b"a", b"", (), 3))
    policy = Skip(lambda _: run.processor.stop())
    with Deduplicator(tmp_path / "seen", key=lambda _: "a") as seen, monkeypatch.context() as patch:
        patch.setattr(threading.Thread, "start", refuse)
        with pytest.raises(InvalidRequestError, match="can't start new thread"):
            await run.processor.run(seen.wrap(handler), ProcessConfig(on_failure=policy))
    assert (run.source.commits, run.processor.statistics.failed) == ([], 0)


async def test_a_thread_that_the_exit_waits_for_does_not_work_off_the_backlog():
    handler = Plain(0)
    async with running(handler, "aaa") as run:
        run.clock.now_ms += STINT_MS
        run.processor._run._permit.renew()  # the event loop goes on while Python joins the threads
        handler.let_go(0)
        assert handler.begun == [0]
        await handler.reach(2)


def begin_exit(monkeypatch):
    """Let all pools of threads refuse work, as Python does when the main thread has ended."""
    monkeypatch.setattr("concurrent.futures.thread._shutdown", True)


@pytest.mark.parametrize("has_noticed", [False, True])
async def test_the_policy_gets_no_record_that_the_exit_has_kept_from_its_handler(monkeypatch, has_noticed):
    handler = Plain(0)
    async with running(handler, "a", on_failure=Skip()) as run:
        begin_exit(monkeypatch)
        if has_noticed:  # a thread that notices the exit closes its pool, which then refuses in other words
            run.processor._run._threads.shutdown(wait=False)
        run.source.put(Record("orders", 0, 1, 0, b"b", b"", (), 3))
        await until(lambda: run.processor.statistics.skipped or run.processor._run._error)
        handler.let_go(0)
    assert (handler.begun, run.source.commits, run.processor.statistics.failed) == ([0], [{P0: 1}], 0)
    with pytest.raises(InvalidRequestError, match="main thread has ended"):
        await run.task


async def in_thread():
    await asyncio.to_thread(int)


async def in_library():
    try:
        await in_thread()
    except RuntimeError as error:
        raise ConnectionError from error


async def in_group():
    async with asyncio.TaskGroup() as group:
        group.create_task(in_library())


@pytest.mark.parametrize("work", [in_thread, in_library, in_group])
async def test_the_policy_gets_no_record_whose_handler_the_exit_has_refused_a_thread(monkeypatch, work):
    run = Run(ListSource(), StillClock())
    run.source.put(*(Record("orders", 0, at, 0, b"a", b"", (), 3) for at in range(3)))

    async def handler(record):
        if record.offset == 2:
            run.processor.stop()
        if record.offset:
            begin_exit(monkeypatch)
            await work()

    with pytest.raises(InvalidRequestError, match="main thread has ended"):
        await run.processor.run(handler, ProcessConfig(on_failure=Skip()))
    assert (run.source.commits, run.processor.statistics.failed) == ([{P0: 1}], 0)


async def test_a_pool_that_the_handler_has_closed_itself_is_its_failure():
    with ThreadPoolExecutor() as pool:
        handler = Plain(0, acts={0: lambda _: pool.submit(int)})
    async with running(handler, "aa", on_failure=Skip()) as run:
        handler.let_go(0)
        await handler.reach(1)
    assert (run.task.result().skipped, run.source.commits) == (1, [{P0: 2}])


async def test_a_fault_of_the_run_in_a_thread_ends_the_run_whatever_the_policy(monkeypatch):
    handler = Plain(0)
    async with running(handler, "aa", on_failure=Skip()) as run:
        monkeypatch.setattr(ThreadPermit, "holds", lambda *_: fail(None))
        handler.let_go(0)
        with pytest.raises(ConnectionError):
            await run.task
    assert (handler.begun, run.source.commits) == ([0], [])


def traced():
    spans, run = Spans(), Run(ListSource(), StillClock())
    run.processor._dependencies = run.processor._dependencies._replace(tracing=lambda: RecordTracer(spans.provider))
    return spans, run


async def test_each_call_of_a_thread_has_its_span(caplog):
    (spans, run), current = traced(), []
    handler = Plain(0, acts={1: lambda _: current.append(trace.get_current_span().get_span_context()), 2: fail})
    async with running(handler, "aaa", run, tracing=True):
        handler.let_go(0)
        assert handler.begun == [0, 1, 2]
    ended = [(one.attributes["messaging.penstock.offset"], one.status.status_code) for one in spans.finished()]
    assert ended == [(0, StatusCode.UNSET), (1, StatusCode.UNSET), (2, StatusCode.ERROR)]
    assert (current, caplog.text) == ([spans.finished()[1].context], "")


async def test_a_thread_that_is_left_behind_ends_its_span_and_takes_nothing_more(caplog):
    (spans, run), handler = traced(), Plain(0, 1)
    async with running(handler, "aaa", run, tracing=True, stop_timeout_ms=0):
        handler.let_go(0, up_to=1)
        thread = handler.thread_of(1)
        run.processor.stop()
        assert (await run.task).processed == 1
    await until(lambda: thread.done() and len(spans.finished()) == 2)
    assert (handler.begun, run.source.commits, run.source.moves) == ([0, 1], [{P0: 1}], {P0: 1})
    assert [line.levelname for line in caplog.records] == ["WARNING"]


@pytest.mark.skipif(not hasattr(os, "fork"), reason="it forks")
@pytest.mark.filterwarnings("ignore:.*fork:DeprecationWarning")
async def test_a_forked_child_that_returns_from_the_handler_takes_no_record():
    parent, children = os.getpid(), []
    handler = Plain(0, acts={0: lambda _: children.append(os.fork())})
    async with running(handler, "aa"):
        handler.thread_of(0).add_done_callback(lambda _: os.getpid() == parent or os._exit(len(handler.begun)))
        handler.let_go(0)
        assert (os.waitstatus_to_exitcode(os.waitpid(children[0], 0)[1]), handler.begun) == (1, [0, 1])  # noqa: ASYNC222 - it ends at once


async def test_the_loop_holds_the_lock_whenever_it_uses_the_scheduler(monkeypatch):
    run, handler = Run(ListSource(), StillClock()), Plain(0, 3, acts={1: fail, 2: lambda _: returned()})
    unlocked = unlocked_calls(monkeypatch, RecordScheduler, run.processor)
    async with running(handler, "aaaaa", run, on_failure=Retry(2, 0, then=Skip()), commit_interval_ms=1):
        handler.let_go(0)
        await handler.reach(3)
        await until(lambda: run.source.commits)
        run.processor.on_seek(P0, 4)
        handler.let_go(3)
        await run.source.drainer.drain((P0,))
        run.source.drainer.lost((P0,))
    assert unlocked == set()


def sync(test, *arguments, **named):
    return lambda: asyncio.run(test(*arguments, **named))


MUTANTS = [
    SourceMutant(
        sync(test_no_thread_goes_on_after_a_failure, fail, HandlerError),
        *(HandlerRun, "_call_plain", "self._permit.obstacles.add(attempt)", "pass"),
    ),
    SourceMutant(
        sync(test_threads_go_on_again_when_the_policy_has_dealt_with_a_failure),
        *(HandlerRun, "_make_in_thread", "self._permit.obstacles.discard(attempt)", "pass"),
    ),
    SourceMutant(
        sync(test_a_coroutine_that_a_later_call_returns_is_awaited_before_the_next_record),
        *(HandlerRun, "_call_plain", "may_be_work(result)", "result.close()"),
    ),
    SourceMutant(
        sync(test_no_thread_goes_on_after_a_stop_that_the_loop_has_not_seen),
        *(RecordProcessor, "stop", "run.expect_stop()", "pass"),
    ),
    SourceMutant(
        sync(test_what_a_handler_has_asked_of_the_loop_comes_before_the_next_record, "call"),
        *(HandlerInvoker, "call_plain", "kept_call() is not None", "False"),
    ),
    SourceMutant(
        sync(test_no_thread_goes_on_while_the_loop_has_been_blocked_for_long),
        *(ThreadPermit, "holds", " and now_ms < self._until_ms", ""),
    ),
    SourceMutant(
        sync(test_a_thread_takes_no_record_of_a_lost_partition, cancel_lost=False),
        *(ProcessingLoop, "lost", "self._core.lose(partitions)", "self._core.running"),
    ),
]


@pytest.mark.parametrize("mutant", MUTANTS, ids=str)
def test_a_broken_rule_of_threads_is_noticed(mutant):
    mutant.check()
