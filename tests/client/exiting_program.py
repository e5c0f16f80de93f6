"""Programs that send RECORDS records to the topic NAME, and end without a flush: BOOTSTRAP NAME [HOST].

Their records linger for a minute, so only the end of the program can deliver them. HOST patches the process first.
"""

import sys

if sys.argv[3:] == ["gevent"]:
    __import__("gevent.monkey").monkey.patch_all()
elif sys.argv[3:] == ["eventlet"]:
    __import__("warnings").simplefilter("ignore")  # it says that it is deprecated
    __import__("eventlet").monkey_patch()

import _thread
import asyncio
import atexit
import concurrent.futures
import contextlib
import gc
import inspect
import multiprocessing
import multiprocessing.util
import os
import signal
import threading
from collections.abc import Callable
from concurrent.futures import ProcessPoolExecutor, ThreadPoolExecutor
from functools import partial
from typing import Any

LATE: list[Callable[[], object]] = []
atexit.register(lambda: [late() for late in LATE])  # before the client's own handler, so it runs after that

from penstock import client  # noqa: E402 - see above
from penstock.client import blocking, exits  # noqa: E402 - see above
from penstock.client.producer import lifecycle  # noqa: E402 - see above

BOOTSTRAP, NAME = sys.argv[1:3]
RECORDS = 100
SETTINGS: dict[str, Any] = {"linger_ms": 60_000}
lifecycle.SILENCE_S = exits.TERMINATED_S = exits.EXIT_S  # a busy machine may take longer to connect and deliver


def opened(**settings: Any) -> blocking.Producer:
    producer = blocking.Producer(BOOTSTRAP, **SETTINGS, **settings)
    producer.open()
    return producer


def send(producer: Any, numbers: range = range(RECORDS)) -> None:
    for number in numbers:
        (producer.send if number % 2 else producer.send_nowait)(NAME, b"%d" % number)


async def send_async(producer: Any, numbers: range = range(RECORDS)) -> None:
    for number in numbers:
        if number % 2:
            await producer.send(NAME, b"%d" % number)
        else:
            producer.send_nowait(NAME, b"%d" % number)


async def opened_async() -> client.Producer:
    producer = client.Producer(BOOTSTRAP, **SETTINGS)
    await producer.open()
    return producer


def terminate() -> None:
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(0))
    signal.raise_signal(signal.SIGTERM)


# -- the blocking producer


def exit_of_typer() -> None:
    def command() -> None:
        with blocking.Producer(BOOTSTRAP, **SETTINGS) as producer:
            send(producer)
            raise typer.Exit(3)

    typer, sys.argv[1:] = __import__("typer"), []
    typer.run(command)


def exit_3_in_with() -> None:
    with blocking.Producer(BOOTSTRAP, **SETTINGS) as producer:
        send(producer)
        sys.exit(3)


def sigterm_handler() -> None:
    with blocking.Producer(BOOTSTRAP, **SETTINGS) as producer:
        send(producer)
        terminate()


def second_close_before_a_hard_exit() -> None:
    producer = opened()
    send(producer)
    threading.Thread(target=producer.close).start()
    with producer._changed:
        producer._changed.wait_for(lambda: producer._refusal is not None)
    producer.close(float("inf"))
    os._exit(0)


def second_close_in_the_hub() -> None:
    """Under gevent, a signal handler runs there while all greenlets wait."""
    producer, ended = opened(), []
    send(producer)
    sys.modules["gevent"].get_hub().loop.run_callback(lambda: ended.append(producer.close()))
    producer.close()
    assert ended


def never_closed() -> None:
    send(opened())
    gc.collect()


def uncaught() -> None:
    send(opened())
    raise ValueError("uncaught")


def uncaught_in_with() -> None:
    with blocking.Producer(BOOTSTRAP, **SETTINGS) as producer:
        send(producer)
        raise ValueError("uncaught")


