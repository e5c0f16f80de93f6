"""Deleted transactional ids: they count for no quota, and their former producers stay fenced."""

import pytest

from penstock.node.coordinators.transaction.states import DeleteTransactionalIdEvent
from penstock.node.partitions.transaction_ports import TransactionKey, TransactionRegistrationStatus
from penstock.protocol.reasons import Reason
from tests.node.coordinators.transaction.stand import ID, LAST_EPOCH, P, Stand
from tests.node.coordinators.transaction.test_core_limits import evict

DELETE = DeleteTransactionalIdEvent()


def counted(stand):
    return stand.table.count_by(["billing"])["billing"]


@pytest.mark.parametrize("transactions", range(LAST_EPOCH + 1))
@pytest.mark.parametrize("fails_over", [False, True])
def test_rule_40_no_former_instance_of_a_deleted_id_goes_on(transactions, fails_over):
    stand = Stand()
    zombie, last = stand.begun("a"), stand.begun("b", takeover=1)
    for _ in range(transactions):
        last = stand.answers[stand.finish(last)].following
    assert counted(stand) == 1
    assert isinstance(stand.answers[stand.request(DELETE)], TransactionKey)
    if fails_over:
        stand.start()
    for former in (zombie, last):
        assert stand.answers[stand.ask(former, P)] is TransactionRegistrationStatus.ABORTED
        assert stand.refusal(stand.finish(former, P))[0] is Reason.PRODUCER_FENCED
    for again in (stand.init("a"), stand.init("b", takeover=1)):
        assert stand.refusal(again) == (Reason.TRANSACTIONAL_ID_TAKEN, {"takeover": "3"})
    assert counted(stand) == 0
    stand.begun("c", takeover=3)
    assert counted(stand) == 1


def test_an_open_transaction_keeps_its_id_and_a_decided_one_ends_first():
    stand = Stand()
    transaction = stand.opened(P)
    assert stand.refusal(stand.request(DELETE))[0] is Reason.TRANSACTIONAL_ID_IN_USE
    commit, deletion = stand.finish(transaction), stand.request(DELETE)
    assert deletion not in stand.answers
    assert [marker.committed for marker in stand.told] == [True]
    stand.end()
    assert stand.answers[commit].visible
    assert (deletion in stand.answers, stand.state.is_deleted) == (True, True)


def test_deleted_ids_are_evicted_before_all_others_but_only_near_the_limit():
    stand = Stand(most_ids=10)
    for number in range(6):
        stand.init(transactional_id=str(number))
    stand.now_ms = 5_000
    stand.begun()
    stand.request(DELETE)
    assert evict(stand, keep_ms=1_000) == set()
    stand.init(transactional_id="one too many")
    assert evict(stand, keep_ms=1_000) == {ID}
