"""Producers that the log has forgotten go on with their sequence, and nothing of theirs is left out."""

from typing import NoReturn

import pytest

from penstock.node.kafka.records.sequences import (
    BatchArrival,
    ProducerPartition,
    RefusedBatchTracker,
    arrival_of,
)
from penstock.node.partitions import AppendRequest
from penstock.protocol.batch import NewRecord, ProducerStamp, build, header_of
from penstock.protocol.errors import PenstockError
from penstock.protocol.payload import to_kafka
from penstock.protocol.reasons import Reason
from penstock.storage import ExpireProducers
from penstock.v1 import common_pb2
from tests.node.partitions.replica import TIMEOUT_MS, Replica, reason

pytestmark = pytest.mark.long


class Refusing:
    """A partition that takes nothing now."""

    def append_batch(self, *_: object) -> NoReturn:
        raise PenstockError(Reason.LEADER_NOT_AVAILABLE, "try again")


class Stand:
    """A partition, and what its node has refused."""

    def __init__(self) -> None:
        self.replica = Replica()
        self.arrivals = RefusedBatchTracker()

    def send(self, sequence: int, producer_id: int = 7, connection: int = 1, *, refused: bool = False) -> Reason | None:
        """Send one record. Return why it is refused. `refused`: the node does not take it now."""
        arrival = BatchArrival(ProducerPartition("t", 0, producer_id, 0), sequence, connection)
        batch = build([NewRecord(None, b"%d" % sequence, 0)], stamp=ProducerStamp(producer_id, 0, sequence))
        request = AppendRequest(header_of(batch), batch.SerializeToString(), common_pb2.ACKS_ALL, 0, TIMEOUT_MS)
        answers: list[object] = []
        try:
            self.arrivals.append(arrival, Refusing() if refused else self.replica.partition, request, answers.append)
        except PenstockError as error:
            self.arrivals.refuse(arrival)
            return error.reason
        self.replica.replicate()
        return reason(answers)

    def lead_anew(self, *, end: int) -> None:
        """Another replica leads, which has `end` records."""
        epoch = self.replica.partition.leader_epoch + 1
        self.replica = Replica(self.replica.disk.copy(), epoch, end=end, mark=end)
        self.replica.replicate()

    def forget(self) -> None:
        """No producer is remembered."""
        self.replica.committer.commit([ExpireProducers(1 << 50)])


def test_a_producer_that_was_forgotten_goes_on() -> None:
    stand = Stand()
    assert stand.send(0) is None
    stand.forget()
    stand.lead_anew(end=1)
    assert stand.send(1) is Reason.UNKNOWN_PRODUCER
    assert stand.send(1) is None
    assert stand.send(2) is None
    assert stand.replica.partition.log_end_offset == 3


def test_rule_14_a_batch_does_not_get_in_before_one_that_was_lost_with_the_former_leader() -> None:
    """The client has sent 0 to the former leader, and 1 to the present one. It sends 1 again only after 0."""
    stand = Stand()
    assert stand.send(0) is None
    stand.lead_anew(end=0)
    assert stand.send(1) is Reason.UNKNOWN_PRODUCER
    assert stand.send(0) is None
    assert stand.send(1) is None
    assert stand.replica.partition.log_end_offset == 2


def test_rule_45_of_two_batches_that_come_again_the_first_is_taken_first() -> None:
    """The first one was refused for another reason before. So the second one comes again earlier than the first."""
    stand = Stand()
    stand.send(0)
    stand.forget()
    stand.lead_anew(end=1)
    assert stand.send(1, refused=True) is Reason.LEADER_NOT_AVAILABLE
    assert stand.send(2) is Reason.UNKNOWN_PRODUCER
    assert stand.send(1, refused=True) is Reason.LEADER_NOT_AVAILABLE
    assert stand.send(2) is Reason.UNKNOWN_PRODUCER
    assert [stand.send(sequence) for sequence in (1, 2, 3)] == [None, None, None]


def test_rule_45_a_late_copy_does_not_count_as_coming_again() -> None:
    stand = Stand()
    assert stand.send(5, connection=2) is Reason.UNKNOWN_PRODUCER
    assert stand.send(6, connection=2) is Reason.UNKNOWN_PRODUCER
    assert stand.send(6, connection=1) is Reason.UNKNOWN_PRODUCER
    assert stand.send(5, connection=2) is None


def test_a_batch_behind_a_refused_one_must_come_again_and_is_out_of_order_only_then() -> None:
    """After OUT_OF_ORDER_SEQUENCE_NUMBER librdkafka aborts its transaction."""
    stand = Stand()
    assert stand.send(0) is None
    assert stand.send(1, refused=True) is Reason.LEADER_NOT_AVAILABLE
    assert stand.send(2) is Reason.UNKNOWN_PRODUCER
    assert [stand.send(sequence) for sequence in (1, 2)] == [None, None]
    assert stand.send(4) is Reason.UNKNOWN_PRODUCER
    assert stand.send(4) is Reason.OUT_OF_ORDER_SEQUENCE


def test_sequences_begin_anew_after_the_largest_one() -> None:
    stand = Stand()
    largest = 2**31 - 1
    assert stand.send(0) is None
    stand.forget()
    stand.lead_anew(end=1)
    assert stand.send(largest) is Reason.UNKNOWN_PRODUCER
    assert stand.send(1) is Reason.UNKNOWN_PRODUCER
    assert stand.send(largest) is None


def test_a_batch_says_whose_it_is() -> None:
    plain = build([NewRecord(None, b"v", 0)], stamp=ProducerStamp(7, 3, 5))
    batch = bytes(16) + to_kafka(plain.SerializeToString(), 0).run()
    assert arrival_of("t", 2, batch, 9) == BatchArrival(ProducerPartition("t", 2, 7, 3), 5, 9)
    without = bytes(16) + to_kafka(build([NewRecord(None, b"v", 0)]).SerializeToString(), 0).run()
    assert arrival_of("t", 2, without, 9) is None
    assert arrival_of("t", 2, b"", 9) is None


def test_the_producers_that_are_remembered_have_a_limit(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("penstock.node.kafka.records.sequences.REMEMBERED", 2)
    stand = Stand()
    for producer_id in (1, 2, 3):
        assert stand.send(5, producer_id) is Reason.UNKNOWN_PRODUCER
    assert [stand.send(5, producer_id) for producer_id in (2, 3)] == [None, None]
    assert stand.send(5, 1) is Reason.UNKNOWN_PRODUCER
