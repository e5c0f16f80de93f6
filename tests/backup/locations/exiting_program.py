"""Programs that end while the library for S3 is busy. The argument names one.

The library's threads are held inside Python, as a busy machine may hold them, until the exit waits for them. While
Python finalizes, the program reports whether it has waited, and the threads that are still held.
"""

import asyncio
import atexit
import os
import sys
import threading
import time
from contextlib import suppress

from penstock.backup.errors import DamagedObjectError
from penstock.backup.locations import s3_loop
from penstock.backup.locations.s3_store import S3ObjectStore

POLL_S = 0.001
store = S3ObjectStore("s3://b/p")
held, exit_waits = set(), threading.Event()


class WatchedQueue(s3_loop.SimpleQueue):
    def get(self):
        exit_waits.set()
        return super().get()


def holding(method):
    def call(*arguments, **keywords):
        if threading.get_ident() in {thread.ident for thread in threading.enumerate()}:
            return method(*arguments, **keywords)
        held.add(threading.get_ident())
        result = method(*arguments, **keywords)
        while result and not exit_waits.is_set():  # after `cancelled()` is false, the thread has yet to pass its result
            time.sleep(POLL_S)
        held.remove(threading.get_ident())
        return result

    return call


class Finalization:
    def __del__(self, held=held, exit_waits=exit_waits, write=os.write):
        write(1, f"waited: {exit_waits.is_set()}, held: {[*held]}".encode())


async def each_request():
    await store.write("d/a", b"x")
    assert await store.read("d/a") == await store.read_range("d/a", 0, 1) == b"x"
    assert not await store.is_archived("d/a")
    await store.delete(await store.list("d/"))
    with suppress(DamagedObjectError):
        await store.read("d/a")


async def begin_hanging():
    """Return when the store has the request."""
    task = asyncio.create_task(store.write("hangs", b"x"))
    await asyncio.to_thread(os.read, 0, 1)
    return task


def answered():
    asyncio.run(each_request())


def in_atexit():
    atexit.register(answered)
    answered()


def cancelled():
    asyncio.run(begin_hanging())


def in_daemon_thread():
    threading.Thread(target=asyncio.run, args=(store.read("hangs"),), daemon=True).start()
    os.read(0, 1)


def in_stopped_loop():
    asyncio.new_event_loop().run_until_complete(begin_hanging())


def forked():
    answered()
    if child := os.fork():
        assert os.waitpid(child, 0)[1] == 0
    else:
        del Finalization.__del__


if __name__ == "__main__":
    s3_loop.EXIT_WAIT_S, s3_loop.SimpleQueue = None, WatchedQueue
    s3_loop._RequestFuture.cancelled = holding(s3_loop._RequestFuture.cancelled)
    asyncio.BaseEventLoop.call_soon_threadsafe = holding(asyncio.BaseEventLoop.call_soon_threadsafe)
    sys.finalization = Finalization()
    globals()[sys.argv[1]]()
