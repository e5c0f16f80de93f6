"""Encoding and decoding of the replication messages, which internal/v1/replication.proto defines.

The fields that nearly every message has are read into tuples, and written from them. Repeated fields are sliced before
a loop, since their iterators are slow.

A slot is a partition's number in a stream. Credit is the bytes that a follower allows its leader to send: hot credit
for batches from memory, cold credit for those from the store. A seed has the leader epochs and producer states at the
leader's log start, from which a follower starts its log anew. It is sent in portions.
"""

from collections.abc import Iterable, Sequence
from typing import Any, NamedTuple

from penstock.internal.v1 import replication_pb2 as pb
from penstock.internal.v1.data_pb2 import StoredBatch
from penstock.node.partitions.replication.events import (
    BatchOffsetRange,
    FollowerPosition,
    ReplicaSessionRefusal,
)
from penstock.protocol.batch import CorruptBatchError
from penstock.protocol.payload import check_payload
from penstock.protocol.tuples import new
from penstock.protocol.wire_format import field_opening
from penstock.storage import EpochStart, LogBatch, ReplicaSeed
from penstock.storage.producers import ProducerBatch, ProducerState
from penstock.v1.common_pb2 import TIMESTAMP_TYPE_CREATE

SERVICE = "penstock.internal.v1.ReplicationService"
SLOTS_PER_STREAM = 1_000_000
"""Number of sessions that one stream may open during its life. Then the follower opens a new stream."""
SEED_CREDIT = 2
"""The number of seed portions that may be in flight on one stream. It bounds their share of a follower's commit."""
LARGE_BATCH_BYTES = 16 * 1024
"""Larger batches are joined to their message, since protobuf would copy them three times."""
REFUSALS = {
    ReplicaSessionRefusal.NOT_LEADER: pb.REFUSAL_REASON_NOT_LEADER,
    ReplicaSessionRefusal.NOT_REPLICA: pb.REFUSAL_REASON_NOT_REPLICA,
    ReplicaSessionRefusal.UNKNOWN_PARTITION: pb.REFUSAL_REASON_UNKNOWN_PARTITION,
    ReplicaSessionRefusal.SESSION_OVER: pb.REFUSAL_REASON_SESSION_OVER,
}
_APPENDS, _PROGRESS = (pb.ReplicateResponse.DESCRIPTOR.fields_by_name[name] for name in ("appends", "progress"))

type Stored = tuple[int, int, int, int, object, bytes, int]
"""A batch in a message, with the fields of a LogBatch. The fifth, the parsed header, is not sent."""
type Appended = tuple[int, bool, Sequence[Stored]]
"""The slot, whether the batches use cold credit, and the batches."""
type Reported = tuple[int, int, int, int, int, int | None]
"""The slot, high watermark, log start, passed offset (every replica has the records below it), announced start (where
the leader wants the log to begin) and last stable offset."""
type SeedProducers = tuple[tuple[int, ProducerState], ...]
"""Pairs of producer id and state."""


class ReplicateResponseFields(NamedTuple):
    """The usual fields of a ReplicateResponse."""

    appends: list[Appended]
    progress: list[Reported]


class ReplicateRequestFields(NamedTuple):
    """The usual fields of a ReplicateRequest."""

    node_epoch: int
    fetches: list[tuple[int, FollowerPosition]]
    """Pairs of slot and position."""
    hot_credit_bytes: int
    cold_credit_bytes: int


def write_request(fields: ReplicateRequestFields) -> bytes:
    """Serialize a request. To add other fields, append another serialized request that has them."""
    request = pb.ReplicateRequest()
    request.node_epoch, fetches, request.hot_credit_bytes, request.cold_credit_bytes = fields
    add = request.fetches.add
    for slot, position in fetches:
        fetch = add()
        fetch.slot = slot
        _set_position(fetch.position, position)
    return request.SerializeToString()


