"""Decides how a Fetch response passes its last offsets, if no record is sent for them (ADR 24).

Such a gap comes from markers and aborted batches, which readers do not get, or from records that are gone. A gap that
records follow needs nothing: their offsets take the reader past it. Fetch makes up a batch nowhere else.

Two kinds of reader decide what is safe. librdkafka and KafkaJS move their position only past records, so they need a
control record. kafka-go and kafka-python 2.0 hand a control record to the program. Those two also fail at a response
that has only empty batches: the first goes back to offset 1, and the second raises IndexError.
"""

from penstock.node.process.threads import Work, in_thread
from penstock.protocol.batch import InvalidBatchError
from penstock.protocol.empty_batch import EMPTY_HEADER
from penstock.protocol.kafka_batch import HIDDEN, kafka_prefix, seal_kafka
from penstock.protocol.payload import kafka_records
from penstock.storage import LogBatch

SKIPS_CONTROL_SINCE = 11
"""Clients that use this version of Fetch, or a later one, keep control records from their programs."""
_EMPTY = seal_kafka(EMPTY_HEADER, 0, b"")


async def past_gap(last: LogBatch, buffers: list[bytes], version: int) -> list[bytes]:
    """Return a prefix and a payload that take a reader past `last`, or nothing if none is needed or safe.

    `last` is the last batch that `Partition.read` has returned. `buffers` is what the response has of the partition.
    An older client gets a control batch only for a transaction, where Kafka sends it one too.
    """
    takes_control = version >= SKIPS_CONTROL_SINCE or last.header.control
    if last.header.record_count:  # older clients go by the batch's last offset
        payload = HIDDEN if takes_control and await _has_lost_last_record(last, buffers[-1]) else b""
    elif takes_control:
        payload = HIDDEN
    else:
        payload = _EMPTY if buffers else b""
    return [kafka_prefix(last.last_offset, last.leader_epoch, len(payload)), payload] if payload else []


async def _has_lost_last_record(batch: LogBatch, payload: bytes) -> bool:
    """Whether compaction has removed the record at the batch's last offset. `payload` is in Kafka's form."""
    last_delta = batch.last_offset - batch.base_offset
    if batch.header.record_count > last_delta:
        return False
    try:
        records = await in_thread(Work.CONVERT, kafka_records, payload)
    except InvalidBatchError:  # its readers will notice
        return False
    return records.offset_deltas[-1] < last_delta
