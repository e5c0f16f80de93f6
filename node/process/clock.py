"""The node's clocks. The state machines never read them: the code that does their IO passes in `now_ms`."""

import asyncio
import contextlib
import time
from collections.abc import Callable, Iterator

type Correction = Callable[[int, int], int]
"""Returns the wall time from the machine's wall time and the monotonic time."""
_corrections: dict[asyncio.AbstractEventLoop | None, tuple[Correction, Correction]] = {}
"""The corrections of `wall_ms` and of `agreed_ms` for each node's loop. A simulation has many nodes in one process."""
_COUNTS_SLEEP: int | None = getattr(time, "CLOCK_BOOTTIME", getattr(time, "CLOCK_MONOTONIC", None))
"""The id of a clock that runs while the machine sleeps."""


def monotonic_ms() -> int:
    """Return milliseconds that never go back. For sessions, timeouts and lag."""
    return time.monotonic_ns() // 1_000_000


def asleep_ms() -> int:
    """Return a count that grows by the time for which the machine sleeps, while `monotonic_ms` stands still."""
    return 0 if _COUNTS_SLEEP is None else (time.clock_gettime_ns(_COUNTS_SLEEP) - time.monotonic_ns()) // 1_000_000


def machine_ms() -> int:
    """Return milliseconds since the Unix epoch, by this machine's clock. Only for comparing that clock with others."""
    return time.time_ns() // 1_000_000


def wall_ms() -> int:
    """Return milliseconds since the Unix epoch, for times that are stored or shown.

    On a node's loop this is the cluster's time while the machine's clock is known to be wrong (rule 30 of
    docs/internals/replication-rules.md). Where no majority of clocks has agreed, it errs to the later side.
    """
    corrections = _corrections.get(asyncio._get_running_loop())  # noqa: SLF001  public, and None in other threads
    return machine_ms() if corrections is None else corrections[0](machine_ms(), monotonic_ms())


def agreed_ms() -> int:
    """Return the time as `wall_ms` does, but only a majority of clocks overrules the machine's. For credentials."""
    corrections = _corrections.get(asyncio._get_running_loop())  # noqa: SLF001  as above
    return machine_ms() if corrections is None else corrections[1](machine_ms(), monotonic_ms())


@contextlib.contextmanager
def corrected_by(for_wall: Correction, for_agreed: Correction) -> Iterator[None]:
    """Correct `wall_ms` and `agreed_ms` on the running loop."""
    loop = asyncio.get_running_loop()
    _corrections[loop] = (for_wall, for_agreed)
    try:
        yield
    finally:
        _corrections.pop(loop, None)


def busy_ms() -> int:
    """Return the processor time that this thread has used."""
    return time.thread_time_ns() // 1_000_000


def loop_s() -> float:
    """Return seconds on the running event loop's monotonic clock. For deadlines of waits on that loop."""
    return asyncio.get_running_loop().time()


async def wait_with_timeout(event: asyncio.Event, timeout_s: float | None) -> None:
    """Wait for an event, and set it when the time is over. For loops that clear the event and then check everything.

    No other task may wait for the same event: the event stays set until this loop clears it. This costs less than a
    timeout, which cancels the task, and it cannot swallow a cancellation.
    """
    timer = None if timeout_s is None else asyncio.get_running_loop().call_later(timeout_s, event.set)
    try:
        await event.wait()
    finally:
        if timer is not None:
            timer.cancel()
