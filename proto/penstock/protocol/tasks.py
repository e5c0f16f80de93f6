"""Starts tasks on an event loop that may be a program's."""

import asyncio
from collections.abc import Coroutine
from typing import Any


def spawn[T](work: Coroutine[Any, Any, T]) -> asyncio.Task[T]:
    """Make a task that begins only when its caller waits.

    The program's task factory is not asked: asyncio.eager_task_factory would run it in the middle of the caller.
    """
    loop = asyncio.get_running_loop()
    return loop.create_task(work) if loop.get_task_factory() is None else asyncio.Task(work, loop=loop)
