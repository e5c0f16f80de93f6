"""A mirror between two simulated nodes, and its check."""

import asyncio
import functools
import random

import pytest

from penstock.client import Producer
from penstock.client.tasks import end_tasks
from penstock.mirror.check import CheckVerdict, check_partitions, pairs_of
from penstock.mirror.copier import CopyOptions
from penstock.mirror.errors import MirrorError
from penstock.mirror.penstock_source import PenstockSource
from penstock.mirror.promotion import PromotionJob, PromotionOptions
from penstock.mirror.runner import MirrorOptions, MirrorRunner
from penstock.mirror.target import MirrorTarget
from penstock.mirror.topics import TopicSelection
from penstock.node.partitions.cleanup.policy import SMALL_BYTES
from tests.mirror.reading import MIB, PATIENCE_S, at, opened, read_to, restart, values_of, write
from tests.simulation.scripted import simulated

pytestmark = pytest.mark.long


class Sites:
    def __init__(self, first, second, target):
        self.first, self.there, self.here, self.target = first, first.bootstrap, second.bootstrap, target

    async def check(self, *names, origins=None):
        copy = PenstockSource(self.target)
        try:
            async with opened(self.there) as (_, source):
                pairs = await pairs_of(source, self.target, names, origins)
                return await check_partitions(source, copy, pairs, memory_bytes=MIB)
        finally:
            await copy.close()

    async def mirror(self, name, name_here, records=None, **config):
        """Run a mirror until the copy has come as far as the source."""
        async with opened(self.there) as (_, source), asyncio.timeout(PATIENCE_S):
            options = MirrorOptions(
                TopicSelection([name], renames={name: name_here}, config=config), records or CopyOptions()
            )
            runner = MirrorRunner(source, self.target, options, lambda _: None)
            task = asyncio.create_task(runner.run())
            try:
                while not runner.has_started or any(one.behind_offsets for one in await self.check(name_here)):
                    assert not (await asyncio.wait([task], timeout=0.05))[0], task.exception()
                    mirrors = await self.target.list_mirrors([name_here]) if runner.has_started else []
                    assert [one.problem for one in mirrors if one.stopped_partitions] == []
            finally:
                await end_tasks([task])


def on_two_sites(test):
    @simulated(nodes=1, compaction_interval_ms=100)
    @functools.wraps(test)
    async def run(first):
        second = first.another(compaction_interval_ms=100)
        async with MirrorTarget(second.bootstrap) as target:
            await test(Sites(first, second, target))

    return run


@on_two_sites
async def test_a_copy_is_equal_then_behind_and_after_its_promotion_late_and_diverged(sites):
    there, here = sites.there, sites.here
    async with opened(there) as (admin, _):
        await admin.create_topic("orders", config={"timestamp_type": "append"})
        await write(there, "orders", [b"%d" % number for number in range(10)])
        await admin.trim_topic("orders", {0: 3})
        await sites.mirror("orders", "copied")
        (result,) = await sites.check()
        assert (result.verdict, result.start, result.end, result.equal_records) == (CheckVerdict.EQUAL, 3, 10, 7)
        await admin.add_partitions("orders", 2)
        await write(there, "orders", [b"new"], 1)
    assert [one.verdict for one in await sites.check("copied")] == [CheckVerdict.EQUAL, CheckVerdict.BEHIND]

    await sites.target.set_mirror((await sites.target.topics())["copied"], None)
    with pytest.raises(MirrorError, match="the source has no topic 'copied'"):
        await sites.check("copied")
    await write(here, "copied", [b"here"])
    origins = {"copied": "orders"}
    assert [one.verdict for one in await sites.check("copied", origins=origins)] == [
        CheckVerdict.EQUAL,
        CheckVerdict.LATE,
    ]
    await write(there, "orders", [b"there", b"there"])
    result, _ = await sites.check("copied", origins=origins)
    assert (result.verdict, result.diverged_at, result.late_records) == (CheckVerdict.DIVERGED, 10, 1)


@on_two_sites
async def test_rule_68_a_key_whose_tombstone_the_mirror_missed_is_found(sites):
    there = sites.there
    config = {"cleanup_policy": "compact", "min_dirty_ratio": 0, "delete_retention_ms": 0}
    async with opened(there) as (admin, source), asyncio.timeout(PATIENCE_S):
        topic = await admin.create_topic("state", config=config)

        async def put(*records):
            async with Producer(there) as producer:
                for key, value in records:
                    await producer.send("state", value, key=key)

        await put((b"gone", b"1"), (b"kept", b"1"))
        await sites.mirror("state", "state", min_compaction_lag_ms=3_600_000)
        await put((b"gone", None))
        while any(offset < 3 for offset, _ in values_of((await read_to(source, at(topic), 3))[0])):
            await put(*[(b"kept", random.Random(0).randbytes(SMALL_BYTES // 2))] * 3)  # less would wait for a minute
            await asyncio.sleep(0.2)
    await sites.mirror("state", "state", min_compaction_lag_ms=3_600_000)
    (result,) = await sites.check("state")
    assert result.difference_count == 1
    assert result.sentences()[0].startswith("offset 0: key 'gone' has a value here, but none at the source")


@on_two_sites
async def test_an_accepted_gap_may_span_a_change_of_the_sources_leader(sites):
    """The epoch that was read last ends below the source's start. That is no divergence."""
    there = sites.there
    async with opened(there) as (admin, _):
        await admin.create_topic("ran-away")
        await write(there, "ran-away", [b"copied"])
        await sites.mirror("ran-away", "ran-away")
        restart(sites.first)
        await write(there, "ran-away", [b"deleted", b"deleted", b"kept"])
        await admin.trim_topic("ran-away", {0: 3})
    await sites.mirror("ran-away", "ran-away", CopyOptions(accepts_gap=True))
    (result,) = await sites.check("ran-away")
    assert (result.verdict, result.start, result.equal_records) == (CheckVerdict.EQUAL, 3, 1)


@on_two_sites
async def test_a_copy_that_ends_with_such_a_gap_can_be_promoted(sites):
    there = sites.there
    async with opened(there) as (admin, _):
        await admin.create_topic("emptied")
        await write(there, "emptied", [b"copied"])
        await sites.mirror("emptied", "emptied")
        restart(sites.first)
        await write(there, "emptied", [b"deleted", b"deleted"])
        await admin.trim_topic("emptied", {0: 3})
    async with opened(there) as (_, source):
        options = PromotionOptions(quiet_ms=0, records=CopyOptions(accepts_gap=True))
        promotion = await PromotionJob(source, sites.target, options, lambda _: None).run(["emptied"])
    assert (promotion.ends, promotion.late) == ({"emptied": [3]}, [])
