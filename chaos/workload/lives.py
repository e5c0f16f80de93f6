"""Controls a chaos run's member processes (each a `Life`): starts them, reads their output, freezes and kills them.

A "nursery" process forks them (see penstock.chaos.member). All of them end with the runner, even if it is killed.
"""

import asyncio
import contextlib
import json
import os
import signal
import socket
import subprocess
import sys
import tempfile
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Any

from penstock.chaos.member.plan import MemberPlan, SenderPlan, Stall, WorkersPlan
from penstock.client import TopicPartition

PROGRAM = (sys.executable, "-P", "-m", "penstock.chaos.member.nursery")
"""The nursery's command, with this Python. Tests use one with a deliberate bug."""
BACKLOG = 64
MOST_LINE_BYTES = 1 << 24
"""Longest line that a member can send."""
BIRTH_PATIENCE_S = 60.0
"""How long starting a member may take. The first one waits until the nursery has imported everything."""
END_PATIENCE_S = 10.0

type Told = Callable[[dict[str, Any]], None]
"""Handles a line from a member."""


class Life:
    """One member's process, from its start to its end."""

    def __init__(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter, pid: int, told: Told) -> None:
        self.pid = pid
        self.is_frozen = False
        self._writer = writer
        self._listening = asyncio.create_task(self._listen(reader, told))

    @property
    def is_over(self) -> bool:
        """Whether the process has ended and all its lines were handled."""
        return self._listening.done()

    async def ended(self) -> None:
        """Wait until it is over. Raises errors of `told`."""
        await asyncio.shield(self._listening)

    def leave(self) -> None:
        """Tell the member to leave the group."""
        self._order(order="leave")

    def hurry(self) -> None:
        """Tell the member to handle records as fast as it can from now on."""
        self._order(order="hurry")

    def stall(self, how: Stall, seconds: float) -> None:
        """Make its handler take this long once."""
        self._order(order="stall", how=how, seconds=seconds)

    def send(self, value: int, partition: TopicPartition) -> None:
        """Make a sender send a record with this value."""
        self._order(order="send", value=value, topic=partition.topic, partition=partition.partition)

    def freeze(self) -> None:
        """Freeze the process (SIGSTOP)."""
        self.is_frozen = self._signal(signal.SIGSTOP)

    def thaw(self) -> None:
        """Resume the process."""
        self._signal(signal.SIGCONT)
        self.is_frozen = False

    def kill(self) -> None:
        """Kill the process."""
        self._signal(signal.SIGKILL)

    def _order(self, **order: Any) -> None:
        if not self.is_over and not self._writer.is_closing():
            self._writer.write(json.dumps(order).encode() + b"\n")

    def _signal(self, number: signal.Signals) -> bool:
        """Send a signal, but only before `is_over`: until then the process id cannot belong to another process."""
        if self.is_over:
            return False
        with contextlib.suppress(ProcessLookupError):
            os.kill(self.pid, number)
            return True
        return False

    async def _listen(self, reader: asyncio.StreamReader, handle_line: Told) -> None:
        try:
            while line := await reader.readline():
                if line.endswith(b"\n"):  # else it was killed while writing
                    handle_line(json.loads(line))
        except ConnectionError:
            pass
        finally:
            self._writer.close()


class Nursery:
    """Starts members by forking. Use it from one event loop, as an async context manager or with `open` and `close`."""

    def __init__(self, program: Sequence[str] = ()) -> None:
        self._program = tuple(program) or PROGRAM
        self._lives: set[Life] = set()
        self._process: subprocess.Popen[bytes] | None = None

    async def __aenter__(self) -> Nursery:
        await self.open()
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()

    async def open(self) -> None:
        """Start the nursery's process."""
        self._folder = tempfile.TemporaryDirectory(prefix="penstock-")
        self._address = str(Path(self._folder.name) / "nursery")
        listener = socket.socket(socket.AF_UNIX)
        with listener:
            listener.bind(self._address)
            listener.listen(BACKLOG)
            self._process = subprocess.Popen(  # noqa: S603, ASYNC220  our own program, no shell; it returns at once
                [*self._program, str(listener.fileno())], stdin=subprocess.PIPE, pass_fds=[listener.fileno()]
            )

    async def close(self) -> None:
        """End the nursery and all members."""
        if self._process is None:
            return
        for life in self._lives:
            life.kill()
        if self._process.stdin is not None:
            self._process.stdin.close()
        await asyncio.to_thread(_end, self._process)
        await asyncio.gather(*(life.ended() for life in self._lives), return_exceptions=True)
        self._folder.cleanup()

    async def birth(self, plan: MemberPlan | SenderPlan | WorkersPlan, told: Told) -> Life:
        """Start a member, whose lines go to `told`. Raises OSError, TimeoutError if the nursery has ended."""
        async with asyncio.timeout(BIRTH_PATIENCE_S):
            reader, writer = await asyncio.open_unix_connection(self._address, limit=MOST_LINE_BYTES)
            writer.write(plan.to_line())
            first_line = await reader.readline()
        if not first_line:
            raise ConnectionResetError("the nursery has ended")
        life = Life(reader, writer, int(json.loads(first_line)["pid"]), told)
        self._lives = {one for one in self._lives if not one.is_over} | {life}
        return life


def _end(process: subprocess.Popen[bytes]) -> None:
    try:
        process.wait(END_PATIENCE_S)
    except subprocess.TimeoutExpired:
        process.kill()
        process.wait()
