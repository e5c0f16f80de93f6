"""Looks up offsets by position or time. Asks the leader of each partition."""

import asyncio
from collections.abc import Callable, Iterable, Mapping
from dataclasses import replace
from typing import Literal, NamedTuple

from penstock.client.errors import (
    RequestTimeoutError,
    UnknownPartitionError,
    error_of,
    is_retriable,
    with_name,
)
from penstock.client.network.session import ClientSession
from penstock.client.places import FoundPlace
from penstock.client.records import BeforeEnd, PartitionOffset, Timestamp, TopicPartition
from penstock.protocol.backoff import Backoff
from penstock.protocol.errors import PenstockError
from penstock.protocol.reasons import Reason
from penstock.v1 import common_pb2
from penstock.v1 import consumer_service_pb2 as pb

ISOLATIONS = {
    "read_uncommitted": common_pb2.ISOLATION_READ_UNCOMMITTED,
    "read_committed": common_pb2.ISOLATION_READ_COMMITTED,
}
ATTEMPT_TIMEOUT_MS = 5_000
type Lookup = Literal["earliest", "latest"] | Timestamp | pb.LatestOffset
"""A position that a leader looks up. The message is "latest" with further questions."""
type OnFound = Callable[[TopicPartition, pb.FoundOffset], None]
"""A callback that gets the whole answer of a leader for each offset that is found."""


class PartitionWithLeaderEpoch(NamedTuple):
    """A partition, with its topic's id and the epoch of the leader that the client knows."""

    partition: TopicPartition
    topic_id: bytes
    leader_epoch: int


class OffsetLookupResult(NamedTuple):
    """The offsets and errors from one round of requests to the leaders."""

    found: dict[TopicPartition, PartitionOffset]
    passing: PenstockError | None
    """The last temporary error: a later attempt may find the offset."""
    final: PenstockError | None
    """A permanent error: no later attempt will find the offset."""


async def list_offsets(
    session: ClientSession,
    wanted: Mapping[TopicPartition, Lookup],
    isolation: str,
    timeout_ms: int,
    on_found: OnFound | None = None,
) -> dict[TopicPartition, PartitionOffset]:
    """Look up all offsets of `wanted`, and follow leaders that move.

    Raises RequestTimeoutError, UnknownTopicError, UnknownPartitionError and other errors of the leaders.
    """
    deadline = session.clock.monotonic_ms() + timeout_ms
    await session.metadata.topics(dict.fromkeys(partition.topic for partition in wanted), timeout_ms)
    offsets: dict[TopicPartition, PartitionOffset] = {}
    backoff = Backoff(session.rng)
    last_error: PenstockError | None = None
    while True:
        missing = {partition: position for partition, position in wanted.items() if partition not in offsets}
        answer = await ask_leaders(session, missing, isolation, on_found)
        if answer.final is not None:
            raise answer.final
        offsets |= answer.found
        last_error = answer.passing or last_error
        if len(offsets) == len(wanted):
            return offsets
        left_ms = deadline - session.clock.monotonic_ms()
        if left_ms <= 0:
            message = f"offsets not found within {timeout_ms} ms; last error: {last_error or 'no leader is known'}"
            raise RequestTimeoutError(Reason.LEADER_NOT_AVAILABLE, message)
        await session.clock.sleep_ms(min(left_ms, backoff.next_ms()))
        if not by_leader(session, missing) or last_error is not None:
            await refresh_leaders(session, left_ms)


async def ask_leaders(
    session: ClientSession,
    wanted: Mapping[TopicPartition, Lookup],
    isolation: str,
    on_found: OnFound | None = None,
) -> OffsetLookupResult:
    """Ask each known leader once. Unknown topics are left out. Raises UnknownPartitionError.

    Errors of some partitions or leaders do not hide the answers of the others.
    """
    calls = [
        _ask(session, node, [(led.partition, _query(led, wanted[led.partition])) for led in group], isolation, on_found)
        for node, group in by_leader_node(session, wanted).items()
    ]
    merged = OffsetLookupResult({}, None, None)
    for answer in await asyncio.gather(*calls):
        merged = OffsetLookupResult(
            merged.found | answer.found, answer.passing or merged.passing, merged.final or answer.final
        )
    return merged


async def refresh_leaders(session: ClientSession, left_ms: float) -> None:
    """Refresh the metadata. Ignores retriable errors."""
    try:
        await session.metadata.refresh(max(1, int(left_ms)))
    except PenstockError as error:
        if not is_retriable(error):
            raise


def by_leader(
    session: ClientSession, partitions: Iterable[TopicPartition]
) -> dict[str, list[PartitionWithLeaderEpoch]]:
    """Like `by_leader_node`, but group the partitions by their leader's address alone."""
    groups: dict[str, list[PartitionWithLeaderEpoch]] = {}
    for (_, address), group in by_leader_node(session, partitions).items():
        groups.setdefault(address, []).extend(group)
    return groups


