"""Measures the lag of the consumer groups that this node coordinates, for metrics and health.

The leaders of their partitions must be asked for that, so the work has a limit: one round at a time, each for a limited
number of partitions, and rarely unless somebody reads the metrics. The groups measured longest ago come first.
Groups that are left out of the metrics are measured too, so that one comes in when its lag grows.

Abandoned groups are neither measured nor shown, so those of programs that make one for each run do not pile up here.
"""

import asyncio
import logging
from collections.abc import Callable, Iterable, Mapping, Sequence
from operator import attrgetter
from typing import NamedTuple

from penstock.node.coordinators.group.local_coordinators import LocalGroupCoordinators
from penstock.node.coordinators.group.offsets.usage import IDLE_MS, GroupUsage
from penstock.node.process.clock import loop_s, wall_ms
from penstock.node.process.scheduling import LoopWorkBudget
from penstock.node.requests.offset_lookup import LeaderOffsetFetcher
from penstock.node.services.coordination.group_lag import TierTimeCache, add_lag, leader_of
from penstock.node.services.coordination.group_messages import partition_rows
from penstock.node.services.health.selection import Backlog, choose
from penstock.protocol.errors import PenstockError
from penstock.raft.metadata.image import NO_LEADER, ConsumerGroupMetadata, MetadataImage
from penstock.v1 import group_service_pb2 as pb

_log = logging.getLogger(__name__)

ROUND_S = 10.0
"""The minimum time from the start of one round to the next."""
WATCH_S = 30.0
"""The minimum time between rounds while nobody reads the metrics."""
UNCOMMITTED_S = 55.0
"""A group counts as stuck in a partition if its lag has grown for this long without a commit."""
ROUND_PARTITIONS = 1_000
"""A round measures no further group after this many partitions. Those that are left out get as many again."""
MAX_GROUPS = 1_000
"""The maximum number of groups whose members and lag are shown."""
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


class _Position(NamedTuple):
    """Where a group has committed in a partition."""

    topic: str
    partition: int
    offset: int


class _Standstill(NamedTuple):
    """A lag behind a position that has not moved."""

    since_s: float
    first_lag: int
    has_grown: bool


class _Measurement(NamedTuple):
    """What was last found for a group."""

    at_s: float
    lags: Sequence[TopicLag]
    backlog: Backlog
    """The lag in all topics together."""
    standstills: Mapping[_Position, _Standstill]
    is_finished: bool = False


