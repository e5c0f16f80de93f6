"""Measures the lags of many groups that this node coordinates, for the web console of any node.

First each group is compared with the ends of its logs, which reads no log and gives an upper bound. Then some get the
exact statistics of DescribeGroup: those that the page shows, and those with the highest bounds. Groups are measured in
batches that share their questions to the leaders, and the event loop serves others between two groups. Nothing is kept
between calls, so no statistic is older than its call.
"""

import asyncio
import contextlib
import heapq
from collections.abc import AsyncGenerator, Callable, Mapping, Sequence
from dataclasses import dataclass
from typing import NamedTuple

from penstock.internal.v1 import figures_pb2 as pb
from penstock.node.coordinators.group.local_coordinators import LocalGroupCoordinators
from penstock.node.process.clock import wall_ms
from penstock.node.process.scheduling import LoopWorkBudget
from penstock.node.requests.offset_lookup import LeaderOffsetFetcher
from penstock.node.services.coordination.group_lag import TierTimeCache, add_bounds, add_lag, leader_of, without_unused
from penstock.node.services.coordination.group_messages import partition_rows, summary
from penstock.node.services.coordination.group_router import client_assigned_summary
from penstock.protocol.errors import PenstockError
from penstock.protocol.group_lag import GroupLag, partition_end, partition_lag
from penstock.raft.metadata.image import NO_LEADER, ConsumerGroupMetadata, MetadataImage, TopicInfo
from penstock.v1.group_service_pb2 import GroupPartition, GroupSummary

BOUNDS_S, EXACT_S = 5.0, 3.0
"""The most time for the upper bounds, and then for exact lags."""
MEASURE_S = BOUNDS_S + EXACT_S
LEADER_TIMEOUT_S = 2.0
BOUNDS_BATCH, EXACT_BATCH = 1_000, 100
"""A batch takes no further group after this many groups and partitions."""
MAX_EXACT_GROUPS = 100
"""The most groups whose lag is made exact, besides those that the page shows."""
MAX_LISTED_PARTITIONS = 5_000
"""The most partitions that an answer lists one by one."""
PARTITION_ITEMS = 5
"""The work that a group, and each of its partitions, costs in the units of LoopWorkBudget."""


class _Group(NamedTuple):
    """A group that is being measured."""

    metadata: ConsumerGroupMetadata
    entry: GroupSummary
    rows: list[GroupPartition]


def lag_message(rows: Sequence[GroupPartition]) -> pb.GroupLag:
    """Return the lag of these partitions together, as `penstock group lag` shows it."""
    lag = GroupLag.of(map(partition_lag, rows))
    return pb.GroupLag(
        offsets=lag.offsets,
        time_ms=lag.time_ms,
        partitions=lag.partitions,
        unknown=lag.unknown,
        held_back=lag.held_back,
        is_upper_bound=any(row.lag and not row.HasField("lag_time") for row in rows),
    )


def partition_message(row: GroupPartition) -> pb.PartitionLag:
    """Return a partition as `penstock group describe` shows it."""
    return pb.PartitionLag(
        topic=row.topic,
        partition=row.partition,
        member_id=row.member_id,
        committed=row.committed.offset if row.HasField("committed") else None,
        end=partition_end(row),
        error=row.error.message,
        **partition_lag(row)._asdict(),
    )


@dataclass(frozen=True, slots=True)
class GroupLagStats:
    """The measurement of many groups' lags. Loop thread only."""

    image: Callable[[], MetadataImage]
    coordinators: LocalGroupCoordinators
    leaders: LeaderOffsetFetcher
    times: TierTimeCache
    pace: LoopWorkBudget

    async def measure(self, request: pb.GetGroupLagsRequest) -> pb.GetGroupLagsResponse:
        """Return the lags that are found within MEASURE_S. Groups without a serving coordinator here are left out."""
        found = await self._measure(request, request.group_ids, is_exact=False)
        bounds = {group_id: one.lag.offsets for group_id, one in found.items() if one.lag.is_upper_bound}
        shown = [group_id for group_id in request.group_ids[: request.with_partitions] if group_id in bounds]
        highest = heapq.nlargest(MAX_EXACT_GROUPS, bounds, key=bounds.__getitem__)
        found |= await self._measure(request, list(dict.fromkeys([*shown, *highest])), is_exact=True)
        return pb.GetGroupLagsResponse(groups=found.values())

    async def _measure(
        self, request: pb.GetGroupLagsRequest, group_ids: Sequence[str], *, is_exact: bool
    ) -> dict[str, pb.MeasuredGroup]:
        found: dict[str, pb.MeasuredGroup] = {}
        listed, rows_left = set(request.group_ids[: request.with_partitions]), MAX_LISTED_PARTITIONS
        batches = self._batches(group_ids, request.topic_ids, EXACT_BATCH if is_exact else BOUNDS_BATCH)
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(EXACT_S if is_exact else BOUNDS_S), contextlib.aclosing(batches):
                async for batch in batches:
                    await self._ask_leaders(batch, request.silent_nodes, is_exact=is_exact)
                    for group in batch:
                        await self.pace.admit(PARTITION_ITEMS * (1 + len(group.rows)))
                        group_id, rows = group.entry.group_id, without_unused(group.metadata, group.rows)
                        found[group_id] = pb.MeasuredGroup(group=group.entry, lag=lag_message(rows))
                        if group_id in listed and len(rows) <= rows_left:
                            found[group_id].partitions.extend(map(partition_message, rows))
                            rows_left -= len(rows)
        return found

    async def _batches(
        self, group_ids: Sequence[str], topic_ids: Sequence[bytes], batch_size: int
    ) -> AsyncGenerator[list[_Group]]:
        known = self.image().topics
        topics = {topic_id: known[topic_id] for topic_id in topic_ids if topic_id in known}
        batch, size = list[_Group](), 0
        for group_id in group_ids:
            group = self._group(group_id, topics)
            work = 1 if group is None else 1 + len(group.rows)
            await self.pace.admit(PARTITION_ITEMS * work)
            if group is not None:
                batch.append(group)
                size += work
            if size >= batch_size:
                yield batch
                batch, size = [], 0
        if batch:
            yield batch

    def _group(self, group_id: str, topics: Mapping[bytes, TopicInfo]) -> _Group | None:
        image = self.image()
        try:
            coordinator = self.coordinators.find(group_id)
        except PenstockError:  # it has moved, or loads
            return None
        if (group := image.groups.get(group_id)) is None:
            return None
        core = coordinator.client_assigned.find(group_id)
        entry = (
            client_assigned_summary(group, core, image)
            if core is not None and core.member_count
            else summary(group, image)
        )
        return _Group(group, entry, partition_rows(group, coordinator.offsets(group_id), topics, whole_topics=True))

    async def _ask_leaders(self, batch: Sequence[_Group], silent_nodes: Sequence[int], *, is_exact: bool) -> None:
        """Leaders that are known not to answer are left out: each batch would wait for them again."""
        image, unasked = self.image(), {NO_LEADER, *silent_nodes}
        asked = {one.entry.group_id: [row for row in one.rows if leader_of(image, row) not in unasked] for one in batch}
        if is_exact:
            await add_lag(asked, self.leaders, self.times, wall_ms(), LEADER_TIMEOUT_S)
        else:
            await add_bounds([row for rows in asked.values() for row in rows], self.leaders, LEADER_TIMEOUT_S)
