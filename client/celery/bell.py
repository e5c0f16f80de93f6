"""How background threads wake a connection that waits for messages, in `drain_events` or in kombu's event loop."""

import os
import socket
import threading
from collections.abc import Callable
from contextlib import suppress
from typing import Any

READ_BYTES = 4096


class Bell:
    """A flag that any thread sets. Invariant: while it is set, an event loop that watches it finds it readable."""

    def __init__(self) -> None:
        self._rung = threading.Event()
        self._pid = os.getpid()
        self._sockets: tuple[socket.socket, socket.socket] | None = None
        """The end that is read and the end that is written. Only an event loop needs them."""
        self._loop: Any = None

    def ring(self) -> None:
        """Set the flag."""
        if self._pid == os.getpid():  # at a fork, a thread of the parent may have held the event's lock
            self._rung.set()
            if (sockets := self._sockets) is not None:
                with suppress(OSError):  # it is full, or closed
                    sockets[1].send(b"!")

    def clear(self) -> None:
        """Clear the flag. Look for messages afterwards, not before."""
        if self._pid != os.getpid():
            self._rung, self._pid, self._sockets, self._loop = threading.Event(), os.getpid(), None, None
        self._rung.clear()
        if self._sockets is not None:
            with suppress(BlockingIOError):
                self._sockets[0].recv(READ_BYTES)

    def wait(self, timeout_s: float | None) -> None:
        """Wait until the flag is set, or the time is over."""
        self._rung.wait(timeout_s)

    def watch(self, loop: Any, on_rung: Callable[[], None]) -> None:
        """Have kombu's event loop call a function while the flag is set."""
        if self._sockets is None:
            reader, writer = socket.socketpair()
            reader.settimeout(0)
            writer.settimeout(0)
            self._sockets = reader, writer
        self._loop = loop
        loop.add_reader(self._sockets[0], on_rung)
        self.ring()

    def unwatch(self) -> None:
        """Leave the event loop. A forked process does not, since it shares the loop's poller with its parent."""
        sockets, self._sockets = self._sockets, None
        if sockets is not None and self._pid == os.getpid():
            self._loop.remove(sockets[0])
            for end in sockets:
                end.close()
