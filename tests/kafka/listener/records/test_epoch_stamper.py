"""Producers that keep their epoch: their batches join the present transaction, once and in order."""

from types import SimpleNamespace
from typing import Any, NoReturn

import pytest

from penstock.node.kafka.records.sequences import (
    BatchArrival,
    DuplicateBatchError,
    ProducerPartition,
    RefusedBatchTracker,
    TransactionEpochStamper,
)
from penstock.node.partitions import AppendRequest
from penstock.node.partitions.transaction_ports import CurrentTransaction, TransactionKey, TransactionRegistrationStatus
from penstock.protocol.batch import NewRecord, ProducerStamp, build, header_of
from penstock.protocol.errors import PenstockError
from penstock.protocol.kafka_batch import check_kafka
from penstock.protocol.payload import to_kafka
from penstock.protocol.reasons import Reason
from penstock.v1 import common_pb2
from tests.node.partitions.replica import TIMEOUT_MS, Replica, reason

pytestmark = pytest.mark.long

KEPT = TransactionKey(7, 3)
REFUSED = PenstockError(Reason.NOT_ENOUGH_REPLICAS, "try again")


class Stand:
    """A partition, and a producer whose present transaction the test sets."""

    def __init__(self) -> None:
        self.replica = Replica()
        self.present = TransactionKey(7, 3)
        self.committed_since = 3
        self.begun = KEPT
        """The transaction that has followed the last EndTxn of the batches' connection."""
        self.asked = 0
        self.is_registered = True
        self.arrivals = RefusedBatchTracker()
        self.epochs = TransactionEpochStamper(self._find, self.arrivals)

    async def _find(self, transactional_id: str, kept: TransactionKey) -> CurrentTransaction:
        assert (transactional_id, kept) == ("id", KEPT)
        self.asked += 1
        return CurrentTransaction(self.present, self.committed_since)

    async def send(self, sequence: int, *, refused: bool = False, connection: int = 1, count: int = 1) -> list[object]:
        """Send a batch. `refused`: the partition does not take it now."""
        arrival = BatchArrival(ProducerPartition("t", 0, *KEPT), sequence, connection)
        try:
            return await self._append(arrival, count, refused=refused)
        except PenstockError:
            self.arrivals.refuse(arrival)
            raise

    async def _append(self, arrival: BatchArrival, count: int, *, refused: bool) -> list[object]:
        plain = build([NewRecord(None, b"v", 0)] * count, stamp=ProducerStamp(*KEPT, arrival.base_sequence))
        plain.transactional = True
        header = header_of(plain)
        payload = to_kafka(plain.SerializeToString(), count - 1).run()
        header, payload = await self.epochs.stamp("id", self.replica.partition, header, payload, arrival, self.begun)
        assert check_kafka(payload) == header._replace(records_size=0)
        if refused:
            raise REFUSED
        answers: list[object] = []
        request = AppendRequest(header, payload, common_pb2.ACKS_ALL, 0, TIMEOUT_MS, continues_sequence=True)
        self.arrivals.append(arrival, self.replica.partition, request, answers.append)
        self.replica.replicate()
        if self.is_registered:
            self.replica.tell(TransactionRegistrationStatus.REGISTERED)
        return answers

    async def tried(self, sequence: int, **how: Any) -> Reason | None:
        """Send one record. Return why it is refused."""
        try:
            return reason(await self.send(sequence, **how))
        except PenstockError as error:
            return error.reason

    async def sent(self, sequence: int) -> None:
        assert reason(await self.send(sequence)) is None

    def end(self, *, committed: bool = True) -> None:
        """End the transaction, and go on to the next one."""
        self.replica.partition.end_transaction(self.present, committed, lambda _: None)
        self.replica.replicate()
        self.present = self.present._replace(producer_epoch=self.present.producer_epoch + 1)
        if not committed:
            self.committed_since = self.present.producer_epoch

    def lead_anew(self) -> None:
        """Another replica leads. It has all that is committed."""
        end, epoch = self.replica.log.state.log_end_offset, self.replica.partition.leader_epoch + 1
        self.replica = Replica(self.replica.disk.copy(), epoch, mark=end)
        self.replica.replicate()

    def values(self) -> list[int]:
        """The sequence numbers in the log, markers left out."""
        batches = self.replica.log.read(0, self.replica.log.state.log_end_offset, 1 << 30)
        return [batch.header.base_sequence for batch in batches if not batch.header.control]


