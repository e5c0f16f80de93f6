"""Batches about which protobuf's libraries disagree: a leader takes none, and those that are stored stay readable.

Lengths of more than five bytes are refused from protobuf 7 on, tags of more than five bytes by version 6 as well.
"""

import pytest

from penstock.client.consumer.consume_stream import _response_of
from penstock.client.consumer.fetched import FetchedBatch
from penstock.client.records import TopicPartition
from penstock.internal.v1 import data_pb2 as twin
from penstock.node.partitions.replication.wire import batches_of
from penstock.node.requests.validation import validate_batch
from penstock.protocol import payload
from penstock.protocol.batch import NewRecord, build, header_of, seal, serialized_head
from penstock.protocol.errors import PenstockError
from penstock.protocol.reasons import Reason
from penstock.protocol.varints import varint
from penstock.protocol.wire_format import MAX_FIELDS
from penstock.raft.metadata.image import TopicConfig, TopicInfo
from penstock.v1 import record_pb2
from tests.protocol.changed import padded

TOPIC = TopicInfo(b"t" * 16, "t", TopicConfig(), ())
BATCH = build([NewRecord(None, b"value", 1_000)])
HEAD = serialized_head(header_of(BATCH), BATCH.records)
USUAL = HEAD + BATCH.records
PADDED = {
    "length of 2 bytes": padded(USUAL, len(HEAD) - 1, 1),
    "length of 8 bytes": padded(USUAL, len(HEAD) - 1, 7),
    "tag of 2 bytes": padded(USUAL, len(HEAD) - 2, 1),
    "tag of 8 bytes": padded(USUAL, len(HEAD) - 2, 7),
    "length of an unknown field": USUAL + padded(b"\x72\x01x", 1, 7),
}
REFUSED = PADDED | {
    "groups that are too deep within a response": USUAL + b"\x73" * 99 + b"\x74" * 99,
    "65 bits": USUAL + b"\x70" + b"\xff" * 9 + b"\x02",
    "records twice": b"\x7a\x01x" + USUAL,
    "too many fields": USUAL + b"".join(varint(number << 3) + b"\x01" for number in range(16, 16 + MAX_FIELDS)),
    "cut off": USUAL[:-1],
}


@pytest.mark.parametrize("name", REFUSED)
def test_a_leader_refuses(name):
    with pytest.raises(PenstockError) as caught:
        validate_batch(REFUSED[name], TOPIC, 1_000)
    assert caught.value.reason is Reason.INVALID_BATCH


@pytest.mark.parametrize(
    "data", [USUAL, USUAL[5:] + USUAL[:5], USUAL + b"\x72\x01x", USUAL + b"\x48\x00", padded(USUAL, 6, 9)]
)
def test_a_leader_takes_any_order_unknown_fields_defaults_and_padded_values(data):
    assert validate_batch(data, TOPIC, 1_000) == header_of(BATCH)


@pytest.mark.parametrize("name", PADDED)
def test_what_is_stored_is_replicated_and_read(name):
    (replicated,), _, _ = batches_of([(0, 0, 0, 0, None, PADDED[name], 0)])
    assert (replicated.header, replicated.payload) == (header_of(BATCH), PADDED[name])
    assert list(payload.times_of(PADDED[name])) == [(0, 1_000)]
    consumed = twin.ConsumedPartition(batches=[twin.StoredBatch(batch=PADDED[name])])
    response = _response_of(twin.ConsumeResponse(partitions=[consumed]).SerializeToString())
    assert values_of(response.partitions[0].batches[0]) == [b"value"]


@pytest.mark.parametrize("at", [0, 1], ids=["tag", "length"])
def test_padded_records_are_read(at):
    sealed = seal(padded(BATCH.records, at, 7), header_of(BATCH))
    assert values_of(record_pb2.StoredBatch(batch=sealed)) == [b"value"]


def values_of(stored):
    return [record.value for record in FetchedBatch(TopicPartition("t", 0), stored, 0, None).to_records()]
