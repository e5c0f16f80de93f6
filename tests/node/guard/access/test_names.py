"""Whom an ACL for `User:*` stands for."""

import pytest

from penstock.node.guard.access.audit import NoAuditLog
from penstock.node.guard.access.authorizer import Authorizer
from penstock.node.guard.access.identity import CallerIdentity
from penstock.raft.metadata.access import AccessControlImage, AclInfo
from penstock.v1.access_service_pb2 import OPERATION_READ, RESOURCE_TYPE_TOPIC

pytestmark = pytest.mark.long

FOR_ALL = AclInfo(
    RESOURCE_TYPE_TOPIC, "prices", prefixed=False, principal="User:*", host="*", operation=OPERATION_READ, denies=False
)
TABLE = AccessControlImage({}, frozenset({FOR_ALL}))


def test_the_wildcard_allows_those_who_have_logged_in_and_users_that_are_only_named() -> None:
    """The user who has set a dead-letter topic is only named. One authorizer answers all, from one cache."""
    authorizer = Authorizer(lambda: TABLE, (), NoAuditLog(), is_current=lambda: True)
    expected = {
        ("ann", "certificate"): True,
        ("ann", ""): True,
        ("proxy", "jwt"): True,
        ("proxy", "certificate"): False,
        ("ANONYMOUS", "jwt"): True,
        ("ANONYMOUS", ""): False,
    }
    for (user, method), is_allowed in expected.items():
        identity = CallerIdentity(user, "10.0.0.7", method)
        assert authorizer.allows(identity, OPERATION_READ, RESOURCE_TYPE_TOPIC, "prices") is is_allowed
