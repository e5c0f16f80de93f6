"""A tiered partition without a network: the real replica, manager, metadata and backup writer, and a real folder."""

import asyncio
from dataclasses import replace
from types import SimpleNamespace

from penstock.backup.calls.log_reader import LogChangedError
from penstock.backup.create.backup_job import BackupJob
from penstock.backup.create.prune_job import KeptBackups, prune
from penstock.backup.errors import ArchivedObjectError, BackupError, DiskReadError
from penstock.backup.formats.backup_format import (
    METADATA,
    BackupManifest,
    BackupSegmentBuilder,
    PartitionBackup,
    TopicBackup,
    encode_manifest,
    name_at,
    name_of,
    path_of,
)
from penstock.backup.formats.log_end import LogId
from penstock.backup.formats.tier_format import TierObjectName, with_table
from penstock.backup.locations.index_tree import IndexReader
from penstock.backup.locations.repository import BackupRepository
from penstock.backup.plans import pack_plan
from penstock.backup.plans.backup_plan import ResumePosition
from penstock.backup.rate_limiter import ByteRateLimiter
from penstock.backup.tiers.tier_job import TierWriter
from penstock.client import TopicPartition
from penstock.internal.v1 import controller_pb2, metadata_pb2
from penstock.internal.v1.data_pb2 import StoredBatch
from penstock.node.partitions import PartitionReadRequest
from penstock.node.partitions.cleanup.cleaner import RetentionClock, local_retention
from penstock.node.partitions.tier.cache import TierCache
from penstock.node.partitions.tier.manager import TierManager, TierManagerDependencies
from penstock.protocol.errors import PenstockError
from penstock.protocol.payload import record_batch_of, record_set_data
from penstock.protocol.reasons import Reason
from penstock.raft.metadata import state
from penstock.raft.metadata.command import CATALOG_LEVEL, encode
from penstock.raft.metadata.image import MetadataImage, PartitionInfo, TopicConfig, TopicInfo
from penstock.raft.metadata.view import MetadataCache
from penstock.v1 import backup_service_pb2 as pb
from penstock.v1.record_pb2 import RecordSet
from tests.backup.old_index import index_object
from tests.node.partitions.replica import COMMITTED, KEY, FollowerSlot, Replica, request

PLACE, LOG = TopicPartition("t", 0), LogId(*KEY)
UUID = "own"
CONFIG = {"cleanup_policy": "delete", "min_insync_replicas": 1}


class Run:
    """The steps of one backup of the world's partition."""

    def __init__(self, world, repository, skips_missing):
        self._world = world
        self.job = BackupJob(world, repository, ByteRateLimiter(None), float)
        self.destination = self.job.destination
        self.destination.skips_missing = skips_missing

    async def begin(self):
        destination, world = self.destination, self._world
        await destination.repository.claim(UUID)
        destination.former = await destination._former("c")
        await destination._open_location(destination.former)
        self.job._leaders = SimpleNamespace(topics={})
        self._writer = TierWriter(
            destination, PLACE, KEY.topic_id, world.describe(), destination._previous(PLACE, KEY.topic_id)
        )
        return self

    async def commit(self, end=None):
        saved = await self._writer.save(self._world.partition.high_watermark if end is None else end)
        await self.destination.write(METADATA + name_of(b""), b"")
        topic = TopicBackup("t", KEY.topic_id.hex(), 1, CONFIG, (saved,), is_tier=True)
        manifest = BackupManifest("", 0, "c", name_of(b""), (topic,), (), inexact=())
        self.manifest = await self.destination.commit(self.job._leaders, manifest)

    async def write_manifest(self):
        await self.job.repository.write_checked(path_of(self.manifest.name), encode_manifest(self.manifest))

    async def attach(self):
        assert not await self.job.location.attach(lambda _: 1)

    async def finish(self, end=None):
        await self.commit(end)
        await self.write_manifest()
        await self.attach()
        return self


