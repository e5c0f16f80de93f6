"""How old the figures of a group's lag may be when somebody reads them."""

from typing import Any

import pytest

from penstock.node.listeners.metrics import group_lags as module
from penstock.node.listeners.metrics.group_lags import GroupLagMonitor, TopicLag
from penstock.raft.metadata.image import ConsumerGroupMetadata
from penstock.v1 import group_service_pb2 as pb
from tests.raft.metadata.metadata_world import World


class Lags(GroupLagMonitor):
    """Coordinates one group, which gets further behind by a record whenever it is measured."""

    measured = 0

    def groups(self) -> list[ConsumerGroupMetadata]:
        group: Any = type("Group", (), {"group_id": "g"})()
        return [group]

    async def _rows(self, group_id: str) -> list[pb.GroupPartition]:
        self.measured += 1
        return [pb.GroupPartition(topic=topic, lag=self.measured) for topic in ("t", "deleted")]


async def test_who_reads_gets_figures_of_now_and_none_of_topics_that_are_gone(monkeypatch: pytest.MonkeyPatch) -> None:
    world, now_s = World.with_nodes(3), [100.0]
    world.create("t")
    monkeypatch.setattr(module, "loop_s", lambda: now_s[0])
    none: Any = None
    lags = Lags(1, lambda: world.image, none, none)
    for expected, pause_s in ((1, 0.0), (1, 5.0), (2, 3600.0)):
        now_s[0] += pause_s
        await lags.refresh()
        assert lags.shown(lags.groups()) == [("g", TopicLag("t", expected, 0.0))]
