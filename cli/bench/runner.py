"""One benchmark from start to end: the topic, the warm-up, the measured phase, and the resource use of all processes.

A topic that was created for the run is always deleted at the end. `stopped` ends the measured phase early, and the run
still gives a report. Cancelling the run ends it immediately, after the topic is deleted.
"""

import asyncio
from collections import Counter
from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import asynccontextmanager, suppress
from dataclasses import dataclass, replace
from typing import NamedTuple

from penstock.cli.bench.consumers import EndToEndLatencyConsumer, Form, ThroughputConsumer
from penstock.cli.bench.machine import ClientResourceUsage, now_ns
from penstock.cli.bench.producers import ProducerPool, make_producer_pool
from penstock.cli.bench.report import (
    NOTHING_USED,
    BenchmarkCounters,
    BenchmarkReport,
    LatencyMeasurement,
    NodeResourceUsage,
    Verb,
    node_uses,
)
from penstock.cli.bench.workload import BenchmarkPhase, BenchmarkPlan
from penstock.client import Admin, BrokerUsage, PenstockError, TopicDescription, TopicPartition, UnknownTopicError
from penstock.client.errors import make_error
from penstock.protocol.reasons import Outcome, Reason

PROGRESS_S = 1.0
DELETE_TIMEOUT_S = 10.0


class TemporaryTopic(NamedTuple):
    """A topic that is created for one run. A replication factor of None means the cluster's default."""

    name: str
    partitions: int
    replication_factor: int | None


class BenchmarkProgress(NamedTuple):
    """Progress of a run, reported each second."""

    stage: str
    """ "warm-up", "filling" or "measuring"."""
    elapsed_s: float
    """Time since the start of this stage."""
    tally: BenchmarkCounters


@dataclass(frozen=True, slots=True)
class BenchmarkJob:
    """The benchmark to run. `plan.topic` exists already, unless `fresh` creates it."""

    verb: Verb
    servers: str
    timeout_s: float
    plan: BenchmarkPlan
    fresh: TemporaryTopic | None
    form: Form = "records"


