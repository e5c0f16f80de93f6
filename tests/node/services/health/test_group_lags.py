"""How old the statistics of a group's lag may be when somebody reads them."""

import asyncio
from dataclasses import replace
from types import SimpleNamespace
from typing import Any

import pytest

from penstock.node.coordinators.group.offsets.usage import DAY_MS, GroupUsage, Runs
from penstock.node.process.clock import wall_ms
from penstock.node.services.health import group_lags as module
from penstock.node.services.health.group_lags import GroupLagMonitor, TopicLag
from penstock.raft.metadata.image import NO_LEADER, ConsumerGroupMetadata, GroupPartition
from penstock.v1 import group_service_pb2 as pb
from tests.mutation import SourceMutant
from tests.raft.metadata.metadata_world import World

pytestmark = pytest.mark.long


class Lags(GroupLagMonitor):
    """Coordinates one group, which gets further behind by a record whenever it is measured."""

    measured = 0

    def groups(self) -> list[ConsumerGroupMetadata]:
        return [ConsumerGroupMetadata("g", 1)]

    def _usage(self, group_id: str) -> None:
        return None

    async def _rows(self, group_id: str) -> list[pb.GroupPartition]:
        self.measured += 1
        return [pb.GroupPartition(topic=topic, lag=self.measured, lag_time={}) for topic in ("t", "deleted")]


async def test_who_reads_gets_statistics_of_now_and_none_of_topics_that_are_gone(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    world, now_s = World.with_nodes(3), [100.0]
    world.create("t")
    monkeypatch.setattr(module, "loop_s", lambda: now_s[0])
    none: Any = None
    lags = Lags(1, lambda: world.image, none, none, none)
    for expected, pause_s in ((1, 0.0), (1, 5.0), (2, 3600.0)):
        now_s[0] += pause_s
        await lags.refresh()
        assert lags.shown(lags.groups()) == [("g", TopicLag("t", expected, 0.0))]


def uncommitted(*looks: tuple[int, int]) -> tuple[str, int] | None:
    """Measure a group's committed offset and lag every 30 s."""

    class Played(Lags):
        async def _rows(self, group_id: str) -> list[pb.GroupPartition]:
            offset, lag = looks[self.measured]
            return [pb.GroupPartition(topic="t", lag=lag, committed=pb.CommittedOffset(offset=offset))]

    none: Any = None
    lags = Played(1, none, none, none, none)
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(module, "loop_s", lambda: module.WATCH_S * lags.measured)
        for lags.measured in range(len(looks)):
            asyncio.run(lags._measure())
    return lags.uncommitted("g")


def test_a_group_stands_still_if_its_lag_grows_for_a_minute_without_a_commit() -> None:
    assert uncommitted((0, 1), (0, 2), (0, 3)) == ("partition 0 of 't'", 60_000)
    assert uncommitted((0, 0), (0, 1), (0, 2)) is None
    assert uncommitted((0, 1), (0, 1), (0, 1)) is None
    assert uncommitted((0, 1), (1, 2), (2, 3)) is None


@pytest.mark.parametrize(
    "change", [("row.lag > first.first_lag", "True"), ("row.committed.offset", "0"), ("row.lag and ", "")]
)
def test_a_broken_rule_is_noticed(change: tuple[str, str]) -> None:
    test = test_a_group_stands_still_if_its_lag_grows_for_a_minute_without_a_commit
    SourceMutant(test, GroupLagMonitor, "_standstills", *change).check()


async def test_groups_with_members_or_a_growing_lag_displace_others(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(module, "MAX_GROUPS", 4)
    lag_of = dict.fromkeys(["a", "b", "c", "d", "x-classic", "y-members", "z-died"], 1)
    member: Any = {"m": None}

    class Crowded(Lags):
        def groups(self) -> list[ConsumerGroupMetadata]:
            return [ConsumerGroupMetadata(name, 1, members=member if name == "y-members" else {}) for name in lag_of]

        async def _rows(self, group_id: str) -> list[pb.GroupPartition]:
            return [pb.GroupPartition(topic="t", lag=lag_of[group_id], lag_time={})]

    world, none = World.with_nodes(3), SimpleNamespace(client_assigned_groups=lambda: {"x-classic": None})
    lags, shown = Crowded(1, lambda: world.image, none, none, none), []
    for lag_of["z-died"] in (1, 2, 2):
        await lags._measure()
        shown.append([one.group_id for one in lags.chosen(lags.groups())])
    assert shown == [["a", "b", "x-classic", "y-members"], *2 * [["a", "x-classic", "y-members", "z-died"]]]


async def test_a_group_that_was_used_once_is_finished_and_has_no_metrics_after_seven_days() -> None:
    today_ms, old_ms = wall_ms(), wall_ms() - 8 * DAY_MS
    usages = {
        "in-use": None,
        "monthly": GroupUsage(Runs.SEVERAL, 1, old_ms, has_offsets=True),
        "old-run": GroupUsage(Runs.ONE, old_ms, old_ms, has_offsets=True),
        "old-restored": GroupUsage(Runs.UNKNOWN, 0, old_ms, has_offsets=True),
        "todays-run": GroupUsage(Runs.ONE, today_ms, today_ms, has_offsets=True),
    }

    class Idle(GroupLagMonitor):
        def groups(self) -> list[ConsumerGroupMetadata]:
            return [ConsumerGroupMetadata(name, 1, emptied_ms=old_ms) for name in usages]

        async def _rows(self, group_id: str) -> list[pb.GroupPartition]:
            assert not group_id.startswith("old")
            return []

    coordinator = SimpleNamespace(usage=usages.get, offset_count=lambda _: 1)
    parts: Any = None, SimpleNamespace(find=lambda _: coordinator), None, None
    lags = Idle(1, *parts)
    await lags._measure()
    shown = {one.group_id: lags.is_finished(one) for one in lags.chosen(lags.groups())}
    assert shown == {"in-use": False, "monthly": False, "todays-run": True}


async def test_a_partition_without_a_leader_holds_up_no_measurement() -> None:
    world, asked = World.with_nodes(3), []
    world.create("t")
    topic = world.topic()
    topic = replace(topic, partitions=(replace(topic.partitions[0], leader=NO_LEADER),))
    image = replace(world.image, topics={topic.topic_id: topic}, groups={"g": ConsumerGroupMetadata("g", 1)})
    coordinator = SimpleNamespace(offsets=lambda _: {GroupPartition(topic.topic_id, 0): pb.CommittedOffset()})

    async def find(queries: list[Any], *_: object) -> list[Any]:
        asked.extend(queries)
        return []

    parts: Any = SimpleNamespace(find=lambda _: coordinator), SimpleNamespace(find=find), None
    (row,) = await GroupLagMonitor(1, lambda: image, *parts)._rows("g")
    assert (row.HasField("lag"), asked) == (False, [])
