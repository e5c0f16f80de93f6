"""A node that does not serve refuses nobody for good. Each rule has a mutant."""

import pytest

from penstock.node.guard.access.audit import NoAuditLog
from penstock.node.guard.access.authentication import Authenticator
from penstock.node.guard.access.authorizer import Authorizer, CallerPermissions
from penstock.node.guard.access.guard import AccessGuard, CallerCredentials
from penstock.node.guard.access.identity import CallerIdentity
from penstock.node.guard.access.reauthorization import Reauthorizer
from penstock.protocol.errors import PenstockError
from penstock.protocol.reasons import Reason
from penstock.raft.metadata.access import NO_ACCESS_TABLE
from penstock.v1.access_service_pb2 import OPERATION_READ, RESOURCE_TYPE_TOPIC
from tests.mutation import mutant_of

pytestmark = pytest.mark.long


def authorizer(*, serves: bool) -> Authorizer:
    return Authorizer(lambda: NO_ACCESS_TABLE, (), NoAuditLog(), is_current=lambda: serves)


async def test_an_unknown_token_is_invalid_only_on_a_node_that_serves() -> None:
    async def reason(kind: type[AccessGuard], *, serves: bool) -> Reason:
        deciding = authorizer(serves=serves)
        guard = kind(
            Authenticator(lambda: NO_ACCESS_TABLE, str, int), deciding, NoAuditLog(), Reauthorizer(deciding, int)
        )
        with pytest.raises(PenstockError) as raised:
            await guard.identify(CallerCredentials("host", "Bearer penstock_new"), "call")
        return raised.value.reason

    assert await reason(AccessGuard, serves=True) is Reason.UNAUTHENTICATED
    assert await reason(AccessGuard, serves=False) is Reason.NOT_SERVING
    assert await reason(mutant_of(AccessGuard, ".check_current()", ""), serves=False) is Reason.UNAUTHENTICATED


def test_a_right_is_denied_only_by_a_node_that_serves() -> None:
    def reason(kind: type[CallerPermissions], *, serves: bool) -> Reason:
        permissions = kind(authorizer(serves=serves), CallerIdentity("alice", "host", "jwt"))
        with pytest.raises(PenstockError) as raised:
            permissions.check(OPERATION_READ, RESOURCE_TYPE_TOPIC, "orders")
        return raised.value.reason

    assert reason(CallerPermissions, serves=True) is Reason.ACCESS_DENIED
    assert reason(CallerPermissions, serves=False) is Reason.NOT_SERVING
    assert reason(mutant_of(CallerPermissions, ".check_current()", ""), serves=False) is Reason.ACCESS_DENIED
