"""Rule 133: tombstones wait for groups and queues, and a group that comes too late is told. A day has half a second."""

import asyncio
import contextlib
import re
from dataclasses import replace

import pytest

from penstock.client import Consumer, OffsetOutOfRangeError
from penstock.client.consumer import missed_deletions
from penstock.node.coordinators.group import holds
from penstock.node.coordinators.group.local_coordinators import LocalGroupCoordinators
from penstock.node.coordinators.group.offsets import committer
from penstock.node.coordinators.queue.messages import DONE
from penstock.node.partitions.cleanup import policy, tombstone_holds
from penstock.node.partitions.cleanup.log_compactor import LogCompactor
from penstock.node.partitions.cleanup.tombstone_holds import TombstoneHoldCache
from penstock.node.parts.tombstone_holds import TombstoneHoldSubsystem
from penstock.protocol import tombstones
from penstock.protocol.errors import PenstockError
from penstock.protocol.reasons import Reason
from penstock.protocol.tombstones import ReadingStart
from penstock.storage import PartitionKey, compaction
from penstock.storage.compaction import BatchRewriter
from penstock.v1 import common_pb2, group_service_pb2, producer_service_pb2, queue_service_pb2
from tests.mutation import Edit
from tests.simulation.finishing import TOPIC, ScriptedWorld

pytestmark = pytest.mark.long
DAY_MS = 500
KEYS = [b"%d" % number for number in range(6)]
VALUES, END = len(KEYS), len(KEYS) + 2
"""The offsets after the first values, and after two tombstones."""


@pytest.fixture(autouse=True)
def _short_days(monkeypatch):
    monkeypatch.setattr(tombstones, "DEFAULT_DELETE_RETENTION_MS", DAY_MS)
    monkeypatch.setattr(compaction, "HELD_PERIOD_MS", DAY_MS)
    for module in (compaction, missed_deletions):
        monkeypatch.setattr(module, "GROUP_WAIT_MS", 30 * DAY_MS)
    for module in (policy, tombstone_holds):
        monkeypatch.setattr(module, "PAUSE_MS", 200)


async def days(count):
    await asyncio.sleep(count * DAY_MS / 1000)


async def write(s, keys, value=b"value"):
    for key in keys:
        record = producer_service_pb2.PublishRecord(key=key, value=value)
        await s.caller.insist(
            producer_service_pb2.PublishRequest(topic=TOPIC, request_id=s.caller.name(), records=[record])
        )


async def create(s, kept_ms=DAY_MS):
    compacted = {"cleanup_policy": common_pb2.CLEANUP_POLICY_COMPACT, "min_dirty_ratio": 0}
    await s.create(0, **compacted, delete_retention_time={"nanos": kept_ms * 1_000_000})
    await write(s, KEYS)


async def delete_two(s):
    await write(s, KEYS[:2], None)


def removed_below(s):
    """Return what the replicas say that run."""
    key = PartitionKey(s.topic().topic_id, 0)
    brokers = [s.world.machines[node].broker for node in s.replicas]
    return {broker.replicas.find(key).tombstones_below for broker in brokers if broker is not None}


async def comes_to(s, offset):
    """Every replica removes the tombstones below this offset, and no others for three days."""
    await s.until(lambda: min(removed_below(s)) >= offset)
    await days(3)
    assert removed_below(s) == {offset}


async def commit(s, group, offset):
    offsets = [{"topic_id": s.topic().topic_id, "offset": offset}]
    await s.caller.insist(group_service_pb2.CommitOffsetsRequest(group_id=group, offsets=offsets))


@contextlib.asynccontextmanager
async def member(s, group="search"):
    consumer = Consumer(s.site.bootstrap, group=group, topics=[TOPIC])
    consumer._dependencies = s.dependencies()
    async with consumer:
        yield consumer


async def take(consumer, count):
    records = []
    async with asyncio.timeout(15):
        while len(records) < count:
            records += await consumer.poll(count - len(records), 0.1)
    await consumer.commit()
    return [record.offset for record in records]


async def read(s, count, group="search"):
    async with member(s, group) as consumer:
        return await take(consumer, count)


async def is_too_late(consumer):
    with pytest.raises(OffsetOutOfRangeError, match="group 'search' may have missed deletions in mails-0") as caught:
        await take(consumer, 1)
    assert caught.value.reason is Reason.TOMBSTONES_REMOVED


async def the_slowest_group_decides(s):
    await create(s)
    await read(s, VALUES)
    await delete_two(s)
    for number in range(8):  # so that a coordinator has several
        await commit(s, f"fast-{number}", END)
    await commit(s, "slow", VALUES + 1)
    await comes_to(s, 0)
    assert await read(s, 2) == [VALUES, VALUES + 1]
    await comes_to(s, VALUES + 1)
    await s.call(group_service_pb2.DeleteGroupRequest(group_id="slow"))
    await comes_to(s, END)


async def a_queue_holds_them_too(s):
    await create(s)
    await s.queue("q")
    await delete_two(s)
    await commit(s, "fast", END)
    await comes_to(s, 0)
    request = queue_service_pb2.TakeRequest(queue="q", topics=[TOPIC], max_jobs=10, wait={"seconds": 5})
    jobs = (await s.caller.insist(request)).jobs
    assert [job.key for job in jobs if not job.HasField("value")] == KEYS[:2]
    await s.settle("q", jobs, DONE)
    await comes_to(s, END)


