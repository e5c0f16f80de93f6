"""Users, tokens and ACLs with the admin clients."""

from collections.abc import AsyncIterator
from typing import Any

import pytest

from penstock.client import (
    AccessDeniedError,
    Acl,
    AclFilter,
    Admin,
    InvalidRequestError,
    UnauthenticatedError,
    UnknownUserError,
    blocking,
)
from penstock.client.admin.access import UserDescription
from penstock.client.local.cluster import DevCluster
from penstock.v1 import access_service_pb2 as pb
from tests.access.callers import Caller
from tests.access.clients import as_user

pytestmark = pytest.mark.long


@pytest.fixture
async def admin(secured: DevCluster, root: Caller) -> AsyncIterator[Admin]:
    async with as_user(Admin(secured.bootstrap), root.token) as opened:
        yield opened


async def test_a_user_proves_its_password(admin: Admin, channel: Any) -> None:
    made = await admin.alter_user("anna", password="pässword", roles=["writers", "readers"])
    assert (made.roles, made.administrator) == (("readers", "writers"), False)
    assert made.passwords == ("SCRAM-SHA-256", "SCRAM-SHA-512")
    anna = Caller(channel, basic="anna:pässword")
    assert anna.call(anna.access.GetIdentity, pb.GetIdentityRequest()).method == "password"
    kept = await admin.alter_user("anna", administrator=True)
    assert (kept.roles, kept.passwords, kept.administrator) == (made.roles, made.passwords, True)
    gone = await admin.alter_user("anna", remove_password=True, administrator=False, roles=[])
    assert (gone.roles, gone.passwords, gone.administrator) == ((), (), False)
    assert gone in await admin.list_users()
    await admin.delete_user("anna")
    with pytest.raises(UnknownUserError, match="anna"):
        await admin.delete_user("anna")


async def test_an_administrator_by_configuration_is_marked_but_not_stored(admin: Admin) -> None:
    stored = await admin.list_users()
    (operator,) = set(await admin.list_users(with_configured_administrators=True)) - set(stored)
    assert operator == UserDescription(
        "operator", administrator=False, roles=(), passwords=(), tokens=(), configured_administrator=True
    )
    assert not any(user.configured_administrator for user in stored)
    try:
        assert await admin.alter_user("operator", administrator=operator.administrator) == operator
        assert (await admin.list_users(with_configured_administrators=True)).count(operator) == 1
        assert operator in await admin.list_users()
    finally:
        await admin.delete_user("operator")


async def test_bad_passwords_and_roles_are_refused_at_once(admin: Admin) -> None:
    for arguments in ({"password": ""}, {"password": "x" * 1001}, {"password": "x", "remove_password": True}):
        with pytest.raises(InvalidRequestError) as refused:
            await admin.alter_user("anna", **arguments)
        assert "xx" not in str(refused.value)
    with pytest.raises(InvalidRequestError, match="not a list"):
        await admin.alter_user("anna", roles="writers")
    assert "anna" not in [user.name for user in await admin.list_users()]


async def test_a_token_works_until_it_is_revoked(admin: Admin, secured: DevCluster) -> None:
    made = await admin.create_token("ben", lifetime_ms=3_600_000, description="tests")
    assert made.details.expires_ms == made.details.created_ms + 3_600_000
    assert made.token not in repr(made)
    async with as_user(Admin(secured.bootstrap), made.token) as ben:
        identity = await ben.identity()
        assert (identity.user, identity.method, identity.access_control) == ("ben", "token", True)
        (user,) = [user for user in await admin.list_users() if user.name == "ben"]
        assert user.tokens == (made.details,)
        with pytest.raises(AccessDeniedError, match="'ben' may not DESCRIBE cluster"):
            await ben.list_users()
        await admin.revoke_token(made.details.token_id, "ben")
        with pytest.raises(UnauthenticatedError, match="revoked"):
            await ben.identity()


async def test_acls_are_added_found_and_removed(admin: Admin) -> None:
    reads = Acl("User:carla", "read", "topic", "acl-", prefixed=True)
    denied = Acl("User:carla", "read", "topic", "acl-secret", denies=True)
    await admin.add_acls([reads, denied, Acl("User:carla", "read", "group", "*", host="10.0.0.1")])
    assert await admin.list_acls(AclFilter(resource_type="topic", resource_name="acl-1", affecting=True)) == [reads]
    assert len(await admin.list_acls(AclFilter(principal="User:carla"))) == 3
    found = await admin.check_access("describe", "topic", "acl-1", user="carla")
    assert (found.allowed, found.decided_by, found.administrator) == (True, reads, False)
    found = await admin.check_access("read", "topic", "acl-secret", user="carla")
    assert (found.allowed, found.decided_by) == (False, denied)
    assert (await admin.check_access("write", "topic", "acl-1", user="carla")).decided_by is None
    assert (await admin.check_access("write", "topic", "acl-1")).administrator
    assert not (await admin.check_access("read", "group", "g", user="carla")).allowed
    assert (await admin.check_access("read", "group", "g", user="carla", host="10.0.0.1")).allowed
    assert await admin.remove_acls([reads], validate_only=True) == [reads]
    assert await admin.remove_acls([reads]) == [reads]
    assert len(await admin.remove_acls([AclFilter(principal="User:carla")])) == 2
    with pytest.raises(InvalidRequestError, match="'carla' is not User:NAME"):
        await admin.add_acls([Acl("carla", "read", "topic", "x")])
    with pytest.raises(InvalidRequestError, match="operation is 'eat'"):
        await admin.add_acls([Acl("User:carla", "eat", "topic", "x")])


def test_the_blocking_client_does_the_same(secured: DevCluster, root: Caller) -> None:
    with as_user(blocking.Admin(secured.bootstrap), root.token) as admin:
        assert admin.identity().user == "root"
        acl = Acl("User:dora", "write", "topic", "blocking")
        admin.add_acls([acl])
        assert admin.check_access("write", "topic", "blocking", user="dora").decided_by == acl
        assert admin.remove_acls([acl]) == [acl]
