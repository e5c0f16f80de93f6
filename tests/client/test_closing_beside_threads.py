"""One thread closes a blocking client while others use it. Their calls return or raise a PenstockError."""

import asyncio
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress

import pytest

from penstock.client import ClientClosedError, OutcomeUnknownError, blocking
from penstock.client.blocking import loop_thread
from penstock.client.blocking.loop_thread import EventLoopThread
from tests.waiting import wait_until

CLIENTS = {
    "producer": (blocking.Producer, lambda producer: producer.send_and_wait("orders", b"0")),
    "flush": (blocking.Producer, lambda producer: (producer.wait_for_room(), producer.flush())),
    "admin": (blocking.Admin, lambda admin: admin.list_topics()),
    "consumer": (lambda at: blocking.Consumer(at, topics="orders"), lambda consumer: consumer.poll(timeout=0)),
}


def has_background_thread():
    return any(thread.name == "penstock-client" for thread in threading.enumerate())


def pause_first(monkeypatch, owner, name):
    """Stop the first call of this function until the second event is set. The first event says that it has come."""
    has_come, goes_on, function = threading.Event(), threading.Event(), getattr(owner, name)

    def paused(*arguments):
        if not has_come.is_set():
            has_come.set()
            goes_on.wait(60)
        return function(*arguments)

    monkeypatch.setattr(owner, name, paused)
    return has_come, goes_on


@pytest.mark.parametrize("kind", ["flush", "admin", "consumer"])
def test_a_call_that_reaches_the_background_thread_too_late(served, monkeypatch, kind):
    served.cluster.create("orders")
    make, call = CLIENTS[kind]
    with ThreadPoolExecutor(1) as pool:
        with make(served.cluster.bootstrap()) as client:
            call(client)
            has_come, goes_on = pause_first(monkeypatch, EventLoopThread, "submit")
            calling = pool.submit(call, client)
            assert has_come.wait(60)
        goes_on.set()
        assert isinstance(calling.exception(60), ClientClosedError)
    assert not has_background_thread()


def test_a_call_that_has_begun_before_its_thread_has_noted_it_is_waited_for(monkeypatch):
    monkeypatch.setattr(loop_thread, "LAST_CALLS_S", 60)
    thread = EventLoopThread.acquire()
    has_come, goes_on = pause_first(monkeypatch, loop_thread, "protect")

    def is_winding_up():
        return any(task.get_coro().__name__ == "_wind_up" for task in asyncio.all_tasks())

    async def call():
        try:
            while not is_winding_up():  # noqa: ASYNC110 - nothing announces it
                await asyncio.sleep(0)
            for _ in range(100):
                await asyncio.sleep(0)
        finally:
            goes_on.set()

    with ThreadPoolExecutor(1) as pool:
        calling = pool.submit(thread.run, call())
        assert has_come.wait(60)
        thread.release()
        assert calling.exception(60) is None


def test_a_call_that_has_begun_before_it_is_noted_has_an_unknown_outcome(monkeypatch):
    monkeypatch.setattr(loop_thread, "LAST_CALLS_S", 0)
    thread, has_begun = EventLoopThread.acquire(), threading.Event()

    async def call():
        has_begun.set()
        await asyncio.Event().wait()

    monkeypatch.setattr(loop_thread, "protect", lambda _: has_begun.wait(60) and thread.release())
    with pytest.raises(OutcomeUnknownError):
        thread.run(call())


@pytest.mark.parametrize("ends", [True, False])
def test_the_background_thread_waits_for_a_call_that_is_under_way(monkeypatch, ends):
    monkeypatch.setattr(loop_thread, "LAST_CALLS_S", 60 if ends else 0)
    thread, has_begun = EventLoopThread.acquire(), threading.Event()

    async def call():
        has_begun.set()
        while thread.users or not ends:  # noqa: ASYNC110 - nothing announces it
            await asyncio.sleep(0)
        for _ in range(100):
            await asyncio.sleep(0)

    with ThreadPoolExecutor(1) as pool:
        calling = pool.submit(thread.run, call())
        assert has_begun.wait(60)
        thread.release()
        assert isinstance(calling.exception(60), type(None) if ends else OutcomeUnknownError)


@pytest.mark.parametrize("kind", ["producer", "admin"])
def test_a_close_during_the_first_call_leaves_no_thread(served, monkeypatch, kind):
    served.cluster.create("orders")
    make, call = CLIENTS[kind]
    client = make(served.cluster.bootstrap())
    client.open()
    has_come, goes_on = pause_first(monkeypatch, client, "_started_on")
    with ThreadPoolExecutor(2) as pool:
        calling = pool.submit(call, client)
        assert has_come.wait(60)
        closing = pool.submit(client.close)
        wait_until(lambda: closing.running() or closing.done())
        goes_on.set()
        closing.result(60)
        assert isinstance(calling.exception(60), ClientClosedError | OutcomeUnknownError | None)
    assert not has_background_thread()


def test_a_close_just_before_the_first_call_of_an_admin_leaves_no_connections(served, monkeypatch):
    admin = blocking.Admin(served.cluster.bootstrap())
    admin.open()
    has_come, goes_on = pause_first(monkeypatch, admin, "_stop")
    with ThreadPoolExecutor(1) as pool:
        closing = pool.submit(admin.close)
        assert has_come.wait(60)
        with suppress(ClientClosedError):
            admin.list_topics()
        goes_on.set()
        closing.result(60)
    assert admin._inner._caller.session is None
    assert not has_background_thread()


def test_a_close_of_an_admin_that_another_one_overtakes_returns(served, monkeypatch):
    with ThreadPoolExecutor(1) as pool:
        with blocking.Admin(served.cluster.bootstrap()) as admin:
            admin.list_topics()
            has_come, goes_on = pause_first(monkeypatch, EventLoopThread, "submit")
            closing = pool.submit(admin.close)
            assert has_come.wait(60)
        goes_on.set()
        closing.result(60)
    assert not has_background_thread()


def test_an_open_waits_for_the_close_of_another_thread(served):
    served.cluster.create("orders")
    served.cluster.hold_answers = True
    with ThreadPoolExecutor(2) as pool, blocking.Producer(served.cluster.bootstrap()) as producer:
        producer.send("orders", b"0")
        closing = pool.submit(producer.close)
        wait_until(lambda: producer._refusal is not None)
        opening = pool.submit(lambda: (producer.open(), producer.send_and_wait("orders", b"1")))
        wait_until(lambda: opening.running() or opening.done())
        served.loop.call_soon_threadsafe(served.cluster.answer_gate.set)
        closing.result(60)
        assert opening.result(60)[1].offset == 1
    assert not has_background_thread()
