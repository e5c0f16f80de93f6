"""Asks a Kafka leader for the bounds of its logs, and whether they still have the history that the mirror has copied.

Fetch is unsuitable for this: a follower answers it too, a new leader answers with a high watermark that is too low, a
throttled response has no partitions, and below the log start it does not report divergence. ListOffsets and
OffsetForLeaderEpoch are answered only by the leader of the stated epoch, and ListOffsets only once that knows its high
watermark (KIP-207). Both identify topics by name. So the leader's metadata is read afterwards, to confirm that the name
still has the same topic id.
"""

from collections.abc import Callable, Sequence
from typing import Any, NamedTuple, Protocol

from penstock.client.records import TopicPartition
from penstock.mirror.errors import MirrorError
from penstock.mirror.kafka.cluster import Cluster, metadata_request, time_limit
from penstock.mirror.kafka.messages import LIST_OFFSETS, OFFSET_FOR_LEADER_EPOCH, Api, ErrorCode, error_text
from penstock.mirror.kafka.metadata import TopicMetadata
from penstock.mirror.source import (
    NO_EPOCH,
    SourceBounds,
    SourceFault,
    SourceFaultKind,
    SourcePosition,
    SourceRead,
)
from penstock.protocol.address import Address

LEADER_TIMEOUT_S = 4.5
READ_UNCOMMITTED, READ_COMMITTED = 0, 1
_LATEST, _EARLIEST = -1, -2
_CONSUMER = -1
"""The replica id of a client."""
_CAUSES = {
    ErrorCode.TOPIC_AUTHORIZATION_FAILED: "the mirror's user lacks the permission READ on the topic",
    ErrorCode.OFFSET_NOT_AVAILABLE: "the new leader does not know yet how much is committed",
}
_UNKNOWN_TOPIC = SourceFault(SourceFaultKind.UNKNOWN_TOPIC, "the source has no topic with this name and id")


class Query(NamedTuple):
    """A position to ask about, with the partition's leader, topic id and leader epoch from the metadata."""

    position: SourcePosition
    leader: int
    topic_id: bytes
    """Empty if the topic is known by its name alone."""
    current_epoch: int
    last_epoch: int
    """The last epoch that was read, at most `current_epoch`. With NO_EPOCH, divergence is not checked."""


class Judge(Protocol):
    """What decides a divergence that may only be an epoch lost by compaction. See `lost_epochs`."""

    def start_comparison(self, query: Query, divergence: SourceFault) -> None:
        """Begin to compare the partition with its copy in the background, unless that is under way or decided."""

    def verdict(self, query: Query, divergence: SourceFault) -> SourceFault | None:
        """Return the divergence if it is real, None if the copy is sound, and a temporary fault until that is known."""


def unavailable(message: str) -> SourceFault:
    """Return a temporary fault."""
    return SourceFault(SourceFaultKind.UNAVAILABLE, message)


def fault_of(code: int) -> SourceFault:
    """Return the fault for the error code of a partition."""
    if code in {ErrorCode.UNKNOWN_TOPIC_ID, ErrorCode.INCONSISTENT_TOPIC_ID, ErrorCode.UNKNOWN_TOPIC_OR_PARTITION}:
        return _UNKNOWN_TOPIC
    return unavailable(_CAUSES[ErrorCode(code)] if code in _CAUSES else f"the broker answered {error_text(code)}")


def query_for(cluster: Cluster, position: SourcePosition) -> Query | SourceFault:
    """Return what to ask of which leader, by the latest metadata."""
    topic, leader = cluster.topics.get(position.partition.topic), cluster.leader(position.partition)
    if topic is not None and (fault := _topic_fault(topic, position.topic_id)):
        return fault
    if topic is None or leader is None:
        return unavailable("the partition has no leader")
    # A topic without an id means Kafka before 2.8, where a Fetch cannot name the epoch that was read last.
    last_epoch = NO_EPOCH if position.leader_epoch is None or not topic.topic_id else position.leader_epoch
    if last_epoch > leader.epoch:
        return unavailable(f"the leader has epoch {leader.epoch}, but records of epoch {last_epoch} were copied")
    return Query(position, leader.node_id, topic.topic_id, leader.epoch, last_epoch)


def _topic_fault(topic: TopicMetadata, topic_id: bytes) -> SourceFault | None:
    if topic.error_code and not topic.leaders:
        return fault_of(topic.error_code)
    if topic.leaders and topic_id and topic.topic_id not in {b"", topic_id}:
        return _UNKNOWN_TOPIC
    return None if topic.is_readable else fault_of(ErrorCode.TOPIC_AUTHORIZATION_FAILED)


def by_topic(queries: Sequence[Query], key: str, partition: Callable[[Query], dict[str, Any]]) -> list[dict[str, Any]]:
    """Return the list of topics of a request, in which `key` is the field of the name."""
    topics: dict[str, list[dict[str, Any]]] = {}
    for query in queries:
        topics.setdefault(query.position.partition.topic, []).append(partition(query))
    return [{key: name, "partitions": partitions} for name, partitions in topics.items()]


