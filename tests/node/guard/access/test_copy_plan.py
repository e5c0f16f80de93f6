"""The merge of a source's users and ACLs, applied by the real state machine."""

import hashlib
from dataclasses import replace
from itertools import product

import pytest
from hypothesis import given
from hypothesis import strategies as st

from penstock.internal.v1 import metadata_pb2 as pb
from penstock.node.guard.access.copy_commands import COMMAND_BYTES, copy_commands
from penstock.node.guard.access.copy_limits import Administrators
from penstock.node.guard.access.copy_plan import SourceAccess, plan_copy
from penstock.node.guard.access.decisions import RequiredPermission, acls_of, allows
from penstock.node.guard.access.identity import CallerIdentity
from penstock.protocol.limits import MAX_ACLS, MAX_USERS
from penstock.raft.machine import MAX_COMMAND_BYTES
from penstock.raft.metadata.access import AclInfo, access_record, acl_item, acl_record, items_of, table_of
from penstock.raft.metadata.access_copies import ACL, CREDENTIALS, USER, AccessItem
from penstock.raft.metadata.command import SUPPORTED_LEVEL, encode
from penstock.raft.metadata.image import EMPTY_IMAGE
from penstock.raft.metadata.state import apply
from penstock.v1 import access_service_pb2 as v1

pytestmark = pytest.mark.long

READ, ALTER, ALL = v1.OPERATION_READ, v1.OPERATION_ALTER, v1.OPERATION_ALL
TOPIC, CLUSTER = v1.RESOURCE_TYPE_TOPIC, v1.RESOURCE_TYPE_CLUSTER
ADMINISTER = RequiredPermission(ALTER, CLUSTER, "kafka-cluster")
MIRROR = CallerIdentity("mirror", "127.0.0.1", "token", "m")


def topic(principal, name="orders", *, denies=False):
    return AclInfo(TOPIC, name, prefixed=False, principal=principal, host="*", operation=READ, denies=denies)


def cluster(principal, operation=ALTER, *, denies=False):
    return topic(principal, "kafka-cluster", denies=denies)._replace(resource_type=CLUSTER, operation=operation)


def token(token_id):
    return {"put_tokens": [{"token_id": token_id, "hash": hashlib.sha256(token_id.encode()).digest()}]}


def password(salt):
    return {"put_scram": [{"mechanism": 1, "salt": salt, "iterations": 4096, "stored_key": b"k", "server_key": b"s"}]}


class Site:
    """A cluster's metadata, with a user for the mirror."""

    def __init__(self, origin):
        self.origin, self.image = origin, replace(EMPTY_IMAGE, feature_level=SUPPORTED_LEVEL)
        self.user("mirror", **token("m"))
        self.add(cluster("User:mirror"), topic("User:mirror", "*"))

    @property
    def table(self):
        return self.image.access

    def do(self, **kind):
        data = encode(pb.MetadataCommand(**kind))
        assert len(data) < MAX_COMMAND_BYTES
        self.image, result = apply(self.image, self.image.version + 1, data)
        return result.refusal

    def user(self, name, **change):
        assert not self.do(alter_users={"changes": [{"name": name, **change}]})

    def add(self, *acls):
        assert not self.do(alter_acls={"add": map(acl_record, acls)})

    def remove(self, *acls):
        assert not self.do(alter_acls={"remove": map(acl_record, acls)})

    def planned(self, other, command_bytes=COMMAND_BYTES):
        administrators = set(filter(Administrators(other.table, ()).has, other.table.users))
        source = SourceAccess(other.origin, other.image.version, other.table, administrators)
        plan = plan_copy(self.table, self.origin, source, Administrators(self.table, (), MIRROR), 0)
        return plan, copy_commands(self.table, source, plan, command_bytes)

    def copy(self, other):
        plan, commands = self.planned(other)
        for command in commands:
            assert not self.do(copy_access=command)
        return {one.what for one in plan.left_out}

    def may(self, name, need):
        user = self.table.users.get(name)
        return bool(user and user.administrator) or allows(acls_of(self.table, CallerIdentity(name, "127.0.0.1")), need)

    def reads(self, name, what="orders"):
        return self.may(name, RequiredPermission(READ, TOPIC, what))

    def items(self):
        return {*map(acl_item, self.table.acls), *(one for user in self.table.users.values() for one in items_of(user))}

    def rights(self):
        """What each name may do with a certificate, and with each of its credentials."""
        logins = {(name, "") for name in (*NAMES, "mirror")}
        logins |= {(one.user, one.name) for one in self.items() if one.kind in CREDENTIALS}
        return {(*login, need) for login, need in product(logins, NEEDS) if self.may(login[0], need)}


