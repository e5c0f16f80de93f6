"""Asks the leaders of a mirror's Penstock source for the bounds of their logs, and checks positions against them.

It reads no records. The bounds come from ListOffsets, which a new leader answers only when it knows what is committed
(rule 12 of docs/internals/replication-rules.md). The offsets in a Consume stream may be too low until then.
"""

import asyncio
from collections.abc import Sequence

from penstock.client.consumer.compaction_progress import CompactionProgress
from penstock.client.errors import error_of
from penstock.client.network.session import ClientSession
from penstock.mirror.penstock_source.epochs import DivergenceChecker, LedPosition
from penstock.mirror.penstock_source.faults import fault_of, other_leadership, unavailable, with_next_step
from penstock.mirror.penstock_source.leaders import PartitionLeader, SourceLeaders
from penstock.mirror.source import (
    CompactedSourceBounds,
    SourceBounds,
    SourceFault,
    SourceFaultKind,
    SourcePosition,
    SourceRead,
)
from penstock.protocol.errors import PenstockError
from penstock.v1 import common_pb2
from penstock.v1 import consumer_service_pb2 as pb

INSPECT_TIMEOUT_MS = 5_500
"""A node waits 5 s for a partition whose end it does not know yet, and then answers for the others."""
PARTITIONS_IN_CALL = 500
"""The most partitions in one call, because a node does nothing else while it answers."""


class PositionInspector:
    """The implementation of `MirrorSource.inspect` for a Penstock cluster."""

    def __init__(self, session: ClientSession, leaders: SourceLeaders, checker: DivergenceChecker) -> None:
        self._session = session
        self._leaders = leaders
        self._checker = checker

    async def inspect(self, positions: Sequence[SourcePosition]) -> list[SourceRead]:
        """See MirrorSource. The metadata is refreshed meanwhile, and partitions with a new leader are asked again."""
        clock, leaders = self._session.clock, self._leaders
        deadline_ms = clock.monotonic_ms() + INSPECT_TIMEOUT_MS
        leaders.use(position.partition.topic for position in positions)
        with_leaders = [(position, leaders.leader_for(position)) for position in positions]
        reads, _ = await asyncio.gather(self._ask(with_leaders, INSPECT_TIMEOUT_MS), leaders.renew())
        refreshed = ((position, leaders.leader_for(position)) for position in positions)
        moved = {index: pair for index, pair in enumerate(refreshed) if pair[1] != with_leaders[index][1]}
        retried_reads = await self._ask(list(moved.values()), max(1, deadline_ms - clock.monotonic_ms()))
        for index, read in zip(moved, retried_reads, strict=True):
            reads[index] = read
        return reads

    async def _ask(
        self, asked: Sequence[tuple[SourcePosition, PartitionLeader | SourceFault]], timeout_ms: int
    ) -> list[SourceRead]:
        reads: dict[int, SourceRead] = {}
        by_address: dict[str, dict[int, LedPosition]] = {}
        for index, (position, leader) in enumerate(asked):
            if isinstance(leader, SourceFault):
                reads[index] = SourceRead(position, fault=leader)
            else:
                by_address.setdefault(leader.address, {})[index] = position, leader.leader_epoch
        calls = (self._ask_leader(address, list(led.values()), timeout_ms) for address, led in by_address.items())
        for led, leader_reads in zip(by_address.values(), await asyncio.gather(*calls), strict=True):
            reads.update(zip(led, leader_reads, strict=True))
        return [reads[index] for index in range(len(asked))]

    async def _ask_leader(self, address: str, led: Sequence[LedPosition], timeout_ms: int) -> list[SourceRead]:
        portions = [led[first : first + PARTITIONS_IN_CALL] for first in range(0, len(led), PARTITIONS_IN_CALL)]
        faults, portion_bounds = await asyncio.gather(
            self._checker.faults(address, led, timeout_ms),
            asyncio.gather(*(self._bounds(address, portion, timeout_ms) for portion in portions)),
        )
        bounds = [one for portion in portion_bounds for one in portion]
        return [_judged(position, fault, one) for (position, _), fault, one in zip(led, faults, bounds, strict=True)]

    async def _bounds(
        self, address: str, led: Sequence[LedPosition], timeout_ms: int
    ) -> list[SourceBounds | SourceFault]:
        """Ask for the high watermark last: if it equals the last stable offset, no transaction is open."""
        stable_request = pb.ListOffsetsRequest(isolation=common_pb2.ISOLATION_READ_COMMITTED)
        for position, _ in led:
            stable_request.queries.add(
                topic_id=position.topic_id, partition=position.partition.partition
            ).latest.SetInParent()
        # The second request names each partition twice: first for its log start, then for its high watermark.
        bounds_request = pb.ListOffsetsRequest(
            isolation=common_pb2.ISOLATION_READ_UNCOMMITTED, queries=stable_request.queries
        )
        bounds_request.queries.extend(stable_request.queries)
        for query in bounds_request.queries[: len(led)]:
            query.earliest.SetInParent()
        try:
            async with asyncio.timeout(timeout_ms / 1000):
                stable_results = await self._list(address, stable_request, timeout_ms)
                for query, result in zip(bounds_request.queries[len(led) :], stable_results, strict=True):
                    if not result.HasField("found"):
                        query.earliest.SetInParent()  # otherwise the node would wait for this partition again
                bounds_results = await self._list(address, bounds_request, timeout_ms)
        except PenstockError as error:
            return [unavailable(with_next_step(error))] * len(led)
        except TimeoutError:
            return [unavailable(f"its leader at {address} has not answered within {timeout_ms} ms")] * len(led)
        results = zip(led, bounds_results[: len(led)], stable_results, bounds_results[len(led) :], strict=True)
        return [_bounds_of(leader_epoch, offset_results) for (_, leader_epoch), *offset_results in results]

    async def _list(self, address: str, request: pb.ListOffsetsRequest, timeout_ms: int) -> list[pb.OffsetResult]:
        caller = self._session.caller
        answer = await caller.once(
            lambda c: c.consumer.ListOffsets, request, pb.ListOffsetsResponse, address, timeout_ms
        )
        return list(answer.results)


