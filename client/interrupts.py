"""Postpones the program's signal handlers while the client's libraries load.

A handler that raises, as a timer's or that of Ctrl-C, would cut an import short. grpcio aborts the process at the next
attempt, and other packages lack their submodules. A signal mask is not enough: another thread would take the signal,
and Python would still run its handler in the main thread.

The handlers are as before afterwards. Each signal that came has then been handled once, unless another handler raises
in the microseconds in which the block ends.
"""

import os
import signal
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from types import FrameType

from penstock import _system

type _Handler = Callable[[int, FrameType | None], object]


class _Postponement:
    """A signal handler in place of the program's. After its end, or in a forked child, it calls them at once."""

    def __init__(self) -> None:
        self.pid: int | None = os.getpid()
        """The process in which it postpones, or None after its end."""
        self._handlers: dict[int, _Handler] = {}
        self._pending: dict[int, FrameType | None] = {}

    def __call__(self, number: int, frame: FrameType | None) -> None:
        if self.pid == os.getpid():
            self._pending[number] = frame
        else:
            self._handlers[number](number, frame)

    def begin(self) -> None:
        for number in signal.valid_signals():
            if callable(handler := signal.getsignal(number)):
                self._handlers[number] = handler
                try:
                    _system.set_python_handler(number, self)
                except ValueError:  # this is not the main thread, so no handler runs in it
                    return

    def finish(self) -> None:
        with ExitStack() as due:  # it calls each, also if one raises
            for number, frame in reversed(self._pending.items()):
                due.callback(self._handlers[number], number, frame)
            for number, handler in self._handlers.items():
                if signal.getsignal(number) is self:
                    _system.set_python_handler(number, handler)


@contextmanager
def postponed() -> Iterator[None]:
    """Run the handlers of the signals that come during the block at its end. Raises what they raise."""
    postponement = _Postponement()
    try:
        postponement.begin()
        yield
    finally:
        postponement.pid = None  # before any call, at which a handler could raise
        postponement.finish()
