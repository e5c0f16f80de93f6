"""Shared by all Python drivers: sending one record after the other to each of many partitions (the kind `parallel`).

Each partition has one record in flight, and gets the next one when that is acknowledged.
"""

import asyncio
import time
from collections.abc import Callable

from benchmarks.pace import Stopwatch
from benchmarks.result import Load
from benchmarks.workloads import Workload
from penstock.cli.bench.histogram import LatencyHistogram


class Lanes:
    """The state of one run. `send` sends a record to a partition, and must lead to a call of `settle` or `fail`."""

    def __init__(self, workload: Workload, send: Callable[[int], None]) -> None:
        self._workload = workload
        self._send = send
        self._left = workload.warm_records + workload.records
        self._unsettled = self._left
        self._sent_s = [0.0] * workload.partitions
        self._histogram = LatencyHistogram()
        self._watch = Stopwatch()
        self._error: BaseException | None = None
        self._finished = asyncio.Event()

    def begin(self) -> None:
        """Send the first record to each partition."""
        for partition in range(self._workload.partitions):
            self._next(partition)

    def _next(self, partition: int) -> None:
        if self._left:
            self._left -= 1
            self._sent_s[partition] = time.perf_counter()
            self._send(partition)

    def settle(self, partition: int) -> None:
        """The partition's record was acknowledged."""
        self._unsettled -= 1
        if self._unsettled < self._workload.records:
            self._histogram.record(int((time.perf_counter() - self._sent_s[partition]) * 1e6))
        elif self._unsettled == self._workload.records:
            self._watch.start()
        if not self._unsettled:
            self._watch.stop()
            self._finished.set()
        self._next(partition)

    def fail(self, error: BaseException) -> None:
        """End the run with this error."""
        self._error = self._error or error
        self._finished.set()

    @property
    def is_finished(self) -> bool:
        """Whether all records are settled, or one has failed."""
        return self._finished.is_set()

    async def finished(self) -> None:
        """Wait until all records are settled. Raises `fail`'s error."""
        await self._finished.wait()

    def load(self) -> Load:
        """Return the measured load. Raises `fail`'s error."""
        if self._error is not None:
            raise self._error
        return self._watch.load(self._workload, self._workload.records, self._histogram)
