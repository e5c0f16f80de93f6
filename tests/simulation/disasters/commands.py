"""What the operator runs: backups, a restore, a mirror and its promotion, and changes of topics."""

import asyncio
import contextlib
from functools import partial

from penstock.client import Acl, Consumer, Producer, TopicExistsError, TopicPartition, UnknownTopicError
from penstock.client.backup.backup_format import backup_at, decode_manifest
from penstock.client.backup.backup_job import BackupJob
from penstock.client.backup.cluster import BackupAdmin
from penstock.client.backup.errors import BackupError
from penstock.client.backup.prune_job import KeptBackups, prune
from penstock.client.backup.rate_limiter import ByteRateLimiter
from penstock.client.backup.repository import BackupRepository
from penstock.client.backup.restore_job import RestoreJob, RestoreOptions
from penstock.client.errors import InvalidRequestError
from penstock.client.mirror.errors import MirrorError, SourceUnavailableError
from penstock.client.mirror.failover import ForcedPromotionJob
from penstock.client.mirror.penstock_source import PenstockSource
from penstock.client.mirror.promotion import PromotionJob, PromotionOptions
from penstock.client.mirror.runner import MirrorOptions, MirrorRunner
from penstock.client.mirror.schemas import release_schemas
from penstock.client.mirror.schemas.from_penstock import PenstockSchemaCopier
from penstock.client.mirror.target import MirrorTarget
from penstock.client.network.failures import UnknownCallError
from penstock.protocol.errors import PenstockError
from penstock.protocol.reasons import Reason
from tests.simulation.cluster.process import LoopClock
from tests.simulation.disasters import contents
from tests.simulation.disasters.audit import Moment
from tests.simulation.disasters.plan import ATTACH
from tests.simulation.disasters.programs import COMPACTED, ORDERS, SCRATCH, STAGES, TYPED, Stage
from tests.simulation.mirror.programs import PATIENCE_MS, QUIET_MS, TIMEOUT_MS
from tests.simulation.mirror.sites.programs import Program
from tests.simulation.tiering.location import ADDRESS, LocationClient

RESIDENT = Stage("resident", "residents", "")
"""The group and the topic that a second cluster in use has. Its user has the name of the group."""


class AuditedStore(LocationClient):
    """Shows the world each manifest before it is sent, since its writer may not live to hear the answer."""

    def __init__(self, process):
        super().__init__(process.world.location, process.site.host)
        self._process = process

    async def write(self, name, content):
        world = self._process.world
        world.objects[name] = content
        if backup_at(name) and self._process.began is not None:
            world.on_manifest(decode_manifest(name, content), self._process.began)
        await super().write(name, content)


class Command(Program):
    """A command that is repeated until it succeeds."""

    admin_type = BackupAdmin
    timeout_ms = TIMEOUT_MS
    result, error = None, ""
    began = Moment()
    """A manifest that it writes must not be older than this. With None, it is not of the first cluster."""

    async def work(self):
        while not await self.attempt():  # noqa: ASYNC110  an operator tries again
            await asyncio.sleep(0.1)

    async def attempt(self):
        try:
            async with self.client(self.admin_type, timeout_ms=self.timeout_ms) as admin:
                self.result = await self.command(admin)
        except (BackupError, MirrorError, SourceUnavailableError, PenstockError) as error:
            self.error = f"{type(error).__name__}: {error}"
            self.trace("fails", self.error)
            if getattr(error, "reason", None) is Reason.INTERNAL:
                raise
            return False
        return True

    async def command(self, admin):
        raise NotImplementedError

    def repository(self):
        repository = BackupRepository(ADDRESS, lambda: self.world.unique().hex())
        repository.store = AuditedStore(self)
        return repository


# ---- topics


class Founding(Command):
    async def command(self, admin):
        for name, partitions in self.world.topics.items():
            with contextlib.suppress(TopicExistsError):
                await admin.create_topic(name, partitions, 3, self._config(name))
        if "queue" in self.world.traits.features and not await admin.list_queues():
            await admin.create_queue(STAGES["queue"].name, [ORDERS], max_deliveries=100, start="earliest")

    def _config(self, name):
        if name in COMPACTED:
            # A mirror stops if a tombstone goes before it has seen it.
            kept_ms = 600_000 if self.world.has_mirror else self.rng.choice((0, 400, 600_000))
            return {"cleanup_policy": "compact", "min_dirty_ratio": 0, "delete_retention_ms": kept_ms}
        if "tiers" in self.world.traits.features and name not in {SCRATCH, TYPED} and self.rng.random() < 0.7:
            return {"remote_storage": True, "local_retention_bytes": self.rng.choice((1, 500))}
        return {}


class Settling(Command):
    """Gives the second cluster a topic, a group and a user of its own."""

    async def command(self, admin):
        with contextlib.suppress(TopicExistsError):
            await admin.create_topic(RESIDENT.source, 1)
        async with self.client(Producer) as producer:
            await (await producer.send(RESIDENT.source, b"resident"))
        await admin.alter_offsets(RESIDENT.name, {TopicPartition(RESIDENT.source, 0): 1})
        if not await admin.list_users():
            await admin.alter_user(RESIDENT.name)
        await admin.add_acls([Acl(f"User:{RESIDENT.name}", "read", "topic", RESIDENT.source)])


class Growing(Command):
    async def command(self, admin):
        name = self.rng.choice([name for name in self.world.topics if name not in COMPACTED])
        with contextlib.suppress(InvalidRequestError):  # it may have the partition already
            await admin.add_partitions(name, self.world.topics[name] + 1)