_UNMEASURED = _Measurement(float("-inf"), (), Backlog(), {})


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
        self._measured: dict[str, _Measurement] = {}
        self._chosen: set[str] = set()
        """The groups that are shown if there are too many for all."""
        self._still_used: set[str] = set()
        """The groups that have long been empty in the metadata, but were not abandoned at the last round."""
        self._round: asyncio.Task[None] | None = None

    def groups(self) -> list[ConsumerGroupMetadata]:
        """Return the groups that this node coordinates."""
        return sorted(self._image().groups_led_by(self._node_id), key=attrgetter("group_id"))

    def watched(self, groups: Iterable[ConsumerGroupMetadata]) -> list[ConsumerGroupMetadata]:
        """Return those of this node's groups that are not abandoned."""
        now_ms = wall_ms()
        return [one for one in groups if not _is_long_empty(one, now_ms) or one.group_id in self._still_used]

    def is_finished(self, group: ConsumerGroupMetadata) -> bool:
        """Return whether a group's only run had ended when its lag was measured."""
        return not group.members and self._measured.get(group.group_id, _UNMEASURED).is_finished

    def chosen(self, groups: Sequence[ConsumerGroupMetadata]) -> Sequence[ConsumerGroupMetadata]:
        """Return those of this node's groups that have metrics."""
        groups = self.watched(groups)
        return groups if len(groups) <= MAX_GROUPS else [one for one in groups if one.group_id in self._chosen]

    def begin(self, *, is_read: bool = False) -> None:
        """Begin to measure again if it is time."""
        every_s = ROUND_S if is_read else WATCH_S
        if (self._round is None or self._round.done()) and loop_s() - self._began_s >= every_s:
            self._began_s = loop_s()
            self._round = asyncio.get_running_loop().create_task(self._measure())

    def uncommitted(self, group_id: str) -> tuple[str, int] | None:
        """Describe a partition in which the group is stuck, and return for how many ms it has been."""
        measured = self._measured.get(group_id, _UNMEASURED)
        for position, standstill in measured.standstills.items():
            if standstill.has_grown and (age_s := measured.at_s - standstill.since_s) >= UNCOMMITTED_S:
                return f"partition {position.partition} of {position.topic!r}", round(1000 * age_s)
        return None

    async def refresh(self) -> None:
        """Measure again if it is time. The last statistics may be minutes old if nobody has read them."""
        self.begin(is_read=True)
        if self._round is not None and not self._round.done():
            await asyncio.wait([self._round], timeout=WAIT_S)

    def shown(self, groups: Iterable[ConsumerGroupMetadata]) -> list[tuple[str, TopicLag]]:
        """Return the latest statistics of these groups, for topics that are still there."""
        topics = {topic.name for topic in self._image().topics.values()}
        measured = ((one.group_id, self._measured.get(one.group_id, _UNMEASURED).lags) for one in groups)
        return [(group_id, lag) for group_id, lags in measured for lag in lags if lag.topic in topics]

    def close(self) -> None:
        """The node stops."""
        if self._round is not None:
            self._round.cancel()

    async def _measure(self) -> None:
        await self._find_still_used()
        group_ids = [group.group_id for group in self.watched(self.groups())]
        self._measured = {group_id: self._measured[group_id] for group_id in group_ids if group_id in self._measured}
        self._choose()
        await self._measure_some([group_id for group_id in group_ids if group_id in self._chosen])
        if left_out := [group_id for group_id in group_ids if group_id not in self._chosen]:
            await self._measure_some(left_out)
            self._choose()

    async def _find_still_used(self) -> None:
        now_ms, pace, still_used = wall_ms(), LoopWorkBudget(), set()
        for group_id in [one.group_id for one in self.groups() if _is_long_empty(one, now_ms)]:
            try:
                coordinator = self._coordinators.find(group_id)
            except PenstockError:  # it moves or loads
                still_used |= self._still_used & {group_id}
                continue
            if (usage := coordinator.usage(group_id)) is None or not usage.is_abandoned(now_ms):
                still_used.add(group_id)
            await pace.admit(GROUP_ITEMS + coordinator.offset_count(group_id))
        self._still_used = still_used

    def _choose(self) -> None:
        groups = self.watched(self.groups())
        if len(groups) <= MAX_GROUPS:
            self._chosen = {group.group_id for group in groups}
            return
        with_members = {one.group_id for one in groups if one.members} | set(
            self._coordinators.client_assigned_groups()
        )
        backlogs = {
            one.group_id: Backlog() if self.is_finished(one) else self._measured.get(one.group_id, _UNMEASURED).backlog
            for one in groups
        }
        urgencies = {name: backlog.urgency(has_members=name in with_members) for name, backlog in backlogs.items()}
        self._chosen = choose(urgencies, MAX_GROUPS, self._image().prefix_quotas)

    async def _measure_some(self, group_ids: Iterable[str]) -> None:
        partitions_left, pace = ROUND_PARTITIONS, LoopWorkBudget()
        for group_id in sorted(group_ids, key=lambda group_id: self._measured.get(group_id, _UNMEASURED).at_s):
            if partitions_left <= 0:
                return
            try:
                rows = await self._rows(group_id)
                usage = self._usage(group_id)
            except PenstockError as error:  # the coordinator moves or loads
                _log.debug("the lag of group %r cannot be measured now: %s", group_id, error)
                continue
            partitions_left -= max(1, len(rows))
            await pace.admit(GROUP_ITEMS * (1 + len(rows)))
            self._note(group_id, rows, is_finished=usage is not None and usage.is_finished)

    def _note(self, group_id: str, rows: list[pb.GroupPartition], *, is_finished: bool) -> None:
        former, lags = self._measured.get(group_id, _UNMEASURED), _by_topic(rows)
        size, age_s = sum(lag.records for lag in lags), max((lag.seconds or 0.0 for lag in lags), default=0.0)
        backlog = Backlog(size, age_s) if former is _UNMEASURED else former.backlog.then(size, age_s)
        self._measured[group_id] = _Measurement(loop_s(), lags, backlog, self._standstills(former, rows), is_finished)

    def _standstills(self, former: _Measurement, rows: list[pb.GroupPartition]) -> dict[_Position, _Standstill]:
        """Track where a group lags. Only owned partitions count, except in classic groups, which record no owners."""
        standstills, has_owners = {}, any(row.member_id for row in rows)
        for row in rows:
            if row.lag and (row.member_id or not has_owners):
                position = _Position(row.topic, row.partition, row.committed.offset)
                first = former.standstills.get(position, _Standstill(loop_s(), row.lag, has_grown=False))
                standstills[position] = first._replace(has_grown=row.lag > first.first_lag)
        return standstills

    def _usage(self, group_id: str) -> GroupUsage | None:
        return self._coordinators.find(group_id).usage(group_id)

    async def _rows(self, group_id: str) -> list[pb.GroupPartition]:
        """Partitions without a leader are not asked for: each group's wait for one would hold up all other groups."""
        image = self._image()
        coordinator, group = self._coordinators.find(group_id), image.groups.get(group_id)
        rows = [] if group is None else partition_rows(group, coordinator.offsets(group_id), image.topics)
        led = [row for row in rows if leader_of(image, row) != NO_LEADER]
        await add_lag({group_id: led}, self._leaders, self._times, wall_ms(), TIMEOUT_S)
        return rows


def _is_long_empty(group: ConsumerGroupMetadata, now_ms: int) -> bool:
    return 0 < group.emptied_ms <= now_ms - IDLE_MS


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
