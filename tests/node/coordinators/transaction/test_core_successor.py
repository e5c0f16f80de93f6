"""Participants that fail, and coordinators that go on from the log of another one."""

import pytest

from penstock.node.coordinators.transaction.core import FIRST_PAUSE_MS, WRITE_END_MS
from penstock.node.coordinators.transaction.states import PreviousTransactionOutcome, TransactionPhase
from penstock.node.coordinators.transaction.transitions import EndTransactionResult
from penstock.node.partitions.transaction_ports import TransactionRegistrationStatus
from penstock.protocol.errors import PenstockError
from penstock.protocol.reasons import Reason
from tests.node.coordinators.transaction.stand import GROUP, ID, TIMEOUT_MS, P, Q, Stand, after


def test_a_participant_that_fails_is_told_again() -> None:
    stand = Stand()
    ending = stand.finish(stand.opened(P, Q))
    stand.end(P, error=PenstockError(Reason.NOT_LEADER, "moved"))
    stand.end(Q)
    assert list(stand.core.missing(ID)) == [P]
    assert not stand.told
    stand.tick(FIRST_PAUSE_MS)
    stand.end(P, error=PenstockError(Reason.NOT_LEADER, "moved again"))
    stand.tick(FIRST_PAUSE_MS)
    assert not stand.told, "the pause doubles"
    stand.tick(FIRST_PAUSE_MS)
    stand.end()
    assert ending in stand.answers


def test_a_late_answer_of_a_participant_does_not_end_the_next_transaction() -> None:
    stand = Stand()
    first = stand.opened(P)
    stand.finish(first)
    stand.end()
    ending = stand.finish(stand.opened(P))
    stand.act(stand.core.on_ended(first, P, None, stand.now_ms))
    assert ending not in stand.answers


def test_rule_41_nobody_waits_for_a_deleted_topic() -> None:
    stand = Stand()
    first = stand.opened(P, GROUP)
    ending = stand.finish(first)
    stand.end(GROUP)
    assert ending not in stand.answers
    stand.deleted = {P.topic_id}
    stand.tick()
    assert stand.answers[ending] == EndTransactionResult(after(first), visible=True)
    assert stand.opened(GROUP) == after(first)


def test_rule_41_a_topic_that_was_deleted_before_the_decision_is_not_told() -> None:
    stand = Stand()
    first = stand.opened(P)
    stand.deleted = {P.topic_id}
    assert stand.answers[stand.finish(first)] == EndTransactionResult(after(first), visible=True)
    assert not stand.told


def test_a_registration_that_was_not_committed_is_asked_for_again() -> None:
    stand = Stand()
    first = stand.begun()
    stand.commits = False
    lost = stand.ask(first, P)
    stand.start()
    assert lost not in stand.answers
    assert stand.state.state is TransactionPhase.EMPTY
    stand.commits = True
    assert stand.answers[stand.ask(first, P)] is TransactionRegistrationStatus.REGISTERED


def test_a_decision_that_was_not_committed_is_asked_for_again() -> None:
    stand = Stand()
    first = stand.opened(P)
    stand.commits = False
    stand.finish(first)
    stand.start()
    assert not stand.told
    stand.commits = True
    ending = stand.finish(first, committed=False)
    stand.end()
    assert stand.answers[ending] == EndTransactionResult(after(first), visible=True)


@pytest.mark.parametrize("ended", [[], [P], [P, Q]])
def test_after_a_decision_the_next_coordinator_tells_all_participants(ended: list) -> None:
    stand = Stand()
    first = stand.opened(P, Q)
    stand.finish(first)
    if ended:
        stand.end(*ended)
    stand.start()
    assert [(one.participant, one.committed) for one in stand.told] == [(P, True), (Q, True)]
    again = stand.finish(first)
    stand.end()
    assert stand.answers[again] == EndTransactionResult(after(first), visible=True)


def test_after_a_second_the_end_is_written_and_not_repeated() -> None:
    stand = Stand()
    first = stand.opened(P)
    stand.finish(first)
    stand.end()
    stand.tick(WRITE_END_MS - 1)
    assert stand.log[-1].state is not None
    assert stand.log[-1].state.state is TransactionPhase.COMMITTING
    stand.tick(1)
    stand.start()
    assert not stand.told
    assert (stand.state.state, stand.state.last) == (TransactionPhase.EMPTY, PreviousTransactionOutcome.COMMITTED)
    assert stand.answers[stand.finish(first)] == EndTransactionResult(after(first), visible=True)


def test_during_an_init_the_program_repeats_it() -> None:
    stand = Stand()
    first = stand.opened(P)
    stand.init("b", takeover=1)
    stand.start()
    again = stand.init("b", takeover=1)
    stand.end()
    assert stand.answers[again] == after(first)


def test_timeouts_begin_anew_with_a_new_coordinator() -> None:
    stand = Stand()
    stand.opened(P)
    stand.tick(TIMEOUT_MS - 1)
    stand.start()
    stand.tick(TIMEOUT_MS - 1)
    assert not stand.told
    stand.tick(1)
    assert [one.committed for one in stand.told] == [False]


def test_a_coordinator_that_is_replaced_tells_what_is_decided() -> None:
    stand = Stand()
    first = stand.opened(P)
    ending, waiting = stand.finish(first), stand.init()
    stand.act(stand.core.close(PenstockError(Reason.LEADER_NOT_AVAILABLE, "moved")))
    assert stand.answers[ending] == EndTransactionResult(after(first), visible=False)
    assert stand.refusal(waiting)[0] is Reason.LEADER_NOT_AVAILABLE
