"""Implements `Admin.trim_topic`, which deletes the oldest records of partitions, like Kafka's DeleteRecords.

Requests go to the partitions' leaders, and are retried when a leader moves. Each trim point (the new log start) is
resolved to an offset before the first request. So a retry deletes no more than the first attempt.
"""

import asyncio
from collections.abc import Iterable, Mapping, Sequence
from typing import Literal

from penstock.client.admin.descriptions import TrimmedPartition
from penstock.client.errors import (
    InvalidRequestError,
    OutcomeUnknownError,
    RequestTimeoutError,
    UnknownTopicError,
    error_of,
    is_retriable,
    is_unknown,
)
from penstock.client.network.list_offsets import PartitionWithLeaderEpoch, by_leader_node, find_places, refresh_leaders
from penstock.client.network.session import ClientSession
from penstock.client.places import FoundPlace, Place, named
from penstock.client.records import Timestamp, TopicPartition
from penstock.protocol.backoff import Backoff
from penstock.protocol.errors import PenstockError
from penstock.protocol.reasons import Reason
from penstock.v1 import topic_service_pb2 as pb

ATTEMPT_TIMEOUT_MS = 10_000
ANSWER_MS = 2_000
"""The leader waits for this much less than the call's timeout, so that its answer arrives in time."""

type TrimPoint = int | Timestamp | Literal["everything"] | str
"""The new log start: an offset, the first record at or after a time, or the end of the committed records. Or a text
that names a position, like "-7d" or "2026-01-31"."""


def points_of(
    topic: str, count: int, before: TrimPoint | Mapping[int, TrimPoint], partitions: Iterable[int] | None
) -> dict[TopicPartition, TrimPoint]:
    """Return the point for each partition, in order.

    `before` is one point for all `count` partitions, or for `partitions`. Or it maps partitions to points.
    """
    if isinstance(before, Mapping):
        if partitions is not None:
            text = "name the partitions in the mapping or in `partitions`, not in both"
            raise InvalidRequestError(Reason.INVALID_ARGUMENT, text)
        return {TopicPartition(topic, index): point for index, point in sorted(before.items())}
    chosen = range(count) if partitions is None else sorted(set(partitions))
    return {TopicPartition(topic, index): before for index in chosen}


async def offsets_of(
    session: ClientSession, wanted: Mapping[TopicPartition, TrimPoint], timeout_ms: int
) -> dict[TopicPartition, int]:
    """Return the present offset of each point. Raises as `list_offsets` does."""
    now_ms = session.clock.wall_ms()
    positions = {partition: _position_of(point, now_ms) for partition, point in wanted.items()}
    unresolved: dict[TopicPartition, FoundPlace] = {
        partition: position for partition, position in positions.items() if not isinstance(position, int)
    }
    resolved = await find_places(session, unresolved, "read_uncommitted", timeout_ms) if unresolved else {}
    return {p: position if isinstance(position, int) else resolved[p].offset for p, position in positions.items()}


def _position_of(point: TrimPoint, now_ms: int) -> Place:
    if isinstance(point, str):
        return "latest" if point == "everything" else named(point, now_ms)
    return point


async def trim(
    session: ClientSession, wanted: Mapping[TopicPartition, TrimPoint], timeout_ms: int
) -> dict[TopicPartition, TrimmedPartition]:
    """Trim partitions. Return a result for each, in the order of `wanted`. Errors are raised only before any deletion.

    A topic that is deleted meanwhile gives UNKNOWN_TOPIC, even if there is a new topic with its name.
    """
    deadline = session.clock.monotonic_ms() + timeout_ms
    topic_ids = {}
    with session.connections.cluster.unchanged():
        for topic in dict.fromkeys(partition.topic for partition in wanted):
            topic_ids[topic] = (await session.metadata.topic(topic, timeout_ms)).topic_id
        by_leader_node(session, wanted)  # raises if a partition does not exist, before any deletion
        trimming = _LogTrimProgress(session, topic_ids, await offsets_of(session, wanted, timeout_ms))
    backoff = Backoff(session.rng)
    while True:
        trimming.end_deleted()
        left_ms = deadline - session.clock.monotonic_ms()
        if left_ms <= 0:
            trimming.give_up(timeout_ms)
        if not trimming.missing():
            return {partition: trimming.done[partition] for partition in wanted}
        await trimming.attempt(int(left_ms))
        if trimming.missing():
            await session.clock.sleep_ms(min(max(0, deadline - session.clock.monotonic_ms()), backoff.next_ms()))
            await refresh_leaders(session, deadline - session.clock.monotonic_ms())


