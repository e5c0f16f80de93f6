"""What a leader refuses while its topic's prefix is at its quota `stored_bytes`, and what it still takes."""

from unittest.mock import Mock

import pytest

from penstock.node.partitions import stored_bytes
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


def reach(replica, *, is_compacted=False, usage=USAGE):
    replica.reached_quotas = {replica.key.topic_id: ReachedQuota(usage, is_compacted, "t")}
    return replica


def request_of(records, is_kafka=False):
    built = build(records, COMPRESSION_LZ4)
    header, payload = header_of(built), built.SerializeToString()
    if is_kafka:
        payload = to_kafka(payload, len(records) - 1).run()
        header = header_of_kafka(payload)
    return AppendRequest(header, payload, ACKS_ALL, 1_000, TIMEOUT_MS)


def answer(replica, request):
    answers = replica.send(request)
    replica.replicate()
    return answers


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
    records = [NewRecord(b"k", value, 0) for value in values]
    for usage in (USAGE, USAGE._replace(used=2**30)):
        replica = reach(Replica(), is_compacted=is_compacted, usage=usage)
        assert reason(answer(replica, request_of(records, is_kafka))) is refusal


@pytest.mark.parametrize("is_kafka", [False, True])
@pytest.mark.parametrize(
    ("header", "refusal"),
    [
        ("penstock.dead-letter.topic", None),
        ("kafka_dlt-original-topic", None),
        ("__connect.errors.topic", None),
        ("__streams.errors.topic", None),
        ("traceparent", Reason.STORE_FULL),
    ],
)
def test_dead_letters_are_known_by_their_headers(is_kafka, header, refusal):
    letter = request_of([NewRecord(b"k", b"v" * 1_000, 0, [(header, b"orders")])], is_kafka)
    assert reason(answer(reach(Replica()), letter)) is refusal


@pytest.mark.parametrize(("limit", "hard_limit"), [(0, 2**30), (100, 100 + 2**30), (10**10, 2 * 10**10)])
def test_dead_letters_wait_at_the_hard_limit(limit, hard_limit):
    of_group = request_of([NewRecord(b"k", b"v", 0, [("penstock.dead-letter.topic", b"orders")])])
    for letter in (of_group, DeadLetterAppend(*request_of([NewRecord(b"k", b"v", 0)]))):
        below, at = (USAGE._replace(limit=limit, used=used) for used in (hard_limit - 1, hard_limit))
        assert reason(answer(reach(Replica(), usage=below), letter)) is None
        (error,) = answer(reach(Replica(), usage=at), letter)
        assert error.reason is Reason.STORE_FULL
        assert f"from {hard_limit} on, even dead letters" in error.message


def test_a_refused_batch_is_read_once(monkeypatch):
    monkeypatch.setattr(stored_bytes, "works_off_backlog", reads := Mock(wraps=stored_bytes.works_off_backlog))
    replica = reach(Replica())
    assert [reason(replica.send(batch(sequence))) for sequence in (0, 1, 0, 1)] == [Reason.STORE_FULL] * 4
    assert reads.call_count == 2


def test_dead_letters_and_markers_are_appended():
    replica = Replica()
    replica.send(request(ProducerStamp(7, 0, 0)))
    replica.tell(TransactionRegistrationStatus.REGISTERED)
    replica.replicate()
    letters, ended = reach(replica).send(DeadLetterAppend(*request())), replica.end(TransactionKey(7, 0))
    replica.replicate()
    assert (reason(letters), ended, replica.markers()) == (None, [None], [(2, True)])
