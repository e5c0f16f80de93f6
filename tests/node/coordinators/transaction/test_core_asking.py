"""Participants that ask about a transaction, and are registered by that."""

import pytest

from penstock.node.coordinators.transaction.states import TransactionPhase
from penstock.node.partitions.transaction_ports import TransactionKey, TransactionRegistrationStatus
from penstock.protocol.reasons import Reason
from tests.node.coordinators.transaction.stand import GROUP, OTHER, P, Q, Stand, after


def test_participants_are_registered_and_remembered() -> None:
    stand = Stand()
    first = stand.opened(P, Q, GROUP)
    assert stand.state.participants == {P, Q, GROUP}
    written = len(stand.log)
    assert stand.answers[stand.ask(first, P)] is TransactionRegistrationStatus.REGISTERED
    assert len(stand.log) == written


def test_registrations_that_wait_are_written_together() -> None:
    stand = Stand()
    first = stand.begun()
    stand.commits = False
    asked = [stand.ask(first, one) for one in (P, Q, GROUP)]
    assert not set(asked) & stand.answers.keys()
    written = len(stand.log)
    stand.settle()
    assert [stand.answers[one] for one in asked] == [TransactionRegistrationStatus.REGISTERED] * 3
    assert len(stand.log) == written + 1


@pytest.mark.parametrize("committed", [True, False])
def test_participants_are_told_the_decision(*, committed: bool) -> None:
    stand = Stand()
    first = stand.opened(P)
    stand.finish(first, committed=committed)
    assert stand.answers[stand.ask(first, P)] is (
        TransactionRegistrationStatus.COMMITTED if committed else TransactionRegistrationStatus.ABORTED
    )
    assert stand.answers[stand.ask(first, Q)] is TransactionRegistrationStatus.ABORTED


def test_a_transaction_that_is_over_is_aborted_for_who_asks_late() -> None:
    stand = Stand()
    first = stand.begun()
    stand.finish(first)
    assert stand.answers[stand.ask(first, P)] is TransactionRegistrationStatus.ABORTED
    assert stand.answers[stand.ask(OTHER, P)] is TransactionRegistrationStatus.ABORTED


def test_a_later_transaction_is_asked_about_again() -> None:
    stand = Stand()
    first = stand.opened(P)
    stand.finish(first)
    assert stand.answers[stand.ask(after(first), Q)] is TransactionRegistrationStatus.UNKNOWN


def test_rule_34_what_a_successor_may_know_better_is_answered_after_a_write() -> None:
    """This coordinator may have been replaced without knowing it, and the transactional id may be newer."""
    stand = Stand()
    stand.commits = False
    asked = [stand.ask(OTHER, P), stand.finish(OTHER)]
    assert not stand.answers
    stand.fail(Reason.NOT_LEADER)
    assert stand.answers[asked[0]] is TransactionRegistrationStatus.UNKNOWN
    assert stand.refusal(asked[1])[0] is Reason.NOT_LEADER
    asked = [stand.ask(OTHER, P), stand.finish(OTHER)]
    stand.settle()
    assert stand.answers[asked[0]] is TransactionRegistrationStatus.ABORTED
    assert stand.refusal(asked[1])[0] is Reason.UNKNOWN_TRANSACTIONAL_ID
    assert not len(stand.table)


@pytest.mark.parametrize("later", [TransactionKey(100, 1), TransactionKey(101, 0)])
def test_rule_34_an_identity_that_a_successor_may_have_given_out_is_not_refused_at_once(later: TransactionKey) -> None:
    stand = Stand()
    stand.begun()
    stand.commits = False
    ending = stand.finish(later)
    assert ending not in stand.answers
    stand.fail(Reason.NOT_LEADER)
    assert stand.refusal(ending)[0] is Reason.NOT_LEADER


def test_rule_34_a_record_that_was_under_way_proves_nothing_for_a_later_question() -> None:
    stand = Stand()
    stand.commits = False
    stand.ask(OTHER, P)
    stand.core.build("", stand.now_ms)
    late = stand.ask(OTHER, Q)
    stand.writing.clear()
    stand.act(stand.core.on_written("", None, stand.now_ms))
    assert late not in stand.answers
    stand.settle()
    assert stand.answers[late] is TransactionRegistrationStatus.ABORTED


def test_a_partition_that_is_not_known_here_is_not_registered() -> None:
    stand = Stand()
    first = stand.begun()
    stand.deleted = {P.topic_id}
    assert stand.answers[stand.ask(first, P)] is TransactionRegistrationStatus.UNKNOWN
    assert stand.state.state is TransactionPhase.EMPTY


def test_a_transaction_with_too_many_participants_is_aborted() -> None:
    stand = Stand(most_participants=2)
    first = stand.opened(P, Q)
    assert stand.answers[stand.ask(first, GROUP)] is TransactionRegistrationStatus.ABORTED
    stand.end()
    reason, metadata = stand.refusal(stand.finish(first))
    assert reason is Reason.TRANSACTION_ABORTED
    assert "more than 2" in metadata["cause"]


@pytest.mark.parametrize("is_registered", [True, False])
def test_a_group_can_abort_the_transaction_of_a_member(*, is_registered: bool) -> None:
    stand = Stand()
    first = stand.opened(*([P, GROUP] if is_registered else []))
    assert (
        stand.answers[stand.ask(first, GROUP, abort_cause="member m was removed")]
        is TransactionRegistrationStatus.ABORTED
    )
    assert {(one.participant, one.committed) for one in stand.told} >= {(GROUP, False)}
    stand.end()
    assert stand.refusal(stand.finish(first))[1]["cause"] == "member m was removed"


def test_a_group_that_comes_after_the_commit_is_told_so() -> None:
    stand = Stand()
    first = stand.opened(GROUP)
    stand.finish(first)
    assert (
        stand.answers[stand.ask(first, GROUP, abort_cause="member m was removed")]
        is TransactionRegistrationStatus.COMMITTED
    )