class _LogTrimProgress:
    """The progress of one call: results and unfinished partitions."""

    def __init__(
        self, session: ClientSession, topic_ids: Mapping[str, bytes], offsets: Mapping[TopicPartition, int]
    ) -> None:
        self._session = session
        self._topic_ids = topic_ids
        self._offsets = offsets
        self._unknown: set[TopicPartition] = set()
        """Partitions that an unanswered attempt may have trimmed."""
        self._last: dict[TopicPartition, PenstockError] = {}
        self.done: dict[TopicPartition, TrimmedPartition] = {}

    def missing(self) -> list[TopicPartition]:
        """Return the partitions without a result."""
        return [partition for partition in self._offsets if partition not in self.done]

    def give_up(self, timeout_ms: int) -> None:
        """Set errors as the remaining results, after the timeout."""
        for partition in self.missing():
            last_error = self._last.get(partition)
            text = f"{partition.topic}-{partition.partition} was not trimmed within {timeout_ms} ms; last error: "
            text += str(last_error or "no leader is known")
            if partition in self._unknown:
                error: PenstockError = OutcomeUnknownError(Reason.OUTCOME_UNKNOWN, text)
            else:
                error = RequestTimeoutError(Reason.LEADER_NOT_AVAILABLE, text)
            self.done[partition] = TrimmedPartition(*partition, None, error)

    def end_deleted(self) -> None:
        """Give up the partitions whose topic was deleted."""
        for partition in self.missing():
            if self._session.metadata.catalog.topic_of(self._topic_ids[partition.topic]) is None:
                error = UnknownTopicError(Reason.UNKNOWN_TOPIC, f"topic {partition.topic!r} was deleted meanwhile")
                self.done[partition] = TrimmedPartition(*partition, None, error)

    async def attempt(self, left_ms: int) -> None:
        """Ask each leader once."""
        groups = by_leader_node(self._session, self.missing())
        await asyncio.gather(*(self._ask(node, group, left_ms) for node, group in groups.items()))

    async def _ask(self, node: tuple[int, str], group: Sequence[PartitionWithLeaderEpoch], left_ms: int) -> None:
        timeout_ms = max(1, min(left_ms, ATTEMPT_TIMEOUT_MS))
        request = pb.TrimPartitionsRequest(
            partitions=[
                pb.PartitionTrim(
                    topic_id=target.topic_id,
                    partition=target.partition.partition,
                    before_offset=self._offsets[target.partition],
                    leader_epoch=target.leader_epoch,
                )
                for target in group
            ]
        )
        request.timeout.FromMilliseconds(max(timeout_ms - ANSWER_MS, (timeout_ms + 1) // 2))
        try:
            answer = await self._session.caller.at_node(
                lambda c: c.topics.TrimPartitions, request, pb.TrimPartitionsResponse, node, timeout_ms, write=True
            )
        except PenstockError as error:
            for target in group:
                self._failed(target, error)
            return
        for target, result in zip(group, answer.results, strict=True):
            if result.HasField("error"):
                self._failed(target, error_of(result.error))
            else:
                self.done[target.partition] = TrimmedPartition(*target.partition, result.log_start_offset)

    def _failed(self, target: PartitionWithLeaderEpoch, error: PenstockError) -> None:
        """Record an error. It is final unless a retry may help; a retry is harmless even after an unknown outcome."""
        partition, catalog = target.partition, self._session.metadata.catalog
        catalog.learn_leader(target.topic_id, partition.partition, error.metadata)
        self._last[partition] = error
        if is_unknown(error):
            self._unknown.add(partition)
        gone = error.reason in {Reason.UNKNOWN_TOPIC, Reason.UNKNOWN_PARTITION}
        if not (is_retriable(error) or is_unknown(error) or gone):  # this node may have stale metadata; see end_deleted
            if partition in self._unknown:  # a refusal says nothing about the attempts before it
                text = f"an earlier attempt was not answered; last error: {error}"
                error = OutcomeUnknownError(Reason.OUTCOME_UNKNOWN, text)
            self.done[partition] = TrimmedPartition(*partition, None, error)