def _bounds_of(leader_epoch: int, results: Sequence[pb.OffsetResult]) -> SourceBounds | SourceFault:
    """Make bounds from `results`, which are for the log start, the last stable offset and the high watermark."""
    offsets: list[int] = []
    for result in results:
        if not result.HasField("found"):
            return fault_of(error_of(result.error))
        found = result.found
        if found.leader_epoch != leader_epoch:
            return other_leadership(found.leader_epoch, leader_epoch)
        offsets.append(found.offset)
    start, stable_end, high_watermark = offsets
    bounds, latest = CompactedSourceBounds(start, max(start, stable_end), high_watermark), results[-1].found
    bounds.compaction = CompactionProgress(leader_epoch, latest.compacted_below, latest.tombstones_below)
    return bounds


def _judged(position: SourcePosition, fault: SourceFault | None, bounds: SourceBounds | SourceFault) -> SourceRead:
    """Return the answer for a position. `fault` is the result of the check for divergence."""
    if isinstance(bounds, SourceFault):
        return SourceRead(position, fault=fault or bounds)
    if fault is not None:
        return SourceRead(position, fault=fault)
    if position.offset < bounds.start:
        text = f"offset {position.offset} is below the log start {bounds.start}"
        return SourceRead(position, (), bounds, SourceFault(SourceFaultKind.BELOW_START, text))
    if position.offset > bounds.high_watermark:
        text = f"offset {position.offset} is above the end {bounds.high_watermark}"
        return SourceRead(position, (), bounds, unavailable(text))
    return SourceRead(position, (), bounds)
