"""Transactions in a partition: results, questions, markers and what readers get (rules 33, 34, 36 to 38)."""

from collections.abc import Callable

import pytest

from penstock.node.partitions.transaction_ports import TransactionKey, TransactionRegistrationStatus
from penstock.node.partitions.transactions import ASK_AGAIN_MS, ASK_NAMED_MS
from penstock.protocol.batch import ProducerStamp
from penstock.protocol.errors import PenstockError
from penstock.protocol.reasons import Reason
from penstock.storage import LogBatch, TransactionEnd
from penstock.v1 import common_pb2
from tests.node.partitions.replica import COMMITTED, TIMEOUT_MS, UNCOMMITTED, Replica, reason, request

FIRST = TransactionKey(7, 3)
NEXT = TransactionKey(7, 4)


def batch_of(transaction: TransactionKey, sequence: int = 0, **options: object) -> object:
    return request(ProducerStamp(*transaction, sequence), **options)  # type: ignore[arg-type]


@pytest.fixture
def replica() -> Replica:
    return Replica()


def shown(batches: list[LogBatch]) -> list[tuple[int, int, int]]:
    """First and last offset, and number of records, of each batch."""
    return [(batch.base_offset, batch.last_offset, batch.header.record_count) for batch in batches]


# ---- rule 33


@pytest.mark.parametrize("committed_first", [True, False])
def test_rule_33_a_result_waits_until_the_batch_is_committed_and_registered(
    replica: Replica, committed_first: bool
) -> None:
    answers = replica.send(batch_of(FIRST))
    steps: list[Callable[[], None]] = [
        replica.replicate,
        lambda: replica.tell(TransactionRegistrationStatus.REGISTERED),
    ]
    for step in steps if committed_first else reversed(steps):
        assert answers == []
        step()
    assert reason(answers) is None
    assert reason_after_replication(replica, replica.send(batch_of(FIRST, 1))) is None  # registered already


def reason_after_replication(replica: Replica, answers: list[object]) -> Reason | None:
    assert answers == []
    replica.replicate()
    return reason(answers)


def test_rule_33_a_duplicate_waits_for_the_registration_too(replica: Replica) -> None:
    first = replica.send(batch_of(FIRST))
    replica.replicate()
    again = replica.send(batch_of(FIRST))
    assert first == again == []
    replica.tell(TransactionRegistrationStatus.REGISTERED)
    assert reason(first) is reason(again) is None
    assert again[0].duplicate  # type: ignore[union-attr]


def test_rule_33_other_results_do_not_wait_for_a_registration(replica: Replica) -> None:
    held = replica.send(batch_of(FIRST))
    others = [replica.send(request()), replica.send(request(ProducerStamp(8, 0, 0), transactional=False))]
    replica.replicate()
    assert held == []
    assert [reason(answers) for answers in others] == [None, None]


def test_rule_33_where_the_producer_names_the_partition_no_registration_is_waited_for(replica: Replica) -> None:
    named = replica.send(batch_of(FIRST, is_named=True))
    assert replica.questions == []
    replica.replicate()
    assert reason(named) is None
    replica.tick(ASK_NAMED_MS - 1)
    assert replica.questions == []
    replica.tick(1)  # its program may be gone
    assert [question.transaction for question in replica.questions] == [TransactionKey(*FIRST)]


def test_rule_33_a_new_leader_does_not_know_what_is_named(replica: Replica) -> None:
    replica.send(batch_of(FIRST, is_named=True))
    replica.replicate()
    successor = Replica(replica.disk.copy(), 2, mark=1)
    again = successor.send(batch_of(FIRST))
    successor.replicate()
    assert again == []
    successor.tell(TransactionRegistrationStatus.REGISTERED)
    assert reason(again) is None


def test_rule_33_without_an_answer_in_time_the_outcome_is_unknown(replica: Replica) -> None:
    held = replica.send(batch_of(FIRST))
    replica.replicate()
    replica.tick(TIMEOUT_MS - 1)
    assert held == []
    replica.tick(1)
    assert reason(held) is Reason.OUTCOME_UNKNOWN
    replica.tell(TransactionRegistrationStatus.REGISTERED)
    assert len(held) == 1


