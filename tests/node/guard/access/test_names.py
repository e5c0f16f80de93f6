"""Whom a name stands for: in an ACL for `User:*`, and in a JSON Web Token."""

from functools import partial
from pathlib import Path

import pytest

from penstock.node.guard.access.audit import NoAuditLog
from penstock.node.guard.access.authorizer import Authorizer
from penstock.node.guard.access.identity import CallerIdentity
from penstock.node.guard.access.web_tokens import is_taken
from penstock.node.settings.access import AccessSettings, WebTokenSettings
from penstock.node.settings.config import Endpoint, NodeConfig
from penstock.node.settings.tls import ClientTlsSettings
from penstock.raft.metadata.access import AccessControlImage, AclInfo, UserInfo
from penstock.v1.access_service_pb2 import OPERATION_READ, RESOURCE_TYPE_TOPIC

pytestmark = pytest.mark.long

HERE, FILE = Endpoint("127.0.0.1", 1), Path("x")
FOR_ALL = AclInfo(
    RESOURCE_TYPE_TOPIC, "prices", prefixed=False, principal="User:*", host="*", operation=OPERATION_READ, denies=False
)
TABLE = AccessControlImage({"flagged": UserInfo("flagged", administrator=True)}, frozenset({FOR_ALL}))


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


@pytest.mark.parametrize(
    ("prefix", "client_ca", "taken"),
    [(None, FILE, ["configured", "flagged"]), (None, None, []), ("", FILE, []), ("sso:", FILE, [])],
)
def test_an_administrator_may_have_a_certificate(prefix: str | None, client_ca: Path | None, taken: list[str]) -> None:
    access = AccessSettings("on", ("configured",), web_tokens=WebTokenSettings(FILE, "i", "a", user_prefix=prefix))
    tls = ClientTlsSettings(FILE, FILE, client_ca)
    config = NodeConfig(1, FILE, HERE, HERE, HERE, HERE, {1: HERE}, access=access, tls=tls)
    test = partial(is_taken, config, TABLE)
    authorizer = Authorizer(lambda: TABLE, (), NoAuditLog(), is_current=lambda: True, is_taken=test)
    names = ("configured", "flagged", "other")
    assert [name for name in names if authorizer.is_revoked(CallerIdentity(name, "", "jwt"))] == taken
