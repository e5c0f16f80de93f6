"""A tiered partition without a network: the real replica, manager, metadata and backup writer, and a real folder."""

import asyncio
from dataclasses import replace

from penstock.client import TopicPartition
from penstock.client.backup.backup_job import BackupJob
from penstock.client.backup.cluster import LogChangedError
from penstock.client.backup.rate_limiter import ByteRateLimiter
from penstock.client.backup.repository import BackupRepository
from penstock.client.backup.tier_job import TierWriter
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
from penstock.raft.metadata.command import TIER_LEVEL, encode
from penstock.raft.metadata.image import MetadataImage, PartitionInfo, TopicConfig, TopicInfo
from penstock.raft.metadata.view import MetadataCache
from penstock.v1.record_pb2 import RecordSet
from tests.node.partitions.replica import COMMITTED, KEY, FollowerSlot, Replica, request

PLACE = TopicPartition("t", 0)


class World:
    """It also stands for the connection of a backup to the leader, and for the controller."""

    def __init__(self, folder):
        self.repository = BackupRepository(str(folder))
        self.view = MetadataCache(MetadataImage(1, "c", TIER_LEVEL))
        self.attached = []
        self.previous = None
        self.leader_epoch = 0
        self.elect()

    def elect(self, log=None):
        """Let a node with an empty cache lead, on a log from `copy_of_log` or on an empty one."""
        self.leader_epoch += 1
        info = PartitionInfo(0, (1, 2), (1, 2), (), 1, self.leader_epoch, 0, 1)
        topic = TopicInfo(KEY.topic_id, "t", TopicConfig(remote_storage=True), (info,))
        self._publish(replace(self.view.image, version=self.view.image.version + 1, topics={KEY.topic_id: topic}))
        image, mark = log or (None, 0)
        self.replica = Replica(image, self.leader_epoch, mark=mark)
        self.partition, self.cache = self.replica.partition, TierCache(self.repository.store, 1 << 26)
        needs = (self.view, lambda: [self.partition], self._change, RetentionClock(int, bool), lambda: True, None)
        self.manager = self.replica.tiers = TierManager("here", self.cache, TierManagerDependencies(*needs))
        self.partition.tier = self.manager.tier_of(self.partition, topic)
        self.replica.replicate()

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

    async def writer(self, skips_missing=False):
        """Return the writer of a backup that has just begun."""
        job = BackupJob(self, self.repository, ByteRateLimiter(None), float)
        job.skips_missing = skips_missing
        job.present = {name: one.size for name, one in (await self.repository.objects()).items()}
        return TierWriter(job, PLACE, KEY.topic_id, self.manager.describe(self.partition), self.previous)

    async def save(self, skips_missing=False):
        self.previous = await (await self.writer(skips_missing)).save(self.partition.high_watermark)
        return self.previous

    # ---- what a backup needs of its cluster

    def now_ms(self):
        return 0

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