def uncaught_without_answers() -> None:
    lifecycle.SILENCE_S = 0.1
    uncaught_in_with()


def ctrl_c_in_with() -> None:
    with blocking.Producer(BOOTSTRAP, **SETTINGS) as producer:
        send(producer)
        signal.raise_signal(signal.SIGINT)


def ctrl_c_at(*moments: str) -> None:
    """Press Ctrl-C each time that the close has called one of these methods, and its caller waits."""
    waits, result = threading.Semaphore(0), concurrent.futures.Future.result

    def wait(future: Any) -> Any:
        while not future.done():
            if waits.acquire(timeout=0.01):
                signal.raise_signal(signal.SIGINT)
        return result(future)

    def wrap(name: str) -> None:
        method = getattr(lifecycle.ProducerLifecycle, name)

        def called(*arguments: Any, **named: Any) -> None:
            setattr(lifecycle.ProducerLifecycle, name, method)
            waits.release()
            method(*arguments, **named)

        setattr(lifecycle.ProducerLifecycle, name, called)

    concurrent.futures.Future.result = wait
    for name in moments:
        wrap(name)


def ctrl_c_in_the_close() -> None:
    with blocking.Producer(BOOTSTRAP, **SETTINGS) as producer:
        send(producer)
        ctrl_c_at("_begin")


def second_ctrl_c() -> None:
    with blocking.Producer(BOOTSTRAP, **SETTINGS) as producer:
        send(producer)
        ctrl_c_at("hurry")
        signal.raise_signal(signal.SIGINT)


def two_ctrl_c_in_the_close() -> None:
    with blocking.Producer(BOOTSTRAP, **SETTINGS) as producer:
        send(producer)
        ctrl_c_at("_begin", "hurry")


def late_thread() -> None:
    producer = opened()
    send(producer, range(1))

    def work() -> None:
        threading.main_thread().join()
        send(producer, range(1, RECORDS))

    threading.Thread(target=work).start()


def late_atexit() -> None:
    producer = opened()
    send(producer, range(50))
    LATE.append(lambda: send(producer, range(50, RECORDS)))


def thread_pool() -> None:
    producer = opened()
    send(producer, range(1))
    ThreadPoolExecutor(1).submit(send, producer, range(1, RECORDS))


def exit_in_callback() -> None:
    producer = opened()
    producer.send_nowait(NAME, b"0", on_delivery=lambda *_: sys.exit(0))
    send(producer, range(1, RECORDS))
    producer.flush()


def cluster_away() -> None:
    exits.EXIT_S = 0.1
    send(opened())


def stuck_callback() -> None:
    exits.EXIT_S = exits.CLOSING_S = 0.1
    producer, is_stuck = opened(), threading.Event()

    def stick(*_: object) -> None:
        is_stuck.set()
        threading.Event().wait()

    producer.send_nowait(NAME, b"", partition=99, on_delivery=stick)
    is_stuck.wait()
    send(producer)


def open_transaction() -> None:
    producer = blocking.Producer(BOOTSTRAP, transactional_id=NAME)
    producer.open()
    transaction = producer.transaction().__enter__()
    send(transaction)
    transaction.flush()


def exit_in_transaction() -> None:
    with blocking.Producer(BOOTSTRAP, transactional_id=NAME) as producer, producer.transaction() as transaction:
        send(transaction)
        transaction.flush()
        sys.exit(0)


def ctrl_c_in_a_wait() -> None:
    main = threading.get_ident()

    def interrupt() -> None:
        while sys._current_frames()[main].f_code.co_name != "_wait_for":
            os.sched_yield()
        signal.pthread_kill(main, signal.SIGINT)

    with blocking.Consumer(BOOTSTRAP, topics=NAME) as consumer:
        _thread.start_new_thread(interrupt, ())
        consumer.poll(timeout=60)


# -- other processes


