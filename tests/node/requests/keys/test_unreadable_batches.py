"""A stored batch that the index cannot read makes calls by key fail, instead of giving a former value."""

import asyncio

import pytest

from penstock.node.partitions.transaction_ports import TransactionKey, TransactionRegistrationStatus
from penstock.protocol.batch import header_of, seal
from penstock.protocol.kafka_batch import HEADER_BYTES, header_of_kafka, seal_kafka
from penstock.protocol.kafka_compression import compress_for_kafka
from penstock.protocol.kafka_records import KafkaRecords, encode_records
from penstock.protocol.limits import MAX_RECORDS_SIZE
from penstock.protocol.reasons import Reason
from penstock.v1 import record_pb2
from tests.cluster.keys.calling import refusal
from tests.node.partitions.keys.indexed import batch_request
from tests.node.requests.keys.keyed_node import KeyedNode, waiting
from tests.node.requests.keys.test_rules import in_virtual_time, with_old_value

pytestmark = pytest.mark.long

RECORDS = [(b"other", b"v"), (b"k", b"new")]


def of_kafka(change, compression=record_pb2.COMPRESSION_NONE):
    request = batch_request(RECORDS, kafka=True)
    data = compress_for_kafka(change(request.payload[HEADER_BYTES:]), compression)
    payload = seal_kafka(request.header._replace(compression=compression), 1, data)
    return request._replace(header=header_of_kafka(payload), payload=payload)


def native(data, **header):
    request = batch_request(RECORDS)
    batch = seal(data, request.header._replace(**header))
    return request._replace(header=header_of(batch), payload=batch.SerializeToString())


def kafka_records(deltas, other_value=b"v"):
    return encode_records(KafkaRecords(deltas, [0, 0], [b"other", b"k"], [other_value, b"new"], {}))


UNREADABLE = {
    "too large": lambda: of_kafka(
        lambda _: kafka_records([0, 1], bytes(MAX_RECORDS_SIZE)), record_pb2.COMPRESSION_ZSTD
    ),
    "cut short": lambda: of_kafka(lambda data: data[:-2]),
    "one offset twice": lambda: of_kafka(lambda _: kafka_records([0, 0])),
    "no records": lambda: native(b"\xff" * 9),
    "beyond its end": lambda: native(
        record_pb2.RecordSet(records=[{"offset_delta": 1}, {"key": b"k", "offset_delta": 2}]).SerializeToString()
    ),
}


def with_unreadable(kind, node=None):
    node = node or with_old_value()
    node.replica.send(UNREADABLE[kind]())
    node.replica.replicate()
    return node


@pytest.mark.parametrize("kind", UNREADABLE)
@in_virtual_time
async def test_rule_126_an_unreadable_batch_hides_no_newer_value(kind):
    node = with_unreadable(kind)
    for call, *arguments in ((node.get, b"k"), (node.history, b"k"), (node.append_if, b"k", 0), (node.get, b"any")):
        error = await refusal(call(*arguments))
        assert (error.reason, error.metadata) == (Reason.RECORDS_LOST, {"start_offset": "1", "end_offset": "3"})


@in_virtual_time
async def test_calls_that_do_not_depend_on_it_go_on_and_all_do_after_a_trim():
    node = with_unreadable("cut short")
    node.put(b"k", b"later")
    values = await asyncio.gather(node.get(b"k"), refusal(node.get(b"any")))
    assert (values[0], values[1].reason) == (b"later", Reason.RECORDS_LOST)
    assert [[one.offset for one in (await node.page(b"k", span, 9))[0]] for span in (range(1), range(3, 9))] == [
        [0],
        [3],
    ]
    node.trim(3)
    assert (await node.get(b"any"), await node.history(b"k")) == (None, [b"later"])


@in_virtual_time
async def test_its_entry_is_in_the_files_and_counts_for_keys_of_other_partitions():
    node = with_unreadable("no records", KeyedNode(partitions=2))
    await node.pass_time(70)
    node.restart()
    assert await node.offsets(b"any") == [[1]]
    assert not node.read_from
    assert node.index.has_strays(2)


@in_virtual_time
async def test_an_append_does_not_pass_one_that_is_not_committed_yet():
    node = with_old_value()
    node.replica.send(UNREADABLE["cut short"]())
    append = await waiting(refusal(node.append_if(b"k", 0)))
    node.replica.replicate()
    assert (await append).reason is Reason.RECORDS_LOST


@in_virtual_time
async def test_an_aborted_one_does_not_matter():
    node, transaction = with_old_value(), TransactionKey(7, 0)
    node.replica.send(native(b"\xff" * 9, producer_id=7, producer_epoch=0, base_sequence=0, transactional=True))
    node.replica.tell(TransactionRegistrationStatus.REGISTERED)
    node.replica.replicate()
    node.end(transaction, committed=False)
    assert await node.get(b"k") == b"old"
