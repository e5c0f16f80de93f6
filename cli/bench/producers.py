"""The producers of `penstock bench`: a load generator for one producer, and the pools that run one or several.

A run has two phases, the warm-up and the measurement. A "tally" is the `BenchmarkCounters` of one phase.
"""

import asyncio
import json
import sys
from collections.abc import Coroutine, Iterable, Sequence
from dataclasses import dataclass
from types import TracebackType
from typing import Any, Protocol, Self

from penstock.cli.bench.machine import ClientResourceUsage, now_ns
from penstock.cli.bench.report import BenchmarkCounters
from penstock.cli.bench.workload import (
    STAMP_BYTES,
    BenchmarkPhase,
    BenchmarkPlan,
    RoundRobinPartitions,
    make_keys,
    make_values,
    stamp,
)
from penstock.client import (
    BatchDelivery,
    BufferFullError,
    Delivery,
    OutcomeUnknownError,
    PenstockError,
    Producer,
    RecordTooLargeError,
)
from penstock.client.errors import make_error
from penstock.client.producer.options import ProducerOptions
from penstock.protocol.reasons import Reason

# ---- The load on one producer: at a fixed rate, whatever the cluster does (open loop), or as fast as possible.
#
# The load generator must be cheap, so it stores nothing for each record. With a rate, it identifies acknowledged
# records by their order in the partition. Without a rate, it measures a sample: some records of each block share a
# callback, the "probe". A "block" is the records that are sent before the event loop runs other tasks. With a rate,
# latency counts from the time when a record was due, so that it includes stalls of client and server.

BLOCK_RECORDS = 500
"""Maximum number of records that are sent before the event loop runs other tasks."""
BLOCK_BYTES = 128 * 1024
PROBE_EVERY = 50
"""Without a rate, the latency of at least one in PROBE_EVERY records is measured."""
STEP_S = 0.0005
"""Minimum sleep. Records that become due meanwhile are sent together. Event loops may round it up to 1 ms."""
LONGEST_SLEEP_S = 0.2
"""Maximum sleep, and so the maximum delay of a stop."""
AFTER_STOP_S = 5.0
"""How long to wait for records in flight after a stop. Under a quota, they could need minutes."""


