"""The end of a transaction: asked for by its program, an operator, or because it was open for too long."""

import pytest

from penstock.node.coordinators.transaction.core import END_WAIT_MS
from penstock.node.coordinators.transaction.states import TransactionPhase
from penstock.node.coordinators.transaction.transitions import EndTransactionResult
from penstock.node.partitions.transaction_ports import TransactionRegistrationStatus
from penstock.protocol.reasons import Reason
from tests.node.coordinators.transaction.stand import GROUP, OTHER, TIMEOUT_MS, P, Q, Stand, after


@pytest.mark.parametrize("committed", [True, False])
def test_rule_32_each_end_raises_the_epoch(*, committed: bool) -> None:
    """Also one without participants: its batches may still be on their way."""
    stand = Stand()
    first = stand.begun()
    assert stand.answers[stand.finish(first, committed=committed)] == EndTransactionResult(after(first), visible=True)
    assert stand.answers[stand.ask(first, P)] is TransactionRegistrationStatus.ABORTED
    second = stand.opened(P)
    assert second == after(first)
    ending = stand.finish(second, committed=committed)
    assert ending not in stand.answers
    stand.end()
    assert stand.answers[ending] == EndTransactionResult(after(second), visible=True)


@pytest.mark.parametrize("committed", [True, False])
def test_rule_33_who_is_named_at_the_end_is_told_like_who_has_registered(*, committed: bool) -> None:
    stand = Stand()
    first = stand.opened()
    ending = stand.finish(first, P, GROUP, committed=committed)
    assert [(one.participant, one.committed) for one in stand.told] == [(P, committed), (GROUP, committed)]
    stand.end()
    assert stand.answers[ending] == EndTransactionResult(after(first), visible=True)
    second = stand.opened(Q)
    stand.told.clear()
    stand.finish(second, P, committed=committed)
    assert [one.participant for one in stand.told] == [P, Q]


def test_with_too_many_named_participants_a_transaction_is_aborted() -> None:
    stand = Stand(most_participants=2)
    first = stand.opened()
    ending = stand.finish(first, P, Q, GROUP)
    assert [(one.participant, one.committed) for one in stand.told] == [(P, False), (Q, False)]
    stand.end()
    assert stand.refusal(ending)[0] is Reason.TRANSACTION_ABORTED
    assert stand.answers[stand.ask(first, GROUP)] is TransactionRegistrationStatus.ABORTED


def test_rule_35_the_first_decision_stands() -> None:
    stand = Stand()
    first = stand.opened(P)
    committing, aborting = stand.finish(first), stand.finish(first, committed=False)
    stand.abort(first)
    assert [(one.participant, one.committed) for one in stand.told] == [(P, True)]
    stand.end()
    assert stand.answers[committing] == EndTransactionResult(after(first), visible=True)
    assert stand.refusal(aborting) == (
        Reason.TRANSACTION_COMMITTED,
        {"producer_id": "100", "producer_epoch": "1", "visible": "true"},
    )


def test_rule_35_nobody_hears_of_a_decision_before_it_is_committed() -> None:
    stand = Stand()
    first = stand.opened(P)
    stand.commits = False
    ending, asked = stand.finish(first), stand.ask(first, P)
    stand.tick(END_WAIT_MS)
    assert not stand.told
    assert not {ending, asked} & stand.answers.keys()
    stand.settle()
    assert stand.answers[asked] is TransactionRegistrationStatus.COMMITTED
    assert [one.committed for one in stand.told] == [True]


@pytest.mark.parametrize("committed", [True, False])
def test_an_end_that_comes_again_is_answered_alike(*, committed: bool) -> None:
    stand = Stand()
    first = stand.opened(P)
    stand.finish(first, committed=committed)
    stand.end()
    again = [stand.answers[stand.finish(first, committed=committed)]]
    stand.opened(Q)
    again += [stand.answers[stand.finish(first, committed=committed)]]
    assert again == [EndTransactionResult(after(first), visible=True)] * 2


def test_an_end_is_answered_after_a_second_although_a_participant_does_not_show_it() -> None:
    stand = Stand()
    first = stand.opened(P)
    ending, aborting = stand.finish(first), stand.finish(first, committed=False)
    stand.tick(END_WAIT_MS)
    assert stand.answers[ending] == EndTransactionResult(after(first), visible=False)
    assert stand.refusal(aborting)[1]["visible"] == "false"
    waiting = stand.finish(after(first))
    assert waiting not in stand.answers
    stand.end()
    assert stand.answers[waiting] == EndTransactionResult(after(after(first)), visible=True)


def test_an_end_of_what_was_never_begun_is_refused() -> None:
    stand = Stand()
    assert stand.refusal(stand.finish(OTHER))[0] is Reason.UNKNOWN_TRANSACTIONAL_ID
    first = stand.begun()
    assert stand.refusal(stand.finish(after(first)))[0] is Reason.INVALID_ARGUMENT
    assert stand.refusal(stand.finish(OTHER))[0] is Reason.PRODUCER_FENCED


def test_a_transaction_that_is_open_for_too_long_is_aborted() -> None:
    stand = Stand()
    first = stand.opened(P)
    stand.tick(TIMEOUT_MS - 1)
    stand.opened(Q)
    assert not stand.told
    stand.tick(1)
    assert {(one.participant, one.committed) for one in stand.told} == {(P, False), (Q, False)}
    stand.end()
    reason, metadata = stand.refusal(stand.finish(first))
    assert reason is Reason.TRANSACTION_ABORTED
    assert metadata["cause"] == "it was open for longer than its timeout of 60 s"
    assert (metadata["producer_id"], metadata["producer_epoch"]) == ("100", "1")
    assert stand.answers[stand.finish(first, committed=False)] == EndTransactionResult(after(first), visible=True)
    assert stand.opened(P) == after(first)  # it was not fenced


def test_time_without_a_transaction_does_not_count() -> None:
    stand = Stand()
    stand.begun()
    stand.tick(TIMEOUT_MS)
    stand.opened(P)
    stand.tick(TIMEOUT_MS - 1)
    assert not stand.told


def test_an_operator_aborts_one_transaction_only() -> None:
    stand = Stand()
    first = stand.opened(P)
    aborted = stand.abort(first)
    stand.end()
    assert stand.answers[aborted] == EndTransactionResult(after(first), visible=True)
    second = stand.opened(P)
    stand.abort(first)
    assert stand.state.state is TransactionPhase.OPEN
    assert stand.state.transaction == second
