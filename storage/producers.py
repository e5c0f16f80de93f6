"""A log's state for each idempotent producer, and the check of a new batch's sequence against it. Pure.

The leader checks a batch before it appends it. Every replica's writer then advances the state in the append's
transaction (rule 13). This is Kafka's idempotent producer (KIP-98), which remembers the last five batches.

The numbered rules are those of docs/internals/replication-rules.md.
"""

from enum import Enum
from typing import NamedTuple

from penstock.protocol.batch import MAX_SEQUENCE, NO_PRODUCER, BatchHeader, advance_sequence
from penstock.protocol.tuples import new

REMEMBERED_BATCHES = 5
"""The number of batches that a producer may have in flight."""


class ProducerBatch(NamedTuple):
    """Sequence numbers and offsets of one batch of the producer."""

    base_sequence: int
    last_sequence: int
    base_offset: int
    last_offset: int


class ProducerState(NamedTuple):
    """A producer's epoch, its latest batches (oldest first), and when it last appended (ms, leader's clock)."""

    producer_epoch: int
    batches: tuple[ProducerBatch, ...]
    timestamp_ms: int


class SequenceRefusal(Enum):
    """Why a batch may not be appended."""

    OUT_OF_ORDER = "out_of_order"  # earlier batches are missing
    UNKNOWN_PRODUCER = "unknown_producer"  # the producer is not known, and the batch is not its first one
    FENCED = "fenced"  # a newer epoch of the producer has appended


class InSequenceBatch(NamedTuple):
    """The verdict that a batch continues its producer's sequence."""


class DuplicateBatch(NamedTuple):
    """The verdict that a batch is already in the log, at these offsets."""

    base_offset: int
    last_offset: int


Verdict = InSequenceBatch | DuplicateBatch | SequenceRefusal
ACCEPT = InSequenceBatch()


def check(state: ProducerState | None, header: BatchHeader) -> Verdict:
    """Check a batch against the state of its producer. `header.producer_id` must not be NO_PRODUCER."""
    if header.producer_id < NO_PRODUCER:
        return _check_request(state, header)
    if state is None:
        return ACCEPT if header.base_sequence == 0 else SequenceRefusal.UNKNOWN_PRODUCER
    if header.producer_epoch < state.producer_epoch:
        return SequenceRefusal.FENCED
    if header.producer_epoch > state.producer_epoch:
        return ACCEPT if header.base_sequence == 0 else SequenceRefusal.OUT_OF_ORDER
    base_sequence = header.base_sequence
    if not state.batches:
        return ACCEPT if base_sequence == 0 else SequenceRefusal.UNKNOWN_PRODUCER
    if base_sequence == (state.batches[-1].last_sequence + 1) & MAX_SEQUENCE:
        return ACCEPT
    for batch in state.batches:
        if batch.base_sequence == base_sequence and batch.last_sequence == header.last_sequence:
            return DuplicateBatch(batch.base_offset, batch.last_offset)
    return SequenceRefusal.OUT_OF_ORDER


def next_sequence(state: ProducerState | None, producer_epoch: int) -> int:
    """Return the sequence number of the next batch with this epoch."""
    if state is None or state.producer_epoch != producer_epoch or not state.batches:
        return 0
    return advance_sequence(state.batches[-1].last_sequence, 1)


def _check_request(state: ProducerState | None, header: BatchHeader) -> Verdict:
    """Check a batch whose producer id, epoch and sequence stand for the request_id of a Publish (adr/0003)."""
    if state is not None and state.producer_epoch == header.producer_epoch and state.batches:
        batch = state.batches[-1]
        if batch.base_sequence == header.base_sequence:
            return DuplicateBatch(batch.base_offset, batch.last_offset)
    return ACCEPT


def advance(
    state: ProducerState | None,
    header: BatchHeader,
    base_offset: int,
    timestamp_ms: int,
    last_offset: int | None = None,
) -> ProducerState:
    """Return the state after the batch was appended at `base_offset`. Replicas call this without `check`.

    Give `last_offset` if compaction may have removed records from the batch. The batch keeps its offsets, and therefore
    its sequence numbers.

    A transaction marker ends its producer epoch: no batch of it is accepted any more, and sequences begin with 0 again
    (rule 36).
    """
    if header.control:
        return ProducerState(header.producer_epoch + 1, (), timestamp_ms)
    if last_offset is None:
        last_offset = base_offset + header.record_count - 1
    epoch, base_sequence = header.producer_epoch, header.base_sequence
    last_sequence = (base_sequence + last_offset - base_offset) & MAX_SEQUENCE
    batch = new(ProducerBatch, (base_sequence, last_sequence, base_offset, last_offset))
    if state is None or state.producer_epoch != epoch or header.producer_id < NO_PRODUCER:
        return ProducerState(epoch, (batch,), timestamp_ms)
    return new(ProducerState, (epoch, (*state.batches[1 - REMEMBERED_BATCHES :], batch), timestamp_ms))
