"""The consumers of `penstock bench`: one measures the throughput of reading a topic, the other end-to-end latency.

A record is "due" at the time at which the producer is scheduled to send it. That time is stamped into its value.
"""

import asyncio
from collections.abc import Sequence
from types import TracebackType
from typing import Literal, Self

from penstock.cli.bench.machine import now_ns
from penstock.cli.bench.report import BenchmarkCounters
from penstock.cli.bench.workload import due_ns_of
from penstock.client import Consumer, TopicPartition
from penstock.client.consumer.options import ConsumerOptions
from penstock.client.errors import RequestTimeoutError
from penstock.protocol.reasons import Reason

type Form = Literal["records", "batches"]
"""What the application processes: single records, or whole batches, whose records are only parsed."""
POLL_RECORDS = 5_000
POLL_BATCHES = 100
POLL_S = 0.2


class ThroughputConsumer:
    """A consumer that reads partitions from their start. `tally` counts the current call of `read`."""

    def __init__(self, servers: str, partitions: Sequence[TopicPartition], form: Form, timeout_s: float) -> None:
        self.tally = BenchmarkCounters()
        self.stop = asyncio.Event()
        """Set this event to stop reading early."""
        self._servers = servers
        self._partitions = partitions
        self._form = form
        self._timeout_s = timeout_s
        self._options: ConsumerOptions = {"request_timeout_ms": int(timeout_s * 1000), "isolation": "read_uncommitted"}

    async def read(self, *, seconds: float | None = None, records: int | None = None) -> BenchmarkCounters:
        """Read to the current end of the log, or until a limit. Time is measured from assignment to the last record.

        Raises RequestTimeoutError if no more records arrive before the end.
        """
        counters = self.tally = BenchmarkCounters()
        async with Consumer(self._servers, **self._options) as consumer:
            ends = await consumer.end_offsets(self._partitions)
            starts = await consumer.earliest_offsets(self._partitions)
            available = sum(ends.values()) - sum(starts.values())
            counters.first_ns = counters.last_ns = now_ns()
            end_ns = None if seconds is None else counters.first_ns + int(seconds * 1e9)
            await consumer.assign(starts)
            while not self.stop.is_set() and (end_ns is None or now_ns() < end_ns):
                left = None if records is None else records - counters.done
                if left is not None and left <= 0:
                    break
                is_idle = not await self._poll(consumer, left)
                if (is_idle or counters.done >= available) and self._is_done(consumer, ends):
                    break
        return counters

    async def _poll(self, consumer: Consumer, left: int | None) -> bool:
        counters = self.tally
        before = counters.done
        if self._form == "records":
            for record in await consumer.poll(POLL_RECORDS if left is None else min(left, POLL_RECORDS), POLL_S):
                counters.done += 1
                counters.bytes += len(record.value or b"")
        else:
            for batch in await consumer.poll_batches(POLL_BATCHES, POLL_S):
                counters.done += len(batch.records)
                counters.bytes += batch.size
        if counters.done == before:
            return False
        counters.last_ns = now_ns()
        return True

    def _is_done(self, consumer: Consumer, ends: dict[TopicPartition, int]) -> bool:
        """Return whether everything up to the end offsets has been read."""
        left = sum(max(0, end - consumer.position(partition)) for partition, end in ends.items())
        if left and now_ns() - self.tally.last_ns > self._timeout_s * 1e9:
            message = f"no record arrived for {self._timeout_s:g} s, and {left} are still to be read"
            raise RequestTimeoutError(Reason.LEADER_NOT_AVAILABLE, message)
        return not left


class EndToEndLatencyConsumer:
    """A consumer of the records that one run appends to a topic, which measures the time since each was due.

    Use it as an async context manager around the run. It starts at the topic's end.
    """

    def __init__(self, servers: str, topic: str, run_id: str, timeout_s: float) -> None:
        self.tally = BenchmarkCounters()
        """Counts of the records that were due since the last `begin`."""
        self._run_id = bytes.fromhex(run_id)
        self._topic = topic
        self._timeout_s = timeout_s
        self._consumer = Consumer(servers, request_timeout_ms=int(timeout_s * 1000), isolation="read_uncommitted")
        self._wanted: int | None = None
        self._reached = asyncio.Event()

    async def __aenter__(self) -> Self:
        await self._consumer.open()
        try:
            await self._consumer.assign_topics(self._topic, "latest")
        except BaseException:
            await self._consumer.close()
            raise
        self._task = asyncio.create_task(self._follow())
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self._task.cancel()
        await asyncio.gather(self._task, return_exceptions=True)
        await self._consumer.close()

    def begin(self) -> None:
        """Start counting again, with the records that are due from now on."""
        self.tally = BenchmarkCounters(first_ns=now_ns())

    async def wait(self, count: int) -> BenchmarkCounters:
        """Wait until `count` records have arrived, or none arrives within the timeout. Returns the counts."""
        self._reached.clear()
        self._wanted = count
        self._look()
        reached, before = asyncio.create_task(self._reached.wait()), -1
        try:
            while not (self._task.done() or reached.done()) and self.tally.done > before:
                before = self.tally.done
                await asyncio.wait([self._task, reached], timeout=self._timeout_s, return_when=asyncio.FIRST_COMPLETED)
        finally:
            self._wanted = None
            reached.cancel()
            await asyncio.gather(reached, return_exceptions=True)
        if self._task.done():
            self._task.result()  # the task ends only with an error, which this raises
        return self.tally

    async def _follow(self) -> None:
        run_id = self._run_id
        while True:
            for batch in await self._consumer.poll_batches(POLL_BATCHES, POLL_S):
                values = [record.value for record in batch.records]
                now, counters = now_ns(), self.tally
                for value in values:
                    due_ns = due_ns_of(value, run_id)
                    if due_ns is not None and due_ns >= counters.first_ns:
                        counters.done += 1
                        counters.bytes += len(value)
                        counters.last_ns = now
                        counters.latency.record((now - due_ns) // 1000)
            self._look()

    def _look(self) -> None:
        """Wake `wait` if the wanted number of records has arrived."""
        if self._wanted is not None and self.tally.done >= self._wanted:
            self._reached.set()
