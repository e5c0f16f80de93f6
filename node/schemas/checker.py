"""Starts the process that parses schemas, gives it one task at a time, and restarts it if a schema has crashed it.

The process starts with the first task and ends after a while without one. Loop thread only.
"""

import asyncio
import contextlib
import logging
import subprocess
import sys
from typing import Protocol

from penstock.internal.v1 import schemas_pb2 as pb
from penstock.node.guard.access.authorizer import PERMISSIONS
from penstock.node.process.scheduling import shielded
from penstock.node.process.shared_slots import SharedSlots
from penstock.node.process.shares import has_room
from penstock.node.process.threads import wait_for_exit
from penstock.node.schemas.checker_process import LENGTH, MEMORY_BYTES, TASK_CPU_S
from penstock.protocol.errors import PenstockError
from penstock.protocol.reasons import Reason

_log = logging.getLogger("penstock.node.schemas.checker")

COMMAND = ("-P", "-m", "penstock.node.schemas.checker_process")
"""The arguments with which this Python interpreter is run."""
MAX_WAITING = 200
"""How many tasks may wait for the process. Users have shares of this, and take turns."""
TASK_S = 60.0
"""Longest time for a task, also on a busy machine. Its processor time is limited by the process itself."""
IDLE_S = 300.0
MAX_ANSWER_BYTES = 64 * 1024 * 1024


class SchemaChecker(Protocol):
    """A service that parses and compares schemas."""

    async def run(self, task: pb.SchemaTask) -> pb.SchemaAnswer:
        """Answer a task. Raises PenstockError."""
        ...

    async def close(self) -> None:
        """Stop the checker."""
        ...


class _CheckerSubprocess:
    """A running process and its pipes."""

    def __init__(self, process: "subprocess.Popen[bytes]") -> None:
        self.process = process
        self._stream = asyncio.StreamReader()

    async def open(self) -> None:
        loop = asyncio.get_running_loop()
        protocol = asyncio.StreamReaderProtocol(self._stream)
        self._reading, _ = await loop.connect_read_pipe(lambda: protocol, self.process.stdout)
        self._writing, _ = await loop.connect_write_pipe(asyncio.BaseProtocol, self.process.stdin)

    async def ask(self, task: pb.SchemaTask) -> pb.SchemaAnswer:
        data = task.SerializeToString()
        self._writing.write(LENGTH.pack(len(data)) + data)
        (length,) = LENGTH.unpack(await self._stream.readexactly(LENGTH.size))
        if length > MAX_ANSWER_BYTES:
            raise asyncio.IncompleteReadError(b"", length)
        return pb.SchemaAnswer.FromString(await self._stream.readexactly(length))

    async def close(self) -> None:
        self.process.kill()
        self._reading.close()
        if not self._writing.is_closing():
            self._writing.abort()
        await wait_for_exit(self.process)


class SchemaCheckerProcess:
    """A `SchemaChecker` with a process of its own."""

    def __init__(self) -> None:
        self._connection: _CheckerSubprocess | None = None
        self._turn = SharedSlots(1)
        self._running: dict[asyncio.Task[pb.SchemaAnswer], str] = {}  # each with its user
        self._idle: asyncio.TimerHandle | None = None

    async def run(self, task: pb.SchemaTask) -> pb.SchemaAnswer:
        """Answer a task. Raises OVERLOADED."""
        user = PERMISSIONS.get().identity.user
        own = sum(other == user for other in self._running.values())
        if not has_room(MAX_WAITING, len(self._running), own):
            text = f"{len(self._running)} schemas are already waiting to be read on this node"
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

    async def _exchange(self, task: pb.SchemaTask, user: str) -> pb.SchemaAnswer:
        async with self._turn.slot(user):
            if self._idle is not None:
                self._idle.cancel()
            try:
                async with asyncio.timeout(TASK_S):
                    return await (await self._connected()).ask(task)
            except asyncio.IncompleteReadError, TimeoutError, ConnectionError:
                _log.warning("a schema of %d characters has ended the process that reads schemas", len(task.text))
                await self._end()
                limits = f"{TASK_CPU_S:.0f} s or {MEMORY_BYTES >> 20} MiB"
                return pb.SchemaAnswer(invalid=f"reading the schema takes more than {limits}")
            except BaseException:
                await self._end()
                raise
            finally:
                self._idle = asyncio.get_running_loop().call_later(IDLE_S, self._on_idle)

    async def _connected(self) -> _CheckerSubprocess:
        if self._connection is None or self._connection.process.poll() is not None:
            await self._end()
            # For why the subprocess module and not asyncio's, see partitions.cleanup.compaction_process.
            command = [sys.executable, *COMMAND]
            process = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE)  # noqa: ASYNC220, S603  ours
            connection = _CheckerSubprocess(process)
            await connection.open()
            self._connection = connection
        return self._connection

    async def _end(self) -> None:
        connection, self._connection = self._connection, None
        if self._idle is not None:
            self._idle.cancel()
        if connection is not None:
            with contextlib.suppress(OSError):
                await connection.close()

    def _on_idle(self) -> None:
        if not self._running and self._connection is not None:
            self._connection.process.kill()  # the next task finds it ended
