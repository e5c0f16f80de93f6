"""What a producer is told after an abort by others, through the handlers, at real coordinators in virtual time."""

import pytest

from penstock.node.kafka.errors import ErrorCode
from penstock.node.kafka.kafka_streams import is_streams
from penstock.node.kafka.messages.add_offsets_to_txn import AddOffsetsToTxnRequest
from penstock.node.kafka.messages.end_txn import EndTxnRequest
from penstock.node.kafka.messages.produce import PartitionProduceData, ProduceRequest, TopicProduceData
from penstock.protocol.batch import NewRecord, ProducerStamp, build
from penstock.protocol.kafka_batch import kafka_prefix
from penstock.protocol.payload import to_kafka
from tests.kafka.listener.test_late_offsets import Program, program
from tests.simulation.transactions.grouping import GROUP

pytestmark = pytest.mark.long

__all__ = ["program"]

STREAMS = "totals-5d0c7a52-9b1e-4c57-a3f1-0e6f2b8d4c19-StreamThread-1-producer"


def produce(program: Program, version: int) -> int:
    plain = build([NewRecord(None, b"v", 0)], stamp=ProducerStamp(*program.producer, 0))
    plain.transactional = True
    payload = to_kafka(plain.SerializeToString(), 0).run()
    data = PartitionProduceData(0, memoryview(kafka_prefix(0, 0, len(payload)) + payload))
    request = ProduceRequest("t", -1, 5_000, [TopicProduceData("o", b"", [data])])
    for _ in range(2):  # the partition does not know the producer, and may refuse it once
        code = program.ask("Produce", version, request, 1).responses[0].partition_responses[0].error_code
        if code != ErrorCode.REQUEST_TIMED_OUT:
            break
    return code


def add(program: Program, version: int) -> int:
    return program.ask("AddOffsetsToTxn", version, AddOffsetsToTxnRequest("t", *program.producer, GROUP), 1).error_code


def stage(program: Program, version: int) -> int:
    return program.stage(20, 1, version)


def commit(program: Program, version: int) -> int:
    return program.ask("EndTxn", version, EndTxnRequest("t", *program.producer, committed=True), 1).error_code


@pytest.mark.parametrize("client_id", [STREAMS, "producer-t"])
@pytest.mark.parametrize(
    ("ask", "version", "for_streams", "for_others"),
    [
        (produce, 12, ErrorCode.INVALID_PRODUCER_EPOCH, ErrorCode.TRANSACTION_ABORTABLE),
        (stage, 5, ErrorCode.PRODUCER_FENCED, ErrorCode.TRANSACTION_ABORTABLE),
        (commit, 5, ErrorCode.PRODUCER_FENCED, ErrorCode.TRANSACTION_ABORTABLE),
        (produce, 11, ErrorCode.INVALID_PRODUCER_EPOCH, ErrorCode.INVALID_TXN_STATE),
        (add, 4, ErrorCode.INVALID_PRODUCER_EPOCH, ErrorCode.UNKNOWN_PRODUCER_ID),
        (stage, 4, ErrorCode.INVALID_PRODUCER_EPOCH, ErrorCode.ILLEGAL_GENERATION),
        (commit, 4, ErrorCode.INVALID_PRODUCER_EPOCH, ErrorCode.UNKNOWN_PRODUCER_ID),
    ],
)
def test_streams_is_fenced_where_others_are_told_to_abort(program, client_id, ask, version, for_streams, for_others):
    program.client_id = client_id
    assert program.commit(5, 1) == ErrorCode.NONE
    assert program.stage(10, 1) == ErrorCode.NONE
    program.world.wait(61)  # the timeout
    program.until(program.world._is_quiet)
    assert ask(program, version) == (for_streams if client_id == STREAMS else for_others)
    assert program.committed == 5


@pytest.mark.parametrize(
    ("client_id", "expected"),
    [
        (STREAMS, True),
        ("mine-StreamThread-12-0_3-producer", True),  # one for each task, before Kafka 4
        ("mine-StreamThread-1-consumer", False),
        ("orders-producer", False),
        ("", False),
    ],
)
def test_streams_is_known_by_its_client_id(client_id, expected):
    assert is_streams(client_id) is expected