class LoadGenerator:
    """One producer and its load, as an async context manager. Call `run` for one phase after the other."""

    def __init__(self, servers: str, plan: BenchmarkPlan, stop: asyncio.Event) -> None:
        self.tally = BenchmarkCounters()
        """Counts of the current phase."""
        self._plan = plan
        self._stop = stop
        self._gave_up = False
        """The producer was closed after a stop, with records in flight."""
        self._run_id = bytes.fromhex(plan.run_id)
        size = plan.record_bytes - (STAMP_BYTES if self._run_id else 0)
        self._values = make_values(size, compressible=plan.compressible, seed=plan.producer)
        self._spread = RoundRobinPartitions(plan.partitions, make_keys(plan.keys), first=plan.producer)
        self._block = max(1, min(BLOCK_RECORDS, BLOCK_BYTES // max(1, plan.record_bytes)))
        batch_records = plan.options.get("batch_bytes", BLOCK_BYTES) // max(1, plan.record_bytes)
        self._probe_every = max(1, min(PROBE_EVERY, batch_records // 4))
        options: ProducerOptions = {**plan.options, "on_batch": self._on_due_batch if plan.rate else self._on_batch}
        self._producer = Producer(servers, **options)
        self._begin()

    async def __aenter__(self) -> Self:
        await self._producer.open()
        return self

    async def __aexit__(self, kind: object, *_: object) -> None:
        """Close the producer. Records are still in flight only after an exception."""
        await self._producer.abandon()

    async def run(self, phase: BenchmarkPhase) -> BenchmarkCounters:
        """Run a phase until its end or the stop, and wait for the outcome of every record: see AFTER_STOP_S."""
        tally = self._begin()
        tally.first_ns = now_ns()
        error = await _error_of(self._paced(phase) if self._plan.rate else self._flat_out(phase))
        error = await self._flush() or error or self._refused
        if error is not None:  # the producer failed, the topic was deleted, or records never got into a batch
            tally.fail(error, tally.missing)
            if not (tally.failed or tally.unknown):
                raise error
        tally.last_ns = tally.last_ns or now_ns()
        return tally

    async def _flush(self) -> PenstockError | None:
        """Wait for the records in flight. Return the error for those that get no delivery report, if there is one."""
        if self._gave_up:
            return None
        flushing, stopped = (
            asyncio.create_task(_error_of(self._producer.flush())),
            asyncio.create_task(_set(self._stop)),
        )
        try:
            await asyncio.wait([flushing, stopped], return_when=asyncio.FIRST_COMPLETED)
            if flushing.done() or (await asyncio.wait([flushing], timeout=AFTER_STOP_S))[0]:
                return flushing.result()
        finally:
            flushing.cancel()
            stopped.cancel()
        self._gave_up = True
        await self._producer.abandon()
        return OutcomeUnknownError(Reason.OUTCOME_UNKNOWN, "the run was stopped") if self.tally.missing else None

    def _begin(self) -> BenchmarkCounters:
        self.tally = BenchmarkCounters()
        self._settled = [0] * self._plan.partitions
        """For each partition, how many records have an outcome. Used only with a rate."""
        self._refused: PenstockError | None = None
        """The last error of a sampled record."""
        return self.tally

    # -- as fast as possible

    async def _flat_out(self, phase: BenchmarkPhase) -> None:
        tally, record_limit = self.tally, phase.records
        end_ns = None if phase.seconds is None else tally.first_ns + int(phase.seconds * 1e9)
        while not self._stop.is_set():
            now = now_ns()
            count = self._block if record_limit is None else min(self._block, record_limit - tally.sent)
            if not count or (end_ns is not None and now >= end_ns):
                return
            until = tally.sent + count
            self._send(until, now)
            await self._turn(whole=tally.sent == until and not self._producer.must_wait())

    def _send(self, until: int, now: int) -> None:
        """Send records up to number `until`, or until the producer's memory is full."""
        producer, tally, topic, values = self._producer, self.tally, self._plan.topic, self._values
        keys, sample_every, probe = self._spread.keys, self._probe_every, _LatencySampleCallback(self, now)
        prefix = stamp(self._run_id, now) if self._run_id else b""
        value_count, key_count, index = len(values), len(keys), tally.sent
        try:
            while index < until:
                value = prefix + values[index % value_count]
                on_delivery = None if index % sample_every else probe
                producer.send_nowait(topic, value, key=keys[index % key_count], on_delivery=on_delivery)
                index += 1
        except BufferFullError:
            pass
        except RecordTooLargeError:  # once the producer knows the topic, it refuses such a record at once
            if index:  # it counts beside the earlier ones, and alone it is the run's error
                index += 1
            raise
        finally:
            tally.sent = index

    def probed(self, sent_ns: int, error: PenstockError | None) -> None:
        """Handle the outcome of a sampled record. `_on_batch` counts failures, except of records without a batch."""
        if error is None:
            self.tally.latency.record((now_ns() - sent_ns) // 1000)
        else:
            self._refused = error

    def _on_batch(self, batch: BatchDelivery) -> None:
        tally, count = self.tally, batch.record_count
        if batch.error is not None:
            tally.fail(batch.error, count)
            return
        tally.done += count
        tally.bytes += count * self._plan.record_bytes
        tally.last_ns = now_ns()

    # -- at a rate

    async def _paced(self, phase: BenchmarkPhase) -> None:
        tally = self.tally
        self._schedule = schedule = self._plan.schedule(tally.first_ns)
        record_limit = self._plan.due_records(phase)
        while tally.sent < record_limit and not self._stop.is_set():
            until = min(record_limit, schedule.due(now_ns()), tally.sent + self._block)
            if tally.sent < until:
                self._send_due(until)
                await self._turn(whole=tally.sent == until)
            else:
                wait_s = (schedule.due_ns(tally.sent) - now_ns()) / 1e9
                await asyncio.sleep(min(LONGEST_SLEEP_S, max(STEP_S, wait_s)))

    def _send_due(self, until: int) -> None:
        """Send records up to number `until`, or until the producer's memory is full. Due times do not change."""
        producer, tally, topic, values = self._producer, self.tally, self._plan.topic, self._values
        keys, partitions = self._spread.keys, self._spread.partitions
        due_ns, run_id = self._schedule.due_ns, self._run_id
        value_count, index = len(values), tally.sent
        try:
            while index < until:
                value = values[index % value_count]
                if run_id:
                    value = stamp(run_id, due_ns(index)) + value
                partition = partitions[index % len(partitions)]
                producer.send_nowait(topic, value, key=keys[index % len(keys)], partition=partition)
                index += 1
        except BufferFullError:
            pass
        finally:
            tally.sent = index

    def _on_due_batch(self, batch: BatchDelivery) -> None:
        """Count a batch, and measure each record's latency from its due time, which follows from its place in order."""
        self._on_batch(batch)
        partition, count = batch.partition, batch.record_count
        earlier_count = self._settled[partition]
        self._settled[partition] = earlier_count + count
        if batch.error is None:
            now, due_ns, add_latency = self.tally.last_ns, self._schedule.due_ns, self.tally.latency.record
            for index in self._spread.indexes(partition, earlier_count, count):
                add_latency((now - due_ns(index)) // 1000)

    async def _turn(self, *, whole: bool) -> None:
        """Let the event loop run. Unless the producer took the `whole` block, wait for free memory or the stop."""
        if whole:
            await asyncio.sleep(0)
            return
        waits = [asyncio.create_task(self._producer.wait_for_room()), asyncio.create_task(_set(self._stop))]
        try:
            await asyncio.wait(waits, return_when=asyncio.FIRST_COMPLETED)
        finally:
            for wait in waits:
                wait.cancel()
            await asyncio.gather(*waits, return_exceptions=True)


async def _error_of(work: Coroutine[Any, Any, None]) -> PenstockError | None:
    try:
        await work
    except PenstockError as error:
        return error
    return None


async def _set(event: asyncio.Event) -> None:
    await event.wait()


class _LatencySampleCallback:
    """Callback of the sampled records of one block, which were sent at the same time."""

    __slots__ = ("_generator", "_sent_ns")

    def __init__(self, sender: LoadGenerator, sent_ns: int) -> None:
        self._generator = sender
        self._sent_ns = sent_ns

    def __call__(self, _: Delivery | None, error: PenstockError | None) -> None:
        self._generator.probed(self._sent_ns, error)


# ---- The producers of a benchmark: one in this process, or several in separate processes, which produce more load.
#
# Both kinds have the same interface: warm up, then measure. The tally can be read at any time.

WORKER = (sys.executable, "-P", "-m", "penstock.cli.bench.worker")
END_S = 10.0
"""How long a worker may take to stop before it is killed."""
LINE_BYTES = 1 << 24


@dataclass(frozen=True, slots=True)
class ProducerMeasurements:
    """The result of the measured phase. `workers` has the resource use of the separate processes."""

    tally: BenchmarkCounters
    workers: Sequence[ClientResourceUsage] = ()


class ProducerPool(Protocol):
    """The producers, as an async context manager. Call `warm_up` once, then `measure` once."""

    @property
    def tally(self) -> BenchmarkCounters:
        """Counts of the current phase so far."""
        ...

    async def warm_up(self) -> BenchmarkCounters:
        """Run the phase that is not measured."""
        ...

    async def measure(self) -> ProducerMeasurements:
        """Run the measured phase, and wait for the outcome of all its records."""
        ...

    def stop(self) -> None:
        """End the current phase early. The outcome of records that were sent is still awaited."""
        ...

    async def __aenter__(self) -> Self: ...

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None: ...


def make_producer_pool(servers: str, plan: BenchmarkPlan) -> ProducerPool:
    """Create the producers of a plan."""
    return InProcessProducerPool(servers, plan) if plan.producers == 1 else SubprocessProducerPool(servers, plan)


class InProcessProducerPool:
    """One producer on this process's event loop."""

    def __init__(self, servers: str, plan: BenchmarkPlan) -> None:
        self._stop = asyncio.Event()
        self._plan = plan
        self._generator = LoadGenerator(servers, plan, self._stop)

    @property
    def tally(self) -> BenchmarkCounters:
        """See ProducerPool."""
        return self._generator.tally

    async def warm_up(self) -> BenchmarkCounters:
        """See ProducerPool."""
        return (
            await self._generator.run(BenchmarkPhase(seconds=self._plan.warmup_s))
            if self._plan.warmup_s
            else BenchmarkCounters()
        )

    async def measure(self) -> ProducerMeasurements:
        """See ProducerPool."""
        return ProducerMeasurements(await self._generator.run(self._plan.phase))

    def stop(self) -> None:
        """See ProducerPool."""
        self._stop.set()

    async def __aenter__(self) -> Self:
        await self._generator.__aenter__()
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        await self._generator.__aexit__(kind, error, trace)


class SubprocessProducerPool:
    """Several producers, each in a separate process (see `worker`)."""

    def __init__(self, servers: str, plan: BenchmarkPlan) -> None:
        self._workers = [_ProducerProcess(servers, plan.share(number)) for number in range(plan.producers)]

    @property
    def tally(self) -> BenchmarkCounters:
        """See ProducerPool."""
        return _sum(worker.tally for worker in self._workers)

    async def warm_up(self) -> BenchmarkCounters:
        """See ProducerPool."""
        answers = await self._each("warmed")
        return _sum(BenchmarkCounters.from_json(answer["warmed"]) for answer in answers)

    async def measure(self) -> ProducerMeasurements:
        """See ProducerPool."""
        for worker in self._workers:
            worker.tally = BenchmarkCounters()
            worker.tell("go")
        answers = await self._each("done")
        usages = [ClientResourceUsage(**answer["usage"]) for answer in answers]
        return ProducerMeasurements(_sum(BenchmarkCounters.from_json(answer["done"]) for answer in answers), usages)

    def stop(self) -> None:
        """See ProducerPool."""
        for worker in self._workers:
            worker.tell("stop")

    async def __aenter__(self) -> Self:
        try:
            for worker in self._workers:
                await worker.start()
        except BaseException:
            await self._end(at_once=True)
            raise
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        await self._end(at_once=kind is not None)

    async def _each(self, member: str) -> list[dict[str, Any]]:
        """Wait until each worker has printed a JSON object with the key `member`, and return those objects."""
        tasks = [asyncio.create_task(worker.hear(member)) for worker in self._workers]
        try:
            return await asyncio.gather(*tasks)
        finally:  # if one has failed, stop reading from the others
            for task in tasks:
                task.cancel()
            await asyncio.gather(*tasks, return_exceptions=True)

    async def _end(self, *, at_once: bool) -> None:
        await asyncio.gather(*(worker.end(at_once=at_once) for worker in self._workers))


class _ProducerProcess:
    """The process of one producer, with its input and output."""

    def __init__(self, servers: str, plan: BenchmarkPlan) -> None:
        self.tally = BenchmarkCounters()
        self._job = json.dumps({"servers": servers, "plan": plan.to_json()})
        self._process: asyncio.subprocess.Process | None = None

    async def start(self) -> None:
        pipe = asyncio.subprocess.PIPE
        # In its own process group, so that the terminal's Ctrl-C never reaches it, not even while it starts.
        self._process = await asyncio.create_subprocess_exec(
            *WORKER, stdin=pipe, stdout=pipe, limit=LINE_BYTES, process_group=0
        )
        self.tell(self._job)

    def tell(self, line: str) -> None:
        if self._process is not None and self._process.stdin is not None and not self._process.stdin.is_closing():
            self._process.stdin.write(line.encode() + b"\n")

    async def hear(self, member: str) -> dict[str, Any]:
        """Wait for a JSON line with the key `member`, and take progress reports meanwhile.

        Raises PenstockError if the process reports an error or has exited.
        """
        process = self._process
        if process is None or process.stdout is None:
            raise PenstockError(Reason.INTERNAL, "the producer's process has not been started")
        while line := await process.stdout.readline():
            answer: dict[str, Any] = json.loads(line)
            if member in answer:
                return answer
            if "error" in answer:
                error = answer["error"]
                raise make_error(Reason[error["reason"]], error["message"], error["metadata"])
            self.tally = BenchmarkCounters.from_json(answer["progress"])
        raise PenstockError(Reason.INTERNAL, f"a producer's process exited early with code {await process.wait()}")

    async def end(self, *, at_once: bool) -> None:
        """Close the process's input, which stops it. Kill it if it takes too long, or immediately with `at_once`."""
        process = self._process
        if process is None:
            return
        if process.stdin is not None:
            process.stdin.close()
        try:
            if not at_once:
                async with asyncio.timeout(END_S):
                    await process.communicate()
        except TimeoutError:
            pass
        finally:
            if process.returncode is None:
                process.kill()
            await process.communicate()


def _sum(tallies: Iterable[BenchmarkCounters]) -> BenchmarkCounters:
    total = BenchmarkCounters()
    for tally in tallies:
        total.add_tally(tally)
    return total