class BenchmarkRunner:
    """The runner of one benchmark, from preparing its topic to its report."""

    def __init__(
        self, job: BenchmarkJob, tell: Callable[[BenchmarkProgress], None], note: Callable[[str], None]
    ) -> None:
        """`tell` is called with the progress each second, `note` with messages for the user."""
        self.stopped = asyncio.Event()
        """Set it to end the measured phase early."""
        self.is_under_way = False
        """Whether `stopped` has an effect yet. Until then, the run can only be cancelled."""
        self._job = job
        self._plan = job.plan
        self._tell = tell
        self._note = note
        self._topic: TopicDescription
        self._nodes: list[NodeResourceUsage] = []
        self._own = NOTHING_USED
        """The resource use of this process in the measured phase, which took `_watched_s`."""
        self._watched_s = 0.0

    async def run(self) -> BenchmarkReport:
        """Run the benchmark. Raises PenstockError if it cannot run. Failed records are counted in the report."""
        job = self._job
        async with Admin(job.servers, timeout_ms=int(job.timeout_s * 1000)) as admin, self._made(admin) as topic:
            self._topic = topic
            self.is_under_way = True
            self._plan = replace(job.plan, partitions=len(topic.partitions))
            if job.verb == "consume":
                return await self._consume(admin)
            async with make_producer_pool(job.servers, self._plan) as pool, self._stopping(pool.stop):
                return await (self._produce(admin, pool) if job.verb == "produce" else self._follow(admin, pool))

    @asynccontextmanager
    async def _made(self, admin: Admin) -> AsyncIterator[TopicDescription]:
        """Yield the topic. A fresh one is deleted at the end, also if it is unknown whether it was created."""
        fresh, may_exist = self._job.fresh, True
        if fresh is None:
            yield await admin.describe_topic(self._plan.topic)
            return
        try:
            try:
                topic = await admin.create_topic(fresh.name, fresh.partitions, fresh.replication_factor)
            except PenstockError as error:
                may_exist = error.outcome is Outcome.UNKNOWN
                raise
            yield topic
        finally:
            if may_exist:
                await self._delete(admin, fresh.name)

    async def _delete(self, admin: Admin, name: str) -> None:
        try:
            async with asyncio.timeout(DELETE_TIMEOUT_S):
                with suppress(UnknownTopicError):
                    await admin.delete_topic(name)
        except (PenstockError, TimeoutError, asyncio.CancelledError) as error:
            self._note(f"topic {name} may still exist: {str(error) or 'its deletion was not confirmed'}")
            if isinstance(error, asyncio.CancelledError):
                raise

    @asynccontextmanager
    async def _stopping(self, act: Callable[[], None]) -> AsyncIterator[None]:
        """Call `act` when `stopped` is set."""

        async def wait() -> None:
            await self.stopped.wait()
            act()

        task = asyncio.create_task(wait())
        try:
            yield
        finally:
            task.cancel()
            await asyncio.gather(task, return_exceptions=True)

    @asynccontextmanager
    async def _reporting_progress(self, stage: str, tally: Callable[[], BenchmarkCounters]) -> AsyncIterator[None]:
        began = now_ns()

        async def tell() -> None:
            while True:
                await asyncio.sleep(PROGRESS_S)
                self._tell(BenchmarkProgress(stage, (now_ns() - began) / 1e9, tally()))

        task = asyncio.create_task(tell())
        try:
            yield
        finally:
            task.cancel()
            await asyncio.gather(task, return_exceptions=True)

    @asynccontextmanager
    async def _measuring(self, admin: Admin, tally: Callable[[], BenchmarkCounters]) -> AsyncIterator[None]:
        """Measure the resource use of the nodes and of this process."""
        before, own, began = await self._usage(admin), ClientResourceUsage.now(), now_ns()
        async with self._reporting_progress("measuring", tally):
            yield
        self._watched_s = (now_ns() - began) / 1e9
        self._own = ClientResourceUsage.now().since(own)
        self._nodes = node_uses(before, await self._usage(admin), self._watched_s)

    async def _usage(self, admin: Admin) -> list[BrokerUsage]:
        try:
            return await admin.broker_usage()
        except PenstockError as error:
            self._note(f"the resource use of the nodes is unknown: {error}")
            return []

    # -- produce and e2e

    async def _warm_up(self, pool: ProducerPool) -> BenchmarkCounters:
        async with self._reporting_progress("warm-up", lambda: pool.tally):
            return await pool.warm_up()

    async def _produce(self, admin: Admin, pool: ProducerPool) -> BenchmarkReport:
        warmup = await self._warm_up(pool)
        async with self._measuring(admin, lambda: pool.tally):
            measured = await pool.measure()
        return self._report(measured.tally, warmup, [self._acknowledged(measured.tally)], measured.workers)

    async def _follow(self, admin: Admin, pool: ProducerPool) -> BenchmarkReport:
        """Run the end-to-end benchmark: produce, and measure how long each record takes to reach a consumer."""
        plan = self._plan
        async with EndToEndLatencyConsumer(self._job.servers, plan.topic, plan.run_id, self._job.timeout_s) as consumer:
            warmup = await self._warm_up(pool)
            await consumer.wait(warmup.done)
            consumer.begin()
            async with self._measuring(admin, lambda: consumer.tally):
                measured = await pool.measure()
                consumed = await consumer.wait(measured.tally.done)
        sent = measured.tally
        latencies = [self._acknowledged(sent), LatencyMeasurement(self._start, "consumed", consumed.latency)]
        report = self._report(sent, warmup, latencies, measured.workers)
        combined = replace(sent, done=consumed.done, bytes=consumed.bytes, last_ns=consumed.last_ns or sent.last_ns)
        return replace(report, tally=combined, not_consumed=max(0, sent.done - consumed.done))

    @property
    def _start(self) -> str:
        """The moment from which latency counts: at a fixed rate, when the record was scheduled to be sent."""
        return "due" if self._plan.rate else "sent"

    def _acknowledged(self, tally: BenchmarkCounters) -> LatencyMeasurement:
        end = "written" if self._plan.options.get("acks") == "none" else "acknowledged"
        return LatencyMeasurement(self._start, end, tally.latency)

    # -- consume

    async def _consume(self, admin: Admin) -> BenchmarkReport:
        job, plan = self._job, self._plan
        if job.fresh is not None:
            await self._fill()
        partitions = [TopicPartition(plan.topic, index) for index in range(plan.partitions)]
        reader = ThroughputConsumer(job.servers, partitions, job.form, job.timeout_s)
        async with self._stopping(reader.stop.set):
            if plan.warmup_s:
                async with self._reporting_progress("warm-up", lambda: reader.tally):
                    await reader.read(seconds=plan.warmup_s)
            async with self._measuring(admin, lambda: reader.tally):
                tally = await reader.read(seconds=plan.phase.seconds, records=plan.phase.records)
        return replace(self._report(tally, BenchmarkCounters(), [], ()), form=job.form)

    async def _fill(self) -> None:
        """Write the records that are read afterwards. Raises PenstockError if one fails."""
        plan = self._plan
        fill_plan = replace(plan, warmup_s=0.0, phase=BenchmarkPhase(records=plan.phase.records))
        async with (
            make_producer_pool(self._job.servers, fill_plan) as pool,
            self._stopping(pool.stop),
            self._reporting_progress("filling", lambda: pool.tally),
        ):
            tally = (await pool.measure()).tally
        if tally.failed or tally.unknown:
            reason = Reason[next(iter(tally.failures), Reason.OUTCOME_UNKNOWN.name)]
            message = f"cannot fill the topic: {tally.sent - tally.done} of {tally.sent} records failed"
            raise make_error(reason, message, {"topic": plan.topic})

    def _report(
        self,
        tally: BenchmarkCounters,
        warmup: BenchmarkCounters,
        latencies: Sequence[LatencyMeasurement],
        workers: Sequence[ClientResourceUsage],
    ) -> BenchmarkReport:
        own = self._own
        client = ClientResourceUsage(
            own.cpu_s + sum(usage.cpu_s for usage in workers),
            own.resident_bytes + sum(usage.resident_bytes for usage in workers),
        )
        failures = Counter(warmup.failures)
        if warmup.unknown:
            failures[Reason.OUTCOME_UNKNOWN.name] += warmup.unknown
        return BenchmarkReport(
            verb=self._job.verb,
            plan=self._plan,
            replication=self._topic.replication_factor,
            is_fresh=self._job.fresh is not None,
            tally=tally,
            latencies=latencies,
            nodes=self._nodes,
            client=client,
            watched_s=self._watched_s,
            warmup_failures=failures,
            interrupted=self.stopped.is_set(),
        )