@pytest.fixture
def a():
    return Site("first/1")


@pytest.fixture
def b():
    return Site("second/2")


NAMES = ("ann", "bob")
NEEDS = (ADMINISTER, RequiredPermission(READ, TOPIC, "orders"), RequiredPermission(READ, TOPIC, "other"))
PRINCIPALS = st.sampled_from(["User:ann", "User:bob", "User:*", "Role:r", "Role:s"])
ACLS = st.builds(topic, PRINCIPALS, st.sampled_from(["orders", "*"]), denies=st.booleans()) | st.builds(
    cluster, PRINCIPALS, st.sampled_from([ALTER, ALL]), denies=st.booleans()
)
CHANGES = st.sampled_from(
    [
        *({"roles": {"names": names}} for names in ([], ["r"], ["s"], ["r", "s"])),
        *({"delete": True}, {"administrator": True}, {"removed_scram": [1]}, password(b"1"), password(b"2")),
        *("1", "2", "-1", "-2"),
    ]
)
STEPS = st.tuples(
    st.booleans(),
    st.tuples(st.just("user"), st.sampled_from(NAMES), CHANGES)
    | st.tuples(st.sampled_from(["add", "remove"]), ACLS)
    | st.just(("copy",)),
)


def checked_copy(target, source):
    """Copy in the smallest steps, and check all that any copy promises."""
    before, items, origins = target.rights(), target.items(), target.table.copies.origins
    removed_here, steps = set(target.table.copies.removed), []
    administrators = Administrators(target.table, (), MIRROR)
    for command in target.planned(source, command_bytes=1)[1]:
        assert not target.do(copy_access=command)
        steps.append(target.rights())
    after = target.rights()
    assert all(step <= before | after for step in steps)
    assert {one for one in before if one[0] == "mirror" and one[2] == ADMINISTER} <= after
    for name in NAMES:
        assert ((name, "", ADMINISTER) in before) <= ((name, "", ADMINISTER) in after) <= administrators.has(name)
    assert not removed_here & target.items()
    revoked = source.table.copies.removed
    deleted = [item.user for item in items - target.items() if item.kind == USER]
    for item in items - target.items() - origins.keys():
        is_grant_of_deleted = item.kind == ACL and any(AclInfo(*item.acl).is_grant_to(name) for name in deleted)
        assert item in revoked or AccessItem(USER, item.user) in revoked or is_grant_of_deleted
    assert target.table.copies.origins.keys() <= target.items()
    assert table_of(access_record(target.table)) == target.table
    target.copy(source)  # an item that was kept for an administrator may have become free
    assert target.planned(source)[1] == []


@given(st.lists(STEPS, max_size=30))
def test_any_history_of_two_sites_keeps_the_promises(steps):
    sites = Site("first/1"), Site("second/2")
    for at_second, (what, *arguments) in [*steps, (True, ("copy",)), (False, ("copy",))]:
        site, other = sites[at_second], sites[not at_second]
        if what == "copy":
            checked_copy(site, other)
        elif what != "user":
            getattr(site, what)(*arguments)
        elif isinstance(change := arguments[1], str):
            token_id = arguments[0] + change[-1]
            site.user(arguments[0], **({"removed_tokens": [token_id]} if change[0] == "-" else token(token_id)))
        else:
            site.user(arguments[0], **change)


def test_changes_arrive_and_what_was_made_here_stays(a, b):
    a.user("ann", **token("1"), **password(b"1"), roles={"names": ["r"]})
    a.user("bob", **token("2"), **password(b"2"))
    b.user("bob", **token("3"), **password(b"3"))
    assert "the password of user 'bob'" in b.copy(a)
    a.user("ann", **password(b"4"), roles={"names": ["s"]})
    a.user("bob", delete=True)
    b.copy(a)
    assert b.table.users["ann"] == a.table.users["ann"]
    assert (list(b.table.users["bob"].tokens), b.table.users["bob"].scram[1].salt) == (["3"], b"3")
    a.user("ann", delete=True)
    b.copy(a)
    assert "ann" not in b.table.users


def test_what_was_allowed_here_ends_with_a_copied_user(a, b):
    a.user("ann", **token("1"))
    b.copy(a)
    staying = [topic("User:ann", "secrets", denies=True), topic("User:bob")]
    b.add(topic("User:ann"), *staying)
    a.user("ann", delete=True)
    checked_copy(b, a)
    a.user("ann", **token("2"))
    b.copy(a)
    assert "ann" in b.table.users
    assert not b.reads("ann")
    assert b.table.acls.issuperset(staying)


