"""Starts a subprocess that runs `task_loop`, gives it one task at a time, and replaces it if a task has ended it.

The process starts with the first task and ends after a while without one. Loop thread only.
"""

import asyncio
import contextlib
import subprocess
import sys
from collections.abc import Sequence

from penstock.node.process.scheduling import shielded
from penstock.node.process.shared_slots import SharedSlots
from penstock.node.process.shares import gets_share
from penstock.node.process.task_loop import LENGTH
from penstock.node.process.threads import wait_for_exit
from penstock.protocol.errors import PenstockError
from penstock.protocol.reasons import Reason

MAX_WAITING = 200
"""How many tasks may wait for the process. Users have shares of this, and take turns."""
TASK_S = 60.0
"""Longest time for a task, also on a busy machine. Its processor time is limited by the process itself."""
IDLE_S = 300.0
MAX_ANSWER_BYTES = 64 * 1024 * 1024


class _Pipes:
    """A running process and its pipes."""

    def __init__(self, process: subprocess.Popen[bytes]) -> None:
        self.process = process
        self._stream = asyncio.StreamReader()

    async def open(self) -> None:
        loop = asyncio.get_running_loop()
        protocol = asyncio.StreamReaderProtocol(self._stream)
        self._reading, _ = await loop.connect_read_pipe(lambda: protocol, self.process.stdout)
        self._writing, _ = await loop.connect_write_pipe(asyncio.BaseProtocol, self.process.stdin)

    async def ask(self, task: bytes) -> bytes:
        self._writing.write(LENGTH.pack(len(task)) + task)
        (length,) = LENGTH.unpack(await self._stream.readexactly(LENGTH.size))
        if length > MAX_ANSWER_BYTES:
            raise asyncio.IncompleteReadError(b"", length)
        return await self._stream.readexactly(length)

    async def close(self) -> None:
        self.process.kill()
        self._reading.close()
        if not self._writing.is_closing():
            self._writing.abort()
        await wait_for_exit(self.process)


class TaskProcess:
    """A subprocess that answers tasks."""

    def __init__(self, arguments: Sequence[str], what: str) -> None:
        """This Python interpreter is run with the `arguments`. `what` names the tasks in errors, as in "schemas"."""
        self._command, self._what = [sys.executable, *arguments], what
        self._pipes: _Pipes | None = None
        self._turn = SharedSlots(1)
        self._running: dict[asyncio.Task[bytes | None], str] = {}  # each with its user
        self._idle: asyncio.TimerHandle | None = None

    async def run(self, task: bytes, user: str) -> bytes | None:
        """Return the answer, or None if the task went beyond the limits of the process. Raises OVERLOADED."""
        own = sum(other == user for other in self._running.values())
        if not gets_share(MAX_WAITING, len(self._running), own):
            text = f"{len(self._running)} {self._what} are already waiting to be read on this node"
            raise PenstockError(Reason.OVERLOADED, f"{text}, {own} of them for user {user!r}")
        exchange = asyncio.get_running_loop().create_task(self._exchange(task, user))
        self._running[exchange] = user
        exchange.add_done_callback(self._running.pop)
        return await shielded(exchange)  # a caller that gives up must not leave half an answer in the pipe

    async def close(self) -> None:
        """End the process."""
        for exchange in list(self._running):
            exchange.cancel()
        await asyncio.gather(*self._running, return_exceptions=True)
        await self._end()

    async def _exchange(self, task: bytes, user: str) -> bytes | None:
        async with self._turn.slot(user):
            if self._idle is not None:
                self._idle.cancel()
            try:
                async with asyncio.timeout(TASK_S):
                    return await (await self._started()).ask(task)
            except asyncio.IncompleteReadError, TimeoutError, ConnectionError:
                await self._end()
                return None
            except BaseException:
                await self._end()
                raise
            finally:
                self._idle = asyncio.get_running_loop().call_later(IDLE_S, self._on_idle)

    async def _started(self) -> _Pipes:
        if self._pipes is None or self._pipes.process.poll() is not None:
            await self._end()
            # For why the subprocess module and not asyncio's, see partitions.cleanup.compaction_process.
            process = subprocess.Popen(self._command, stdin=subprocess.PIPE, stdout=subprocess.PIPE)  # noqa: ASYNC220, S603  ours
            pipes = _Pipes(process)
            await pipes.open()
            self._pipes = pipes
        return self._pipes

    async def _end(self) -> None:
        pipes, self._pipes = self._pipes, None
        if self._idle is not None:
            self._idle.cancel()
        if pipes is not None:
            with contextlib.suppress(OSError):
                await pipes.close()

    def _on_idle(self) -> None:
        if not self._running and self._pipes is not None:
            self._pipes.process.kill()  # the next task finds it ended
