"""Completes the blocking producer's futures without stalling its background thread on locks that the application holds.

`concurrent.futures.wait` and `as_completed` lock all their futures, in Python code. A signal handler that interrupts
them and then waits keeps the locks until it returns, and one that raises (sys.exit, Ctrl-C) leaves them locked.
"""

# ruff: noqa: SLF001 - no public method of a future has a timeout for its lock

import threading
import time
from concurrent.futures import Future
from contextlib import suppress
from typing import Any

from penstock.client import contexts
from penstock.client.tasks import is_called_by

LOCKED_S = 1.0
"""How long the background thread waits for the lock of a future."""
RETRY_S = 0.2
"""How often the locks are tried after that."""


class FutureCompleter:
    """Completes one client's futures. A separate thread retries locked ones, as the client may close meanwhile."""

    def __init__(self) -> None:
        self._locked: dict[Future[Any], tuple[object, BaseException | None]] = {}
        """The outcomes of locked futures. The thread that holds a future's lock and removes its entry completes it."""
        self._is_retrying = False
        self._starting = threading.Lock()

    def complete[T](self, future: Future[T], result: T | None, error: BaseException | None) -> None:
        """Give a future its result or its error, unless it was cancelled. Called on the background thread."""
        if future._condition.acquire(timeout=0 if self._locked else LOCKED_S):
            if _set_and_unlock(future, result, error) and future._done_callbacks:  # type: ignore[attr-defined]  # as below
                contexts.fresh().run(future._invoke_callbacks)  # type: ignore[attr-defined]  # the stubs leave it out
            return
        with self._starting, suppress(RuntimeError):  # no thread starts while the interpreter ends
            self._locked[future] = result, error
            if not self._is_retrying:
                threading.Thread(target=self._retry, name="penstock-futures", daemon=True).start()
                self._is_retrying = True

    def recover(self) -> None:
        """Complete the futures that an exception has left locked by this thread. Called by the application."""
        if not self._locked or is_called_by(Future.__module__):  # an interrupted wait still needs its locks
            return
        for future in self._locked.copy():
            condition: Any = future._condition
            if condition._is_owned():
                condition._release_save()
        self._complete_free()

    def _retry(self) -> None:
        while True:
            time.sleep(RETRY_S)
            self._complete_free()
            with self._starting:
                if not self._locked:
                    self._is_retrying = False
                    return

    def _complete_free(self) -> None:
        """Complete the futures whose locks are free. Callbacks run last, because one may wait for another future."""
        done: list[Any] = []
        for future in self._locked.copy():
            if future._condition.acquire(timeout=0):
                if (outcome := self._locked.pop(future, None)) is None:
                    future._condition.release()
                elif _set_and_unlock(future, *outcome):
                    done.append(future)
        for completed in done:
            with suppress(SystemExit):  # as on the background thread
                contexts.fresh().run(completed._invoke_callbacks)


def _set_and_unlock(future: Any, result: object, error: BaseException | None) -> bool:
    """Complete a locked future without its callbacks, which must run unlocked. Return False if it was cancelled."""
    callbacks = future._done_callbacks
    try:
        if not future.set_running_or_notify_cancel():
            return False
        future._done_callbacks = []
        if error is None:
            future.set_result(result)
        else:
            future.set_exception(error)
        return True
    finally:
        future._done_callbacks = callbacks
        future._condition.release()
