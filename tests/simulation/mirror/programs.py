"""The programs of a world: the mirror's real jobs, each a process, and the producers and consumers that move."""

import asyncio
import contextlib
import math
from functools import partial

from penstock.client import Admin, NewRecord, Producer
from penstock.client.records import CommitPoint, TopicPartition
from penstock.mirror.copier import CopyOptions
from penstock.mirror.errors import (
    MirrorError,
    MirrorReplacedError,
    PromotionRefusedError,
    SourceUnavailableError,
)
from penstock.mirror.failover import ForcedPromotionJob
from penstock.mirror.move import move_group
from penstock.mirror.promotion import PromotionJob, PromotionOptions
from penstock.mirror.runner import MirrorOptions, MirrorRunner
from penstock.mirror.target import MirrorTarget
from penstock.protocol.errors import PenstockError
from penstock.protocol.reasons import Reason
from tests.simulation.cluster.process import ClientProcess
from tests.simulation.mirror.audit import setting_of
from tests.simulation.mirror.copies import HERE
from tests.simulation.mirror.kafka_source import ModelSource
from tests.violation import Violation

QUIET_MS = 400
PATIENCE_MS = 3_000
TIMEOUT_MS = 4_000


class WatchedTarget(MirrorTarget):
    """The real one. The audit sees its writes, and its process may be struck at any of them."""

    def __init__(self, process):
        super().__init__(process.first_address or process.site.bootstrap, timeout_ms=TIMEOUT_MS)
        process.first_address = None
        self._dependencies = process.dependencies()
        self._process, self._audit = process, process.world.audit

    async def _write(self, what, items, call):
        await self._process.before_write(what)
        fenced = [self._audit.is_fenced(one.topic_id, one.token) for one in items]
        results = await call()
        for asked, result, is_fenced in zip(items, results, fenced, strict=True):
            if is_fenced:
                self._process.check(self._audit.on_fenced_write, what, asked.topic_id, not result.HasField("error"))
        return results

    async def copy_batches(self, address, request):
        results = await self._write("batches", request.partitions, partial(super().copy_batches, address, request))
        for asked, result in zip(request.partitions, results, strict=True):
            if not result.HasField("error"):
                self._process.check(self._audit.on_end_told, asked, result.end_offset)
                self._process.trace("end", asked.topic_id[:2].hex(), asked.partition, result.end_offset)
        return results

    async def update_state(self, updates):
        process, began = self._process, self._process.now
        reports = [process.check(self._audit.on_report, one) for one in updates if one.state.HasField("progress")]
        results = await self._write("state", updates, partial(super().update_state, updates))
        if process.now - began < 1.0 and not any(one.HasField("error") for one in results):  # else one may be late
            for copy, report in filter(None, reports):
                copy.reports.remove(report)
        return results

    async def copy_offsets(self, group_id, offsets, *, final, single_run=None):
        copy = partial(super().copy_offsets, group_id, offsets, final=final, single_run=single_run)
        return await self._write("offsets", offsets, copy)

    async def set_mirror(self, topic, setting):
        await self._process.before_write("settings")
        self._process.trace("sets", topic.name, str(setting))
        if setting is not None and setting.is_closing:
            self._audit.promotions[setting.token] = self._process
        return await super().set_mirror(topic, setting)

    async def _alter(self, request):
        topic, answer = self._audit.topics.get(request.name), None
        is_fenced = topic and self._audit.is_fenced(topic.topic_id, setting_of(request.expected_mirror)["token"])
        try:
            return (answer := await super()._alter(request))
        finally:
            if is_fenced:
                self._process.check(self._audit.on_fenced_write, "settings", topic.topic_id, answer is not None)


class MirrorProcess(ClientProcess):
    """One of the commands of `penstock mirror`."""

    def __init__(self, site, world):
        super().__init__(site)
        self.world = world
        self.first_address = None
        """Its whole bootstrap at the next start."""
        self.stalled_until = 0.0
        """The source's answers about topics and groups are held up."""
        self.counted, self.writes_left, self.strike, self.strikes_first = None, math.inf, None, False
        """What happens to the process at one of its next writes: before it, or when the request has left."""

    @property
    def is_running(self):
        return bool(self.incarnation) and not self.done and not self.loop.is_closed()

    async def before_write(self, what):
        if self.counted not in {None, what}:
            return
        self.writes_left -= 1
        if self.writes_left == 0:
            self.site.scheduler.after(0.0, self.strike)
            if self.strikes_first:
                await asyncio.sleep(0.001)

    def look_at_memory(self):
        """Only a running mirror shows its queues."""

    def check(self, look, *arguments):
        try:
            if not self.loop.is_closed():
                return look(*arguments)
        except Violation as violation:
            self.world.fail(violation)
        return None

    def tell(self, text):
        self.trace("tells", text)

    def copy_options(self):
        return CopyOptions(self.world.traits.memory_bytes, self.world.audit.accepts_gaps)

    async def work(self):
        source, target = ModelSource(self.world, self), WatchedTarget(self)
        await target.open()
        await self.command(source, target, source if self.world.traits.schemas_s else None)
        await source.close()
        await target.close()

    async def command(self, source, target, schemas):
        raise NotImplementedError

    @contextlib.contextmanager
    def explained(self, *kinds):
        """Faults explain these errors, and those of the cluster."""
        try:
            yield
        except (*kinds, PenstockError) as error:
            self.trace("fails", type(error).__name__, str(error))
            self.error = error
            if getattr(error, "reason", None) in {Reason.INTERNAL, Reason.INVALID_ARGUMENT, Reason.INVALID_BATCH}:
                self.fault(str(error), error)