async def test_batches_join_the_present_transaction_and_the_sequence_goes_on() -> None:
    stand = Stand()
    for first in (0, 2, 4):
        await stand.sent(first)
        await stand.sent(first + 1)
        assert stand.replica.partition.open_transaction(7) == stand.present
        stand.end()
    assert stand.asked == 3


async def test_rule_45_the_first_batch_is_taken_first_also_if_the_coordinator_could_not_be_asked() -> None:
    stand = Stand()
    find = stand.epochs._find

    async def loading(*_: object) -> NoReturn:
        raise PenstockError(Reason.COORDINATOR_LOADING, "try again")

    stand.epochs._find = loading
    assert await stand.tried(0) is Reason.COORDINATOR_LOADING
    stand.epochs._find = find
    assert await stand.tried(1) is Reason.UNKNOWN_PRODUCER
    assert await stand.tried(2) is Reason.UNKNOWN_PRODUCER
    assert [await stand.tried(sequence) for sequence in (0, 1, 2)] == [None, None, None]
    assert stand.values() == [0, 1, 2]


@pytest.mark.parametrize("is_new_leader", [False, True])
async def test_rule_45_a_batch_of_a_committed_transaction_does_not_get_into_the_next_one(is_new_leader: bool) -> None:
    stand = Stand()
    await stand.sent(0)
    await stand.sent(1)
    stand.end()
    if is_new_leader:
        stand.lead_anew()
    for late in (0, 1, 0):
        with pytest.raises(DuplicateBatchError):
            await stand.send(late)
    await stand.sent(2)
    assert stand.values() == [0, 1, 2]


async def test_a_batch_that_goes_beyond_the_committed_transaction_is_no_duplicate() -> None:
    """Clients report a duplicate as written."""
    stand = Stand()
    assert await stand.tried(0, count=2) is None
    stand.end()
    for _ in range(2):
        assert await stand.tried(0, count=3) is Reason.OUT_OF_ORDER_SEQUENCE
    await stand.sent(2)
    assert stand.values() == [0, 2]


@pytest.mark.parametrize("is_new_leader", [False, True])
async def test_rule_45_a_batch_does_not_overtake_one_that_was_refused(is_new_leader: bool) -> None:
    stand = Stand()
    await stand.sent(0)
    stand.end()
    assert await stand.tried(1, refused=True) is REFUSED.reason
    if is_new_leader:
        stand.lead_anew()
    assert await stand.tried(2) is Reason.UNKNOWN_PRODUCER
    await stand.sent(1)
    await stand.sent(2)


async def test_rule_45_after_an_abort_a_batch_is_taken_when_it_comes_again() -> None:
    """The client may use a sequence number again whose batch was written, but not acknowledged."""
    stand = Stand()
    await stand.sent(0)
    await stand.sent(1)
    stand.end(committed=False)
    assert await stand.tried(1) is Reason.UNKNOWN_PRODUCER
    assert await stand.tried(1) is None
    assert await stand.tried(2) is None
    assert stand.values() == [0, 1, 1, 2]


async def test_rule_45_a_late_batch_of_an_aborted_transaction_does_not_get_into_the_next_one() -> None:
    """The client has sent it twice on the first connection, and has given that up."""
    stand = Stand()
    assert await stand.tried(0, refused=True) is REFUSED.reason
    stand.end(committed=False)
    assert await stand.tried(0) is Reason.UNKNOWN_PRODUCER
    assert await stand.tried(0, connection=2) is Reason.UNKNOWN_PRODUCER
    assert [await stand.tried(sequence, connection=2) for sequence in (0, 1)] == [None, None]
    assert await stand.tried(2) is Reason.UNKNOWN_PRODUCER
    stand.end()
    assert await stand.tried(2, connection=2) is None, "it is known that the client uses this connection"
    assert stand.values() == [0, 1, 2]


