"""Reads only the keys of a stored batch, in Penstock's or Kafka's format, in pieces that take little time. Pure.

A topic with an index refuses a batch that cannot be read here. But its log may have one from before the setting, or
from a backup or a mirror of such a log.
"""

from collections.abc import Iterator, Sequence
from contextlib import suppress
from itertools import pairwise

from penstock.protocol.batch import InvalidBatchError
from penstock.protocol.columns import Contents, read_keys
from penstock.protocol.kafka_batch import is_kafka
from penstock.protocol.kafka_records import decode_some
from penstock.protocol.limits import MAX_RECORDS_SIZE
from penstock.protocol.payload import kafka_data, record_batch_of, record_set_data
from penstock.protocol.transcoding import record_set_pieces
from penstock.storage.types import LogBatch

KAFKA_PIECE_RECORDS = 1024
WHOLE_RECORDS, WHOLE_BYTES = 4096, 1024 * 1024
"""A RecordSet within both is read at once, since finding the bounds of pieces costs half as much as reading keys."""


def cost_of(records: int, size_bytes: int) -> int:
    """Estimate the work for a batch or a piece of it, in microseconds."""
    return 12 + records + size_bytes // 1024


def records_data(batch: LogBatch, limit: int = MAX_RECORDS_SIZE) -> bytes | None:
    """Return a batch's records, decompressed. Return None if they have more than `limit` bytes, or are invalid."""
    if batch.header.control or not batch.header.record_count:
        return b""
    if len(batch.payload) > limit:
        return None
    try:
        if is_kafka(batch.payload):
            return kafka_data(batch.payload, limit)
        return record_set_data(record_batch_of(batch.payload), limit)
    except InvalidBatchError:
        return None


def are_in_order(deltas: Sequence[int], span: range) -> bool:
    """Return whether offset deltas ascend within a span, so that each record has an offset of its own."""
    return all(one < later for one, later in pairwise((span.start - 1, *deltas, span.stop)))


def keys_of(batch: LogBatch, data: bytes | None) -> Iterator[tuple[Sequence[bytes], Sequence[int]]]:
    """Yield the keys of some records, with their offsets, which ascend. `data` is the batch's `records_data`.

    Raises InvalidBatchError if a record cannot be read or has no offset of its own, but never after the last offset.
    """
    if data is None:
        raise InvalidBatchError("the records cannot be decompressed")
    base, left = batch.base_offset, range(batch.last_offset + 1 - batch.base_offset)
    read_pieces = _kafka_pieces if is_kafka(batch.payload) else _record_set_pieces
    pieces = read_pieces(data, batch.header.record_count) if data else iter(())
    for deltas, keys in pieces:
        dense = left[: len(keys)]
        is_dense = deltas == dense or deltas == list(dense)
        if not (is_dense or are_in_order(deltas, left)):
            raise InvalidBatchError("the offsets of the records do not ascend within the batch")
        left = range(deltas[-1] + 1, left.stop) if deltas else left
        if not left and any(more for more, _ in pieces):
            raise InvalidBatchError("the batch has records behind its last offset")
        if is_dense and None not in keys:
            yield keys, range(base + dense.start, base + dense.stop)  # type: ignore[misc]  # none is None
        else:
            offsets = [base + delta for delta, key in zip(deltas, keys, strict=True) if key is not None]
            yield [key for key in keys if key is not None], offsets


def _record_set_pieces(data: bytes, count: int) -> Iterator[tuple[Sequence[int], Contents]]:
    done = 0
    if count > WHOLE_RECORDS or len(data) > WHOLE_BYTES:
        with suppress(InvalidBatchError):  # readers also take a set with unknown fields, which cannot be split
            for piece, records in record_set_pieces(data, count):
                deltas, keys = read_keys(piece, records)
                done += len(keys)
                yield deltas, keys
            return
    deltas, keys = read_keys(data, count)
    yield (deltas[done:], keys[done:]) if done else (deltas, keys)


def _kafka_pieces(data: bytes, count: int) -> Iterator[tuple[Sequence[int], Contents]]:
    position = 0
    for done in range(0, count, KAFKA_PIECE_RECORDS):
        records, position = decode_some(data, position, min(KAFKA_PIECE_RECORDS, count - done))
        yield records.offset_deltas, records.keys
