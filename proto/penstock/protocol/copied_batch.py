"""The producer fields of a batch that a mirror or a restore takes to another log. Pure.

A producer's id means nothing there, and is dropped. The stamp of a request_id depends on that id alone, so it holds in
every cluster. It travels beside the batch, which has no producer fields.
"""

from penstock.internal.v1.data_pb2 import StoredBatch
from penstock.protocol.batch import (
    MAX_EPOCH,
    NO_PRODUCER,
    BatchHeader,
    InvalidBatchError,
    ProducerStamp,
    serialized_head,
)
from penstock.protocol.kafka_batch import is_kafka
from penstock.protocol.payload import plain, record_batch_of


def strip_producer(stored: StoredBatch, header: BatchHeader) -> None:
    """Take the producer fields out of the batch with this header. Those of a request_id go to `request_stamp`."""
    if header.producer_id == NO_PRODUCER:
        return
    if stored.kafka_batch:
        stored.kafka_batch = plain(stored.kafka_batch)
        return
    stored.batch = plain(stored.batch)
    if header.producer_id < NO_PRODUCER:
        stored.request_stamp.producer_id = header.producer_id
        stored.request_stamp.producer_epoch = header.producer_epoch
        stored.request_stamp.base_sequence = header.base_sequence


def with_request_stamp(stored: StoredBatch, header: BatchHeader) -> tuple[BatchHeader, bytes]:
    """Return header and payload of a checked batch with its `request_stamp` put back. Raises InvalidBatchError."""
    payload = stored.kafka_batch or stored.batch
    if not stored.HasField("request_stamp"):
        return header, payload
    given = stored.request_stamp
    if given.producer_id >= NO_PRODUCER or not 0 <= given.producer_epoch <= MAX_EPOCH or given.base_sequence < 0:
        raise InvalidBatchError("its request_stamp is not that of a request_id")
    if is_kafka(payload):
        raise InvalidBatchError("a Kafka batch cannot have a request_stamp")
    header = header.stamped(ProducerStamp(given.producer_id, given.producer_epoch, given.base_sequence))
    records = record_batch_of(payload).records
    return header, serialized_head(header, records) + records
