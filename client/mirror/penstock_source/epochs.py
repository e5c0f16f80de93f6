"""Asks leaders where earlier leader epochs end, and so whether their logs still continue what was read (rule 61).

Consume has no request for that. But it refuses an offset above every log with DIVERGED, which names the epoch's end.
Nodes before 0.12 answer OFFSET_ABOVE_END if the log has only later epochs. No record is sent. A log is not cut while
its leadership lasts, so one question is enough for each leadership.
"""

import asyncio
import contextlib
from collections.abc import Sequence

from penstock.client.errors import error_of
from penstock.client.mirror.penstock_source.faults import (
    EpochEnd,
    divergence,
    epoch_of,
    fault_of,
    other_leadership,
    unavailable,
)
from penstock.client.mirror.penstock_source.stream import STREAM_ASSIGNMENTS, SourceStream
from penstock.client.mirror.source import NO_EPOCH, SourceFault, SourcePosition
from penstock.client.network.connection import BrokerConnectionPool
from penstock.client.records import TopicPartition
from penstock.client.tasks import cancelled_afterwards
from penstock.internal.v1 import data_pb2
from penstock.protocol.reasons import Reason
from penstock.v1 import consumer_service_pb2 as pb

_ABOVE_EVERY_LOG = (1 << 63) - 1
_RESPONSE_BYTES = 1 << 20

LedPosition = tuple[SourcePosition, int]
"""A position, and the epoch of its partition's leader. That is not below the position's."""


class DivergenceChecker:
    """The check of positions against their leaders' epochs. It keeps the last answer for each partition."""

    def __init__(self, connections: BrokerConnectionPool) -> None:
        self._connections = connections
        self._ends: dict[TopicPartition, tuple[bytes, EpochEnd]] = {}
        """With the topic's id."""

    async def faults(self, address: str, positions: Sequence[LedPosition], timeout_ms: int) -> list[SourceFault | None]:
        """Return for each position why the log at this node does not continue it, or why that is not known."""
        ends: dict[int, EpochEnd | SourceFault] = {}
        unknown: list[int] = []
        for index, (position, leader_epoch) in enumerate(positions):
            if epoch_of(position) in {NO_EPOCH, leader_epoch}:  # a leader has all that it wrote itself
                continue
            topic_id, end = self._ends.get(position.partition, (b"", None))
            if end is not None and topic_id == position.topic_id and end[:2] == (leader_epoch, position.leader_epoch):
                ends[index] = end
            else:
                unknown.append(index)
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(timeout_ms / 1000):
                for first in range(0, len(unknown), STREAM_ASSIGNMENTS):
                    await self._ask(address, {i: positions[i] for i in unknown[first:][:STREAM_ASSIGNMENTS]}, ends)
        for index in unknown:
            ends.setdefault(index, unavailable(f"its leader at {address} has not answered within {timeout_ms} ms"))
        return [
            divergence(position, said) if isinstance(said := ends.get(index), EpochEnd) else said
            for index, (position, _) in enumerate(positions)
        ]

    async def _ask(self, address: str, asked: dict[int, LedPosition], ends: dict[int, EpochEnd | SourceFault]) -> None:
        """Move each question from `asked` to `ends`, under its number."""

        def answered(consumed: data_pb2.ConsumedPartition) -> None:
            if (question := asked.pop(consumed.assignment_id, None)) is None:
                return
            position, leader_epoch = question
            end = ends[consumed.assignment_id] = _end_of(consumed, epoch_of(position), leader_epoch)
            if isinstance(end, EpochEnd):
                self._ends[position.partition] = position.topic_id, end

        changed = asyncio.Event()
        stream = SourceStream(self._connections, address, _RESPONSE_BYTES, answered, changed)
        try:
            stream.send(_request(asked))
            stream.grant(1)
            while asked and stream.failure is None:
                changed.clear()
                await changed.wait()
            ends |= dict.fromkeys(asked, unavailable(stream.failure or ""))
        finally:
            with cancelled_afterwards():
                await stream.close()


def _request(asked: dict[int, LedPosition]) -> pb.ConsumeRequest:
    request = pb.ConsumeRequest()
    for number, (position, leader_epoch) in asked.items():
        request.assign.positions.add(
            assignment_id=number,
            topic_id=position.topic_id,
            partition=position.partition.partition,
            fetch_offset=_ABOVE_EVERY_LOG,
            leader_epoch=leader_epoch,
            last_fetched_epoch=position.leader_epoch,
        )
    return request


def _end_of(consumed: data_pb2.ConsumedPartition, asked_epoch: int, leader_epoch: int) -> EpochEnd | SourceFault:
    if not consumed.HasField("error"):  # the node waits to hear of the leadership
        return other_leadership(consumed.leader_epoch, leader_epoch)
    error = error_of(consumed.error)
    if error.reason is Reason.OFFSET_ABOVE_END:
        return EpochEnd(leader_epoch, asked_epoch, None, consumed.log_start_offset)
    if error.reason is Reason.DIVERGED:
        return EpochEnd(
            leader_epoch, asked_epoch, int(error.metadata["leader_epoch"]), int(error.metadata["end_offset"])
        )
    return fault_of(error)