class World:
    """It also stands for the connection of a backup to the leader, and for the controller."""

    def __init__(self, folder):
        self.repository = BackupRepository(str(folder))
        self.view = MetadataCache(MetadataImage(1, "c", CATALOG_LEVEL))
        self.attached = []
        self.time_ms = 1_700_000_000_000
        self.config = TopicConfig(remote_storage=True)
        self.tasks = []
        self.leader_epoch = 0
        self.elect()

    def elect(self, log=None):
        """Let a node with an empty cache lead, on a log from `copy_of_log` or on an empty one."""
        self.leader_epoch += 1
        info = PartitionInfo(0, (1, 2), (1, 2), (), 1, self.leader_epoch, 0, 1)
        topic = TopicInfo(KEY.topic_id, "t", self.config, (info,))
        self._publish(replace(self.view.image, version=self.view.image.version + 1, topics={KEY.topic_id: topic}))
        image, mark = log or (None, 0)
        self.replica = Replica(image, self.leader_epoch, mark=mark)
        self.partition, self.cache = self.replica.partition, TierCache(self.repository.store, 1 << 26)
        clock, spawn = (
            RetentionClock(self.now_ms, lambda: True),
            lambda work: self.tasks.append(asyncio.create_task(work)),
        )
        needs = (self.view, lambda: [self.partition], self._change, clock, lambda: True, spawn)
        self.manager = self.replica.tiers = TierManager("here", self.cache, TierManagerDependencies(*needs))
        self.partition.tier = self.manager.tier_of(self.partition, topic)
        self.replica.replicate()

    def configure(self, **settings):
        self.config, image = replace(self.config, **settings), self.view.image
        topic = replace(image.topics[KEY.topic_id], config=self.config)
        self._publish(replace(image, version=image.version + 1, topics={KEY.topic_id: topic}))

    def copy_of_log(self):
        return self.replica.disk.image, self.partition.high_watermark

    def _publish(self, image):
        self.view.publish(image)
        self.view._show()

    async def _change(self, asked, _timeout_s):
        image = self.view.image
        image, result = state.apply(
            image, image.version + 1, encode(metadata_pb2.MetadataCommand(set_tiers=asked.change))
        )
        self._publish(image)
        return controller_pb2.ChangeTiersResponse(result=result, metadata_version=image.version)

    def write(self, *values):
        for value in values:
            self.replica.send(request(value=value.encode()))
        self.replica.replicate()

    def settle_start(self):
        """The follower accepts the announced start, and both replicas move there."""
        start, core = self.partition.announced_start, self.partition.shell.leading()
        position = self.replica._position(core.log.durable_end)._replace(log_start_offset=start, accepted_start=start)
        for _ in range(2):
            self.partition.shell.perform(core.leader.on_fetch(FollowerSlot.follower, FollowerSlot.session, position))
            self.replica.flush()

    async def free_disk(self):
        """Let local retention delete all that it may."""
        self.partition.tier.loaded_index()
        await asyncio.gather(*self.cache._tasks)
        local_retention().move(self.partition, self.partition.high_watermark)
        self.settle_start()

    async def trim(self, offset):
        trimming = asyncio.create_task(self.partition.trim(offset, None, 60))
        while not trimming.done():
            await asyncio.sleep(0)
            self.settle_start()
            self.replica.tick()
        return trimming.result()

    async def values(self):
        """Return all records from the start on, and then the reason if the leader refuses to go on."""
        found, offset = [], self.partition.log_start_offset
        try:
            while batches := await self.partition.read(PartitionReadRequest(offset, 1 << 20, COMMITTED)):
                for batch in batches:
                    data = record_set_data(record_batch_of(batch.payload))
                    found += [one.value.decode() for one in RecordSet.FromString(data).records]
                offset = batches[-1].last_offset + 1
        except PenstockError as error:
            found.append(error.reason)
        return found

    async def expire(self):
        """Let retention delete all that it may."""
        while True:
            before = self.partition.log_start_offset, self.cache.requests
            await self.manager._round()
            await asyncio.gather(*self.cache._tasks, *self.tasks)
            self.settle_start()
            if before == (self.partition.log_start_offset, self.cache.requests) and not self.manager._wanted:
                return self.partition.log_start_offset

    async def begin(self, skips_missing=False, repository=None):
        """Return a backup that has just begun."""
        return await Run(self, repository or self.repository, skips_missing).begin()

    async def save(self, skips_missing=False):
        return await (await self.begin(skips_missing)).finish()

    async def save_in_format_1(self, with_manifest=True):
        """Extend the tier by one segment, as versions before catalogs did."""
        pointer, builder = self.partition.tier.pointer, BackupSegmentBuilder()
        async for batch in self.read(ResumePosition(pointer.end_offset), self.partition.high_watermark):
            builder.add(batch)
        entry, content = with_table(builder.finish(), KEY.topic_id, pointer.sequence + 1)
        await self.repository.store.write(entry.path(0), content)
        entries = [*await self.segments(), entry]
        path, content = index_object(TierObjectName(*KEY, entry.sequence), entries)
        await self.repository.store.write(path, content)
        asked = pb.AttachTierRequest(former_sequence=pointer.sequence, index=path, index_size_bytes=len(content))
        await self.attach_tier(PLACE, asked)
        if with_manifest:
            await self.repository.claim(UUID)
            await self.repository.store.write(METADATA + name_of(b""), b"")
            saved = PartitionBackup(0, entry.end, tuple(one.segment(0) for one in entries), path)
            topics = (TopicBackup("t", KEY.topic_id.hex(), 1, CONFIG, (saved,)),)
            self.time_ms += 1
            manifest = BackupManifest(name_at(self.time_ms), self.time_ms, "c", name_of(b""), topics, ())
            await self.repository.write_checked(path_of(manifest.name), encode_manifest(manifest))

    async def prune(self, keep=1):
        return await prune(self.repository, self, KeptBackups(keep), self.time_ms, validate_only=False)

    async def segments(self):
        """Return the entries of all segments that the pointer has."""
        indexes, path = IndexReader(self.repository), self.partition.tier.pointer.index
        return await indexes.segments((await indexes.read(path)).row(LOG).entries, 0, 0) if path else []

    def describe(self):
        return self.manager.describe(self.partition)

    # ---- what a backup needs of its cluster

    def now_ms(self):
        return self.time_ms

    async def list_tiers(self, is_latest=False):
        image = self.view.image
        pointers = [one for tiers in image.tiers.values() for one in tiers.values()]
        return pb.ListTiersResponse(
            cluster_uuid=UUID, tiers=pointers, topic_ids=image.topics, state=image.tier_location
        )

    async def describe_tier(self, _partition, _topic_id):
        return self.describe()

    async def update_tier_location(self, former_sequence, state):
        update = pb.UpdateTierLocationRequest(former_sequence=former_sequence, state=state)
        answer = await self._change(controller_pb2.ChangeTiersRequest(change=metadata_pb2.SetTiers(location=update)), 1)
        if answer.result.refusal:
            raise BackupError("another backup writes to this location")

    def reader(self, *_):
        return self

    async def read(self, position, end):
        offset = position.offset
        while offset < end:
            (batch,) = await self.partition.read(PartitionReadRequest(offset, 1, COMMITTED))
            base, last, leader_epoch, append_time_ms, _, payload, _ = batch
            yield StoredBatch(
                base_offset=base,
                last_offset=last,
                leader_epoch=leader_epoch,
                append_time_ms=append_time_ms,
                batch=payload,
            )
            offset = last + 1

    async def attach_tier(self, _partition, asked):
        try:
            await self.manager.attach(self.partition, asked, 60)
        except PenstockError as error:
            if error.reason is Reason.EXPECTED_OFFSET_MISMATCH:
                raise LogChangedError(error.message) from error
            raise
        self.attached.append(asked)