class Recreating(Command):
    async def command(self, admin):
        with contextlib.suppress(UnknownTopicError):
            await admin.delete_topic(SCRATCH)
        await self.pause(0.1)
        with contextlib.suppress(TopicExistsError):
            await admin.create_topic(SCRATCH, 1, 3)


class Trimming(Command):
    async def command(self, admin):
        await admin.trim_topic(SCRATCH, "everything")


class Reading(Command):
    async def command(self, admin):
        async with self.client(Consumer, isolation="read_committed") as consumer:
            return await contents.of_cluster(admin, consumer)


# ---- backups


class WatchedAdmin(BackupAdmin):
    """The real one, with the delays of the world's traits. Faults can wait for the steps of a backup."""

    process = _reads_at = None

    async def list_groups(self, *arguments, **options):
        self._reads_at = None  # each attempt begins with this call
        return await super().list_groups(*arguments, **options)

    def leaders(self):
        leaders = super().leaders()
        leaders.call = partial(self._call_late, leaders.call)
        return leaders

    async def _call_late(self, call, node_id, method, *arguments, **options):
        process, traits = self.process, self.process.world.traits
        if method in traits.unknown_calls:
            raise UnknownCallError(Reason.UNSUPPORTED, f"node {node_id} does not know {method}")
        await asyncio.sleep(traits.call_delay_s * process.rng.random() ** 2)
        answer = await call(node_id, method, *arguments, **options)
        if method == "ListTransactionalOffsets" or (method == "PauseCommits" and process.rng.random() < 0.3):
            process.world.faults.on_step(process, "pause")
        return answer

    def reader(self, *arguments, **options):
        process, reader = self.process, super().reader(*arguments, **options)
        process.world.faults.on_step(process, "read")
        self._reads_at = self._reads_at or process.now + process.world.traits.read_delay_s
        reader.read = partial(self._read_late, self._reads_at, reader.read)
        return reader

    async def _read_late(self, time, read, *arguments, **options):
        await asyncio.sleep(max(0.0, time - self.process.now))
        async with contextlib.aclosing(read(*arguments, **options)) as batches:
            async for batch in batches:
                yield batch


class BackingUp(Command):
    """`backup create --every … --keep 3`."""

    admin_type = WatchedAdmin

    async def work(self):
        if self.world.traits.unknown_calls:
            self.timeout_ms = 600  # some transactions stay open for longer
        while await self.pause(0.25):
            self.began = self.world.audit.now()
            if not await self.attempt():
                self.world.on_failed_backup(self.error)

    async def command(self, admin):
        admin.process = self
        clock, repository = LoopClock(self.loop), self.repository()
        job = BackupJob(admin, repository, ByteRateLimiter(None), clock.monotonic_ms)
        manifest = await job.run(())
        self.trace("backup", manifest.name, job.progress.notes)
        self.world.on_backup(manifest)
        await prune(repository, admin, KeptBackups(3), clock.wall_ms(), validate_only=False)


class TakingOver(Command):
    """`backup create --take-over`, at the second cluster. Its result is the manifest."""

    began = None

    async def command(self, admin):
        job = BackupJob(admin, self.repository(), ByteRateLimiter(None), LoopClock(self.loop).monotonic_ms)
        return await job.run((), takes_over=True)


class Restoring(Command):
    """`backup restore`, of the default backup or of an earlier one. Its result is the manifest."""

    _name = None

    async def command(self, admin):
        repository, attaches = self.repository(), self.world.traits.recovery == ATTACH
        # An attempt that was killed in its last step has opened some of the topics already.
        has_some = any(one.name in self.world.topics and not one.config.restoring for one in await admin.list_topics())
        options = RestoreOptions(
            attaches=attaches,
            takes_over=attaches,
            skips_existing=has_some,
            forces_access=self.world.traits.asks_for_users,
        )
        job = RestoreJob(admin, repository, ByteRateLimiter(None), LoopClock(self.loop).monotonic_ms)
        # Of two backups side by side, the slower one may end after the other has pruned its objects.
        earlier = () if self.world.backups[1].incarnation else await repository.names()
        name = self._name or self.rng.choice([None, None, *earlier])
        manifest = await job.find_backup(name, options, validate_only=False)
        self._name = manifest.name
        await job.run(manifest, options, validate_only=False)
        self.trace("restored", manifest.name, job.result.notes)
        return manifest


# ---- the mirror


class MirrorCommand(Command):
    admin_type = MirrorTarget

    @contextlib.asynccontextmanager
    async def source(self, target):
        """Yield the first cluster as a source of records, and of schemas."""
        async with (
            self.client(BackupAdmin, self.world.bootstrap, timeout_ms=TIMEOUT_MS) as admin,
            contextlib.AsyncExitStack() as stack,
        ):
            source = PenstockSource(admin)
            stack.push_async_callback(source.close)
            yield source, PenstockSchemaCopier(admin, target, tell=self.trace)


class Mirroring(MirrorCommand):
    async def command(self, admin):
        async with self.source(admin) as (source, schemas):
            await MirrorRunner(source, admin, MirrorOptions(), self.trace, schemas).run()


class Promoting(MirrorCommand):
    async def command(self, admin):
        async with self.source(admin) as (source, schemas):
            job = PromotionJob(source, admin, PromotionOptions(QUIET_MS, PATIENCE_MS), self.trace, schemas)
            await job.run(list(self.world.topics))
        await release_schemas(admin)


class Forcing(MirrorCommand):
    async def command(self, admin):
        await ForcedPromotionJob(admin, PATIENCE_MS, self.trace).run(list(self.world.topics))
        await release_schemas(admin)