class RunningMirror(MirrorProcess):
    """`penstock mirror run` as a service: started again after a failure, but not when another has replaced it."""

    _runner = None

    async def command(self, source, target, schemas):
        options = MirrorOptions(records=self.copy_options())
        while True:
            self._runner = MirrorRunner(source, target, options, self.tell, schemas)
            with self.explained(SourceUnavailableError), self._may_find_no_name():
                try:
                    await self._runner.run()
                except MirrorReplacedError:
                    self.trace("replaced")
                    self.world.checks.count("replaced mirrors")
                    return
            if self._runner.has_started:
                self.fault(f"it has ended with {self.error!r}")
            await asyncio.sleep(0.2)

    @contextlib.contextmanager
    def _may_find_no_name(self):
        """It does not start if all that it could copy has the name of a promoted topic."""
        try:
            yield
        except MirrorError as error:
            replaced = (one for one in self.world.audit.topics.values() if one.source.is_deleted and not one.setting)
            if not any(str(error).startswith(f"topic {one.name} is left out") for one in replaced):
                raise
            self.error = error

    def look_at_memory(self):
        queued = sum(one.core.queued_bytes for one in self._runner._copier.partitions())
        if queued > (limit := self.world.traits.memory_bytes):
            self.world.fail(Violation(f"Memory: {queued} bytes are queued, the setting is {limit}"))


class Job(MirrorProcess):
    """A command that ends by itself."""

    error = None

    def __init__(self, site, world):
        super().__init__(site, world)
        self.began = self.now
        self.histories = {one: one.log.number for one in world.kafka.partitions()}


class Promoting(Job):
    def __init__(self, site, world, names, *, is_forced, with_groups=True):
        super().__init__(site, world)
        self.names, self.is_forced, self.with_groups = names, is_forced, with_groups

    async def command(self, source, target, schemas):
        audit = self.world.audit
        if self.is_forced:
            job = ForcedPromotionJob(target, PATIENCE_MS, self.tell)
            with self.explained(MirrorError):
                await job.run(self.names)
                self.check(self.world.stats.on_forced, self, job.result)
            self.check(audit.on_forced, self, job.result)
            return
        options = PromotionOptions(QUIET_MS, PATIENCE_MS, self.copy_options(), self.with_groups)
        with self.explained(MirrorError):
            result = await PromotionJob(source, target, options, self.tell, schemas).run(self.names)
            self.trace("promoted", result.ends, result.late)
            self.check(audit.on_promoted, self, result)
        if isinstance(self.error, PromotionRefusedError):
            self.world.checks.count("refused promotions")


class MovingGroup(Job):
    """`move-group`. Afterwards the group consumes here."""

    def __init__(self, site, world, group):
        super().__init__(site, world)
        self._group = group
        self.mirrored = [one for one in world.audit.topics.values() if one.setting]

    async def command(self, source, target, schemas):
        with self.explained(MirrorError):
            await move_group(source, target, self._group.group_id, PATIENCE_MS, self.tell)
            self.check(self.world.audit.on_moved, self, self._group)
            self.world.scheduler.after(self.rng.choice((0.1, 1.5)), self.world.movers.arrive, self._group.group_id)


class Movers(ClientProcess):
    """The producers and consumers in this cluster. Producers also try too early. Groups have no members."""

    def __init__(self, site, world):
        super().__init__(site)
        self._audit, self._groups = world.audit, {}

    def arrive(self, group_id):
        self._groups[group_id] = None

    async def work(self):
        producer, admin = Producer(self.site.bootstrap, idempotence=False), Admin(self.site.bootstrap, timeout_ms=1_000)
        producer._dependencies, admin._dependencies = self.dependencies(), self.dependencies()
        await producer.open()
        await admin.open()
        await asyncio.gather(self._produce(producer), self._consume(admin))

    def _copies(self):
        return [(topic, copy) for topic in self._audit.topics.values() for copy in topic.copies]

    async def _produce(self, producer):
        while await self.pause(0.05):
            for topic, copy in self._copies():
                is_due = not topic.setting and not copy.has_own_records
                if is_due or self.rng.random() < (0.2 if topic.is_closing else 0.01):
                    record = NewRecord(HERE + self._unique().encode(), HERE)
                    with contextlib.suppress(PenstockError):
                        await producer.append(topic.name, copy.source.index, [record], timeout=1.0 if is_due else 0.1)

    async def _consume(self, admin):
        while await self.pause(0.3):
            for group_id in list(self._groups):
                offsets = {
                    TopicPartition(topic.name, copy.source.index): CommitPoint(copy.end, None, HERE.decode())
                    for topic, copy in self._copies()
                    if self.rng.random() < 0.4
                }
                with contextlib.suppress(PenstockError):
                    await admin.alter_offsets(group_id, offsets)
