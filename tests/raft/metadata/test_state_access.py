"""Changes of users and ACLs: whole or not at all, repeatable, limited."""

import pytest

from penstock.internal.v1 import metadata_pb2 as pb
from penstock.raft.metadata import apply_access
from penstock.raft.metadata.access import NO_ACCESS_TABLE, acl_of
from penstock.raft.metadata.access_copies import TOKEN, AccessItem, item_record
from tests.raft.metadata.access_world import acl, acls, user, users
from tests.raft.metadata.metadata_world import World


@pytest.fixture
def world() -> World:
    return World.with_nodes()


def test_a_change_says_only_what_it_changes(world: World) -> None:
    users(world, user("alice", scram=[1, 2], tokens=["t1"], roles=["b", "a", "b"], administrator=True))
    users(world, user("alice", tokens=["t2"]))
    alice = world.image.access.users["alice"]
    assert (alice.administrator, alice.roles, set(alice.scram), set(alice.tokens)) == (
        True,
        ("a", "b"),
        {1, 2},
        {"t1", "t2"},
    )
    users(world, user("alice", roles=[], administrator=False, removed_scram=[2], removed_tokens=["t1", "none"]))
    alice = world.image.access.users["alice"]
    assert (alice.administrator, alice.roles, set(alice.scram), set(alice.tokens)) == (False, (), {1}, {"t2"})
    assert world.image.access.token_users == {"t2": "alice"}


def test_a_deleted_user_has_no_credentials_when_it_is_created_again(world: World) -> None:
    users(world, user("alice", scram=[1], tokens=["t1"], administrator=True))
    users(world, user("alice", delete=True))
    assert (world.image.access.users, world.image.access.token_users) == ({}, {})
    users(world, user("alice"))
    assert world.image.access.users["alice"].tokens == {}
    assert not world.image.access.users["alice"].administrator


def test_a_founding_administrator_is_refused_where_somebody_may_do_something_already(world: World) -> None:
    assert not users(world, user("root", administrator=True), founding=True).refusal
    assert users(world, user("eve", administrator=True), founding=True).refusal == pb.REFUSAL_STALE
    other = World.with_nodes()
    acls(other, [acl("User:alice", 3)])
    assert users(other, user("eve", administrator=True), founding=True).refusal == pb.REFUSAL_STALE


def test_a_command_has_no_effect_if_one_of_its_changes_is_refused(world: World) -> None:
    assert users(world, user("alice"), user("")).refusal == pb.REFUSAL_MALFORMED
    assert acls(world, [acl("User:alice", 3), acl("User:bob", 0)]).refusal == pb.REFUSAL_MALFORMED
    assert world.image.access is NO_ACCESS_TABLE


def test_acls_are_a_set(world: World) -> None:
    first, second = acl("User:alice", 3, "a"), acl("User:alice", 3, "a", denies=True)
    acls(world, [first, first, second])
    before = world.image.access
    acls(world, [first], [acl("User:bob", 3, "a")])
    assert world.image.access is before
    acls(world, [first], [first, second])
    assert world.image.access.acls == {acl_of(first)}


def test_limits(world: World, monkeypatch: pytest.MonkeyPatch) -> None:
    users(world, user("a", tokens=["1", "2"]), user("b"), user("c"))
    acls(world, [acl("User:a", 3), acl("User:b", 3)])
    monkeypatch.setattr(apply_access, "MAX_USERS", 2)
    monkeypatch.setattr(apply_access, "MAX_USER_TOKENS", 1)
    monkeypatch.setattr(apply_access, "MAX_ACLS", 1)
    assert users(world, user("d")).refusal == pb.REFUSAL_LIMIT
    assert users(world, user("a", tokens=["3"])).refusal == pb.REFUSAL_LIMIT
    assert acls(world, [acl("User:c", 3)]).refusal == pb.REFUSAL_LIMIT
    assert not users(world, user("a", removed_tokens=["1"]), user("b", delete=True)).refusal, "fewer is always allowed"
    assert not acls(world, [], [acl("User:a", 3)]).refusal


def test_more_than_it_can_hold_is_refused(world: World) -> None:
    assert users(world, user("x" * 1_001)).refusal == pb.REFUSAL_MALFORMED
    assert users(world, user("a", roles=[str(i) for i in range(101)])).refusal == pb.REFUSAL_MALFORMED
    broken = user("a", tokens=["t"])
    broken.put_tokens[0].hash = b"short"
    assert users(world, broken).refusal == pb.REFUSAL_MALFORMED


def test_a_revoked_copy_is_noted_until_no_source_has_it(world: World) -> None:
    """Without the note, the second source would bring the token back."""
    token = AccessItem(TOKEN, "ann", "t1")

    def copy(origin: str, **fields: object) -> None:
        step = pb.CopyAccess(origin=origin, revision=world.image.access.copies.revision, **fields)
        assert world.do(copy_access=step).refusal == pb.REFUSAL_UNSPECIFIED

    for origin in ("a/1", "b/2"):
        copy(origin, users=pb.AlterUsers(changes=[user("ann", tokens=["t1"])]), claimed=[item_record(token)])
    users(world, user("ann", removed_tokens=["t1"]))
    copy("a/1", released=[item_record(token)])
    assert world.image.access.copies.removed[token].origins == ("b/2",)
    copy("b/2", released=[item_record(token)])
    assert not world.image.access.copies.removed
