"""A mirror's reader of a Penstock cluster, in worlds whose nodes fail but lose no committed record."""

import asyncio
from collections import Counter

import pytest

from penstock.client import TopicPartition
from penstock.client.tasks import end_tasks
from penstock.mirror.admin import MirrorAdmin
from penstock.mirror.errors import SourceUnavailableError
from penstock.mirror.penstock_source import PenstockSource
from penstock.mirror.source import SourceFaultKind, SourcePosition
from tests.simulation.cluster.administering import AdminClient
from tests.simulation.cluster.world import World

pytestmark = pytest.mark.nightly


async def follow(source, seen):
    """Read all partitions as a copier does, and note each answer."""
    positions = {}
    while True:
        await asyncio.sleep(0.2)
        try:
            topics = (await source.describe(lambda _: True)).topics.values()
        except SourceUnavailableError:
            continue
        by_leader = {}
        for topic in topics:
            for index in range(topic.partitions):
                first = SourcePosition(TopicPartition(topic.name, index), topic.topic_id, 0, None)
                position = positions.setdefault(first[:2], first)
                by_leader.setdefault(source.leader_of(position.partition), []).append(position)
        reads = await source.inspect([position for led in by_leader.values() for position in led])
        by_leader.pop(None, None)
        for some in await asyncio.gather(*(source.fetch(*led, 20_000, 100) for led in by_leader.items())):
            reads += some
        for read in reads:
            seen.append(read)
            position = read.position
            if read.batches:
                last = read.batches[-1]
                positions[position[:2]] = SourcePosition(*position[:2], last.last_offset + 1, last.leader_epoch)
            elif read.fault and read.fault.kind is SourceFaultKind.BELOW_START:
                positions[position[:2]] = SourcePosition(*position[:2], read.bounds.start, None)


def run(seed):
    seen, work = [], AdminClient.work

    async def work_and_follow(client):
        admin = MirrorAdmin(client.site.bootstrap, timeout_ms=4_000)
        admin._dependencies = client.dependencies()
        async with admin:
            source = PenstockSource(admin)
            task = asyncio.create_task(follow(source, seen))
            try:
                await work(client)
                assert not task.done(), task.exception()
            finally:
                await end_tasks([task])
                await source.close()

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(AdminClient, "work", work_and_follow)
        assert World(seed).run().failure is None
    return seen


def test_rule_61_changes_of_leaders_are_no_divergence():
    seen = [read for seed in (1, 3, 4) for read in run(seed)]
    faults = Counter(read.fault.kind for read in seen if read.fault)
    assert faults[SourceFaultKind.UNAVAILABLE]
    assert not faults[SourceFaultKind.DIVERGED]
    assert len({batch.leader_epoch for read in seen for batch in read.batches}) > 1
    for read in seen:
        offset = read.position.offset
        for batch in read.batches:
            assert batch.base_offset <= offset <= batch.last_offset < read.bounds.stable_end
            offset = batch.last_offset + 1
