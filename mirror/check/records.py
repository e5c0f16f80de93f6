"""Decodes batches of Kafka's or Penstock's format into the records that `penstock mirror check` compares. Pure."""

from typing import NamedTuple

from penstock.internal.v1.data_pb2 import StoredBatch
from penstock.protocol.batch import read
from penstock.protocol.kafka_batch import header_of_kafka, is_kafka
from penstock.protocol.kafka_records import headers_of
from penstock.protocol.payload import kafka_records, record_batch_of
from penstock.v1.common_pb2 import TIMESTAMP_TYPE_APPEND

SHOWN_KEY_BYTES = 40


class ComparedRecord(NamedTuple):
    """All that a copy must keep of a record. A key or value of None is null, which differs from empty."""

    offset: int
    key: bytes | None
    value: bytes | None
    headers: list[tuple[bytes, bytes | None]]
    timestamp_ms: int


def payload_of(batch: StoredBatch) -> bytes:
    """Return a batch's bytes."""
    return batch.kafka_batch or batch.batch


def are_identical(one: StoredBatch, other: StoredBatch) -> bool:
    """Return whether two batches have the same records because they have the same bytes."""
    return (
        (one.base_offset, one.last_offset) == (other.base_offset, other.last_offset)
        and _append_time_ms(one) == _append_time_ms(other)
        and payload_of(one) == payload_of(other)
    )


def records_of(stored: StoredBatch) -> list[ComparedRecord]:
    """Return the records of a batch, with the times that consumers see. Raises InvalidBatchError."""
    payload, base = payload_of(stored), stored.base_offset
    records = _of_kafka(payload, base) if is_kafka(payload) else _of_record_batch(payload, base)
    appended_ms = _append_time_ms(stored)
    return records if appended_ms is None else [record._replace(timestamp_ms=appended_ms) for record in records]


def _append_time_ms(batch: StoredBatch) -> int | None:
    return batch.append_time_ms if batch.timestamp_type == TIMESTAMP_TYPE_APPEND else None


def _of_kafka(payload: bytes, base_offset: int) -> list[ComparedRecord]:
    base_ms, decoded = header_of_kafka(payload).base_timestamp_ms, kafka_records(payload)
    headers = {index: headers_of(encoded) for index, encoded in decoded.headers.items()}
    columns = zip(decoded.offset_deltas, decoded.keys, decoded.values, decoded.timestamp_deltas, strict=True)
    return [
        ComparedRecord(base_offset + delta, key, value, headers.get(index, []), base_ms + delta_ms)
        for index, (delta, key, value, delta_ms) in enumerate(columns)
    ]


def _of_record_batch(payload: bytes, base_offset: int) -> list[ComparedRecord]:
    batch = record_batch_of(payload)
    base_ms = batch.base_timestamp_ms
    return [
        ComparedRecord(
            base_offset + record.offset_delta,
            record.key if record.HasField("key") else None,
            record.value if record.HasField("value") else None,
            [(one.key.encode(), one.value if one.HasField("value") else None) for one in record.headers],
            base_ms + record.timestamp_delta_ms,
        )
        for record in (read(batch) if batch.record_count else ())
    ]


def difference(source: ComparedRecord, copy: ComparedRecord) -> str:
    """Say how two records at one offset differ."""
    parts = []
    if source.key != copy.key:
        parts.append(f"the key is {key_text(source.key)} at the source, but {key_text(copy.key)} here")
    if source.value != copy.value:
        parts.append(f"the value differs ({_size(source.value)} at the source, {_size(copy.value)} here)")
    if source.headers != copy.headers:
        parts.append(f"the headers differ ({len(source.headers)} at the source, {len(copy.headers)} here)")
    if source.timestamp_ms != copy.timestamp_ms:
        parts.append(f"the timestamp is {source.timestamp_ms} at the source, but {copy.timestamp_ms} here")
    return "; ".join(parts)


def key_text(key: bytes | None) -> str:
    """Return the beginning of a key, quoted and with escapes."""
    if key is None:
        return "absent"
    prefix = key[:SHOWN_KEY_BYTES]
    try:
        text = repr(prefix.decode())
    except UnicodeDecodeError:
        text = repr(prefix)[1:]
    return text + ("..." if len(key) > SHOWN_KEY_BYTES else "")


def _size(value: bytes | None) -> str:
    return "absent" if value is None else f"{len(value):,} byte{'' if len(value) == 1 else 's'}"
