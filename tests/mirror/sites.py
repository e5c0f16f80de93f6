"""Two clusters with a topic at the source, and the jobs of a mirror between them."""

import asyncio
import contextlib
import functools
from dataclasses import dataclass, field

import pytest

from penstock.client import Consumer, NewRecord, Producer
from penstock.mirror import copier
from penstock.mirror import runner as runners
from penstock.mirror.admin import MirrorAdmin
from penstock.mirror.copier import CopyOptions
from penstock.mirror.errors import MirrorReplacedError
from penstock.mirror.failover import ForcedPromotionJob
from penstock.mirror.move import move_group
from penstock.mirror.penstock_source import PenstockSource
from penstock.mirror.preview import preview_mirror
from penstock.mirror.promotion import PromotionJob, PromotionOptions
from penstock.mirror.runner import MirrorOptions, MirrorRunner
from penstock.mirror.target import MirrorTarget
from penstock.mirror.topics import GroupSelection, TopicSelection
from penstock.protocol.empty_batch import EMPTY_PAYLOAD
from penstock.v1 import mirror_service_pb2 as pb
from tests.simulation.scripted import simulated
from tests.waiting import poll_until

TOPIC = "orders"
LIMITS = {"offsets_topic_partitions": 1, "transactions_topic_partitions": 1, "compaction_interval_ms": 500}
PATIENCE_S = 120
"""The virtual time that a simulated test may take."""


class CompactedSource(PenstockSource):
    """A source without some batches. A node would take minutes to remove a tombstone."""

    def __init__(self, admin, compacted):
        super().__init__(admin)
        self.compacted = compacted

    async def fetch(self, *arguments):
        reads = await super().fetch(*arguments)
        for batch in (batch for read in reads for batch in read.batches if batch.base_offset in self.compacted):
            batch.batch = EMPTY_PAYLOAD
        return reads


@dataclass
class Sites:
    there: str
    here: str
    admin: MirrorAdmin
    target: MirrorTarget
    producer: Producer
    name: str
    clusters: tuple
    told: list = field(default_factory=list)
    compacted: set = field(default_factory=set)

    @contextlib.asynccontextmanager
    async def source(self):
        source = CompactedSource(self.admin, self.compacted)
        try:
            yield source
        finally:
            await source.close()

    @contextlib.asynccontextmanager
    async def mirror(self, *, accepts_gap=False, schemas=None, groups=(), patterns=(), **selection):
        topics, records = TopicSelection([self.name, *patterns], **selection), CopyOptions(accepts_gap=accepts_gap)
        options = MirrorOptions(topics, records, groups=GroupSelection(groups))
        async with self.source() as source:
            runner = MirrorRunner(source, self.target, options, self.told.append, schemas)
            task = asyncio.create_task(runner.run())

            async def has_started():
                return runner.has_started or (task.done() and task.result())

            try:
                await poll_until(has_started)
                yield task
            finally:
                task.cancel()
                await asyncio.wait([task])
                if not task.cancelled() and not isinstance(task.exception(), MirrorReplacedError):
                    raise task.exception()

    async def write(self, count, partition=0):
        records = [NewRecord(b"v%d" % at, key=b"k", headers=[("h", b"1")], timestamp_ms=5 + at) for at in range(count)]
        await self.producer.append(self.name, partition, records)

    async def trim(self, offset):
        """At the source, and wait until the copy has followed."""
        await self.admin.trim_topic(self.name, offset)

        async def holds():
            return list((await self.target.log_starts([(await self.target.topics())[self.name]])).values()) == [offset]

        await poll_until(holds)

    async def status(self):
        return (await self.target.list_mirrors([self.name], include_partitions=True))[0]

    async def reaches(self, *ends):
        async def holds():
            reports = [one.progress for one in (await self.status()).partitions]
            return tuple(one.end_offset for one in reports) == ends and all(one.has_caught_up for one in reports)

        await poll_until(holds)

    async def stops(self):
        async def holds():
            return (await self.status()).status == pb.MIRROR_STATUS_STOPPED

        await poll_until(holds)
        return await self.status()

    async def has_problem(self, words):
        """Empty: none."""

        async def holds():
            problem = (await self.status()).problem
            return words in problem if words else not problem

        await poll_until(holds)

    async def has_offset(self, group, *offsets):
        async def holds():
            groups = [one.group_id for one in await self.target.list_groups()]
            found = await self.target.group_offsets(group) if group in groups else {}
            return [one.offset for one in found.values()] == list(offsets)

        await poll_until(holds)

    async def promote(self, *others, **options):
        async with self.source() as source:
            job = PromotionJob(source, self.target, PromotionOptions(quiet_ms=0, **options), self.told.append)
            return await job.run([self.name, *others])

    async def move(self, group, timeout_ms=30_000, **options):
        async with self.source() as source:
            return await move_group(source, self.target, group, timeout_ms, self.told.append, **options)

    async def force(self, *, validate_only=True):
        job = ForcedPromotionJob(self.target, 30_000, self.told.append)
        return await job.run([self.name], validate_only=validate_only)

    async def preview(self, *groups, **selection):
        options = MirrorOptions(TopicSelection([self.name], **selection), groups=GroupSelection(groups))
        async with self.source() as source:
            return await preview_mirror(source, self.target, options)

    async def leaves_out(self, words):
        """Empty: nothing."""

        async def holds():
            status = await self.status()
            left_out, is_incomplete = (
                status.partitions[0].progress.left_out,
                status.status == pb.MIRROR_STATUS_INCOMPLETE,
            )
            return is_incomplete and words in left_out if words else status.status == pb.MIRROR_STATUS_FOLLOWING

        await poll_until(holds)

    async def records(self, bootstrap):
        found = []
        async with Consumer(bootstrap, isolation="read_committed") as consumer:
            await consumer.assign_topics([self.name], start="earliest")
            ends = await consumer.end_offsets(consumer.assignment())
            while any(consumer.position(partition) < end for partition, end in ends.items()):
                found += [record[:7] for record in await consumer.poll(10_000, timeout=0.2)]
        return sorted(found)


@pytest.fixture
def short_intervals(monkeypatch):
    for name, time_ms in (("TOPICS_MS", 300), ("TOPICS_SOON_MS", 200), ("OFFSETS_MS", 100), ("WATCH_MS", 50)):
        monkeypatch.setattr(runners, name, time_ms)
    monkeypatch.setattr(copier, "LEAST_INTERVAL_MS", 150)
    monkeypatch.setattr(copier, "REFUSED_MS", 100)


@contextlib.asynccontextmanager
async def opened_sites(first, second, topic=TOPIC):
    there, here = first.bootstrap, second.bootstrap
    async with MirrorAdmin(there) as admin, MirrorTarget(here) as target, Producer(there) as producer:
        await admin.create_topic(topic, 1)
        yield Sites(there, here, admin, target, producer, topic, (first, second))


def simulated_sites(test):
    """Decorate a test. Its first parameter gets the `Sites` of two new simulated clusters with one node each."""

    @pytest.mark.usefixtures("short_intervals")
    @simulated(nodes=1, **LIMITS)
    @functools.wraps(test)
    async def run(first, *arguments, **named):
        async with asyncio.timeout(PATIENCE_S), opened_sites(first, first.another(**LIMITS)) as sites:
            await test(sites, *arguments, **named)

    return run
