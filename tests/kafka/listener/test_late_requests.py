"""Requests that were stuck in a connection end nothing that has begun since."""

import pytest

from penstock.node.kafka import late_requests
from penstock.node.kafka.late_requests import CoordinatorCall, LateRequestFence
from penstock.protocol.errors import PenstockError
from penstock.protocol.reasons import Reason

pytestmark = pytest.mark.long


class Stand:
    """The coordinator of one producer, in its first term."""

    def __init__(self) -> None:
        self.callers = LateRequestFence()
        self.term = 1

    def begins(self, connection: int) -> None:
        """The producer adds a partition to its transaction."""
        self.callers.hear(CoordinatorCall("p", self.term, connection))

    def ends(self, connection: int, *, committed: bool = True, caller: str = "p", may_begin: bool = False) -> bool:
        """Return whether a request to end the transaction is taken."""
        try:
            self.callers.check(CoordinatorCall(caller, self.term, connection), committed, may_begin=may_begin)
        except PenstockError as error:
            if error.reason is Reason.COORDINATOR_LOADING:
                return False
            raise
        return True


def test_rule_45_a_late_end_is_refused_when_the_next_transaction_has_begun() -> None:
    stand = Stand()
    stand.begins(1)
    assert stand.ends(2), "repeated on another connection"
    stand.begins(2)
    assert not stand.ends(1), "the first request arrives"
    assert stand.ends(2, committed=False)


def test_rule_45_a_late_end_is_refused_also_if_the_coordinator_has_moved_meanwhile() -> None:
    stand = Stand()
    stand.begins(1)
    stand.term = 3
    assert not stand.ends(1)
    assert stand.ends(1), "the client is alive"
    assert stand.ends(1)


def test_a_client_with_several_connections_goes_on() -> None:
    stand = Stand()
    stand.begins(2)
    assert [stand.ends(1), stand.ends(1)] == [False, True]
    stand.begins(2)
    assert [stand.ends(1), stand.ends(1, committed=False)] == [False, False], "these are two requests"


def test_late_copies_on_two_connections_are_no_repetition() -> None:
    stand = Stand()
    stand.begins(3)
    assert [stand.ends(connection) for connection in (1, 2)] == [False, False]


def test_two_processes_that_ask_in_turns_do_not_keep_each_other_out() -> None:
    stand = Stand()
    assert [stand.ends(connection) for connection in (1, 2, 1, 2)] == [False, False, True, True]


def test_a_repetition_that_was_stuck_is_late_too() -> None:
    stand = Stand()
    assert [stand.ends(connection) for connection in (1, 2, 2, 1)] == [False, False, True, False]


def test_a_late_addition_changes_nothing() -> None:
    stand = Stand()
    stand.begins(2)
    stand.begins(1)
    assert not stand.ends(1)


def test_who_begins_need_not_be_known() -> None:
    stand = Stand()
    assert stand.ends(2, may_begin=True)
    assert not stand.ends(1, may_begin=True), "a late request does not take over"
    assert stand.ends(1, may_begin=True), "another program does"


def test_the_callers_that_are_remembered_have_a_limit(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(late_requests, "REMEMBERED", 2)
    stand = Stand()
    assert [stand.ends(1, caller=name, may_begin=True) for name in "abc"] == [True] * 3
    assert [stand.ends(1, caller=name) for name in "cb"] == [True] * 2
    assert not stand.ends(1, caller="a")