def child(
    method: str, work: Callable[[], None] = never_closed, *, daemon: bool = False, exits_alike: bool = True
) -> None:
    process = multiprocessing.get_context(method).Process(target=work)  # type: ignore[attr-defined]  # all have it
    process.daemon = daemon
    process.start()
    process.join()
    sys.exit(process.exitcode if exits_alike else 0)


def child_spawn() -> None:
    child("spawn")


def child_forkserver() -> None:
    child("forkserver")


def child_with_late_thread() -> None:
    child("fork", late_thread)


def pool() -> None:
    with multiprocessing.get_context("fork").Pool(1) as workers:  # its end terminates them
        workers.apply(linger_in_worker)


def pool_with_thread() -> None:
    with multiprocessing.get_context("fork").Pool(1) as workers:
        workers.apply(linger_in_worker, (send_in_thread,))


def terminated_in_a_wait() -> None:
    child("fork", signalled_beside_a_wait, daemon=True, exits_alike=False)


def signalled_beside_a_wait() -> None:
    """The signal does not interrupt the main thread's wait, as when it comes just before that begins."""
    never_closed()
    main = threading.get_ident()

    def signal_this_thread() -> None:
        while sys._current_frames()[main].f_code.co_name != "wait_for_ever":
            os.sched_yield()
        signal.pthread_kill(threading.get_ident(), signal.SIGTERM)

    def wait_for_ever() -> None:
        lock.acquire()

    (lock := threading.Lock()).acquire()
    threading.Thread(target=signal_this_thread, daemon=True).start()
    wait_for_ever()


def pool_with_handler() -> None:
    """The worker inherits the handler. The signal comes when its function has returned, as it does in a Pool."""
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(0))
    child("fork", partial(signalled_at_the_end, signal.SIGTERM), daemon=True, exits_alike=False)


def ctrl_c_at_the_end_of_a_child() -> None:
    signal.signal(signal.SIGINT, signal.default_int_handler)  # a shell ignores it in the background
    child("fork", partial(signalled_at_the_end, signal.SIGINT), exits_alike=False)


def signalled_at_the_end(number: int) -> None:
    never_closed()
    threading._register_atexit(signal.raise_signal, number)  # type: ignore[attr-defined]  # as it waits for threads


def ctrl_c_while_a_child_waits_for_its_queue() -> None:
    signal.signal(signal.SIGINT, signal.default_int_handler)
    child("fork", signalled_among_finalizers, exits_alike=False)


def signalled_among_finalizers() -> None:
    never_closed()
    multiprocessing.util.Finalize(None, signal.raise_signal, (signal.SIGINT,), exitpriority=-5)  # as a Queue's


def child_that_spawns() -> None:
    child("fork", choose_spawn)


def choose_spawn() -> None:
    multiprocessing.set_start_method("spawn", force=True)
    never_closed()


def send_in_thread() -> None:
    with ThreadPoolExecutor(1) as threads:
        threads.submit(never_closed).result()


def send_the_rest() -> None:
    send(IMPORTED, range(1, RECORDS))


def used_at_import_in_forkserver() -> None:
    multiprocessing.set_forkserver_preload([])
    child("forkserver", send_the_rest)


def used_at_import_in_pool() -> None:
    with multiprocessing.get_context("spawn").Pool(1) as workers:
        workers.apply(linger_in_worker, (send_the_rest,))


def linger_in_worker(work: Callable[[], None] = never_closed) -> None:
    work()
    threading.Thread(target=threading.Event().wait, daemon=False).start()  # so it cannot end before the signal does


def process_pool() -> None:
    with ProcessPoolExecutor(1, multiprocessing.get_context("fork")) as workers:
        workers.submit(never_closed).result()


def fork_with_records() -> None:
    with blocking.Producer(BOOTSTRAP, **SETTINGS) as producer:
        send(producer)
        if os.fork() == 0:
            threading.Event().wait(0.001)  # other greenlets get a turn
            sys.exit(0)
        assert os.wait()[1] == 0


