"""Encoding and decoding of the replication messages, which internal/v1/replication.proto defines.

Their per-batch fields are read and written as tuples (see protocol.messages). The generated classes do the rest.

A slot is a partition's number in a stream. Credit is the bytes that a follower allows its leader to send: hot credit
for batches from memory, cold credit for those from the store. A seed has the leader epochs and producer states at the
leader's log start, from which a follower starts its log anew. It is sent in portions.
"""

from collections.abc import Iterable, Sequence
from typing import NamedTuple

from penstock.internal.v1 import replication_pb2 as pb
from penstock.node.partitions.replication.events import (
    BatchOffsetRange,
    FollowerPosition,
    ReplicaSessionRefusal,
)
from penstock.protocol.batch import CorruptBatchError
from penstock.protocol.messages import Codec, Form
from penstock.protocol.payload import check_payload
from penstock.protocol.tuples import new
from penstock.storage import EpochStart, LogBatch, ReplicaSeed
from penstock.storage.producers import ProducerBatch, ProducerState
from penstock.v1.common_pb2 import TIMESTAMP_TYPE_CREATE

SERVICE = "penstock.internal.v1.ReplicationService"
SLOTS_PER_STREAM = 1_000_000
"""Number of sessions that one stream may open during its life. Then the follower opens a new stream."""
SEED_CREDIT = 2
"""The number of seed portions that may be in flight on one stream. It bounds their share of a follower's commit."""
REFUSALS = {
    ReplicaSessionRefusal.NOT_LEADER: pb.REFUSAL_REASON_NOT_LEADER,
    ReplicaSessionRefusal.NOT_REPLICA: pb.REFUSAL_REASON_NOT_REPLICA,
    ReplicaSessionRefusal.UNKNOWN_PARTITION: pb.REFUSAL_REASON_UNKNOWN_PARTITION,
    ReplicaSessionRefusal.SESSION_OVER: pb.REFUSAL_REASON_SESSION_OVER,
}

Stored = tuple[int, int, int, int, object, bytes, int]
"""A batch in a message, with the fields of a LogBatch: see `_STORED`. The fifth, the parsed header, is not sent."""
Appended = tuple[int, bool, Sequence[Stored]]
"""The slot, whether the batches use cold credit, and the batches."""
Reported = tuple[int, int, int, int, int, int | None]
"""The slot, high watermark, log start, passed offset (every replica has the records below it), announced start (where
the leader wants the log to begin) and last stable offset."""
SeedProducers = tuple[tuple[int, ProducerState], ...]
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


# A Form names the fields of a message in the order of its tuple.
_STORED = Form("base_offset last_offset leader_epoch append_time_ms _ batch timestamp_type")
_REPORTED = Form("slot high_watermark log_start_offset passed_offset announced_start last_stable_offset")
_POSITION = Form(" ".join(FollowerPosition._fields), FollowerPosition)
_FETCH = Form("slot position", absent={"position": FollowerPosition(0, 0, 0, 0, 0, 0)}, position=_POSITION)
RESPONSES = Codec(
    pb.ReplicateResponse,
    ReplicateResponseFields,
    appends=Form("slot cold batches", batches=_STORED),
    progress=_REPORTED,
)
REQUESTS = Codec(pb.ReplicateRequest, ReplicateRequestFields, fetches=_FETCH)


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
    return FollowerPosition(
        message.leader_epoch,
        message.fetch_offset,
        message.last_epoch,
        message.log_start_offset,
        message.tombstones_below,
        message.accepted_start,
    )


def position_message(position: FollowerPosition) -> pb.FetchPosition:
    """Encode a position."""
    return pb.FetchPosition(**position._asdict())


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
