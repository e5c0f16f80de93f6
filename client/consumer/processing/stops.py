"""Decides which run of `Consumer.process` a call of `stop` ends.

A signal may come at any time, so a stop while no run is under way counts for the next one. But programs also call
`stop` to clean up, as in a `finally`, and then call process() again. So after the first run, a stop does not count for
a run that the same *caller* starts, or one that did not exist yet. Callers are tasks, or for the blocking consumer
threads.
"""

import asyncio
import inspect
import threading
from collections.abc import Callable, Collection
from typing import TypeAlias

Callers: TypeAlias = Callable[[], Collection[object] | None]
"""Returns all callers except the present one, or None if there is no present one."""


def other_tasks() -> Collection[object] | None:
    """See Callers. A callback of the event loop is no task, and neither is another thread."""
    try:
        task = asyncio.current_task()
    except RuntimeError:
        return None
    return None if task is None else asyncio.all_tasks() - {task}


def other_threads() -> Collection[object]:
    """See Callers."""
    return set(threading.enumerate()) - {threading.current_thread()}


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