def test_rule_33_at_the_end_of_a_leadership_what_is_held_back_is_unknown(replica: Replica) -> None:
    held = replica.send(batch_of(FIRST))
    replica.replicate()
    late = replica.questions[0]
    replica.lose()
    assert reason(held) is Reason.OUTCOME_UNKNOWN
    late.answered(TransactionRegistrationStatus.REGISTERED)
    assert len(held) == 1


def test_transactional_batches_need_all_acks(replica: Replica) -> None:
    for acks in (common_pb2.ACKS_NONE, common_pb2.ACKS_LEADER):
        assert reason(replica.send(batch_of(FIRST, acks=acks))) is Reason.INVALID_ARGUMENT


def test_a_producer_with_an_open_transaction_sends_nothing_beside_it(replica: Replica) -> None:
    replica.send(batch_of(FIRST))
    assert reason(replica.send(batch_of(FIRST, 1, transactional=False))) is Reason.INVALID_ARGUMENT


# ---- rule 34


def test_rule_34_a_leader_asks_at_the_first_batch_and_again_until_it_knows(replica: Replica) -> None:
    replica.send(batch_of(FIRST))
    replica.send(batch_of(FIRST, 1))
    assert [question.transaction for question in replica.questions] == [FIRST]
    replica.tell(TransactionRegistrationStatus.UNKNOWN)
    assert replica.questions == []
    replica.tick()
    assert [question.transaction for question in replica.questions] == [FIRST]
    replica.tell(TransactionRegistrationStatus.REGISTERED)
    replica.tick(ASK_AGAIN_MS - 1)
    assert replica.questions == []
    replica.tick(1)
    assert replica.take_questions() == [FIRST]
    replica.tick(ASK_AGAIN_MS)  # the answer was lost
    assert replica.take_questions() == [FIRST]


def test_rule_34_a_new_leader_asks_about_what_it_finds_open(replica: Replica) -> None:
    replica.send(batch_of(FIRST))
    replica.replicate()
    heir = Replica(replica.disk.copy(), 2, mark=1)
    again = heir.send(batch_of(FIRST))
    heir.fetch()
    assert again == []
    assert [question.transaction for question in heir.questions] == [FIRST]
    heir.tell(TransactionRegistrationStatus.REGISTERED)
    assert reason(again) is None


@pytest.mark.parametrize("standing", [TransactionRegistrationStatus.COMMITTED, TransactionRegistrationStatus.ABORTED])
def test_rule_34_a_decision_in_an_answer_is_appended_as_the_marker(
    replica: Replica, standing: TransactionRegistrationStatus
) -> None:
    held = replica.send(batch_of(FIRST))
    replica.replicate()
    replica.tell(standing)
    replica.replicate()
    assert replica.markers() == [(1, standing is TransactionRegistrationStatus.COMMITTED)]
    assert reason(held) is (None if standing is TransactionRegistrationStatus.COMMITTED else Reason.TRANSACTION_OVER)


def test_rule_34_a_decision_is_appended_when_the_store_has_room_again(replica: Replica) -> None:
    replica.send(batch_of(FIRST))
    replica.replicate()
    replica.disk.full = True
    replica.tell(TransactionRegistrationStatus.ABORTED)
    replica.tick()
    assert reason(replica.send(batch_of(FIRST, 1))) is Reason.STORE_FULL
    replica.disk.full = False
    assert reason(replica.send(batch_of(FIRST, 1))) is Reason.TRANSACTION_OVER
    replica.tick()
    replica.replicate()
    assert replica.markers() == [(1, False)]


# ---- rule 36


def test_rule_36_a_marker_ends_its_transaction_and_is_answered_when_it_is_committed(replica: Replica) -> None:
    replica.send(batch_of(FIRST))
    replica.tell(TransactionRegistrationStatus.REGISTERED)
    replica.replicate()
    ended = replica.end(FIRST)
    replica.flush()
    assert ended == []
    replica.fetch()
    assert ended == [None]
    assert replica.end(FIRST) == [None]  # repeated: nothing is written
    replica.flush()
    assert replica.markers() == [(1, True)]