async def a_silent_coordinator_means_waiting(s):
    await create(s)
    await commit(s, "search", END - 2)
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(LocalGroupCoordinators, "at", _loading)
        await delete_two(s)
        await comes_to(s, 0)
    await commit(s, "search", END)
    await comes_to(s, END)


def _loading(*_):
    raise PenstockError(Reason.COORDINATOR_LOADING, "still reading its log")


async def a_group_that_comes_after_30_days_is_stopped_until_it_is_moved(s):
    await create(s)
    await read(s, VALUES)
    await delete_two(s)
    await write(s, [b"new"])
    await days(25)
    assert removed_below(s) == {0}
    await days(8)
    assert removed_below(s) == {END}
    for _ in range(2):
        async with member(s) as consumer:
            await is_too_late(consumer)
    await s.caller.insist(group_service_pb2.ResetOffsetsRequest(group_id="search", shift=0))
    assert await read(s, 1) == [END]


async def a_member_that_commits_but_stays_behind_is_stopped_too(s):
    await create(s)
    await write(s, [b"a", b"b"])
    async with member(s) as consumer:
        await take(consumer, VALUES)
        consumer.pause(consumer.assignment())
        await delete_two(s)
        await days(27)
        await consumer.commit(dict.fromkeys(consumer.assignment(), VALUES + 1))
        await s.until(lambda: removed_below(s) == {END + 2})
        consumer.resume(consumer.assignment())
        await is_too_late(consumer)
    async with member(s) as consumer:
        await is_too_late(consumer)
        await consumer.seek(consumer.assignment()[0], "earliest")
        assert await take(consumer, 1) == [2]
    assert await read(s, 1) == [3]


async def groups_that_have_missed_nothing_go_on(s):
    await create(s)
    await delete_two(s)
    await comes_to(s, END)
    assert await read(s, 1) == [2]
    await days(31)
    assert await read(s, 1) == [3]


async def a_named_time_waits_for_nobody_and_stops_nobody(s):
    await create(s, kept_ms=DAY_MS // 2)
    await read(s, VALUES)
    await delete_two(s)
    await write(s, [b"new"])
    await comes_to(s, END)
    assert await read(s, 1) == [END]


async def a_time_that_is_named_later_ends_the_wait(s):
    await create(s)
    await commit(s, "search", VALUES)
    await delete_two(s)
    await comes_to(s, 0)
    await s.alter(explicit=["delete_retention_time"])
    await days(2)
    assert removed_below(s) == {END}


SCRIPTS = [
    the_slowest_group_decides,
    a_queue_holds_them_too,
    a_silent_coordinator_means_waiting,
    a_group_that_comes_after_30_days_is_stopped_until_it_is_moved,
    a_member_that_commits_but_stays_behind_is_stopped_too,
    groups_that_have_missed_nothing_go_on,
    a_named_time_waits_for_nobody_and_stops_nobody,
    a_time_that_is_named_later_ends_the_wait,
]
MUTANTS = {
    "nothing is held": (the_slowest_group_decides, (BatchRewriter, "_may_go", "self._is_held(row, offset)", "False")),
    "the fastest group decides": (
        the_slowest_group_decides,
        (holds, "find_group_holds", "commit.offset < lowest", "commit.offset > lowest"),
    ),
    "the fastest coordinator decides": (a_queue_holds_them_too, (TombstoneHoldSubsystem, "find", "min(", "max(")),
    "queues are not asked": (
        a_queue_holds_them_too,
        (TombstoneHoldSubsystem, "find", "in self._image().queues", "in ()"),
    ),
    "silence holds nothing": (
        a_silent_coordinator_means_waiting,
        (TombstoneHoldCache, "hold", "UNKNOWN_HOLD", "NO_HOLD"),
    ),
    "an idle log is not looked at again": (
        a_group_that_comes_after_30_days_is_stopped_until_it_is_moved,
        (LogCompactor, "_tombstones_due_ms", "if were_due and ", "if "),
    ),
    "each commit is a new start": (
        a_member_that_commits_but_stays_behind_is_stopped_too,
        (committer.OffsetCommitWrite, "build", "with_reading_start(commit, replaced)", "commit"),
    ),
    "tombstones that went before the start count": (
        groups_that_have_missed_nothing_go_on,
        (ReadingStart, "may_have_missed", "max(position, self.tombstones_below)", "position"),
    ),
}


def failure_of(script):
    world = ScriptedWorld(script)
    world.options = replace(world.options, compaction_interval_ms=100)
    return world.run().failure


@pytest.mark.parametrize("script", SCRIPTS)
def test_rule_133_a_group_misses_no_deletion_unnoticed(script):
    assert failure_of(script) is None


@pytest.mark.nightly
@pytest.mark.parametrize("name", MUTANTS)
def test_each_mutant_of_rule_133_is_caught(name, monkeypatch):
    script, change = MUTANTS[name]
    Edit(*change).apply_with(monkeypatch)
    assert re.search("AssertionError|TOMBSTONES_REMOVED", failure_of(script) or "")