async def test_rule_45_a_batch_is_taken_at_once_by_the_connection_that_has_carried_the_abort() -> None:
    stand = Stand()
    for sequence in range(3):
        await stand.sent(sequence)
        stand.end(committed=False)
        stand.begun = stand.present
    assert stand.values() == [0, 1, 2]


async def test_rule_45_a_connection_that_has_carried_one_abort_may_be_stuck_at_the_next() -> None:
    stand = Stand()
    await stand.sent(0)
    stand.end(committed=False)
    stand.begun = stand.present
    await stand.sent(1)
    stand.end(committed=False)
    assert await stand.tried(2) is Reason.UNKNOWN_PRODUCER


async def test_rule_45_after_an_abort_only_an_acknowledged_batch_shows_which_one_is_next() -> None:
    """The client has not heard that batch 1 was written. Another batch with that number is still under way."""
    stand = Stand()
    await stand.sent(0)
    assert await stand.tried(1, connection=0) is None
    stand.end(committed=False)
    stand.begun = stand.present
    assert await stand.tried(2) is Reason.UNKNOWN_PRODUCER


@pytest.mark.parametrize("is_acknowledged", [False, True])
def test_a_batch_that_was_appended_shows_the_next_one_only_if_it_is_acknowledged(is_acknowledged: bool) -> None:
    tracker, arrival = RefusedBatchTracker(), BatchArrival(ProducerPartition("t", 0, *KEPT), 4, 1)
    header = header_of(build([NewRecord(None, b"v", 0)] * 2, stamp=ProducerStamp(*KEPT, 4)))
    outcome = object() if is_acknowledged else PenstockError(Reason.OUTCOME_UNKNOWN, "no answer in time")
    partition: Any = SimpleNamespace(append_batch=lambda _, done: done(outcome))
    request = AppendRequest(header, b"", common_pb2.ACKS_ALL, 0, TIMEOUT_MS, continues_sequence=True)
    tracker.append(arrival, partition, request, lambda _: None)
    assert tracker.follows_acknowledged(arrival._replace(base_sequence=6)) is is_acknowledged


async def test_the_sequence_goes_on_under_the_next_producer_id() -> None:
    stand = Stand()
    await stand.sent(0)
    stand.end()
    stand.present, stand.committed_since = TransactionKey(8, 0), 0
    assert await stand.tried(0) is Reason.UNKNOWN_PRODUCER
    with pytest.raises(DuplicateBatchError):
        await stand.send(0)
    assert await stand.tried(2) is Reason.UNKNOWN_PRODUCER
    await stand.sent(1)


async def test_the_answer_of_a_replaced_coordinator_is_no_fence() -> None:
    """It does not know that the transaction is over."""
    stand = Stand()
    await stand.sent(0)
    present = stand.present
    stand.end()
    following, stand.present = stand.present, present
    stand.epochs._present.clear()
    assert await stand.tried(1) is Reason.TRANSACTION_ENDING
    stand.present = following
    await stand.sent(1)


async def test_rule_45_what_follows_an_abort_of_which_the_partition_has_not_heard_waits_for_its_end() -> None:
    """The aborted transaction did not know of the partition. So it is still open here, when the next one has begun."""
    stand = Stand()
    stand.is_registered = False
    assert await stand.send(0) == []
    stand.present, stand.committed_since = TransactionKey(7, 4), 4
    assert await stand.tried(0, connection=2) is Reason.UNKNOWN_PRODUCER
    assert await stand.tried(0, connection=2) is Reason.TRANSACTION_ENDING
    stand.replica.tell(TransactionRegistrationStatus.ABORTED)
    stand.replica.replicate()
    stand.is_registered = True
    assert await stand.tried(0, connection=2) is None
