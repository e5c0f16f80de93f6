"""The node's clocks. Cores never read them; shells pass in `now_ms`."""

import asyncio
import time


def monotonic_ms() -> int:
    """Return milliseconds that never go back. For sessions, timeouts and lag."""
    return time.monotonic_ns() // 1_000_000


def wall_ms() -> int:
    """Return milliseconds since the Unix epoch. For record timestamps only."""
    return time.time_ns() // 1_000_000


def busy_ms() -> int:
    """Return the processor time that this thread has used."""
    return time.thread_time_ns() // 1_000_000


def loop_s() -> float:
    """Return seconds on the running event loop's monotonic clock. For deadlines of waits on that loop."""
    return asyncio.get_running_loop().time()


async def occasion(event: asyncio.Event, timeout_s: float | None) -> None:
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