# -- the asyncio producer


async def async_exit_in_with() -> None:
    async with client.Producer(BOOTSTRAP, **SETTINGS) as producer:
        await send_async(producer)
        sys.exit(0)


def async_exit_of_click() -> None:
    async def main() -> None:
        async with client.Producer(BOOTSTRAP, **SETTINGS) as producer:
            await send_async(producer)
            click.get_current_context().exit(0)

    click = __import__("click")
    click.Command("send", callback=lambda: asyncio.run(main())).main([])


async def async_sigterm_handler() -> None:
    async with client.Producer(BOOTSTRAP, **SETTINGS) as producer:
        await send_async(producer)
        asyncio.get_running_loop().call_soon(terminate)
        await asyncio.Event().wait()


async def async_exit_during_close() -> None:
    async with client.Producer(BOOTSTRAP, **SETTINGS) as producer:
        await send_async(producer)
        asyncio.get_running_loop().call_soon(sys.exit)  # as a signal handler does


async def async_exit_in_task_groups() -> None:
    """The loop's end cancels all tasks, and each group cancels its own again, in an order that differs between runs."""

    async def work(depth: int) -> None:
        if depth:
            async with asyncio.TaskGroup() as group:
                group.create_task(work(depth - 1))
            return
        async with client.Producer(BOOTSTRAP, **SETTINGS) as producer:
            await send_async(producer)
            asyncio.get_running_loop().call_soon(sys.exit)
            try:
                await asyncio.Event().wait()
            finally:
                asyncio.get_running_loop().call_soon(asyncio.current_task().cancel)  # the worst order

    await work(2)


async def async_exit_beside_the_block() -> None:
    """`gather` raises the SystemExit once more, while asyncio.run waits for the tasks that it has cancelled."""
    is_sent = asyncio.Event()

    async def produce() -> None:
        async with client.Producer(BOOTSTRAP, **SETTINGS) as producer:
            await send_async(producer)
            is_sent.set()
            await asyncio.Event().wait()

    async def leave() -> None:
        await is_sent.wait()
        sys.exit()

    await asyncio.gather(produce(), leave())


async def async_exit_of_a_groups_task() -> None:
    async def work() -> None:
        await send_async(await opened_async())
        sys.exit()

    async with asyncio.TaskGroup() as group:
        group.create_task(work())


async def async_close_with_a_timeout_of_its_own() -> None:
    """At the loop's end the timeout holds for the program's wait, and the records are delivered all the same."""
    producer, results = await opened_async(), []
    await send_async(producer, range(RECORDS - 1))
    producer.send_nowait(NAME, b"%d" % (RECORDS - 1), on_delivery=lambda *result: results.append(result))
    asyncio.get_running_loop().call_soon(sys.exit)
    try:
        await asyncio.Event().wait()
    finally:
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(0):
                await producer.close()
        if results:
            os._exit(1)


async def exit_during_close(producer: client.Producer, timeout_s: float = 30) -> None:
    asyncio.get_running_loop().call_soon(sys.exit)
    await producer.close(timeout_s)


async def async_opened_again_after_exit() -> None:
    await send_async(producer := await opened_async(), range(RECORDS - 1))
    try:
        await exit_during_close(producer)
    finally:
        async with producer:
            await send_async(producer, range(RECORDS - 1, RECORDS))


async def async_closed_again_after_exit() -> None:
    await send_async(producer := await opened_async())
    try:
        await exit_during_close(producer)
    finally:
        await producer.close()
        os._exit(0)


async def async_all_cancelled_after_exit() -> None:
    await send_async(producer := await opened_async())
    try:
        await exit_during_close(producer)
    finally:
        for task in asyncio.all_tasks() - {asyncio.current_task()}:
            task.cancel()
        await producer.close()


