"""How old the figures of a group's lag may be when somebody reads them."""

import asyncio
from typing import Any

import pytest

from penstock.node.services.health import group_lags as module
from penstock.node.services.health.group_lags import GroupLagMonitor, TopicLag
from penstock.raft.metadata.image import ConsumerGroupMetadata
from penstock.v1 import group_service_pb2 as pb
from tests.mutation import SourceMutant
from tests.raft.metadata.metadata_world import World


class Lags(GroupLagMonitor):
    """Coordinates one group, which gets further behind by a record whenever it is measured."""

    measured = 0

    def groups(self) -> list[ConsumerGroupMetadata]:
        group: Any = type("Group", (), {"group_id": "g"})()
        return [group]

    async def _rows(self, group_id: str) -> list[pb.GroupPartition]:
        self.measured += 1
        return [pb.GroupPartition(topic=topic, lag=self.measured, lag_time={}) for topic in ("t", "deleted")]


async def test_who_reads_gets_figures_of_now_and_none_of_topics_that_are_gone(monkeypatch: pytest.MonkeyPatch) -> None:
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


@pytest.mark.parametrize("change", [("row.lag > lag", "True"), ("row.committed.offset", "0"), ("row.lag and ", "")])
def test_a_broken_rule_is_noticed(change: tuple[str, str]) -> None:
    test = test_a_group_stands_still_if_its_lag_grows_for_a_minute_without_a_commit
    SourceMutant(test, GroupLagMonitor, "_note_behind", *change).check()
