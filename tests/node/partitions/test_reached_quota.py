"""What a leader refuses while its topic's prefix is at its quota `stored_bytes`, and what it still takes."""

import pytest

from penstock.node.partitions.requests import AppendRequest, DeadLetterAppend
from penstock.node.partitions.stored_bytes import ReachedQuota
from penstock.node.partitions.transaction_ports import TransactionKey, TransactionRegistrationStatus
from penstock.protocol.batch import NewRecord, ProducerStamp, build, header_of
from penstock.protocol.kafka_batch import header_of_kafka
from penstock.protocol.payload import to_kafka
from penstock.protocol.prefix_quotas import QuotaUsage
from penstock.protocol.reasons import Reason
from penstock.v1.common_pb2 import ACKS_ALL
from penstock.v1.record_pb2 import COMPRESSION_LZ4
from tests.node.partitions.replica import TIMEOUT_MS, Replica, reason, request

USAGE = QuotaUsage("t", "stored_bytes", 100, 120)


def reach(replica, *, is_compacted=False):
    replica.reached_quotas = {replica.key.topic_id: ReachedQuota(USAGE, is_compacted)}
    return replica


def batch(sequence):
    return request(ProducerStamp(7, 0, sequence), transactional=False)


def test_a_producer_is_told_why_for_each_new_batch_and_goes_on_in_order():
    replica = Replica()
    replica.send(batch(0))
    replica.replicate()
    (duplicate,), *refused = [reach(replica).send(batch(sequence)) for sequence in range(3)]
    assert duplicate.duplicate
    for (error,) in refused:
        assert (error.reason, error.message) == (Reason.STORE_FULL, f"partition 0 of 't': {USAGE.refusal()}")
        assert error.metadata == {"quota": "stored_bytes", "prefix": "t", "limit": "100", "used": "120"}
    replica.reached_quotas = {}
    assert reason(replica.send(batch(2))) is Reason.OUT_OF_ORDER_SEQUENCE
    answers = [replica.send(batch(sequence)) for sequence in (1, 2)]
    replica.replicate()
    assert [one.base_offset for (one,) in answers] == [1, 2]


def test_a_fenced_producer_is_told_that():
    replica = reach(Replica())
    replica.partition.fence_producer(7, 1)
    assert reason(replica.send(batch(0))) is Reason.PRODUCER_FENCED


@pytest.mark.parametrize("is_kafka", [False, True])
@pytest.mark.parametrize(
    ("is_compacted", "values", "refusal"),
    [
        (True, [None, None], None),
        (True, [None, b""], Reason.STORE_FULL),
        (True, [b"v", None], Reason.STORE_FULL),
        (False, [None, None], Reason.STORE_FULL),
    ],
)
def test_a_compacted_topic_takes_batches_of_tombstones_alone(is_kafka, is_compacted, values, refusal):
    built = build([NewRecord(b"k", value, 0) for value in values], COMPRESSION_LZ4)
    header, payload = header_of(built), built.SerializeToString()
    if is_kafka:
        payload = to_kafka(payload, len(values) - 1).run()
        header = header_of_kafka(payload)
    replica = reach(Replica(), is_compacted=is_compacted)
    answers = replica.send(AppendRequest(header, payload, ACKS_ALL, 1_000, TIMEOUT_MS))
    replica.replicate()
    assert reason(answers) is refusal


def test_dead_letters_and_markers_are_appended():
    replica = Replica()
    replica.send(request(ProducerStamp(7, 0, 0)))
    replica.tell(TransactionRegistrationStatus.REGISTERED)
    replica.replicate()
    letters, ended = reach(replica).send(DeadLetterAppend(*request())), replica.end(TransactionKey(7, 0))
    replica.replicate()
    assert (reason(letters), ended, replica.markers()) == (None, [None], [(2, True)])