def by_leader_node(
    session: ClientSession, partitions: Iterable[TopicPartition]
) -> dict[tuple[int, str], list[PartitionWithLeaderEpoch]]:
    """Group partitions by their leader's id and address. Those without a known leader are left out.

    Raises UnknownPartitionError.
    """
    catalog = session.metadata.catalog
    groups: dict[tuple[int, str], list[PartitionWithLeaderEpoch]] = {}
    for partition in partitions:
        topic = catalog.topics.get(partition.topic)
        if topic is None:
            continue
        if not 0 <= partition.partition < len(topic.partitions):
            raise UnknownPartitionError(
                Reason.UNKNOWN_PARTITION,
                f"topic {topic.name!r} has partitions 0 to {len(topic.partitions) - 1}, not {partition.partition}",
                {"topic": topic.name, "partition": str(partition.partition)},
            )
        leadership = topic.partitions[partition.partition]
        address = catalog.leader_address(leadership)
        if address is not None:
            groups.setdefault((leadership.leader, address), []).append(
                PartitionWithLeaderEpoch(partition, topic.topic_id, leadership.leader_epoch)
            )
    return groups


def _query(led: PartitionWithLeaderEpoch, position: Lookup) -> pb.OffsetQuery:
    query = pb.OffsetQuery(topic_id=led.topic_id, partition=led.partition.partition, leader_epoch=led.leader_epoch)
    if isinstance(position, Timestamp):
        query.timestamp_ms = position.ms
    elif isinstance(position, pb.LatestOffset):
        query.latest.CopyFrom(position)
    elif position == "earliest":
        query.earliest.SetInParent()
    else:
        query.latest.SetInParent()
    return query


async def _ask(
    session: ClientSession,
    node: tuple[int, str],
    group: list[tuple[TopicPartition, pb.OffsetQuery]],
    isolation: str,
    on_found: OnFound | None,
) -> OffsetLookupResult:
    """Ask one leader."""
    request = pb.ListOffsetsRequest(queries=[query for _, query in group], isolation=ISOLATIONS[isolation])
    try:
        answer = await session.caller.at_node(
            lambda c: c.consumer.ListOffsets, request, pb.ListOffsetsResponse, node, ATTEMPT_TIMEOUT_MS
        )
    except PenstockError as error:
        for partition, query in group:
            error = with_name(error, query.topic_id, partition.topic)
        return OffsetLookupResult({}, error, None) if is_retriable(error) else OffsetLookupResult({}, None, error)
    offsets: dict[TopicPartition, PartitionOffset] = {}
    retriable_error: PenstockError | None = None
    permanent_error: PenstockError | None = None
    for (partition, query), result in zip(group, answer.results, strict=True):
        if result.HasField("found"):
            stamp = result.found.timestamp_ms if result.found.HasField("timestamp_ms") else None
            offsets[partition] = PartitionOffset(*partition, result.found.offset, stamp, result.found.leader_epoch)
            if on_found is not None:
                on_found(partition, result.found)
            continue
        partition_error = error_of(result.error)
        session.metadata.catalog.learn_leader(query.topic_id, query.partition, partition_error.metadata)
        gone = partition_error.reason in {Reason.UNKNOWN_TOPIC, Reason.UNKNOWN_PARTITION}
        if is_retriable(partition_error) or (gone and session.metadata.catalog.topic_of(query.topic_id) is not None):
            retriable_error = partition_error
        else:
            permanent_error = partition_error
    return OffsetLookupResult(offsets, retriable_error, permanent_error)


async def find_ends(
    session: ClientSession, hidden_from: Mapping[TopicPartition, int | None], timeout_ms: int
) -> dict[TopicPartition, pb.FoundOffset]:
    """Look up where the committed records of partitions end, and the hidden offsets from the given ones on.

    Raises as `list_offsets` does.
    """
    found: dict[TopicPartition, pb.FoundOffset] = {}
    wanted = {one: pb.LatestOffset(with_records_end=True, hidden_from=start) for one, start in hidden_from.items()}
    await list_offsets(session, wanted, "read_committed", timeout_ms, found.__setitem__)
    return {partition: found[partition] for partition in wanted}


def readable_end(found: pb.FoundOffset) -> int:
    """Return the offset after the last committed record, if the leader has told it, and else the one that it found."""
    return found.records_end if found.HasField("records_end") else found.offset


async def find_places(
    session: ClientSession,
    wanted: Mapping[TopicPartition, FoundPlace],
    isolation: str,
    timeout_ms: int,
) -> dict[TopicPartition, PartitionOffset]:
    """Like `list_offsets`, but also for BeforeEnd, which the client computes from the log's start and end.

    For "read_committed", it counts from the end of the committed records.
    """
    deadline = session.clock.monotonic_ms() + timeout_ms
    end: Lookup = pb.LatestOffset(with_records_end=True) if isolation == "read_committed" else "latest"
    positions = {partition: end if isinstance(at, BeforeEnd) else at for partition, at in wanted.items()}
    found: dict[TopicPartition, pb.FoundOffset] = {}
    offsets = await list_offsets(session, positions, isolation, timeout_ms, found.__setitem__)
    distances = {partition: at.offsets for partition, at in wanted.items() if isinstance(at, BeforeEnd)}
    left_ms = max(1, deadline - session.clock.monotonic_ms())
    starts = await list_offsets(session, dict.fromkeys(distances, "earliest"), isolation, left_ms) if distances else {}
    for partition, count in distances.items():
        offsets[partition] = replace(
            offsets[partition], offset=max(starts[partition].offset, readable_end(found[partition]) - count)
        )
    return offsets
