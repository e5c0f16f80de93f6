"""The client's clock. State machines get `now_ms` as an argument; the code that does their IO asks a Clock.

The simulator has its own Clock. An application's tests may set the time: then records get that timestamp, but timeouts
still run in real time.
"""

import asyncio
import sys
import time
from types import BuiltinFunctionType
from typing import Protocol

from penstock import _system
from penstock._system import real_monotonic_s as real_monotonic_s


class Clock(Protocol):
    """The source of time for the parts of the client that do IO."""

    def monotonic_ms(self) -> int:
        """Milliseconds since an arbitrary point, for deadlines. The time that the machine sleeps counts.

        So after a sleep, a member of a group knows that others may have its partitions.
        """

    def wall_ms(self) -> int:
        """Milliseconds since the Unix epoch, for the timestamps of records."""

    async def sleep_ms(self, duration_ms: float) -> None:
        """Return after `duration_ms`."""


_COUNTS_SLEEP: int | None = getattr(time, "CLOCK_BOOTTIME", getattr(time, "CLOCK_MONOTONIC", None))
"""The id of a clock that runs while the machine sleeps. If it is None, time.monotonic is used, which may not."""


class SystemClock:
    """The machine's clocks."""

    def monotonic_ms(self) -> int:
        """See Clock."""
        now_ns = time.monotonic_ns() if _COUNTS_SLEEP is None else time.clock_gettime_ns(_COUNTS_SLEEP)
        return now_ns // 1_000_000

    def wall_ms(self) -> int:
        """See Clock."""
        return time.time_ns() // 1_000_000

    async def sleep_ms(self, duration_ms: float) -> None:
        """See Clock."""
        await asyncio.sleep(duration_ms / 1000)


def keep_running(loop: asyncio.AbstractEventLoop) -> None:
    """Give an event loop a clock that goes on from its present time, whatever replaces time.monotonic."""
    if getattr(loop.time, "__func__", None) is asyncio.BaseEventLoop.time:  # other loops have their own clock
        ahead_s = loop.time() - real_monotonic_s()
        loop.time = lambda: real_monotonic_s() + ahead_s  # type: ignore[method-assign]  # there is no setting


def may_be_frozen() -> bool:
    """Return whether time.monotonic is replaced, or may be soon. Then no timer of a plain event loop fires."""
    return "freezegun" in sys.modules or not isinstance(time.monotonic, BuiltinFunctionType)


def is_set() -> bool:
    """Return whether time.time may differ from the machine's clock. gRPC for Python makes its deadlines from it."""
    if not isinstance(time.time, BuiltinFunctionType):
        return True
    return not _system.real_wall_s() - 0.001 <= time.time() <= _system.real_wall_s() + 0.001