async def saved(folder, *values):
    """Return a world whose records are in the tier alone."""
    world = World(folder)
    world.write(*values)
    await world.save()
    await world.free_disk()
    assert world.partition.local_start == len(values)
    return world


def segments(folder):
    return [path for path in (folder / "tier").iterdir() if ".index." not in path.name]


async def with_index(folder):
    """Return a world whose first record is in a segment of its own, below an index."""
    world = await saved(folder, "a")
    world.time_ms += pack_plan.PACKED_MS
    await world.save()
    await world.prune()
    world.elect(world.copy_of_log())
    return world


def denied(_name):
    return BackupError("AccessDenied")


REFUSALS = {"denied": denied, "archived": ArchivedObjectError, "EIO": DiskReadError}
"""The ways in which a store fails to return an object that is intact."""


def refuse(repository, is_refused, refusal=denied):
    """Have the store fail to return some objects. Return what ends that."""
    store = repository.store
    before = {name: getattr(store, name) for name in ("read", "read_range", "is_archived")}

    def refusing(read):
        async def reading(name, *args, **options):
            if is_refused(name):
                raise refusal(name)
            return await read(name, *args, **options)

        return reading

    async def is_archived(name):
        return refusal is ArchivedObjectError and is_refused(name)

    def end():
        vars(store).update(before)
        repository.unreadable.clear()

    store.read, store.read_range, store.is_archived = refusing(store.read), refusing(store.read_range), is_archived
    return end
