"""What the operator runs: backups, a restore, a mirror and its promotion, and changes of topics."""

import asyncio
import contextlib
from functools import partial

from penstock.backup.calls.cluster import BackupAdmin
from penstock.backup.create.backup_job import BackupJob
from penstock.backup.create.backup_run import back_up
from penstock.backup.create.prune_job import KeptBackups
from penstock.backup.errors import BackupError
from penstock.backup.locations.pins import reading_chosen
from penstock.backup.rate_limiter import ByteRateLimiter
from penstock.backup.restore.restore_job import RestoreJob, RestoreOptions
from penstock.client import Acl, AclFilter, Consumer, Producer, TopicExistsError, TopicPartition, UnknownTopicError
from penstock.client.errors import InvalidRequestError
from penstock.mirror.admin import MirrorAdmin
from penstock.mirror.errors import MirrorError, SourceUnavailableError
from penstock.mirror.failover import ForcedPromotionJob
from penstock.mirror.penstock_source import PenstockSource
from penstock.mirror.promotion import PromotionJob, PromotionOptions
from penstock.mirror.runner import MirrorOptions, MirrorRunner
from penstock.mirror.schemas import release_schemas
from penstock.mirror.schemas.from_penstock import PenstockSchemaCopier
from penstock.mirror.target import MirrorTarget
from penstock.mirror.topics import TopicSelection
from penstock.protocol.errors import PenstockError
from penstock.protocol.reasons import Reason
from tests.simulation.backups import contents
from tests.simulation.backups.audit import Moment
from tests.simulation.backups.service import repository_of
from tests.simulation.cluster.process import LoopClock
from tests.simulation.disasters.plan import ATTACH, OTHER_SCHEMA, SAME_TOPIC, TEARS
from tests.simulation.disasters.programs import COMPACTED, ORDERS, STAGES, TYPED, Stage
from tests.simulation.mirror.programs import PATIENCE_MS, QUIET_MS, TIMEOUT_MS
from tests.simulation.mirror.sites.programs import Program

RESIDENT = Stage("resident", "residents", "")
"""The group and the topic that a second cluster in use has. Its user has the name of the group."""
FORCE_PATIENCE_MS = 30_000
"""It outlasts the faults. A forced promotion that stops waiting goes on without the ends, which the lineage needs."""


class Command(Program):
    """A command that is repeated until it succeeds."""

    admin_type = BackupAdmin
    result, error = None, ""
    began = Moment()
    """A manifest that it writes must not be older than this. With None, it is not of the first cluster."""

    def began_for_manifest(self):
        return self.began

    async def work(self):
        while not await self.attempt():  # noqa: ASYNC110  an operator tries again
            await asyncio.sleep(0.1)

    async def attempt(self):
        try:
            async with self.client(self.admin_type, timeout_ms=TIMEOUT_MS) as admin:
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
        return repository_of(self, self.world.backup_part)


# ---- topics


class Founding(Command):
    async def command(self, admin):
        for name, partitions in self.world.topics.items():
            with contextlib.suppress(TopicExistsError):
                await admin.create_topic(name, partitions, 3, self._config(name))
        queue = STAGES["queue"].name
        if "queue" in self.world.traits.features and queue not in {one.name for one in await admin.list_queues()}:
            await admin.create_queue(queue, [ORDERS], max_deliveries=100, start="earliest")

    def _config(self, name):
        if name in COMPACTED:
            # A mirror stops if a tombstone goes before it has seen it.
            kept_ms = 600_000 if self.world.traits.has_mirror else self.rng.choice((0, 400, 600_000))
            return {"cleanup_policy": "compact", "min_dirty_ratio": 0, "delete_retention_ms": kept_ms}
        if "tiers" in self.world.traits.features and name != TYPED and self.rng.random() < 0.7:
            return {"remote_storage": True, "local_retention_bytes": self.rng.choice((1, 500))}
        return {}


class Settling(Command):
    """Gives the second cluster a topic, a group and a user of its own, and what conflicts with the backup."""

    async def command(self, admin):
        with contextlib.suppress(TopicExistsError):
            await admin.create_topic(RESIDENT.source, 1)
        async with self.client(Producer) as producer:
            await (await producer.send(RESIDENT.source, b"resident"))
        await admin.alter_offsets(RESIDENT.name, {TopicPartition(RESIDENT.source, 0): 1})
        if not await admin.list_users():
            await admin.alter_user(RESIDENT.name)
        await admin.add_acls([Acl(f"User:{RESIDENT.name}", "read", "topic", RESIDENT.source)])
        if self.world.traits.conflict == OTHER_SCHEMA:
            await admin.register_schema(RESIDENT.name, {"type": "record", "name": RESIDENT.name, "fields": []})
        if self.world.traits.conflict == SAME_TOPIC:
            with contextlib.suppress(TopicExistsError):
                await admin.create_topic(ORDERS, 1)


class Growing(Command):
    async def command(self, admin):
        name = self.rng.choice([name for name in self.world.topics if name not in COMPACTED])
        with contextlib.suppress(InvalidRequestError):  # it may have the partition already
            await admin.add_partitions(name, self.world.topics[name] + 1)


class Clearing(Command):
    """Deletes the second cluster's own topic that has the name of one in the backup."""

    async def command(self, admin):
        with contextlib.suppress(UnknownTopicError):
            await admin.delete_topic(ORDERS)


class Forgetting(Clearing):
    """Deletes that topic by mistake, and all users and ACLs on purpose."""

    async def command(self, admin):
        await super().command(admin)
        await admin.remove_acls([AclFilter()])
        for user in await admin.list_users():
            await admin.delete_user(user.name)