def test_rule_36_nothing_of_an_epoch_is_appended_after_its_marker(replica: Replica) -> None:
    replica.send(batch_of(FIRST))
    replica.end(FIRST, committed=False)
    for late in (batch_of(FIRST), batch_of(FIRST, 1), batch_of(TransactionKey(7, 2))):
        assert reason(replica.send(late)) is Reason.TRANSACTION_OVER
    assert replica.send(batch_of(NEXT)) == []


def test_rule_36_an_end_is_answered_only_by_who_still_leads() -> None:
    """A replaced leader lacks the transaction. If it said that there is nothing to end, nobody would end it."""
    former = Replica()
    heir = Replica(former.disk.copy(), 2)
    heir.send(batch_of(FIRST))
    heir.replicate()
    unaware = former.end(FIRST)
    former.flush()  # its follower fetches from the heir
    assert unaware == []
    former.tick(30_000)
    assert reason(unaware) is Reason.OUTCOME_UNKNOWN
    ended = heir.end(FIRST)
    heir.replicate()
    assert ended == [None]


def test_rule_36_an_end_before_its_batch_keeps_the_batch_out(replica: Replica) -> None:
    ended = replica.end(FIRST, committed=False)
    replica.replicate()
    assert ended == [None]
    assert reason(replica.send(batch_of(FIRST))) is Reason.TRANSACTION_OVER


def test_rule_36_a_marker_leaves_other_transactions_open(replica: Replica) -> None:
    replica.send(batch_of(FIRST))
    replica.send(batch_of(TransactionKey(8, 3)))
    replica.end(TransactionKey(8, 3))
    assert reason(replica.end(NEXT)) is Reason.TRANSACTION_ENDING  # a former one is open
    replica.replicate()
    assert replica.markers() == [(2, True)]
    assert replica.partition.last_stable_offset == 0


def test_rule_36_a_marker_whose_write_failed_is_written_again(replica: Replica) -> None:
    replica.send(batch_of(FIRST))
    replica.tell(TransactionRegistrationStatus.REGISTERED)
    replica.replicate()
    ended = replica.end(FIRST)
    replica.disk.full = True
    replica.flush()
    assert reason(ended) is Reason.STORE_FULL
    assert replica.partition.last_stable_offset == 0
    replica.disk.full = False
    replica.tick()
    replica.replicate()
    assert replica.markers() == [(1, True)]
    assert replica.partition.last_stable_offset == 2


def test_ends_are_answered_when_the_leadership_ends(replica: Replica) -> None:
    replica.send(batch_of(FIRST))
    ended = replica.end(FIRST)
    replica.lose()
    assert reason(ended) is Reason.OUTCOME_UNKNOWN
    assert reason(replica.end(FIRST)) is Reason.NOT_LEADER


# ---- rule 37


def test_rule_37_the_next_transaction_waits_for_the_end_of_the_former_one(replica: Replica) -> None:
    replica.send(batch_of(FIRST))
    replica.tell(TransactionRegistrationStatus.REGISTERED)
    assert reason(replica.send(batch_of(NEXT))) is Reason.TRANSACTION_ENDING
    assert reason(replica.send(batch_of(NEXT, 1))) is Reason.TRANSACTION_ENDING  # not: out of order
    assert [question.transaction for question in replica.questions] == [FIRST]
    replica.tell(TransactionRegistrationStatus.ABORTED)
    assert replica.send(batch_of(NEXT)) == []


# ---- rule 38 and readers


async def test_rule_38_committed_reads_end_at_the_first_undecided_transaction(replica: Replica) -> None:
    replica.send(request())
    replica.send(batch_of(FIRST))
    replica.send(request())
    replica.replicate()
    assert replica.partition.last_stable_offset == 1
    assert shown(await replica.read()) == [(0, 0, 1)]
    assert shown(await replica.read(UNCOMMITTED)) == [(0, 0, 1), (1, 1, 1), (2, 2, 1)]
    assert replica.partition.latest(None, COMMITTED).offset == 1
    assert replica.partition.latest(None, UNCOMMITTED).offset == 3
    replica.end(FIRST)
    replica.flush()
    assert replica.partition.last_stable_offset == 1  # the marker is not committed yet
    replica.fetch()
    assert replica.partition.last_stable_offset == 4
    assert shown(await replica.read()) == [(0, 0, 1), (1, 1, 1), (2, 2, 1), (3, 3, 0)]


