"""The locks between the threads that read the store and those that change it. A read that hangs stops no other work."""

import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any

from penstock.storage.errors import SnapshotRevokedError

PINNED_BYTES = 32 * 1024 * 1024
"""How much the state store may grow during one read of a segment before that reader loses its transaction."""


class SegmentLock:
    """The lock of one segment in this process. Reads share it, and an append has it alone."""

    def __init__(self) -> None:
        self.changing = threading.Lock()
        """Held by an append or a removal. A removal need not wait for readers, who have the file open."""
        self._changed = threading.Condition(threading.Lock())
        self._readers = 0
        self._is_excluded = False

    @contextmanager
    def reading(self) -> Iterator[None]:
        """Enclose a read. It waits for an append that has begun."""
        with self._changed:
            while self._is_excluded:
                self._changed.wait()
            self._readers += 1
        try:
            yield
        finally:
            with self._changed:
                self._readers -= 1
                self._changed.notify_all()

    @contextmanager
    def appending(self, wait_s: float) -> Iterator[None]:
        """Enclose an append. Raises BlockingIOError, as `flock` does, if a read does not end within `wait_s`."""
        with self.changing:
            try:
                with self._changed:
                    self._is_excluded = True
                    if not self._changed.wait_for(lambda: not self._readers, wait_s):
                        raise BlockingIOError("a read of the segment does not end")
                yield
            finally:
                with self._changed:
                    self._is_excluded = False
                    self._changed.notify_all()


class StateReaders:
    """The threads that have a read transaction of the state store. Each enters this context for it.

    LMDB's map can only be replaced while there is no transaction, and no page is reused that a transaction can see.
    But a reader keeps its transaction while it reads a segment, which may hang. So the thread that commits may *revoke*
    the transaction of such a reader: it ends it, and the reader begins again when it is back.
    """

    def __init__(self) -> None:
        self._changed = threading.Condition(threading.Lock())
        self._count = 0
        self._is_excluded = False
        self._paged_bytes = 0
        self._away: dict[Any, int] = {}
        """The transactions of the threads that read a segment, each with the state store's size when that began."""

    def __enter__(self) -> None:
        with self._changed:
            self._join()

    def __exit__(self, *_: object) -> None:
        with self._changed:
            self._count -= 1
            if self._is_excluded:
                self._changed.notify_all()

    def _join(self) -> None:
        while self._is_excluded:
            self._changed.wait()
        self._count += 1

    def away[Found](self, txn: Any, read: Callable[[], Found]) -> Found:
        """Call `read`, which must not use the transaction. Raises SnapshotRevokedError, whatever `read` has found."""
        with self._changed:
            self._away[txn] = self._paged_bytes
            if self._is_excluded:
                self._changed.notify_all()
        try:
            return read()
        finally:
            with self._changed:
                is_revoked = self._away.pop(txn, None) is None
                del txn  # a traceback would otherwise hold its slot in LMDB's reader table
                if is_revoked:
                    self._join()
                    raise SnapshotRevokedError

    def note_size(self, paged_bytes: int) -> None:
        """Take the state store's size after a commit, and revoke the transactions that keep too many pages."""
        with self._changed:
            self._paged_bytes = paged_bytes
            self._revoke([txn for txn, before in self._away.items() if paged_bytes - before > PINNED_BYTES])

    @contextmanager
    def excluded(self) -> Iterator[None]:
        """Enclose a time without any transaction."""
        with self._changed:
            self._is_excluded = True
            try:
                while self._count > len(self._away):
                    self._changed.wait()
                self._revoke(list(self._away))
                yield
            finally:
                self._is_excluded = False
                self._changed.notify_all()

    def _revoke(self, transactions: list[Any]) -> None:
        for txn in transactions:
            del self._away[txn]
            self._count -= 1
            txn.abort()
