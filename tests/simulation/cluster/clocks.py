"""The clocks of simulated processes, in place of the machine's while a world runs."""

import asyncio
import contextlib
from collections.abc import Iterator
from typing import Any

import pysyncobj.syncobj as library

import penstock.node.process.clock
from tests.simulation.kernel.scheduler import Scheduler

EPOCH_S = 1_700_000_000
"""Wall time at which virtual time is 0."""
AGREEING_S = 120.0
"""Two clocks agree if each is within a minute of their median (rule 30)."""


class ProcessTime:
    """What `node.clock` takes for the module `time`: the clocks of the process whose loop runs."""

    def __init__(self) -> None:
        self.skew_s: dict[str, float] = {}
        """By how much a host's wall clock is wrong; a jump changes it."""
        self.asleep_s = 0.0
        """For how long all machines have slept. Meanwhile the world's time and the monotonic clocks stood still."""
        self.jumps: list[tuple[str, float]] = []
        """Each host whose clock has jumped so far, and by how much it was then ahead of the true time."""
        self._unnoticed_s: list[float] = []
        """By how much the clock of a cluster's only node was ahead when it started."""

    def jump(self, machine: Any, ahead_s: float) -> None:
        """Set a machine's wall clock so far ahead of the true time."""
        self.skew_s[machine.host] = machine.clock_skew + ahead_s
        self.jumps.append((machine.host, ahead_s))

    def start_alone(self, machine: Any) -> None:
        """Note that a cluster's only node starts. It has no way to notice the jumps before that."""
        self._unnoticed_s += [ahead_s for host, ahead_s in self.jumps if host == machine.host][-1:]

    def believed_s(self) -> tuple[float, float]:
        """Return by how much a clock that nodes may trust has been behind, and ahead, at most.

        No node may trust a clock that agrees neither with the true time nor with that of another node, unless it
        is the only node and has started with that clock.
        """
        errors_s = [0.0, *self._unnoticed_s] + [
            ahead_s
            for host, ahead_s in self.jumps
            if any(other != host and abs(ahead_s - by_s) <= AGREEING_S for other, by_s in (("", 0.0), *self.jumps))
        ]
        return -min(errors_s), max(errors_s)

    def latest_ms(self, time: float) -> float:
        """Return the latest wall time that a node may have believed at this time of the world."""
        return (EPOCH_S + time + self.believed_s()[1]) * 1000

    def monotonic_ns(self) -> int:
        return int(asyncio.get_running_loop().time() * 1e9)

    def clock_gettime_ns(self, _: int) -> int:
        """The clock that runs while a machine sleeps."""
        return self.monotonic_ns() + int(self.asleep_s * 1e9)

    def thread_time_ns(self) -> int:
        return 0

    def time_ns(self) -> int:
        loop = asyncio.get_running_loop()
        name: str = getattr(loop, "name", "")
        return int((EPOCH_S + loop.time() + self.asleep_s + self.skew_s.get(name, 0.0)) * 1e9)


@contextlib.contextmanager
def in_place(time: ProcessTime, scheduler: Scheduler) -> Iterator[None]:
    """Let nodes and consensus read virtual time."""
    clock: Any = penstock.node.process.clock
    former = library.monotonicTime, clock.time
    library.monotonicTime = lambda: scheduler.now
    clock.time = time
    try:
        yield
    finally:
        library.monotonicTime, clock.time = former
