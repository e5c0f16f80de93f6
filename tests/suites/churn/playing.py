"""Plays a plan with real members against running systems, all at the same time, and returns their histories.

Owns two processes: one with all of Java's members and one with all of librdkafka's. Each first prints the time of the
machine's monotonic clock. Then it reads lines `member action word...` and prints lines `time member note word...`.
A member notes each action too, when it begins it.
The words of `start` are topics and settings (`name=value`). A member is named `system.group.member`, as in the logs.
"""

import queue
import subprocess
import sys
import threading
import time
from collections.abc import Callable, Mapping, Sequence
from contextlib import ExitStack, closing
from pathlib import Path

from benchmarks.peers.kafka import config, jars
from benchmarks.peers.kafka.brokers import tethered
from penstock.chaos.programs.prepare import JVM
from tests.suites.churn import settings
from tests.suites.churn.history import Event, History
from tests.suites.churn.judge import examine
from tests.suites.churn.plan import PARTITIONS, Action, Group, Step
from tests.suites.churn.settings import Client
from tests.suites.running import UnavailableError

HERE = Path(__file__).parent
START_TIMEOUT_S = 180.0
"""For a program to start, and for the first members to get their partitions."""
AFTERMATH_S = 3 * settings.HEARTBEAT_S
"""After the last step has ended, the members go on at least so long."""
SETTLE_TIMEOUT_S = 60.0
"""And at most so much longer, while a group has not settled."""
_POLL_S = 0.5


def play(plan: Sequence[Group], systems: Mapping[str, str], folder: Path) -> dict[str, History]:
    """Return the history of each system. `systems`: their names and addresses. The clients' logs go to `folder`."""
    with ExitStack() as stack:
        programs = {client: stack.enter_context(closing(_Program(client, folder))) for client in Client}
        for program in programs.values():
            program.wait_started()
        return _Churn(plan, systems, programs).play()


class _Program:
    """The process that runs the members of one client."""

    def __init__(self, client: Client, folder: Path) -> None:
        self.notes: list[str] = []
        """Only its reading thread appends."""
        self._log = folder / f"{client}.log"
        self._clock: queue.SimpleQueue[str] = queue.SimpleQueue()
        self._spawned_at = time.monotonic()
        with self._log.open("w") as log:
            self._process = subprocess.Popen(
                tethered(_command(client)), stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=log, text=True,
                bufsize=1, start_new_session=True,
            )  # fmt: skip
        self._reader = threading.Thread(target=self._read, daemon=True)
        self._reader.start()

    def _read(self) -> None:
        self._clock.put(self._process.stdout.readline())
        for line in self._process.stdout:
            self.notes.append(line)

    def wait_started(self) -> None:
        clock = self._clock.get(timeout=START_TIMEOUT_S)
        if not clock:
            raise RuntimeError(f"the members did not start: see {self._log}")
        if not self._spawned_at <= float(clock) <= time.monotonic():
            raise UnavailableError("Java and Python have different monotonic clocks on this system")

    def check(self) -> None:
        if self._process.poll() is not None:
            raise RuntimeError(f"the members' process ended with {self._process.returncode}: see {self._log}")

    def tell(self, *words: str) -> None:
        self.check()
        print(*words, file=self._process.stdin)

    def close(self) -> None:
        self._process.kill()
        self._reader.join()
        self._process.communicate()


def _command(client: Client) -> list[str]:
    if client is Client.LIBRDKAFKA:
        return [sys.executable, "-P", str(HERE / "librdkafka_members.py")]
    source = str(HERE / "JavaMembers.java")
    return config.java_command(jars.java(), jars.fetch(), HERE / "log4j2.properties", source, [], JVM)


class _Churn:
    """One playing of a plan."""

    def __init__(self, plan: Sequence[Group], systems: Mapping[str, str], programs: Mapping[Client, _Program]) -> None:
        self._plan = plan
        self._systems = systems
        self._programs = programs
        self._began = time.monotonic()

    def play(self) -> dict[str, History]:
        steps = sorted(((group, step) for group in self._plan for step in group.steps), key=lambda one: one[1].at)
        self._take([(group, step) for group, step in steps if step.at == 0])
        if not self._wait_until(self._is_settled, START_TIMEOUT_S):
            raise TimeoutError(f"the first members had no partitions after {START_TIMEOUT_S:.0f} s")
        self._began = time.monotonic()
        self._take([(group, step) for group, step in steps if step.at > 0])
        self._sleep_until(max(step.at + step.seconds for _, step in steps) + AFTERMATH_S)
        self._wait_until(self._is_settled, SETTLE_TIMEOUT_S)
        return self._histories()

    def _take(self, steps: Sequence[tuple[Group, Step]]) -> None:
        for group, step in steps:
            self._sleep_until(step.at)
            words = [*step.topics, *([str(step.seconds)] if step.seconds else [])]
            for system in self._systems:
                name = f"{system}.{group.name}.{step.member.name}"
                more = self._settings(system, group, step, name) if step.action is Action.START else []
                self._programs[step.member.client].tell(name, step.action, *words, *more)

    def _settings(self, system: str, group: Group, step: Step, name: str) -> list[str]:
        member = step.member
        chosen = settings.of_member(member.client, group.protocol, member.name if member.is_static else None)
        chosen |= {"bootstrap.servers": self._systems[system], "group.id": group.name, "client.id": name}
        return [f"{key}={value}" for key, value in chosen.items()]

    def _sleep_until(self, at: float) -> None:
        time.sleep(max(0.0, self._began + at - time.monotonic()))

    def _wait_until(self, condition: Callable[[], bool], timeout_s: float) -> bool:
        deadline = time.monotonic() + timeout_s
        while not condition():
            if time.monotonic() > deadline:
                return False
            time.sleep(_POLL_S)
        return True

    def _is_settled(self) -> bool:
        histories = self._histories().values()
        return not any(examine(one, group.name, PARTITIONS).unsettled for one in histories for group in self._plan)

    def _histories(self) -> dict[str, History]:
        histories = {system: History([], time.monotonic() - self._began) for system in self._systems}
        lines = []
        for program in self._programs.values():
            program.check()
            lines += program.notes
        for at, name, kind, *words in map(str.split, lines):
            system, group, member = name.split(".")
            histories[system].events.append(Event(float(at) - self._began, group, member, kind, tuple(words)))
        return histories
