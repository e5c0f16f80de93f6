"""Handles Kafka's offset lookups: ListOffsets, and OffsetForLeaderEpoch (KIP-320)."""

import itertools
from functools import partial

from penstock.node.kafka.api import KafkaApi, RequestContext, StateKey
from penstock.node.kafka.errors import ErrorCode, code_of, expected
from penstock.node.kafka.messages.list_offsets import (
    LIST_OFFSETS_REQUEST,
    LIST_OFFSETS_RESPONSE,
    ListOffsetsPartition,
    ListOffsetsPartitionResponse,
    ListOffsetsRequest,
    ListOffsetsResponse,
    ListOffsetsTopicResponse,
)
from penstock.node.kafka.messages.offset_for_leader_epoch import (
    OFFSET_FOR_LEADER_EPOCH_REQUEST,
    OFFSET_FOR_LEADER_EPOCH_RESPONSE,
    EpochEndOffset,
    OffsetForLeaderEpochRequest,
    OffsetForLeaderEpochResponse,
    OffsetForLeaderPartition,
    OffsetForLeaderTopicResult,
)
from penstock.node.kafka.records.refused_lookups import RefusedLookups
from penstock.node.kafka.topic_lookup import topic_of
from penstock.node.partitions import Partition, TimestampAndOffset
from penstock.node.process.clock import loop_s
from penstock.node.requests.tier_searches import ANSWER_SHARE, DEFAULT_TIMEOUT_S
from penstock.protocol.errors import PenstockError
from penstock.v1 import common_pb2 as common
from penstock.v1 import consumer_service_pb2 as pb

LATEST, EARLIEST, LARGEST_TIME, EARLIEST_LOCAL, LAST_TIERED, EARLIEST_PENDING_UPLOAD = range(-1, -7, -1)
"""What a negative timestamp of a request asks for."""
TIERED = (EARLIEST_LOCAL, LAST_TIERED, EARLIEST_PENDING_UPLOAD)
LOOKUP_TIMEOUT_S = 5.0
ISOLATIONS = {0: common.ISOLATION_READ_UNCOMMITTED, 1: common.ISOLATION_READ_COMMITTED}
NOTHING = -1
_REFUSED_LOOKUPS = StateKey[RefusedLookups]()


async def list_offsets(request: ListOffsetsRequest, context: RequestContext) -> ListOffsetsResponse:
    """Find an offset in each partition. One that fails does not affect the others. Raises DisconnectError."""
    isolation = ISOLATIONS.get(request.isolation_level, common.ISOLATION_READ_COMMITTED)
    deadline = loop_s() + (ANSWER_SHARE * max(0, request.timeout_ms) / 1000 or DEFAULT_TIMEOUT_S)
    answers: dict[int, ListOffsetsPartitionResponse | PenstockError] = {}
    slow = {}
    for number, (name, one) in enumerate((topic.name, one) for topic in request.topics for one in topic.partitions):
        await context.connection.limits.heavy.pace(number)
        try:
            if _may_search_tier(name, one, context):
                slow[number] = partial(_find, name, one, isolation, context)
            else:
                answers[number] = await _find(name, one, isolation, context)
        except PenstockError as error:
            answers[number] = _result(one.partition_index, error)
    if slow:
        found = await context.services.offset_lookup.tier_searches.run([*slow.values()], deadline - loop_s())
        answers.update(zip(slow, found, strict=True))
    topics, numbers, refused = [], itertools.count(), []
    for topic in request.topics:
        results = []
        for one, number in zip(topic.partitions, numbers, strict=False):
            await context.connection.limits.heavy.pace(number)
            results.append(_result(one.partition_index, answers.pop(number)))
            if results[-1].error_code == ErrorCode.NOT_LEADER_OR_FOLLOWER and one.current_leader_epoch < 0:
                refused.append((topic.name, one.partition_index))
        topics.append(ListOffsetsTopicResponse(topic.name, results))
    if refused:
        context.connection.state.get_or_create(_REFUSED_LOOKUPS, RefusedLookups).note(refused, loop_s())
    return ListOffsetsResponse(0, topics)


def _result(index: int, answer: ListOffsetsPartitionResponse | PenstockError) -> ListOffsetsPartitionResponse:
    if isinstance(answer, PenstockError):
        return ListOffsetsPartitionResponse(index, expected("ListOffsets", answer, code_of(answer)))
    return answer


def _may_search_tier(name: str, requested: ListOffsetsPartition, context: RequestContext) -> bool:
    if requested.timestamp < 0 and requested.timestamp != LARGEST_TIME:
        return False
    partition = context.services.locator.leader_of(topic_of(context, name).topic_id, requested.partition_index)
    if requested.timestamp == LARGEST_TIME:
        return partition.may_search_tier()
    return partition.may_search_tier(timestamp_ms=requested.timestamp)


