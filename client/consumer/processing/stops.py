"""Decides which run of `Consumer.process` a call of `stop` ends.

A signal may come at any time, so a stop while no run is under way counts for the next one. But programs also call
`stop` to clean up, as in a `finally`, and then call process() again. So a stop does not count if it comes from the
*caller* of the last run or of the next, or from one that may be the parent of both. Callers are tasks, or for the
blocking consumer threads.
"""

import asyncio
import inspect
import threading
from collections.abc import Collection

type Callers = Collection[object]
WAKING_TURNS = 10
"""Within so many turns of the event loop, the end of a run has woken the tasks that wait for it."""


class StopsBetweenRuns:
    """The stops since the end of a run that may have been made to clean up after it."""

    def __init__(self, caller: object) -> None:
        """Make it at the end of the run of this task or thread."""
        self._last = caller
        self._has_threads = isinstance(caller, threading.Thread)
        self._older = self._alive()
        self._stops: dict[object, Callers] = {}
        """Those who have stopped, each with the callers that were alive then."""
        self._parents_may_wake = True
        """A task that stops later was woken by something else, such as a signal."""
        if not self._has_threads:
            self._count_turns(WAKING_TURNS)

    def _count_turns(self, left: int) -> None:
        self._parents_may_wake = left > 0
        if left:
            asyncio.get_running_loop().call_soon(self._count_turns, left - 1)

    def take(self) -> bool:
        """Note a stop that is being made. Return False if it is certainly no clean-up, and so counts for any run."""
        try:
            present = threading.current_thread() if self._has_threads else asyncio.current_task()
        except RuntimeError:  # this thread has no event loop
            return False
        if present not in self._older or is_in_signal_handler():
            return False
        if not (present is self._last or self._parents_may_wake):
            return False
        self._stops[present] = self._alive()
        return True

    def count_for(self, caller: object) -> bool:
        """Return whether one of the stops ends the run that this task or thread starts now."""
        return any(self._counts(stopper, alive, caller) for stopper, alive in self._stops.copy().items())

    def _counts(self, stopper: object, alive: Callers, caller: object) -> bool:
        if stopper is caller:
            return False
        if stopper is self._last:  # it counts only for a run that was started before the stop, and has not begun
            return caller in alive and caller not in self._older
        return caller in alive or stopper not in self._alive()

    def _alive(self) -> Callers:
        return set(threading.enumerate()) if self._has_threads else asyncio.all_tasks()


def is_in_signal_handler() -> bool:
    """Return whether the caller runs in a handler of `signal.signal`, which gets the frame that it interrupts."""
    frame = inspect.currentframe() if threading.current_thread() is threading.main_thread() else None
    while frame is not None and (outer := frame.f_back) is not None:
        names, rest, _, values = inspect.getargvalues(frame)
        packed = values.get(rest or "")
        if any(one is outer for one in (*map(values.get, names), *(packed if isinstance(packed, tuple) else ()))):
            return True
        frame = outer
    return False