def test_the_right_to_the_hashes_is_not_copied_and_stays_where_it_was_given(a, b):
    for site in (a, b):
        site.add(cluster("User:reader", READ), cluster("User:reader", v1.OPERATION_READ_USERS))
    a.add(cluster("User:ann", READ), cluster("User:ann", v1.OPERATION_READ_USERS))
    b.copy(a)
    a.copy(b)
    hashes = RequiredPermission(v1.OPERATION_READ_USERS, CLUSTER, "kafka-cluster")
    assert [a.may("reader", hashes), b.may("reader", hashes), b.may("ann", hashes)] == [True, True, False]


def test_a_revocation_reaches_what_a_restore_has_made_here(a, b):
    for site in (a, b):
        site.user("ann", **token("1"))
        site.add(topic("User:ann"))
    b.copy(a)
    a.user("ann", delete=True)
    a.remove(topic("User:ann"), cluster("User:mirror"), topic("User:mirror", "*"))
    a.user("mirror", delete=True)
    b.copy(a)
    assert b.items() == Site("new/3").items()


def test_no_token_gets_more_power_than_at_the_source(a, b):
    a.user("ann", **token("1"))
    a.user("bob", **token("2"), roles={"names": ["r"]}, administrator=True)
    b.add(cluster("User:ann"), cluster("Role:r"))
    assert {"token '1' of user 'ann'", "role 'r' of user 'bob'"} <= b.copy(a)
    assert not b.table.users["ann"].tokens
    assert not b.may("bob", ADMINISTER)


def test_a_denial_for_everybody_stops_the_others_but_not_the_mirror(a, b):
    a.add(topic("User:ann", "*"), topic("User:*", denies=True))
    b.copy(a)
    assert [b.reads("mirror"), b.reads("ann"), b.reads("ann", "other")] == [True, False, True]


def test_an_administrator_keeps_its_last_token(a, b):
    a.user("ann", **token("1"))
    b.copy(a)
    b.user("ann", administrator=True)
    a.user("ann", delete=True)
    assert "token '1' of user 'ann'" in b.copy(a)
    b.user("ann", **token("2"))
    b.copy(a)
    assert list(b.table.users["ann"].tokens) == ["2"]


@pytest.mark.parametrize("origin", ["third/3", "first/3"])
def test_two_sources_do_not_undo_each_other(a, b, origin):
    other = Site(origin)
    for site in (a, other):
        site.user("ann", **token("1"))
        site.add(topic("User:ann"))
    for site in (a, other, a):
        b.copy(site)
    a.user("ann", removed_tokens=["1"])
    a.remove(topic("User:ann"))
    for site in (a, other):
        b.copy(site)
        assert b.reads("ann")
        assert not b.table.users["ann"].tokens


def test_a_rebuilt_source_wipes_nothing_and_takes_over_what_it_has(a, b):
    a.add(topic("User:ann"), topic("User:bob"))
    b.copy(a)
    rebuilt = Site("first/9")
    rebuilt.add(topic("User:ann"))
    b.copy(rebuilt)
    rebuilt.remove(topic("User:ann"))
    b.copy(rebuilt)
    assert [b.reads("ann"), b.reads("bob")] == [False, True]


def test_the_way_back_does_not_return_what_was_revoked_just_before_the_loss(a, b):
    a.user("ann", **token("1"))
    b.copy(a)
    a.user("ann", removed_tokens=["1"])
    a.copy(b)
    assert not a.table.users["ann"].tokens


def test_a_plan_is_refused_after_a_change_here(a, b):
    b.copy(a)
    a.user("ann", **token("1"))
    (command,) = b.planned(a)[1]
    b.user("ann", administrator=True)
    assert b.do(copy_access=command) == pb.REFUSAL_STALE


@pytest.mark.nightly
def test_the_largest_cluster_is_copied(a, b):
    names = [f"user-{number}" for number in range(MAX_USERS - 1)]
    for first in range(0, len(names), 1_000):
        some = names[first : first + 1_000]
        a.do(alter_users={"changes": [{"name": name, **token(name), **password(b"1")} for name in some]})
        a.add(*(topic(f"User:{name}", what) for name in some for what in ("orders", "other")))
    b.copy(a)
    assert (b.table.users, b.table.acls, len(b.table.acls)) == (a.table.users, a.table.acls, MAX_ACLS)
    assert b.planned(a)[1] == []
