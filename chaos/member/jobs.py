"""Code common to a chaos run's queue workers: how they treat a job (a record), and how they talk to the runner.

A worker fetches jobs in a "take", and acknowledges ("settles") each. The runner is the main process, which writes the
history. Messages to it are lines of JSON, as in `voice`, with `worker`: the worker's number in its process.

- `{"f": …}`: an entry of the history.
- `{"settle": number, "fields": {…}}`, `{"settle": number, "end": ok or info, …}`: both ends of a `settle`. The first is
  written before the call is sent, so a worker that is killed has not settled more than the history says.
- `{"error": …}`: as in `voice`.
"""

import json
import os
import random
import socket
import threading
import time
from collections.abc import Iterable, Sequence
from typing import Any, Literal, NamedTuple

from penstock.chaos.member.plan import WorkersPlan
from penstock.chaos.member.voice import MESSAGE_CHARS

POISON_EVERY, HOPELESS_EVERY = 97, 89
"""Jobs whose values are multiples of these fail in each delivery, or are given up at once."""
SLOW, LATE, FORGOTTEN = 0.02, 0.01, 0.005
"""Shares of takes whose lease is extended, that are settled after their lease, and that are never settled."""
FAILING, UNWANTED = 0.05, 0.02
"""Shares of jobs that are put back, and that are put back untouched."""
type Manner = Literal["usual", "slow", "late", "forgotten"]


class Taken(NamedTuple):
    """A delivery, as the history names it."""

    take: int
    topic: str
    partition: int
    offset: int


class Orders:
    """The runner's commands: `leave` or `hurry`. A thread reads them, and ends the process when the runner ends."""

    def __init__(self, reader: Iterable[bytes], *, in_hurry: bool) -> None:
        self.is_leaving = False
        self.in_hurry = in_hurry
        threading.Thread(target=self._read_orders, args=(reader,), daemon=True).start()

    def _read_orders(self, reader: Iterable[bytes]) -> None:
        for line in reader:
            order = json.loads(line)["order"]
            self.is_leaving |= order == "leave"
            self.in_hurry |= order == "hurry"
        os._exit(1)


class Habits:
    """Draws how one worker treats its jobs."""

    def __init__(self, plan: WorkersPlan, worker: int, orders: Orders) -> None:
        self.rng = random.Random(f"{plan.seed} {worker}")  # noqa: S311  repeatable, not secret
        self._plan = plan
        self._orders = orders

    def work(self) -> tuple[Manner, float]:
        """Draw how the worker treats the jobs of one take, and how many seconds it works on them."""
        if self._orders.in_hurry:
            return "usual", 0.0
        manners: list[Manner] = ["slow", "late", "forgotten", "usual"]
        (manner,) = self.rng.choices(manners, (SLOW, LATE, FORGOTTEN, 1 - SLOW - LATE - FORGOTTEN))
        if manner in ("slow", "late"):
            return manner, self._plan.lease_s * self.rng.uniform(0.9, 1.8)
        return manner, self.rng.uniform(0, 2 * self._plan.pace_s)

    def outcome(self, value: int) -> tuple[str, float]:
        """Draw the action with which a job is settled, and its delay."""
        if value % HOPELESS_EVERY == 0:
            return "give_up", 0.0
        drawn = self.rng.random()
        if value % POISON_EVERY == 0 or drawn < FAILING:
            return "again", 0.0 if self._orders.in_hurry else round(self.rng.uniform(0, self._plan.delay_s), 3)
        return "untouched" if drawn < FAILING + UNWANTED else "done", 0.0


class WorkerVoice:
    """Sends one worker's messages to the runner. The workers of a process may run in different threads."""

    _lock = threading.Lock()

    def __init__(self, connection: socket.socket, plan: WorkersPlan, worker: int) -> None:
        self._connection = connection
        self._plan = plan
        self._worker = worker
        self._takes = self._settles = 0

    def now(self) -> float:
        """Return the time by the history's clock."""
        return round(time.monotonic() - self._plan.clock_zero, 6)

    def took(self, began: float, jobs: Sequence[tuple[str, int, int, int, int]], **lease: float) -> list[Taken]:
        """Report jobs: topic, partition, offset, value and deliveries of each."""
        self._takes += 1
        plan = self._plan
        where = {"queue": plan.queue, "client": plan.client, "take": self._takes}
        self._send_line(f="take", began=began, at=self.now(), **where, **lease, jobs=jobs)
        return [Taken(self._takes, *job[:3]) for job in jobs]

    def handled(self, job: Taken, began: float, until: float) -> None:
        """Report that the client library let a handler run until `until`, without cancelling it."""
        self._send_line(f="job_handled", began=began, job=job, until=round(until, 6))

    def settles(self, settlements: Iterable[tuple[Taken, str, float]]) -> int:
        """Report settlements that are about to be sent, with action and delay. Return the number of the call."""
        self._settles += 1
        rows = [[*job, action, delay_s] for job, action, delay_s in settlements]
        self._send_line(settle=self._settles, fields={"queue": self._plan.queue, "at": self.now(), "settlements": rows})
        return self._settles

    def settled(self, number: int, results: Sequence[str]) -> None:
        """Report the answer."""
        self._send_line(settle=number, end="ok", at=self.now(), results=results)

    def not_settled(self, number: int, error: BaseException) -> None:
        """Report that a call had no answer."""
        self._send_line(settle=number, end="info", error=type(error).__name__, message=str(error)[:MESSAGE_CHARS])

    def ended(self, error: BaseException) -> None:
        """Report an error that no worker may get."""
        self._send_line(error=type(error).__name__, message=str(error)[:MESSAGE_CHARS])

    def _send_line(self, **line: Any) -> None:
        data = json.dumps({"worker": self._worker, **line}, separators=(",", ":")).encode() + b"\n"
        with self._lock:
            self._connection.sendall(data)
