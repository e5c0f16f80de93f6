"""Epochs that run out, limits, and requests that do not succeed."""

import gc
import tracemalloc

import pytest

from penstock.node.coordinators.transaction.core import END_WAIT_MS, EXPIRED_AT_ONCE, WRITE_END_MS
from penstock.node.coordinators.transaction.records import encode
from penstock.node.coordinators.transaction.states import ExpireTransactionalIdEvent, TransactionPhase
from penstock.node.coordinators.transaction.transactions_log import build_table
from penstock.node.coordinators.transaction.transitions import EndTransactionResult, TransactionStateTransitions
from penstock.node.partitions.transaction_ports import TransactionKey, TransactionRegistrationStatus
from penstock.protocol.errors import PenstockError
from penstock.protocol.reasons import Reason
from tests.node.coordinators.transaction.stand import GROUP, ID, LAST_EPOCH, TIMEOUT_MS, P, Q, Stand


def test_the_last_epoch_is_followed_by_a_new_producer_id() -> None:
    stand = Stand()
    seen = [stand.begun()]
    while len(seen) <= 2 * LAST_EPOCH:
        ending = stand.finish(stand.opened(*([P] if len(seen) % 2 else [])))
        stand.end()
        end = stand.answers[ending]
        assert isinstance(end, EndTransactionResult)
        assert stand.answers[stand.finish(seen[-1])] == end
        assert stand.answers[stand.ask(seen[-1], Q)] is TransactionRegistrationStatus.ABORTED
        seen.append(end.following)
    assert seen == [TransactionKey(100 + n // (LAST_EPOCH + 1), n % (LAST_EPOCH + 1)) for n in range(len(seen))]


def test_the_next_producer_id_is_known_with_the_decision() -> None:
    stand = Stand()
    stand.begun()
    for _ in range(LAST_EPOCH):
        stand.finish(stand.state.transaction)
    last = stand.opened(P)
    ending = stand.finish(last)
    stand.tick(END_WAIT_MS)
    assert stand.answers[ending] == EndTransactionResult(TransactionKey(101, 0), visible=False)
    assert stand.answers[stand.ask(TransactionKey(101, 0), Q)] is TransactionRegistrationStatus.UNKNOWN
    stand.start()
    assert stand.answers[stand.ask(TransactionKey(101, 0), Q)] is TransactionRegistrationStatus.UNKNOWN
    stand.end()
    assert stand.answers[stand.ask(TransactionKey(101, 0), Q)] is TransactionRegistrationStatus.REGISTERED


@pytest.mark.parametrize("keeps_epoch", [False, True])
@pytest.mark.parametrize("participants", [(), (P,)])
def test_rule_15_a_takeover_gives_up_a_producer_id_that_another_cluster_may_have(participants, keeps_epoch) -> None:
    stand = Stand()
    stand.shared_ids.add(stand.begun().producer_id)
    stand.finish(stand.state.transaction)
    former = stand.opened(*participants)
    assert former == TransactionKey(100, 1)  # a program that runs keeps its id
    stand.init("b", 1, keeps_epoch=keeps_epoch)
    stand.start()
    assert [(one.transaction, one.committed) for one in stand.told] == [(former, False)] * len(participants)
    stand.end()
    assert stand.begun("b", 1) == TransactionKey(101, 0)
    assert stand.state.kept == (TransactionKey(101, 0) if keeps_epoch else None)
    for epoch in range(LAST_EPOCH + 1):  # whichever the other cluster has reached
        assert stand.answers[stand.ask(TransactionKey(100, epoch))] is TransactionRegistrationStatus.ABORTED
        assert stand.refusal(stand.finish(TransactionKey(100, epoch), P))[0] is Reason.PRODUCER_FENCED
    assert stand.begun("c", 2) == TransactionKey(101, 1)


@pytest.mark.deliberate_bug
def test_the_mutant_that_keeps_such_a_producer_id_is_noticed(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(
        TransactionStateTransitions, "_is_own", property(lambda _: bool, lambda *_: None), raising=False
    )
    with pytest.raises(AssertionError):
        test_rule_15_a_takeover_gives_up_a_producer_id_that_another_cluster_may_have((), keeps_epoch=False)


def test_without_a_new_producer_id_an_end_is_refused_and_can_be_repeated() -> None:
    stand = Stand()
    stand.begun()
    for _ in range(LAST_EPOCH):
        stand.finish(stand.state.transaction)
    last = stand.opened(P)
    stand.commits = False
    ending = stand.finish(last)
    stand.act(stand.core.on_producer_id(stand.drawing.pop(), PenstockError(Reason.NO_CONTROLLER, "none")))
    assert stand.refusal(ending)[0] is Reason.NO_CONTROLLER
    stand.commits = True
    again = stand.finish(last)
    stand.end()
    assert stand.answers[again] == EndTransactionResult(TransactionKey(101, 0), visible=True)


def test_a_record_that_is_refused_changes_nothing() -> None:
    stand = Stand()
    first = stand.opened(P)
    stand.commits = False
    ending, asked = stand.finish(first), stand.ask(first, Q)
    stand.fail(Reason.NOT_ENOUGH_REPLICAS)
    assert stand.refusal(ending)[0] is Reason.NOT_ENOUGH_REPLICAS
    assert stand.answers[asked] is TransactionRegistrationStatus.UNKNOWN
    assert stand.state.state is TransactionPhase.OPEN
    stand.tick(TIMEOUT_MS)
    stand.fail(Reason.NOT_ENOUGH_REPLICAS)
    stand.tick()
    stand.settle()
    assert [one.committed for one in stand.told] == [False]


def test_a_request_that_is_withdrawn_gets_no_answer_and_writes_nothing() -> None:
    stand = Stand()
    first = stand.opened(P)
    stand.commits = False
    ending = stand.finish(first)
    stand.core.withdraw(ID, ending)
    written = len(stand.log)
    stand.settle()
    assert ending not in stand.answers
    assert len(stand.log) == written


def test_there_is_a_limit_of_transactional_ids() -> None:
    stand = Stand(most_ids=2)
    tickets = [stand.init(transactional_id=name) for name in ("x", "y", "z")]
    assert stand.refusal(tickets[2])[0] is Reason.OVERLOADED
    assert "has 2 of at most 2 transactional ids: reuse ids" in str(stand.answers[tickets[2]])
    assert stand.answers[stand.init(transactional_id="x")] == stand.answers[tickets[0]]


def crowded(ids: int, most_ids: int = 10) -> Stand:
    """Return a coordinator with ID and further ids, "1", "2" and so on. They have begun a second apart, from 0 on."""
    stand = Stand(most_ids=most_ids)
    stand.begun()
    for number in range(1, ids):
        stand.now_ms = 1_000 * number
        stand.init(transactional_id=str(number))
    return stand


def evict(stand: Stand, keep_ms: int = 0) -> set[str]:
    """Return the ids that are forgotten."""
    before = {name for name, _ in stand.table}
    stand.act(stand.core.evict(stand.now_ms, keep_ms, stand.now_ms))
    return before - {name for name, _ in stand.table}


def test_the_ids_that_were_unused_longest_are_evicted_but_not_recent_ones() -> None:
    assert evict(crowded(7)) == set()
    stand = crowded(10)
    stand.finish(stand.state.transaction)
    assert evict(stand, keep_ms=8_001) == set()
    assert evict(stand, keep_ms=8_000) == {"1"}
    assert evict(stand) == {"2", "3"}
    assert isinstance(stand.answers[stand.init(transactional_id="new")], TransactionKey)


def test_the_next_coordinator_gives_up_ids_in_the_same_order() -> None:
    stand = crowded(9)
    stand.finish(stand.state.transaction)
    table = build_table(dict(map(encode, stand.log)))
    assert [name for name, _ in table.dispensable()][:7] == list("1234567")


def test_an_id_with_an_unfinished_transaction_is_not_evicted() -> None:
    stand = Stand(most_ids=1)
    stand.begun()
    first = stand.opened(P)
    assert evict(stand) == set()
    stand.finish(first)
    assert evict(stand) == set()
    stand.end()
    stand.tick(WRITE_END_MS)
    assert evict(stand) == {ID}


def test_rule_40_an_id_that_was_taken_over_is_not_evicted() -> None:
    stand = Stand(most_ids=1)
    replaced = stand.begun("a")
    stand.begun("b", takeover=1)
    assert evict(stand) == set()
    assert stand.refusal(stand.finish(replaced))[0] is Reason.PRODUCER_FENCED
    assert stand.refusal(stand.init("a"))[0] is Reason.TRANSACTIONAL_ID_TAKEN


def test_nothing_is_committed_under_an_id_that_was_evicted() -> None:
    stand = Stand(most_ids=1)
    former = stand.begun("a")
    assert evict(stand) == {ID}
    assert stand.answers[stand.ask(former, P)] is TransactionRegistrationStatus.ABORTED
    assert stand.refusal(stand.finish(former))[0] is Reason.UNKNOWN_TRANSACTIONAL_ID
    assert stand.begun("b").producer_id != former.producer_id
    assert stand.answers[stand.ask(former, P)] is TransactionRegistrationStatus.ABORTED
    assert stand.refusal(stand.finish(former))[0] is Reason.PRODUCER_FENCED


def test_an_id_from_a_clock_that_was_ahead_does_not_hold_up_the_others() -> None:
    stand = Stand(most_ids=2)
    stand.now_ms = 10**9
    stand.begun()
    stand.now_ms = 0
    stand.init(transactional_id="x")
    assert evict(stand) == {"x"}


def test_eviction_looks_only_at_the_ids_that_go(monkeypatch: pytest.MonkeyPatch) -> None:
    stand = crowded(1_000, most_ids=1_000)
    left = stand.table.dispensable
    seen: list[object] = []
    monkeypatch.setattr(stand.table, "dispensable", lambda: (seen.append(one) or one for one in left()))
    assert (evict(stand, keep_ms=10**9), len(seen)) == (set(), 1)
    assert (len(evict(stand)), len(seen)) == (EXPIRED_AT_ONCE, 1 + EXPIRED_AT_ONCE)


def test_an_id_that_is_not_used_is_forgotten() -> None:
    stand = Stand()
    first = stand.begun()
    stand.now_ms = 1_000
    stand.opened(P)
    stand.act(stand.core.expire(stand.now_ms, stand.now_ms))
    assert stand.state.state is TransactionPhase.OPEN
    stand.finish(first)
    stand.end()
    stand.tick(WRITE_END_MS)
    stand.act(stand.core.expire(stand.now_ms - 1, stand.now_ms))
    assert stand.table.get(ID) is not None
    stand.act(stand.core.expire(stand.now_ms, stand.now_ms))
    assert stand.table.get(ID) is None
    stand.start()
    assert len(stand.table) == 0
    assert stand.begun("b") == TransactionKey(101, 0)


def test_an_id_that_is_used_again_is_not_forgotten() -> None:
    stand = Stand()
    first = stand.begun()
    stand.commits = False
    stand.act(stand.core.expire(stand.now_ms, stand.now_ms))
    asked = stand.ask(first, P)
    stand.settle()
    assert stand.answers[asked] is TransactionRegistrationStatus.REGISTERED


def test_an_expiry_that_comes_late_forgets_no_open_transaction() -> None:
    stand = Stand()
    first = stand.opened(P)
    stand.request(ExpireTransactionalIdEvent(stand.now_ms))
    assert stand.state.transaction == first


def test_memory_does_not_grow_with_ended_transactions() -> None:
    stand = Stand()

    def run(transactions: int) -> int:
        for number in range(transactions):
            stand.finish(stand.opened(P, GROUP), committed=number % 3 > 0)
            stand.end()
            stand.tick(WRITE_END_MS)
            stand.log.clear()
            stand.answers.clear()
        gc.collect()
        return tracemalloc.get_traced_memory()[0]

    tracemalloc.start()
    try:
        before = run(50)
        assert run(300) - before < 6_000  # 20 bytes for each
    finally:
        tracemalloc.stop()


def test_a_crowded_coordinator_tells_no_participant_that_its_transaction_is_over(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr("penstock.node.coordinators.transaction.core.WAITING_REQUESTS", 1)
    stand = Stand()
    first = stand.opened(P)
    stand.commits = False
    stand.init(transactional_id="billing-2")
    assert stand.answers[stand.ask(first, Q)] is TransactionRegistrationStatus.UNKNOWN
    assert stand.refusal(stand.finish(first))[0] is Reason.OVERLOADED
    stand.commits = True
    stand.settle()
    stand.opened(Q)
    stand.finish(first)
    assert [(one.participant, one.committed) for one in stand.told] == [(P, True), (Q, True)]
