"""Who may write with a producer id."""

from collections.abc import Callable

import pytest

from penstock.node.coordinators.transaction import owners as module
from penstock.node.coordinators.transaction.owners import (
    NOBODY,
    NOBODY_S,
    NOBODY_YET_S,
    ProducerIdOwnerCache,
    UnknownProducerIdOwnerError,
)
from penstock.node.guard.access.audit import NoAuditLog
from penstock.node.guard.access.authorizer import EVERYTHING, Authorizer, CallerPermissions
from penstock.node.guard.access.identity import CallerIdentity
from penstock.protocol.batch import BatchHeader
from penstock.protocol.errors import PenstockError
from penstock.protocol.reasons import Reason
from penstock.raft.metadata.access import AccessControlImage, AclInfo
from penstock.v1 import access_service_pb2 as v1

BILLING, OTHERS, IDEMPOTENT = 7, 8, 9
NAMES = {BILLING: "billing", OTHERS: "payroll"}


def batch(producer_id: int, *, transactional: bool = True) -> BatchHeader:
    return BatchHeader(1, 1, 0, 0, 0, producer_id, 0, 0, transactional=transactional, control=False)


class Coordinators:
    def __init__(self) -> None:
        self.asked: list[int] = []
        self.are_there = True
        self.owners = ProducerIdOwnerCache(self.ask)

    async def ask(self, producer_id: int) -> str:
        self.asked.append(producer_id)
        if not self.are_there:
            raise PenstockError(Reason.OUTCOME_UNKNOWN, "no answer")
        return NAMES.get(producer_id, NOBODY)


@pytest.fixture
def coordinators() -> Coordinators:
    return Coordinators()


@pytest.fixture
def rights() -> CallerPermissions:
    """Of a user that may use one transactional id."""
    acl = AclInfo(
        v1.RESOURCE_TYPE_TRANSACTIONAL_ID,
        "billing",
        prefixed=False,
        principal="User:alice",
        host="*",
        operation=v1.OPERATION_WRITE,
        denies=False,
    )
    table = AccessControlImage(acls=frozenset({acl}))
    return CallerPermissions(
        Authorizer(lambda: table, (), NoAuditLog(), is_current=lambda: True),
        CallerIdentity("alice", "host", "certificate"),
    )


@pytest.fixture
def pass_time(monkeypatch: pytest.MonkeyPatch) -> Callable[[float], None]:
    now = [1000.0]
    monkeypatch.setattr(module, "loop_s", lambda: now[0])
    return lambda seconds: now.append(now.pop() + seconds)


async def test_a_coordinator_is_asked_once_for_each_producer(
    coordinators: Coordinators, rights: CallerPermissions
) -> None:
    owners = coordinators.owners
    with pytest.raises(UnknownProducerIdOwnerError):
        owners.check(rights, batch(BILLING))
    for _ in range(2):
        await owners.learn(BILLING, transactional=True)
        owners.check(rights, batch(BILLING))
    assert coordinators.asked == [BILLING]


@pytest.mark.parametrize("transactional", [True, False])
async def test_nobody_writes_with_the_producer_id_of_others(
    coordinators: Coordinators, rights: CallerPermissions, transactional: bool
) -> None:
    await coordinators.owners.learn(OTHERS, transactional=transactional)
    with pytest.raises(PenstockError) as refused:
        coordinators.owners.check(rights, batch(OTHERS, transactional=transactional))
    assert refused.value.reason is Reason.ACCESS_DENIED
    assert "payroll" not in f"{refused.value} {refused.value.metadata}"
    with pytest.raises(PenstockError):
        await coordinators.owners.check_transaction(rights, OTHERS)


async def test_an_id_without_an_owner_may_get_one(
    coordinators: Coordinators, rights: CallerPermissions, pass_time: Callable[[float], None]
) -> None:
    owners = coordinators.owners
    await owners.learn(IDEMPOTENT, transactional=False)
    owners.check(rights, batch(IDEMPOTENT, transactional=False))
    pass_time(NOBODY_YET_S)
    assert owners.knows(IDEMPOTENT, transactional=False)
    assert not owners.knows(IDEMPOTENT, transactional=True)
    pass_time(NOBODY_S)
    assert not owners.knows(IDEMPOTENT, transactional=False)


async def test_only_transactions_wait_for_their_coordinator(
    coordinators: Coordinators, rights: CallerPermissions
) -> None:
    coordinators.are_there = False
    with pytest.raises(PenstockError) as refused:
        await coordinators.owners.learn(BILLING, transactional=True)
    assert refused.value.reason is Reason.LEADER_NOT_AVAILABLE
    await coordinators.owners.learn(IDEMPOTENT, transactional=False)
    coordinators.owners.check(rights, batch(IDEMPOTENT, transactional=False))


async def test_without_access_control_nobody_is_asked(coordinators: Coordinators) -> None:
    coordinators.owners.check(EVERYTHING, batch(OTHERS))
    await coordinators.owners.check_transaction(EVERYTHING, OTHERS)
    assert coordinators.asked == []