async def _find(
    name: str, requested: ListOffsetsPartition, isolation: int, context: RequestContext
) -> ListOffsetsPartitionResponse:
    services, index = context.services, requested.partition_index
    topic = topic_of(context, name)
    epoch = requested.current_leader_epoch if requested.current_leader_epoch >= 0 else None
    query = pb.OffsetQuery(topic_id=topic.topic_id, partition=max(0, index), leader_epoch=epoch)
    if requested.timestamp == LARGEST_TIME:
        found = await largest_time(services.locator.leader_of(topic.topic_id, index), epoch, isolation)
        if found is None:
            return ListOffsetsPartitionResponse(index)
        return _answer(index, services.locator.leader_of(topic.topic_id, index), found)
    if requested.timestamp in TIERED:
        partition = services.locator.leader_of(topic.topic_id, index)
        start = partition.earliest(epoch)  # raises unless it leads in this epoch
        offset = _bound_of_tier(requested.timestamp, partition, is_tiered=topic.config.remote_storage)
        if offset is None:
            return ListOffsetsPartitionResponse(index)
        return _answer(index, partition, start._replace(offset=offset))
    if requested.timestamp == LATEST:
        query.latest.SetInParent()
    elif requested.timestamp == EARLIEST:
        query.earliest.SetInParent()
    elif requested.timestamp >= 0:
        query.timestamp_ms = requested.timestamp
    else:
        return ListOffsetsPartitionResponse(index, ErrorCode.UNSUPPORTED_VERSION)
    result = await services.offset_lookup.find(query, isolation, loop_s() + LOOKUP_TIMEOUT_S)
    time_ms = result.timestamp_ms if result.HasField("timestamp_ms") else None
    if requested.timestamp >= 0 and time_ms is None:
        return ListOffsetsPartitionResponse(index)
    found = TimestampAndOffset(result.offset, time_ms, result.leader_epoch)
    return _answer(index, services.locator.leader_of(topic.topic_id, index), found)


def _bound_of_tier(place: int, partition: Partition, *, is_tiered: bool) -> int | None:
    """Return the first offset on the disks, the last one in the tier, or the first that the tier lacks."""
    start = partition.log_start_offset
    if place == EARLIEST_LOCAL:
        return max(start, partition.local_start)
    if not is_tiered:
        return None
    end = 0 if partition.tier is None else partition.tier.pointer.end_offset
    if place == EARLIEST_PENDING_UPLOAD:
        return max(start, end)
    return end - 1 if end > start else None


def _answer(index: int, partition: Partition, found: TimestampAndOffset) -> ListOffsetsPartitionResponse:
    """Build one partition's result.

    Clients may commit the result's leader epoch. So it is taken from a record: the current epoch may have no records.
    """
    time_ms = NOTHING if found.timestamp_ms is None else found.timestamp_ms
    epoch = partition.epoch_for_position(found.offset, found.leader_epoch)
    return ListOffsetsPartitionResponse(index, ErrorCode.NONE, time_ms, found.offset, epoch)


async def largest_time(partition: Partition, leader_epoch: int | None, isolation: int) -> TimestampAndOffset | None:
    """Return the first record with the largest timestamp of a partition. None: it has no records.

    The batch headers give the largest timestamp. More than one search is needed only if a client sent a wrong header.
    """
    found, largest_ms, probe_ms = None, -1, await partition.latest_time(leader_epoch, isolation)
    if probe_ms is None:
        return None
    upper_bound_ms = probe_ms + 1
    # Binary search: a record has the timestamp `largest_ms`, and none has `upper_bound_ms` or a later one.
    while largest_ms + 1 < upper_bound_ms:
        first_at_or_after = await partition.find_timestamp(probe_ms, leader_epoch, isolation)
        if first_at_or_after.timestamp_ms is None:
            upper_bound_ms = probe_ms
        else:
            found, largest_ms = first_at_or_after, first_at_or_after.timestamp_ms
        probe_ms = (largest_ms + 1 + upper_bound_ms) // 2
    return found


async def epoch_ends(request: OffsetForLeaderEpochRequest, context: RequestContext) -> OffsetForLeaderEpochResponse:
    """Return where the leader epochs end that the client has read last, so that it can detect log truncation."""
    topics = []
    for topic in request.topics:
        results = []
        for partition in topic.partitions:
            try:
                results.append(_epoch_end(topic.topic, partition, context))
            except PenstockError as error:
                code = expected("OffsetForLeaderEpoch", error, code_of(error))
                results.append(EpochEndOffset(code, partition.partition))
        topics.append(OffsetForLeaderTopicResult(topic.topic, results))
    return OffsetForLeaderEpochResponse(0, topics)


def _epoch_end(name: str, requested: OffsetForLeaderPartition, context: RequestContext) -> EpochEndOffset:
    locator = context.services.locator
    partition = locator.leader_of(topic_of(context, name).topic_id, requested.partition)
    if requested.current_leader_epoch > partition.leader_epoch:
        return EpochEndOffset(ErrorCode.UNKNOWN_LEADER_EPOCH, requested.partition)
    partition.earliest(
        requested.current_leader_epoch if requested.current_leader_epoch >= 0 else None
    )  # checks the epoch
    epoch_end = partition.shell.leading().log.epochs.end_for_consumer(requested.leader_epoch)
    if epoch_end is None:
        return EpochEndOffset(ErrorCode.NONE, requested.partition)
    end_offset = max(epoch_end.end_offset, partition.log_start_offset)  # as in Kafka: clients resume there
    return EpochEndOffset(ErrorCode.NONE, requested.partition, epoch_end.leader_epoch, end_offset)


APIS = (
    KafkaApi(2, "ListOffsets", 1, 11, LIST_OFFSETS_REQUEST, LIST_OFFSETS_RESPONSE, list_offsets),
    KafkaApi(
        23, "OffsetForLeaderEpoch", 2, 4, OFFSET_FOR_LEADER_EPOCH_REQUEST, OFFSET_FOR_LEADER_EPOCH_RESPONSE, epoch_ends
    ),
)
