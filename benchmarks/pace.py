"""Shared by all Python drivers: when each record of an open loop is due, the warm-up, and measuring time and CPU.

A Pace belongs to one run and one thread. Record `number` is due at start + number / rate. Records that are due after
the warm-up are counted, however late they are settled.
"""

import asyncio
import random
import resource
import time
from collections.abc import AsyncIterator, Callable

from benchmarks.common.procfs import servers_cpu_s
from benchmarks.result import Load
from benchmarks.workloads import Workload
from penstock.cli.bench.histogram import LatencyHistogram

SHORTEST_SLEEP_S = 0.001
"""uvloop's timers have a resolution of 1 ms; a shorter sleep busy-waits."""
SETTLE_TIMEOUT_S = 60.0
"""How long after the last due time the last record may be settled."""


def payload(workload: Workload) -> bytes:
    """Return the value that every record has: `record_bytes` incompressible bytes, the same in each run."""
    return random.Random(1).randbytes(workload.record_bytes)  # noqa: S311 - the same each time


def cpu_seconds() -> float:
    """Return the user and system time of this process so far."""
    usage = resource.getrusage(resource.RUSAGE_SELF)
    return usage.ru_utime + usage.ru_stime


class Stopwatch:
    """Time, and CPU of this process and of the servers, from `start` to `stop`."""

    def __init__(self) -> None:
        self.start()

    def start(self) -> None:
        """Start, or start again."""
        self._server_cpu_s = servers_cpu_s()
        self._cpu_s = cpu_seconds()
        self._began = time.perf_counter()
        self.seconds = self.cpu_s = self.server_cpu_s = 0.0

    def stop(self) -> None:
        """Stop, and set `seconds`, `cpu_s` and `server_cpu_s`."""
        self.seconds = time.perf_counter() - self._began
        self.cpu_s = cpu_seconds() - self._cpu_s
        self.server_cpu_s = servers_cpu_s() - self._server_cpu_s

    def load(self, workload: Workload, records: int, histogram: LatencyHistogram | None = None) -> Load:
        """Return what was measured between start and stop."""
        latency = histogram.to_json() if histogram is not None else []
        return Load(records, records * workload.record_bytes, self.seconds, latency, self.cpu_s, self.server_cpu_s)


class Pace:
    """The schedule of one open loop.

    With asyncio, use `async for numbers in pace.turns()`, call `settle` from callbacks, then `await finished()`.

    Blocking clients: `begin`, then `take` and `wait_s` in turn until `all_taken`, then wait for `is_finished`.
    """

    def __init__(self, workload: Workload, clock: Callable[[], float] = time.perf_counter) -> None:
        self.workload = workload
        self.histogram = LatencyHistogram()
        self.first_counted = round(workload.rate * workload.warm_seconds)
        self.total = self.first_counted + round(workload.rate * workload.seconds)
        self.settled = 0
        self._clock = clock
        self._step_s = 1 / workload.rate
        self._began = 0.0
        self._taken = 0
        self._watch = Stopwatch()
        self._watching = False
        self._error: BaseException | None = None
        self._finished = asyncio.Event()

    def begin(self) -> None:
        """Record 0 is due now."""
        self._began = self._clock()

    def take(self) -> range:
        """Return the numbers that have become due since the last call. May be empty."""
        due = int((self._clock() - self._began) / self._step_s) + 1
        numbers = range(self._taken, min(due, self.total))
        self._taken = max(self._taken, numbers.stop)
        if not self._watching and self._taken > self.first_counted:
            self._watching = True
            self._watch.start()
        return numbers

    def partition_of(self, number: int) -> int | None:
        """Return the partition that a record goes to. None: the client chooses it, as for records without keys."""
        return None if self.workload.keyless else number % self.workload.partitions

    def wait_s(self) -> float:
        """Return the time until the next number is due, 0 if it is overdue."""
        return max(0.0, self._began + self._taken * self._step_s - self._clock())

    @property
    def all_taken(self) -> bool:
        """Whether all numbers have been returned."""
        return self._taken >= self.total

    @property
    def is_finished(self) -> bool:
        """Whether all records are settled, or one has failed."""
        return self._finished.is_set()

    async def turns(self) -> AsyncIterator[range]:
        """Yield ranges of numbers as they become due, up to the last one."""
        self.begin()
        while not self.all_taken:
            if numbers := self.take():
                yield numbers
            await asyncio.sleep(max(SHORTEST_SLEEP_S, self.wait_s()))

    def settle(self, number: int) -> None:
        """Note that the application has just got this record's acknowledgement, or has consumed it."""
        if number >= self.first_counted:
            late_s = self._clock() - self._began - number * self._step_s
            self.histogram.record(int(late_s * 1e6))
        self.settled += 1
        if self.settled == self.total:
            self._watch.stop()
            self._finished.set()

    def fail(self, error: BaseException) -> None:
        """End the run with this error."""
        self._error = self._error or error
        self._finished.set()

    async def finished(self) -> None:
        """Wait until all records are settled. Raises `fail`'s error, or TimeoutError after SETTLE_TIMEOUT_S."""
        async with asyncio.timeout(SETTLE_TIMEOUT_S):
            await self._finished.wait()
        self.check()

    def check(self) -> None:
        """Raise the error that was given to `fail`, if any."""
        if self._error is not None:
            raise self._error

    def load(self) -> Load:
        """Return the measured load. Time and CPU: from when the first counted record is due to the last settled one."""
        return self._watch.load(self.workload, self.total - self.first_counted, self.histogram)