async def inspect_at(cluster: Cluster, address: Address, queries: Sequence[Query], judge: Judge) -> list[SourceRead]:
    """Return bounds or a fault for each query, in their order. Raises nothing."""
    names = {query.position.partition.topic for query in queries}
    try:
        async with time_limit(LEADER_TIMEOUT_S):
            # In this order, each offset is at most the next one, because none goes back under one leader.
            kinds = ((_EARLIEST, READ_UNCOMMITTED), (_LATEST, READ_COMMITTED), (_LATEST, READ_UNCOMMITTED))
            offsets = [await _list_offsets(cluster, address, queries, *kind) for kind in kinds]
            ends = await _epoch_ends(cluster, address, [one for one in queries if one.last_epoch != NO_EPOCH])
            fields = {**metadata_request(names), "include_topic_authorized_operations": True}
            topics = (await cluster.metadata_at(address, fields)).topics
    except MirrorError as error:
        return [SourceRead(query.position, fault=unavailable(str(error))) for query in queries]
    reads = []
    for query in queries:
        partition = query.position.partition
        topic = topics.get(partition.topic, TopicMetadata(ErrorCode.UNKNOWN_TOPIC_OR_PARTITION))
        # In this order: log start, last stable offset, high watermark, and the last epoch's end if it was asked for.
        answers = [one.get(partition) for one in (*offsets, *([] if query.last_epoch == NO_EPOCH else [ends]))]
        fault = _topic_fault(topic, query.topic_id) or _first_fault(answers)
        reads.append(SourceRead(query.position, fault=fault) if fault else _judged(query, answers, judge))
    return reads


def _first_fault(answers: Sequence[Any]) -> SourceFault | None:
    if any(answer is None for answer in answers):
        return unavailable("the leader left the partition out of its answer")
    code = next((answer.error_code for answer in answers if answer.error_code), None)
    if code == ErrorCode.UNKNOWN_TOPIC_OR_PARTITION:  # `_topic_fault` has found the topic in the leader's metadata
        return unavailable("the leader does not have the partition yet")
    if code is None and any(answer.offset < 0 for answer in answers[:3]):
        return unavailable("the leader tells no offsets")
    return None if code is None else fault_of(code)


def _judged(query: Query, answers: Sequence[Any], judge: Judge) -> SourceRead:
    position, offset = query.position, query.position.offset
    start, stable_end, high_watermark = (answer.offset for answer in answers[:3])
    bounds = SourceBounds(start, max(start, stable_end), max(start, high_watermark))
    epoch_end = answers[3] if query.last_epoch != NO_EPOCH else None
    # An end offset of -1 means that the epoch is older than the log, which shows no divergence.
    if (
        epoch_end
        and epoch_end.end_offset >= 0
        and (0 <= epoch_end.leader_epoch < query.last_epoch or epoch_end.end_offset < offset)
    ):
        text = (
            f"records were copied up to offset {offset} in leader epoch {query.last_epoch}, but the source's log has "
            f"epoch {epoch_end.leader_epoch} up to offset {epoch_end.end_offset}"
        )
        divergence = SourceFault(SourceFaultKind.DIVERGED, text)
        if epoch_end.end_offset < offset:  # an epoch that ends below the copy's end proves the divergence
            return SourceRead(position, fault=divergence)
        judge.start_comparison(query, divergence)  # the epoch is only missing, which compaction may explain
        if fault := judge.verdict(query, divergence):
            return SourceRead(position, fault=fault)
    if offset < start:
        text = f"offset {offset} is below the log start {start}"
        return SourceRead(position, bounds=bounds, fault=SourceFault(SourceFaultKind.BELOW_START, text))
    if offset > bounds.high_watermark:
        return SourceRead(position, fault=unavailable(f"offset {offset} is above the log end {high_watermark}"))
    return SourceRead(position, bounds=bounds)


async def _list_offsets(
    cluster: Cluster, address: Address, queries: Sequence[Query], timestamp: int, isolation: int
) -> dict[TopicPartition, Any]:
    def partition(query: Query) -> dict[str, Any]:
        index = query.position.partition.partition
        return {"partition_index": index, "current_leader_epoch": query.current_epoch, "timestamp": timestamp}

    topics = await _topics(
        cluster, address, LIST_OFFSETS, isolation_level=isolation, topics=by_topic(queries, "name", partition)
    )
    return {TopicPartition(topic.name, one.partition_index): one for topic in topics for one in topic.partitions}


async def _epoch_ends(cluster: Cluster, address: Address, queries: Sequence[Query]) -> dict[TopicPartition, Any]:
    def partition(query: Query) -> dict[str, Any]:
        index = query.position.partition.partition
        return {"partition": index, "current_leader_epoch": query.current_epoch, "leader_epoch": query.last_epoch}

    if not queries:
        return {}
    topics = await _topics(cluster, address, OFFSET_FOR_LEADER_EPOCH, topics=by_topic(queries, "topic", partition))
    return {TopicPartition(topic.topic, one.partition): one for topic in topics for one in topic.partitions}


async def _topics(cluster: Cluster, address: Address, api: Api, **fields: Any) -> Any:
    return (await cluster.brokers.call(address, api, {"replica_id": _CONSUMER, **fields})).topics