def read_request(data: bytes) -> tuple[ReplicateRequestFields, pb.ReplicateRequest | None]:
    """Return the usual fields of a request, and the whole message if it has others. Raises DecodeError."""
    request = pb.ReplicateRequest.FromString(data)
    fetches = [(fetch.slot, position_of(fetch.position)) for fetch in request.fetches[:]]
    fields = (request.node_epoch, fetches, request.hot_credit_bytes, request.cold_credit_bytes)
    has_others = request.seed_credit or request.opens or request.closes or request.HasField("hello")
    return new(ReplicateRequestFields, fields), request if has_others else None


def write_response(fields: ReplicateResponseFields) -> bytes:
    """Serialize a response. To add other fields, append another serialized response that has them."""
    response = pb.ReplicateResponse()
    parts: list[bytes] = []
    appends, progress = fields
    for slot, cold, batches in appends:
        if size_of(batches) > LARGE_BATCH_BYTES * len(batches):
            parts += (response.SerializeToString(), *_large_append(slot, cold, batches))
            response = pb.ReplicateResponse()
            continue
        append = response.appends.add()
        append.slot = slot
        if cold:
            append.cold = True
        for batch in batches:
            _set_batch(append.batches.add(), batch)
    for slot, high_watermark, log_start, passed_offset, announced_start, last_stable in progress:
        reported = response.progress.add()
        reported.slot, reported.high_watermark, reported.passed_offset = slot, high_watermark, passed_offset
        if log_start or announced_start:
            reported.log_start_offset, reported.announced_start = log_start, announced_start
        if last_stable is not None:
            reported.last_stable_offset = last_stable
    return b"".join((*parts, response.SerializeToString())) if parts else response.SerializeToString()


def _set_batch(one: Any, batch: Stored) -> None:
    one.base_offset, one.last_offset, one.leader_epoch, one.append_time_ms, _, one.batch, one.timestamp_type = batch


def _large_append(slot: int, cold: bool, batches: Sequence[Stored]) -> list[bytes]:
    """Return the parts of a serialized response with this one append. The payloads are among them."""
    parts = [pb.PartitionAppend(slot=slot, cold=cold).SerializeToString()]
    for base_offset, last_offset, epoch, time_ms, _, payload, timestamp_type in batches:
        _set_batch(one := StoredBatch(), (base_offset, last_offset, epoch, time_ms, None, b"", timestamp_type))
        head = one.SerializeToString() + field_opening(StoredBatch.BATCH_FIELD_NUMBER, len(payload))
        parts += (field_opening(pb.PartitionAppend.BATCHES_FIELD_NUMBER, len(head) + len(payload)), head, payload)
    return [field_opening(_APPENDS.number, sum(map(len, parts))), *parts]


def read_response(data: bytes) -> tuple[ReplicateResponseFields, pb.ReplicateResponse | None]:
    """Return the usual fields of a response, and the whole message if it has others. Raises DecodeError."""
    response = pb.ReplicateResponse.FromString(data)
    appends: list[Appended] = []
    progress: list[Reported] = []
    whole = None
    for field, items in response.ListFields():
        if field is _APPENDS:
            appends = _appends_of(items[:])
        elif field is _PROGRESS:
            progress = _progress_of(items[:])
        else:
            whole = response
    return new(ReplicateResponseFields, (appends, progress)), whole


def _appends_of(appends: list[pb.PartitionAppend]) -> list[Appended]:
    found: list[Appended] = []
    for append in appends:
        batches = [
            (
                one.base_offset,
                one.last_offset,
                one.leader_epoch,
                one.append_time_ms,
                None,
                one.batch,
                one.timestamp_type,
            )
            for one in append.batches[:]
        ]
        found.append((append.slot, append.cold, batches))
    return found