async def test_rule_38_a_new_leader_names_no_stable_offset_before_it_knows_its_end(replica: Replica) -> None:
    replica.send(request())
    replica.send(batch_of(FIRST))
    replica.replicate()
    replica.end(FIRST)
    replica.flush()  # the marker is in the log, but not committed
    heir = Replica(replica.disk.copy(), 2, mark=2)
    assert await heir.read() == []
    with pytest.raises(PenstockError) as refused:
        heir.partition.latest(None, COMMITTED)
    assert refused.value.reason is Reason.LEADER_NOT_AVAILABLE
    told: list[int] = []
    heir.partition.on_progress(lambda: told.append(heir.partition.latest(None, COMMITTED).offset))
    heir.fetch()
    assert told == [3]
    assert shown(await heir.read()) == [(0, 0, 1), (1, 1, 1), (2, 2, 0)]


@pytest.mark.parametrize("remembered", [1, 1_000])
async def test_aborted_batches_are_empty_for_committed_reads_whether_remembered_or_not(
    replica: Replica, remembered: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    replica.partition.participant.aborts._limit = remembered
    for epoch in range(4):
        replica.send(batch_of(TransactionKey(7, epoch)))
        replica.send(request())
        replica.send(batch_of(TransactionKey(7, epoch), 1))
        replica.end(TransactionKey(7, epoch), committed=epoch == 2)
        replica.replicate()
    gaps = [(0, 0, 0), (1, 1, 1), (2, 4, 0), (5, 5, 1), (6, 7, 0)]  # neighbours become one
    rest = [(8, 8, 1), (9, 9, 1), (10, 10, 1), (11, 12, 0), (13, 13, 1), (14, 15, 0)]
    assert shown(await replica.read()) == gaps + rest
    heir = Replica(replica.disk.copy(), 2, mark=16)
    heir.fetch()
    assert shown(await heir.read()) == gaps + rest
    everything = await heir.read(UNCOMMITTED)
    assert [batch.base_offset for batch in everything if not batch.header.record_count] == [3, 7, 11, 15]


async def test_an_aborted_batch_stays_hidden_when_its_producer_is_no_longer_remembered(replica: Replica) -> None:
    replica.partition.participant.aborts._limit = 1
    for transaction in (FIRST, TransactionKey(8, 0)):
        replica.send(batch_of(transaction))
        replica.end(transaction, committed=False)
        replica.replicate()
    assert shown(await replica.read()) == [(0, 3, 0)]


@pytest.mark.parametrize("committed", [True, False])
def test_a_new_leader_knows_how_the_last_transaction_ended(replica: Replica, committed: bool) -> None:
    """The next sequence of a client of Kafka depends on it."""
    for sequence in range(2):
        replica.send(batch_of(FIRST, sequence))
    replica.end(FIRST, committed)
    replica.replicate()
    heir = Replica(replica.disk.copy(), 2, mark=3)
    assert heir.partition.last_end(FIRST.producer_id) == TransactionEnd(FIRST.producer_epoch, committed, 1)


async def test_lookups_skip_what_the_reader_does_not_get(replica: Replica) -> None:
    replica.send(batch_of(FIRST))
    replica.end(FIRST, committed=False)
    replica.send(request())
    replica.send(batch_of(NEXT))
    replica.replicate()
    partition = replica.partition
    assert (await partition.find_offset(0, None, COMMITTED)).offset == 2
    assert (await partition.find_offset(0, None, UNCOMMITTED)).offset == 0
    assert (await partition.find_offset(1, None, UNCOMMITTED)).offset == 2
    assert (await partition.find_timestamp(0, None, COMMITTED)).offset == 2
    assert (await partition.find_offset(3, None, COMMITTED)).offset == 3  # undecided
    assert (await partition.find_offset(4, None, COMMITTED)).offset == 4
    with pytest.raises(PenstockError) as refused:
        await partition.find_offset(5, None, COMMITTED)
    assert refused.value.reason is Reason.OFFSET_ABOVE_END
