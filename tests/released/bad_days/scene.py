"""What a story acts on: one program's processes, its database, and its names on the shared cluster."""

import asyncio
import contextlib
import os
import signal
import subprocess
import sys
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Any, NamedTuple

from penstock.client import Admin, Producer
from tests.released.bad_days.database import Database
from tests.released.bad_days.transactions import OtherProducer
from tests.waiting import until

PROGRAMS = Path(__file__).with_name("programs")


@dataclass(frozen=True)
class Stage:
    """What all scenes share."""

    bootstrap: str
    admin: Admin
    producer: Producer
    folder: Path
    environment: Mapping[str, str]
    redis: str | None
    """The path of a socket, if Celery's broker is Redis."""
    is_timed: bool
    """Good runs are measured, so their calls take a fixed time instead of waiting for each other."""
    has_transactions: bool
    """Another producer's transactions lie among the orders, in the stories that say so."""


Step = Callable[["Scene"], Awaitable[None]]


class Story(NamedTuple):
    """A program, and what happens to it. stories.py has the steps."""

    program: str
    work: Step
    bad_day: Step
    good_run: Step
    afterwards: Callable[[Scene], Awaitable[str]]
    orders: int = 60

    @property
    def name(self) -> str:
        return f"{self.program.partition('.')[0]}-{self.bad_day.__name__}"


class Scene:
    """One story's surroundings. The topic, the group and the folder are called `name`."""

    def __init__(self, stage: Stage, story: Story) -> None:
        self.stage, self.admin, self.story = stage, stage.admin, story
        self.name = self.queue = story.name
        self.orders = set(range(story.orders))
        self.ends_of_orders: dict[int, int] = {}
        """The offset after the last of the `orders` that a story has sent, in each partition."""
        self.other = OtherProducer(self)
        self.folder = stage.folder / self.name
        self.database = Database()
        self.environment = {**stage.environment, "TOPIC": self.name}
        self.cleanup = contextlib.AsyncExitStack()
        self.running: list[subprocess.Popen] = []

    @contextlib.asynccontextmanager
    async def opened(self) -> AsyncIterator[None]:
        self.folder.mkdir()
        async with self.cleanup, await asyncio.start_server(self.database.serve, "127.0.0.1", 0) as server:
            self.environment["DATABASE_PORT"] = str(server.sockets[0].getsockname()[1])
            try:
                yield
            finally:
                await self.kill()

    def start(self, *arguments: str) -> subprocess.Popen:
        """Start the program, or Python with other arguments, in a process group of its own."""
        arguments = arguments or (str(PROGRAMS / self.story.program),)
        command = ["sh" if arguments[0].endswith(".sh") else sys.executable, *arguments]
        with (self.folder / "log").open("ab") as log:
            log.write(f"--- {command[-1]}\n".encode())
            log.flush()
            streams = {"stdin": subprocess.DEVNULL, "stdout": log, "stderr": log}
            process = subprocess.Popen(
                command, cwd=self.folder, env=self.environment, start_new_session=True, **streams
            )
        self.running.append(process)
        return process

    async def until(self, what: str, look: Callable[[], Any], holds: Callable[[Any], object] = bool) -> Any:
        """Wait for a condition, during which no process may end."""

        def holds_while_running(found: Any) -> object:
            codes = [each.returncode for each in self.running if each.poll() is not None]
            assert holds(found) or not codes, f"the program has exited with {codes[0]} before this: {what}"
            return holds(found)

        return await until(look, holds_while_running, what=what, every_s=0.1)

    async def ends(self, process: subprocess.Popen, code: int = 0) -> None:
        await until(process.poll, lambda found: found is not None, what="the program ends", every_s=0.05)
        assert process.returncode == code, f"the program has exited with {process.returncode}, not with {code}"
        await self._remove(process)

    async def stop(self, process: subprocess.Popen) -> None:
        assert process.poll() is None, f"the program has exited with {process.returncode}, although nobody stopped it"
        process.terminate()
        await self.ends(process)

    async def kill(self) -> None:
        """Kill all processes with their children, as the end of a container does. The database then works again."""
        for process in list(self.running):
            await self._remove(process)
        await self.database.recover()

    def missing(self) -> list[int]:
        return sorted(self.orders - set(self.database.saved))

    def flaw(self) -> Awaitable[str]:
        return self.story.afterwards(self)

    async def _remove(self, process: subprocess.Popen) -> None:
        with contextlib.suppress(ProcessLookupError, PermissionError):  # macOS refuses a group of zombies
            os.killpg(process.pid, signal.SIGKILL)
        await until(process.poll, lambda found: found is not None, what="a killed process ends", every_s=0.02)
        self.running.remove(process)