def _progress_of(progress: list[pb.PartitionProgress]) -> list[Reported]:
    return [
        (
            one.slot,
            one.high_watermark,
            one.log_start_offset,
            one.passed_offset,
            one.announced_start,
            one.last_stable_offset or (0 if one.HasField("last_stable_offset") else None),
        )
        for one in progress
    ]


def batches_of(received: Iterable[Stored]) -> tuple[tuple[LogBatch, ...], list[BatchOffsetRange], int]:
    """Check the CRCs of batches. Return them with their headers, their spans (base, end, epoch), and their size.

    Raises InvalidBatchError.
    """
    batches, spans, size = [], [], 0
    for base_offset, last_offset, epoch, time_ms, _, payload, timestamp_type in received:
        try:
            header = check_payload(payload)
        except CorruptBatchError as error:
            raise CorruptBatchError(f"replicated batch at offset {base_offset} is damaged: {error}") from error
        fields = (base_offset, last_offset, epoch, time_ms, header, payload, timestamp_type or TIMESTAMP_TYPE_CREATE)
        batches.append(new(LogBatch, fields))
        spans.append((base_offset, last_offset + 1, epoch))
        size += len(payload)
    return tuple(batches), spans, size


def size_of(batches: Iterable[Stored]) -> int:
    """Return how much credit batches use."""
    size = 0
    for _, _, _, _, _, payload, _ in batches:
        size += len(payload)
    return size


def position_of(message: pb.FetchPosition) -> FollowerPosition:
    """Decode a position."""
    fields = (
        message.leader_epoch,
        message.fetch_offset,
        message.last_epoch,
        message.log_start_offset,
        message.tombstones_below,
        message.accepted_start,
    )
    return new(FollowerPosition, fields)


def position_message(position: FollowerPosition) -> pb.FetchPosition:
    """Encode a position."""
    message = pb.FetchPosition()
    _set_position(message, position)
    return message


def _set_position(message: pb.FetchPosition, position: FollowerPosition) -> None:
    (
        message.leader_epoch,
        message.fetch_offset,
        message.last_epoch,
        message.log_start_offset,
        message.tombstones_below,
        message.accepted_start,
    ) = position


def seed_message(slot: int, seed: ReplicaSeed) -> pb.PartitionSeed:
    """Encode a seed."""
    message = pb.PartitionSeed(slot=slot, start_offset=seed.start_offset, tombstones_below=seed.tombstones_below)
    for entry in seed.epochs:
        message.epochs.add(leader_epoch=entry.leader_epoch, start_offset=entry.start_offset)
    add_producers(message, seed.producers)
    return message


def add_producers(message: pb.PartitionSeed | pb.SeedPortion, producers: SeedProducers) -> None:
    """Encode producers of a seed."""
    for producer_id, state in producers:
        producer = message.producers.add(
            producer_id=producer_id, producer_epoch=state.producer_epoch, timestamp_ms=state.timestamp_ms
        )
        for batch in state.batches:
            producer.batches.add(
                base_sequence=batch.base_sequence,
                last_sequence=batch.last_sequence,
                base_offset=batch.base_offset,
                last_offset=batch.last_offset,
            )


def seed_of(message: pb.PartitionSeed) -> ReplicaSeed:
    """Decode a seed."""
    epochs = tuple(EpochStart(entry.leader_epoch, entry.start_offset) for entry in message.epochs)
    return ReplicaSeed(message.start_offset, epochs, producers_of(message), message.tombstones_below)


def producers_of(message: pb.PartitionSeed | pb.SeedPortion) -> SeedProducers:
    """Decode producers of a seed."""
    return tuple((producer.producer_id, _producer_of(producer)) for producer in message.producers)


def _producer_of(message: pb.SeedProducer) -> ProducerState:
    batches = tuple(
        ProducerBatch(batch.base_sequence, batch.last_sequence, batch.base_offset, batch.last_offset)
        for batch in message.batches
    )
    return ProducerState(message.producer_epoch, batches, message.timestamp_ms)