class Reading(Command):
    async def command(self, admin):
        async with self.client(Consumer, isolation="read_committed") as consumer:
            return await contents.of_cluster(admin, consumer)


# ---- backups


class TakingOver(Command):
    """`backup create --take-over`, at the second cluster. Its result is the manifest."""

    began = None

    async def command(self, admin):
        job = BackupJob(admin, self.repository(), ByteRateLimiter(None), LoopClock(self.loop).monotonic_ms)
        return await job.run((), takes_over=True)


class Saving(Command):
    """`backup create --every … --keep 1`, at the second cluster."""

    began = None

    async def work(self):
        while True:
            await self.attempt()
            await asyncio.sleep(self.rng.uniform(0.02, 0.2))

    async def command(self, admin):
        job = BackupJob(admin, self.repository(), ByteRateLimiter(None), LoopClock(self.loop).monotonic_ms)
        await back_up(job, job.run(()), KeptBackups(1), on_made=lambda _: None, on_failed=lambda: None)
        is_restoring = any(one.config.restoring for one in await admin.list_topics())
        self.world.checks.count("prunings beside a restore" if is_restoring else "prunings at the second cluster")


class RestoreCommand(Command):
    def job(self, admin):
        return RestoreJob(admin, self.repository(), ByteRateLimiter(None), LoopClock(self.loop).monotonic_ms)

    async def restore(self, admin, options):
        job = self.job(admin)
        manifest = await job.find_backup(None, options, validate_only=False)
        await job.run(manifest, options, validate_only=False)
        return manifest


class Conflicting(RestoreCommand):
    """`backup restore` without options. Its result is the refusal, or None."""

    async def command(self, admin):
        try:
            await self.restore(admin, RestoreOptions())
        except (BackupError, InvalidRequestError) as error:
            return str(error)
        return None


class RestoringAgain(RestoreCommand):
    """`backup restore --skip-existing`. Its result is the manifest."""

    async def command(self, admin):
        options = RestoreOptions([ORDERS] if self.rng.random() < 0.2 else [], skips_existing=True)
        return await self.restore(admin, options)


class Restoring(RestoreCommand):
    """`backup restore`, of the default backup or of an earlier one. Its result is the manifest."""

    _name = None

    async def command(self, admin):
        attaches = self.world.traits.recovery == ATTACH
        # An attempt that was killed in its last step has opened some of the topics already.
        has_some = any(one.name != RESIDENT.source and not one.config.restoring for one in await admin.list_topics())
        options = RestoreOptions(
            attaches=attaches,
            takes_over=attaches,
            skips_existing=has_some,
            forces_access=self.world.traits.asks_for_users,
        )
        if self.world.has_service:  # it has time to prune before a tier is attached, and before a topic is opened
            admin.attach_tier = self._late(admin.attach_tier, 1.5)
            admin.alter_topic = self._late(admin.alter_topic, 0.3)
        job = self.job(admin)
        # Only the objects of tiers are read back, and the loss may have kept a run from withdrawing a late manifest.
        names = () if any(one.kind == TEARS for one in self.world.plan) else await self.repository().names()
        earlier = sorted((self.world.backup_part.saved.keys() - self.world.backup_part.late).intersection(names))
        # A cluster that has saved topics of its own gets that backup by default.
        must_name = self.world.traits.is_second_in_use and self.world.has_service
        if self.world.has_service and self._name not in names:  # it was pruned between two attempts that began nothing
            self._name = None
        name = self._name or self.rng.choice(earlier if must_name else [None, None, *earlier])
        choose = partial(job.find_backup, name, options, validate_only=False)
        async with (
            reading_chosen(self.repository(), choose)
            if self.world.has_service
            else contextlib.nullcontext(await choose())
        ) as manifest:
            self._name = manifest.name
            await job.run(manifest, options, validate_only=False)
        self.trace("restored", manifest.name, job.result.notes)
        return manifest

    def _late(self, call, most_s):
        async def later(*arguments, **options):
            await asyncio.sleep(most_s * self.rng.random())
            return await call(*arguments, **options)

        return later


# ---- the mirror


class MirrorCommand(Command):
    admin_type = MirrorTarget

    @contextlib.asynccontextmanager
    async def source(self, target):
        """Yield the first cluster as a source of records, and of schemas."""
        async with (
            self.client(MirrorAdmin, self.world.bootstrap, timeout_ms=TIMEOUT_MS) as admin,
            contextlib.AsyncExitStack() as stack,
        ):
            source = PenstockSource(admin)
            stack.push_async_callback(source.close)
            yield source, PenstockSchemaCopier(admin, target, tell=self.trace)


class Mirroring(MirrorCommand):
    async def command(self, admin):
        async with self.source(admin) as (source, schemas):
            await MirrorRunner(
                source, admin, MirrorOptions(TopicSelection(self.world.own_topics)), self.trace, schemas
            ).run()


class Promoting(MirrorCommand):
    async def command(self, admin):
        async with self.source(admin) as (source, schemas):
            job = PromotionJob(source, admin, PromotionOptions(QUIET_MS, PATIENCE_MS), self.trace, schemas)
            await job.run(list(self.world.topics))
        await release_schemas(admin)


class Forcing(MirrorCommand):
    async def command(self, admin):
        await ForcedPromotionJob(admin, FORCE_PATIENCE_MS, self.trace).run(list(self.world.topics))
        await release_schemas(admin)
