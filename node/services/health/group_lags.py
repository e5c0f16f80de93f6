"""Measures the lag of the consumer groups that this node coordinates, for metrics and health.

The leaders of their partitions must be asked for that, so the work has a limit: one round at a time, each for a limited
number of partitions, and rarely unless somebody reads the metrics. The groups measured longest ago come first.
"""

import asyncio
import logging
from collections.abc import Callable, Iterable
from operator import attrgetter
from typing import NamedTuple

from penstock.node.coordinators.group.local_coordinators import LocalGroupCoordinators
from penstock.node.process.clock import loop_s, wall_ms
from penstock.node.process.scheduling import LoopWorkBudget
from penstock.node.requests.offset_lookup import LeaderOffsetFetcher
from penstock.node.services.coordination.group_lag import TierTimeCache, add_lag
from penstock.node.services.coordination.group_messages import partition_rows
from penstock.protocol.errors import PenstockError
from penstock.raft.metadata.image import ConsumerGroupMetadata, MetadataImage
from penstock.v1 import group_service_pb2 as pb

_log = logging.getLogger("penstock.node.listeners.metrics.group_lags")

ROUND_S = 10.0
"""The minimum time from the start of one round to the next."""
WATCH_S = 30.0
"""The minimum time between rounds while nobody reads the metrics."""
UNCOMMITTED_S = 55.0
"""A group counts as stuck in a partition if its lag has grown for this long without a commit."""
ROUND_PARTITIONS = 1_000
"""A round measures no further group after this many partitions."""
MAX_GROUPS = 1_000
"""The maximum number of groups whose members and lag are shown: the first ones by name."""
GROUP_ITEMS = 20
"""The work that a group, and each of its partitions, costs in the units of LoopWorkBudget."""
TIMEOUT_S = 3.0
WAIT_S = 3.0
"""How long a reader waits for a round. After that it gets what was measured so far."""


class TopicLag(NamedTuple):
    """A group's lag in one topic."""

    topic: str
    records: int
    """The lag in records, summed over all partitions."""
    seconds: float | None
    """Age of the oldest record that the group has not read, or None if a tier has not told the time of one."""


class GroupLagMonitor:
    """The latest measured lag of the groups that this node coordinates. Loop thread only."""

    def __init__(
        self,
        node_id: int,
        image: Callable[[], MetadataImage],
        coordinators: LocalGroupCoordinators,
        leaders: LeaderOffsetFetcher,
        times: TierTimeCache,
    ) -> None:
        self._node_id = node_id
        self._image = image
        self._coordinators = coordinators
        self._leaders = leaders
        self._times = times
        self._began_s = float("-inf")
        self._measured: dict[str, tuple[float, list[TopicLag]]] = {}
        """For each group when it was measured, and the result."""
        self._behind: dict[str, dict[tuple[str, int, int], tuple[float, int, bool]]] = {}
        """By group, topic, partition and committed offset: when a lag was first seen, its size, and whether it has
        grown."""
        self._round: asyncio.Task[None] | None = None

    def groups(self) -> list[ConsumerGroupMetadata]:
        """Return the groups that this node coordinates."""
        return sorted(self._image().groups_led_by(self._node_id), key=attrgetter("group_id"))

    def begin(self, *, is_read: bool = False) -> None:
        """Begin to measure again if it is time."""
        every_s = ROUND_S if is_read else WATCH_S
        if (self._round is None or self._round.done()) and loop_s() - self._began_s >= every_s:
            self._began_s = loop_s()
            self._round = asyncio.get_running_loop().create_task(self._measure())

    def uncommitted(self, group_id: str) -> tuple[str, int] | None:
        """Describe a partition in which the group is stuck, and return for how many ms it has been."""
        for (topic, index, _), (since_s, _, has_grown) in self._behind.get(group_id, {}).items():
            if has_grown and (age_s := self._measured[group_id][0] - since_s) >= UNCOMMITTED_S:
                return f"partition {index} of {topic!r}", round(1000 * age_s)
        return None

    async def refresh(self) -> None:
        """Measure again if it is time. The last figures may be minutes old if nobody has read them."""
        self.begin(is_read=True)
        if self._round is not None and not self._round.done():
            await asyncio.wait([self._round], timeout=WAIT_S)

    def shown(self, groups: Iterable[ConsumerGroupMetadata]) -> list[tuple[str, TopicLag]]:
        """Return the latest figures of these groups, for topics that are still there."""
        topics = {topic.name for topic in self._image().topics.values()}
        measured = ((one.group_id, self._measured.get(one.group_id, (0.0, []))[1]) for one in groups)
        return [(group_id, lag) for group_id, lags in measured for lag in lags if lag.topic in topics]

    def close(self) -> None:
        """The node stops."""
        if self._round is not None:
            self._round.cancel()

    async def _measure(self) -> None:
        group_ids = [group.group_id for group in self.groups()[:MAX_GROUPS]]
        old_measured, self._measured = self._measured, {}
        self._measured = {group_id: old_measured[group_id] for group_id in group_ids if group_id in old_measured}
        self._behind = {group_id: self._behind.get(group_id, {}) for group_id in self._measured}
        partitions_left, pace = ROUND_PARTITIONS, LoopWorkBudget()
        for group_id in sorted(group_ids, key=lambda group_id: self._measured.get(group_id, (0.0, []))[0]):
            if partitions_left <= 0:
                return
            try:
                rows = await self._rows(group_id)
            except PenstockError as error:  # the coordinator moves or loads
                _log.debug("the lag of group %r cannot be measured now: %s", group_id, error)
                continue
            partitions_left -= len(rows)
            await pace.admit(GROUP_ITEMS * (1 + len(rows)))
            self._measured[group_id] = (loop_s(), _by_topic(rows))
            self._note_behind(group_id, rows)

    def _note_behind(self, group_id: str, rows: list[pb.GroupPartition]) -> None:
        """Track where a group lags. Only owned partitions count, except in classic groups, which record no owners."""
        old_behind, self._behind[group_id] = self._behind.get(group_id, {}), {}
        has_owners = any(row.member_id for row in rows)
        for row in rows:
            if row.lag and (row.member_id or not has_owners):
                key = row.topic, row.partition, row.committed.offset
                since_s, lag, _ = old_behind.get(key, (loop_s(), row.lag, False))
                self._behind[group_id][key] = since_s, lag, row.lag > lag

    async def _rows(self, group_id: str) -> list[pb.GroupPartition]:
        image = self._image()
        coordinator, group = self._coordinators.find(group_id), image.groups.get(group_id)
        rows = [] if group is None else partition_rows(group, coordinator.offsets(group_id), image.topics)
        await add_lag(group_id, rows, self._leaders, self._times, wall_ms(), TIMEOUT_S)
        return rows


def _by_topic(rows: Iterable[pb.GroupPartition]) -> list[TopicLag]:
    """Add up what is known. Partitions without a committed offset, or whose leader did not answer, have no lag."""
    lags: dict[str, TopicLag] = {}
    for row in rows:
        if row.HasField("lag") and not row.HasField("error"):
            before = lags.get(row.topic, TopicLag(row.topic, 0, 0.0))
            seconds = None
            if before.seconds is not None and row.HasField("lag_time"):
                seconds = max(before.seconds, row.lag_time.ToMilliseconds() / 1000)
            lags[row.topic] = TopicLag(row.topic, before.records + row.lag, seconds)
    return list(lags.values())
