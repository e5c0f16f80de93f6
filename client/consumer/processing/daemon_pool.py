"""A pool of daemon threads for the handlers of `Consumer.process`, so that a stuck handler cannot block the exit.

ThreadPoolExecutor is not suitable, because Python joins its threads when the program exits.
"""

import queue
import threading
from collections.abc import Callable
from concurrent.futures import Executor, Future
from functools import partial
from typing import Any


class DaemonThreadPool(Executor):
    """A pool that starts a daemon thread whenever none is free, up to `size`.

    Only one thread may submit calls, and it must limit their number itself.
    """

    def __init__(self, size: int, name: str) -> None:
        self._size = size
        self._name = name
        self._threads = 0
        self._free = threading.Semaphore(0)
        self._calls: queue.Queue[tuple[Future[Any], Callable[[], object]] | None] = queue.Queue()

    def submit(self, call: Callable[..., Any], /, *arguments: Any, **keywords: Any) -> Future[Any]:
        """See Executor."""
        if not self._free.acquire(blocking=False) and self._threads < self._size:
            threading.Thread(target=self._work, name=f"{self._name}_{self._threads}", daemon=True).start()
            self._threads += 1
        future: Future[Any] = Future()
        self._calls.put((future, partial(call, *arguments, **keywords)))
        return future

    def shutdown(self, wait: bool = True, *, cancel_futures: bool = False) -> None:  # noqa: ARG002 - as in Executor
        """Let each thread end after its call. It never waits for them."""
        for _ in range(self._threads):
            self._calls.put(None)

    def _work(self) -> None:
        for future, call in iter(self._calls.get, None):
            if future.set_running_or_notify_cancel():
                try:
                    future.set_result(call())
                except BaseException as error:  # noqa: BLE001 - the caller raises it
                    future.set_exception(error)
            del future, call  # an idle thread must not keep a record alive
            self._free.release()
