"""The asyncio helpers of a mirror: a wait with a timeout, and a group of background tasks."""

import asyncio
import contextlib
from collections.abc import AsyncIterator, Coroutine
from typing import Any

from penstock.client.tasks import cancelled_afterwards, end_tasks


async def wait_for_event(event: asyncio.Event, most_ms: float) -> None:
    """Return when the event is set, or after a time."""
    with contextlib.suppress(TimeoutError):
        async with asyncio.timeout(most_ms / 1000):
            await event.wait()


class BackgroundTasks:
    """Tasks that end together. Unlike asyncio.TaskGroup, it raises the first error as it is, and only in `pause`."""

    def __init__(self) -> None:
        self._tasks: dict[asyncio.Task[None], None] = {}
        self._failure: BaseException | None = None
        self._woken = asyncio.Event()

    def spawn(self, work: Coroutine[Any, Any, None]) -> None:
        """Start a task."""
        task = asyncio.create_task(work)
        self._tasks[task] = None
        task.add_done_callback(self._ended)

    def _ended(self, task: asyncio.Task[None]) -> None:
        del self._tasks[task]
        if not task.cancelled() and (error := task.exception()) is not None:
            self._failure = self._failure or error
            self.wake()

    def wake(self) -> None:
        """End the present pause, or the next one."""
        self._woken.set()

    async def pause(self, most_ms: float) -> None:
        """Wait for a time, or until `wake`. Raises the error of a task that has failed."""
        if self._failure is None:
            await wait_for_event(self._woken, most_ms)
        self._woken.clear()
        if self._failure is not None:
            raise self._failure

    async def close(self) -> None:
        """Cancel the tasks, and wait for their end."""
        with cancelled_afterwards():
            while self._tasks:
                await end_tasks(self._tasks)
                await asyncio.sleep(0)  # let their callbacks run


@contextlib.asynccontextmanager
async def background_tasks() -> AsyncIterator[BackgroundTasks]:
    """Yield a group of background tasks, which are cancelled at the end of the block."""
    tasks = BackgroundTasks()
    try:
        yield tasks
    finally:
        await tasks.close()