async def async_cancelled_again_and_again() -> None:
    await send_async(producer := await opened_async())
    try:
        await exit_during_close(producer)
    finally:
        while tasks := asyncio.all_tasks() - {asyncio.current_task()}:
            for task in tasks:
                task.cancel()
            await asyncio.sleep(0)
            await asyncio.sleep(0)


async def async_results_awaited_after_exit() -> None:
    """The cluster does not answer, and only the timeout of the close ends the wait."""
    producer = await opened_async()
    results = [await producer.send(NAME, b"") for _ in range(RECORDS)]
    try:
        await exit_during_close(producer, 0.1)
    finally:
        await asyncio.wait(results)


async def async_second_exit() -> None:
    async with client.Producer(BOOTSTRAP, **SETTINGS) as producer:
        await send_async(producer)
        asyncio.get_running_loop().call_soon(sys.exit)
        try:
            await asyncio.Event().wait()
        finally:
            asyncio.get_running_loop().call_soon(sys.exit)


async def async_never_closed() -> None:
    await send_async(await opened_async())
    gc.collect()


async def async_uncaught() -> None:
    await send_async(await opened_async())
    raise ValueError("uncaught")


async def async_ctrl_c_in_with() -> None:
    async with client.Producer(BOOTSTRAP, **SETTINGS) as producer:
        await send_async(producer)
        signal.raise_signal(signal.SIGINT)
        await asyncio.Event().wait()


async def async_uncaught_in_with() -> None:
    async with client.Producer(BOOTSTRAP, **SETTINGS) as producer:
        await send_async(producer)
        raise ValueError("uncaught")


async def async_ctrl_c_in_the_close() -> None:
    async with client.Producer(BOOTSTRAP, **SETTINGS) as producer:
        await send_async(producer)
        asyncio.get_running_loop().call_soon(signal.raise_signal, signal.SIGINT)


async def async_ctrl_c_without_answers() -> None:
    lifecycle.SILENCE_S = 0.1
    await async_ctrl_c_in_with()


async def async_second_ctrl_c() -> None:
    async with client.Producer(BOOTSTRAP, **SETTINGS) as producer:
        await send_async(producer)
        signal.raise_signal(signal.SIGINT)
        try:
            await asyncio.Event().wait()
        finally:
            asyncio.get_running_loop().call_soon(signal.raise_signal, signal.SIGINT)


async def async_sigterm_cancels() -> None:
    asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, asyncio.current_task().cancel)
    with contextlib.suppress(asyncio.CancelledError):
        async with client.Producer(BOOTSTRAP, **SETTINGS) as producer:
            await send_async(producer)
            signal.raise_signal(signal.SIGTERM)
            await asyncio.Event().wait()


def async_loop_left() -> None:
    asyncio.new_event_loop().run_until_complete(async_never_closed())


def async_loop_left_by_an_exit() -> None:
    asyncio.new_event_loop().run_until_complete(async_exit_beside_the_block())


async def async_exit_with_a_wrapped_loop() -> None:
    """Another library has replaced the loop's `close`, and must still be called."""
    loop = asyncio.get_running_loop()
    close, called = loop.close, []
    loop.close = lambda: (called.append(True), close())
    atexit.register(lambda: called or os._exit(9))
    await async_exit_beside_the_block()


def async_loop_closed() -> None:
    loop = asyncio.new_event_loop()
    loop.set_exception_handler(lambda *_: None)  # of tasks that are destroyed
    loop.run_until_complete(async_never_closed())
    loop.close()


def async_loop_in_daemon_thread() -> None:
    loop = asyncio.new_event_loop()
    threading.Thread(target=loop.run_forever, daemon=True).start()
    asyncio.run_coroutine_threadsafe(async_never_closed(), loop).result()


if __name__ == "__mp_main__" and NAME.startswith("used_at_import"):  # before the process knows that it is a child
    IMPORTED = opened()
    send(IMPORTED, range(1))

if __name__ == "__main__":
    if inspect.iscoroutine(result := globals()[NAME]()):
        asyncio.run(result)
