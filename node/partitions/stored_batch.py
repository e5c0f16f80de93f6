"""Encodes a StoredBatch as a field of a message by hand, so that the payload is copied only once, when all is joined.

The wire form is defined in internal/v1/data.proto. tests/node/services/test_consume_wire.py checks that both agree.
"""

from functools import lru_cache

from penstock.internal.v1 import data_pb2 as twin
from penstock.protocol.kafka_batch import is_kafka
from penstock.protocol.record_set import varint
from penstock.storage import LogBatch
from penstock.v1.common_pb2 import TIMESTAMP_TYPE_CREATE

PREFIXES = 4_096
"""Cache size. The same few batches go to everyone who reads the end of the log."""
_PAYLOAD = bytes([5 << 3 | 2])  # StoredBatch.batch
_KAFKA_PAYLOAD = bytes([7 << 3 | 2])  # StoredBatch.kafka_batch


def client_prefix_of(batch: LogBatch) -> bytes:
    """Encode everything between the field's tag and the batch's payload. A Kafka batch has a field of its own."""
    base_offset, last_offset, leader_epoch, append_time_ms, _, payload, timestamp_type = batch
    prefix = _prefix(base_offset, last_offset, leader_epoch, append_time_ms, len(payload), timestamp_type)
    if not is_kafka(batch.payload):
        return prefix
    tag = len(prefix) - len(varint(len(batch.payload))) - 1
    return prefix[:tag] + _KAFKA_PAYLOAD + prefix[tag + 1 :]


@lru_cache(maxsize=PREFIXES)
def _prefix(
    base_offset: int, last_offset: int, leader_epoch: int, append_time_ms: int, size: int, timestamp_type: int
) -> bytes:
    message = twin.StoredBatch()  # setting fields is several times as fast as giving them as arguments
    message.base_offset, message.last_offset = base_offset, last_offset
    message.leader_epoch, message.append_time_ms = leader_epoch, append_time_ms
    if timestamp_type != TIMESTAMP_TYPE_CREATE:
        message.timestamp_type = timestamp_type  # type: ignore[assignment]  # a plain int of the enum
    place = message.SerializeToString()
    payload = _PAYLOAD + varint(size)
    return varint(len(place) + len(payload) + size) + place + payload
