"""A program that uses the clients in greenlets: BOOTSTRAP HOST. It prints what it got, and ends without a flush."""

import importlib
import os
import signal
import sys
import warnings
from dataclasses import replace

BOOTSTRAP, HOST = sys.argv[1:3]


def patch() -> None:
    warnings.filterwarnings("ignore", module="gevent|eventlet|__main__|importlib")  # of late patches, and deprecation
    if HOST == "eventlet":
        importlib.import_module("eventlet").monkey_patch()
    else:
        importlib.import_module("gevent.monkey").patch_all(thread=HOST != "gevent-with-threads")


if HOST != "gevent-preloaded":
    patch()

import asyncio  # noqa: E402 - after the patch
import threading  # noqa: E402 - after the patch

from penstock import client  # noqa: E402 - after the patch
from penstock.client import blocking  # noqa: E402 - after the patch

producer = blocking.Producer(BOOTSTRAP, linger_ms=60_000)
producer.open()
if HOST == "gevent-preloaded":  # as gunicorn's --preload does
    patch()


def sees_a_loop() -> bool:
    """Django refuses database queries if it does."""
    return asyncio._get_running_loop() is not None


def requests_take_turns() -> None:
    offsets: list[int] = []
    requests = [
        threading.Thread(target=lambda: offsets.append(producer.send_and_wait("orders", b"0").offset))
        for _ in range(20)
    ]
    for request in requests:
        request.start()
    for request in requests:
        request.join()
    print("offsets", sorted(offsets) == list(range(20)), "loop", sees_a_loop())


def a_callback_waits() -> None:
    has_begun, may_end = threading.Event(), threading.Event()
    producer.send_nowait("orders", b"", partition=9, on_delivery=lambda *_: (has_begun.set(), may_end.wait()))
    has_begun.wait()
    print("loop during a callback", sees_a_loop())
    may_end.set()


def a_consumer_waits() -> None:
    with blocking.Consumer(BOOTSTRAP, topics="orders", start="latest") as consumer:
        sender = threading.Thread(target=producer.send_and_wait, args=("orders", b"awaited"))
        sender.start()
        print("read", next(iter(consumer)).value)
        sender.join()


async def with_asyncio() -> None:
    async with client.Admin(BOOTSTRAP) as admin:
        print("topics", len(await admin.list_topics()))


def children_send() -> None:
    """Each child also lets the greenlets run that it has inherited."""
    warnings.simplefilter("ignore", DeprecationWarning)
    for _ in range(3):
        if (pid := os.fork()) == 0:
            signal.alarm(60)
            producer.send_and_wait("children", b"child")
            producer.close()
            os._exit(0)
        print("child", os.waitpid(pid, 0)[1], producer.send_and_wait("children", b"parent").offset)


def heartbeats_go_on() -> None:
    with blocking.Consumer(BOOTSTRAP, topics="orders", group=HOST) as consumer:
        next(iter(consumer))
        watchdog = consumer._runtime.group._watchdog
        while not watchdog._beat.address:
            consumer.poll(0.05)
        watchdog.alive(replace(watchdog._beat, interval_ms=50))
        while not watchdog.acknowledged_ms:  # no other greenlet runs
            pass
        print("heartbeat")
    watchdog._thread.join(60)


def leases_go_on() -> None:
    with blocking.Consumer(BOOTSTRAP, topics="orders", queue=f"{HOST}-jobs", lease_ms=600_000) as consumer:
        lease = next(consumer.jobs()).lease
        until_ms, lease.until_ms = lease.until_ms, lease.until_ms - 300_000
        while lease.until_ms <= until_ms:  # no other greenlet runs
            pass
        print("extended")


if sys.argv[3:] == ["heartbeats"]:  # it needs real nodes
    heartbeats_go_on()
elif sys.argv[3:] == ["leases"]:  # so does this
    leases_go_on()
else:
    asyncio.run(with_asyncio())
    requests_take_turns()
    a_callback_waits()
    a_consumer_waits()
    children_send()
    producer.send("orders", b"last")
