"""A coordinator's core while a backup has paused its commits."""

import pytest

from penstock.node.coordinators.transaction.states import AddParticipantEvent, EndTransactionEvent, InitProducerEvent
from penstock.protocol.errors import PenstockError
from penstock.protocol.reasons import Reason
from tests.node.coordinators.transaction.stand import GROUP, ID, TIMEOUT_MS, P, Stand


@pytest.fixture
def stand():
    return Stand()


def opened(stand, name=ID):
    ticket = stand.request(InitProducerEvent("instance", TIMEOUT_MS), name)
    transaction = stand.answers[ticket]
    for participant in (P, GROUP):
        stand.request(AddParticipantEvent(transaction, participant), name)
    return transaction


def test_rule_106_a_commit_waits_for_the_pause_and_an_abort_does_not(stand):
    stand.core.pause_commits()
    committed, aborted = opened(stand), opened(stand, "other")
    ticket = stand.request(EndTransactionEvent(committed, committed=True))
    stand.request(EndTransactionEvent(aborted, committed=False), "other")
    stand.tick(TIMEOUT_MS)
    assert {(one.transaction, one.committed) for one in stand.told} == {(aborted, False)}
    assert not stand.core.committing()
    stand.told.clear()
    stand.act(stand.core.resume_commits(stand.now_ms))
    stand.tick(1)
    assert set(stand.told) == {(committed, P, True), (committed, GROUP, True)}
    assert ticket not in stand.answers  # the pause has not used up its time for the markers


def test_rule_106_a_commit_counts_from_its_write_to_its_last_marker(stand):
    transaction, stand.commits = opened(stand), False
    stand.request(EndTransactionEvent(transaction, committed=True))
    record = stand.core.build(stand.writing.pop(), 0)
    stand.core.pause_commits()
    assert stand.core.committing() == {ID: None}
    stand.table.apply(record)
    stand.act(stand.core.on_written(ID, None, 0))
    error = PenstockError(Reason.NOT_LEADER, "moved")
    stand.act(stand.core.on_ended(transaction, P, None, 0))
    stand.act(stand.core.on_ended(transaction, GROUP, error, 0))
    assert stand.core.committing() == {ID: error}
    stand.act(stand.core.on_ended(transaction, GROUP, None, 0))
    assert not stand.core.committing()


def test_a_commit_whose_record_is_not_built_yet_waits_too(stand):
    transaction, stand.commits = opened(stand), False
    stand.request(EndTransactionEvent(transaction, committed=True))
    stand.core.pause_commits()
    stand.settle()
    assert (stand.told, stand.core.committing()) == ([], {})
    stand.act(stand.core.resume_commits(0))
    stand.settle()
    assert len(stand.told) == 2
