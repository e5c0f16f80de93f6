"""Programs that begin with a transactional id, and that take it over from each other."""

import pytest

from penstock.node.coordinators.transaction.core import INIT_WAIT_MS
from penstock.node.coordinators.transaction.states import AcknowledgeAbortEvent
from penstock.node.coordinators.transaction.transitions import EndTransactionResult
from penstock.node.partitions.transaction_ports import TransactionKey
from penstock.protocol.errors import PenstockError
from penstock.protocol.reasons import Reason
from tests.node.coordinators.transaction.stand import GROUP, TIMEOUT_MS, P, Q, Stand, after


def test_the_first_program_gets_a_new_producer_id() -> None:
    stand = Stand()
    assert stand.begun() == TransactionKey(100, 0)
    assert (stand.state.instance_id, stand.state.takeovers, stand.state.timeout_ms) == ("a", 1, TIMEOUT_MS)


def test_a_repeated_init_is_answered_alike() -> None:
    stand = Stand()
    first = stand.begun()
    assert stand.begun() == first
    stand.opened(P)
    assert stand.begun() == first
    stand.finish(first)
    waiting = stand.init()
    assert waiting not in stand.answers
    stand.end()
    assert stand.answers[waiting] == after(first)


@pytest.mark.parametrize("takeover", [None, 0, 2])
def test_rule_40_a_program_that_has_not_seen_the_present_one_is_refused(takeover: int | None) -> None:
    stand = Stand()
    first = stand.begun()
    assert stand.refusal(stand.init("b", takeover)) == (Reason.TRANSACTIONAL_ID_TAKEN, {"takeover": "1"})
    stand.opened(P)
    assert stand.refusal(stand.init("b", takeover)) == (Reason.TRANSACTIONAL_ID_TAKEN, {"takeover": "1"})
    stand.finish(first)
    assert stand.refusal(stand.init("b", takeover)) == (Reason.TRANSACTIONAL_ID_TAKEN, {"takeover": "1"})


def test_rule_40_a_late_init_does_not_take_over_from_a_later_program() -> None:
    stand = Stand()
    stand.begun("a")
    second = stand.begun("b", takeover=1)
    assert stand.refusal(stand.init("late", takeover=1)) == (Reason.TRANSACTIONAL_ID_TAKEN, {"takeover": "2"})
    assert stand.begun("b") == second


def test_a_takeover_fences_an_idle_program() -> None:
    stand = Stand()
    first = stand.begun("a")
    assert stand.begun("b", takeover=1) == after(first)
    assert stand.refusal(stand.finish(first))[0] is Reason.PRODUCER_FENCED
    assert stand.refusal(stand.finish(first, committed=False))[0] is Reason.PRODUCER_FENCED


def test_rule_40_a_takeover_is_answered_when_the_former_transaction_has_ended_everywhere() -> None:
    stand = Stand()
    first = stand.opened(P, Q)
    taken = stand.init("b", takeover=1)
    assert [(one.participant, one.committed) for one in stand.told] == [(P, False), (Q, False)]
    stand.end(P)
    assert taken not in stand.answers
    stand.end(Q)
    assert stand.answers[taken] == after(first)
    assert stand.refusal(stand.finish(first))[0] is Reason.PRODUCER_FENCED


def test_a_takeover_lets_a_commit_end_first() -> None:
    stand = Stand()
    first = stand.opened(P)
    stand.finish(first)
    taken = stand.init("b", takeover=1)
    assert taken not in stand.answers
    stand.end()
    assert stand.answers[taken] == after(after(first))


def test_an_init_that_waits_for_long_is_told_for_whom() -> None:
    stand = Stand()
    stand.finish(stand.opened(GROUP))
    waiting = stand.init()
    stand.end(error=PenstockError(Reason.LEADER_NOT_AVAILABLE, "no replica can lead"))
    stand.tick(INIT_WAIT_MS)
    error = stand.answers[waiting]
    assert isinstance(error, PenstockError)
    assert error.reason is Reason.TRANSACTION_ENDING
    assert "group 'billing'" in error.message
    assert "no replica can lead" in error.message


def test_what_a_producer_calls_its_transactions_that_keeps_its_epoch() -> None:
    stand = Stand()
    told = stand.answers[stand.init(keeps_epoch=True)]
    assert stand.state.kept == told
    for participants in ((P,), (), (P, Q)):  # in the last epoch it gets another producer id
        present = stand.opened(*participants)
        stand.finish(present)
        stand.end()
        assert stand.state.kept == told
    assert stand.state.transaction != told
    stand.start()
    stand.end()
    assert stand.state.kept == told
    stand.abort(stand.opened(P))
    assert (stand.state.kept, stand.state.unnoticed) == (None, told)  # it must notice that
    stand.start()
    stand.end()
    assert (stand.state.kept, stand.state.unnoticed) == (None, told)
    again = stand.init("b", takeover=1, keeps_epoch=True)
    assert stand.state.kept == stand.answers[again] == stand.state.transaction
    assert stand.state.unnoticed is None


def test_a_program_that_notices_an_abort_names_the_next_transaction() -> None:
    stand = Stand()
    told = stand.answers[stand.init(keeps_epoch=True)]
    assert isinstance(told, TransactionKey)
    aborted = stand.opened(P)
    stand.abort(aborted)
    noticed = stand.request(AcknowledgeAbortEvent(told))
    assert noticed not in stand.answers, "it waits for the end"
    stand.end()
    for ticket in (noticed, stand.request(AcknowledgeAbortEvent(told))):
        assert stand.answers[ticket] == EndTransactionResult(after(aborted), visible=True)
    assert (stand.state.kept, stand.state.unnoticed) == (told, None)
    stand.begun("b", takeover=1)
    assert stand.refusal(stand.request(AcknowledgeAbortEvent(told)))[0] is Reason.PRODUCER_FENCED


def test_whoever_goes_on_in_the_next_epoch_has_noticed_the_abort() -> None:
    stand = Stand()
    stand.init(keeps_epoch=True)
    stand.abort(stand.opened(P))
    stand.end()
    stand.finish(stand.opened(P))
    assert (stand.state.kept, stand.state.unnoticed) == (None, None)


def test_a_takeover_says_what_the_next_producer_keeps_when_the_former_transaction_has_ended() -> None:
    stand = Stand()
    stand.opened(P)
    taken = stand.init("b", takeover=1, keeps_epoch=True)
    stand.end()
    assert stand.state.kept == stand.answers[taken]
    stand.init("c", takeover=2)
    assert stand.state.kept is None
