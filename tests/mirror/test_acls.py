"""Which ACLs a mirror gives its target. The nodes' own decisions judge them."""

from dataclasses import replace
from itertools import product
from types import SimpleNamespace

import pytest
from hypothesis import example, given
from hypothesis import strategies as st

from penstock.client.admin.access import CLUSTER_NAME, OPERATIONS, RESOURCE_TYPES, Acl, acl_message
from penstock.mirror.acls import closed_to_anonymous, plan_acls, unread_notes
from penstock.mirror.kafka import inventory
from penstock.node.guard.access.acl_filters import acl_of_message
from penstock.node.guard.access.decisions import RequiredPermission, acls_for, allows

pytestmark = pytest.mark.long

TOPICS = ["a", "ab", "abc", "b", "x.a"]
ACLS = st.builds(
    Acl,
    st.sampled_from(["User:ann", "User:*"]),
    st.sampled_from(["read", "describe", "all"]),
    st.just("topic"),
    st.sampled_from([*TOPICS, "*"]),
    prefixed=st.booleans(),
    denies=st.booleans(),
)
MIRRORED = st.lists(st.sampled_from(TOPICS), unique=True)
NAMES = st.one_of(
    st.builds(
        lambda names, prefix: {name: prefix + name for name in names}, MIRRORED, st.sampled_from(["", "x.", "a"])
    ),
    st.builds(lambda names, here: dict(zip(names, here, strict=False)), MIRRORED, st.permutations([*TOPICS, "new"])),
)
ORDERS = {"orders": "orders"}


def may(acls, operation, topic, user="ann"):
    if user == "ANONYMOUS":  # `User:*` allows only those who have logged in
        acls = [acl for acl in acls if acl.denies or acl.principal != "User:*"]
    theirs = acls_for([acl_of_message(acl_message(acl)) for acl in acls], frozenset({f"User:{user}", "User:*"}), "::1")
    return allows(theirs, RequiredPermission(OPERATIONS[operation], RESOURCE_TYPES["topic"], topic))


@given(*[st.lists(ACLS | ACLS.map(lambda acl: replace(acl, principal="User:ANONYMOUS")), max_size=4)] * 2, NAMES)
def test_callers_without_a_login_get_nothing_from_a_source_that_requires_one(acls, here, names):
    plan = plan_acls(acls, names, here=here)
    closed = closed_to_anonymous(plan, here).acls
    assert closed == sorted(closed, key=lambda acl: not acl.denies)
    assert set(closed_to_anonymous(plan, {*here, *closed}).acls) <= {*here, *closed}
    source_denials = [acl for acl in plan.acls if acl.denies]
    for operation, topic in product(("read", "describe", "write"), [*TOPICS, *names.values()]):
        before = may([*here, *source_denials], operation, topic, "ANONYMOUS")
        assert may([*here, *closed], operation, topic, "ANONYMOUS") == before
        assert here or may(closed, operation, topic) == may(plan.acls, operation, topic)


@given(st.lists(ACLS, max_size=6), NAMES)
def test_nobody_may_do_more_and_with_a_common_prefix_nobody_less(acls, names):
    made = plan_acls(acls, names).acls
    assert made == sorted(made, key=lambda acl: not acl.denies)
    is_uniform = any(all(here == prefix + name for name, here in names.items()) for prefix in ("", "x.", "a"))
    for operation, (name, here) in product(("read", "describe", "write"), names.items()):
        before, after = may(acls, operation, name), may(made, operation, here)
        assert after == before or (before and not is_uniform)


@given(st.lists(ACLS, max_size=6), MIRRORED)
def test_a_topic_that_is_mirrored_later_is_not_open_meanwhile(acls, mirrored):
    made = plan_acls(acls, {name: name for name in mirrored}).acls
    for operation, name in product(("read", "describe"), TOPICS):
        assert may(acls, operation, name) or not may(made, operation, name)


def test_patterns_stay_patterns_within_the_prefix_of_the_mirror():
    acls = [
        Acl("User:ann", "read", "topic", "*"),
        Acl("User:ann", "write", "topic", "ord", prefixed=True),
        Acl("User:ann", "read", "group", "billing"),
        Acl("User:ann", "write", "topic", "elsewhere"),
    ]
    plan = plan_acls(acls, {"orders": "eu.orders"})
    assert {(acl.resource_name, acl.prefixed) for acl in plan.acls} == {
        ("eu.", True),
        ("eu.ord", True),
        ("billing", False),
    }
    assert (plan.left_out, plan.notes[-1]) == (1, "ACLs of topics that are not mirrored are left out: 'elsewhere'")


@pytest.mark.parametrize("operation", ["all", "alter"])
def test_nobody_becomes_an_administrator(operation):
    harmless = Acl("User:ann", "idempotent_write", "cluster", CLUSTER_NAME)
    plan = plan_acls([Acl("User:ann", operation, "cluster", CLUSTER_NAME), harmless], ORDERS)
    assert plan.acls == [harmless]
    assert "'User:ann'" in plan.notes[0]
    assert "administrator" in plan.notes[0]


@pytest.mark.parametrize("prefixed", [False, True])
def test_read_on_the_cluster_gives_what_it_gives_at_kafka_and_no_hashes_at_any_version(prefixed):
    acls = [Acl("User:ann", one, "cluster", CLUSTER_NAME, prefixed=prefixed) for one in ("read", "read_users")]
    assert plan_acls(acls, ORDERS).acls == [Acl("User:ann", "describe", "cluster", CLUSTER_NAME)]


def test_a_prefixed_denial_on_the_cluster_is_copied():
    denial = Acl("User:ann", "describe", "cluster", CLUSTER_NAME, denies=True)
    assert plan_acls([replace(denial, prefixed=True)], ORDERS).acls == [denial]


def test_the_topics_that_nobody_may_read_are_named():
    acls = [
        Acl("User:ann", "all", "topic", "a", prefixed=True),
        Acl("User:*", "read", "topic", "abc", denies=True),
        Acl("User:bob", "read", "topic", "ab", denies=True),
        Acl("User:ann", "write", "topic", "b"),
        Acl("User:ann", "read", "group", "*"),
    ]
    [note] = unread_notes(acls, TOPICS)
    assert ": 'abc', 'b', 'x.a'." in note
    assert unread_notes(acls, ["a", "ab"]) == []


def test_what_stops_producers_at_the_source_is_copied_and_named_first():
    acls = [Acl("User:*", "all", "cluster", CLUSTER_NAME), Acl("User:ann", "write", "topic", "*")]
    plan = plan_acls([*acls, Acl("User:*", "write", "topic", "orders", denies=True)], {"orders": "eu.orders"})
    assert not may(plan.acls, "write", "eu.orders")
    assert "stops these producers here too" in plan.notes[0]
    assert "`penstock acl remove 'User:*' --deny --write topic:eu.orders`" in plan.notes[0]


@pytest.mark.parametrize(
    "denying",
    [
        Acl("Group:guests", "read", "topic", "orders", denies=True),
        Acl("User:ann", "all", "topic", "ord", prefixed=True, denies=True, host="10.0.0.0/8"),
    ],
    ids=["group", "range of hosts"],
)
def test_what_a_deny_limits_stays_behind_with_it(denying):
    unlimited = Acl("User:ann", "read", "group", "orders")
    plan = plan_acls([denying, Acl("User:ann", "read", "topic", "*"), unlimited], ORDERS)
    assert (plan.acls, plan.left_out) == ([unlimited], 2)
    assert "limits it, and cannot be copied" in plan.notes[1]


@pytest.mark.parametrize(
    ("subject", "users"),
    [
        ("CN=ann", {"CN=ann", "ann"}),
        ("CN=ann,OU=Sales", {"CN=ann,OU=Sales"}),
        ("CN=*", {"CN=*"}),
        ("CN=ANONYMOUS", {"CN=ANONYMOUS"}),
    ],
)
def test_the_owner_of_a_certificate_keeps_its_rights(subject, users):
    plan = plan_acls([Acl(f"User:{subject}", "read", "topic", "orders")], ORDERS)
    assert {acl.principal for acl in plan.acls} == {f"User:{user}" for user in users}
    assert "certificate_names" in plan.notes[0]


def test_kafkas_deny_of_a_group_of_users_holds_back_what_it_limits():
    topic = SimpleNamespace(resource_type=2, pattern_type=3, resource_name="orders")
    entry = SimpleNamespace(principal="Group:guests", host="*", operation=3, permission_type=2)
    assert plan_acls([inventory._acl(topic, entry), Acl("User:*", "read", "topic", "orders")], ORDERS).acls == []


@given(st.lists(ACLS, max_size=6), NAMES, st.lists(st.sampled_from([*TOPICS, "x.own"])))
@example(
    [Acl("User:ann", "read", "topic", "a", prefixed=True, denies=True), Acl("User:ann", "read", "topic", "*")],
    {"b": "abc"},
    ["a"],
)
def test_nobody_gets_a_right_to_another_topic_of_the_target(acls, names, present):
    """That costs no right to a mirrored topic. It gives one back if a denial had hit only the topic's new name."""
    made, alone = plan_acls(acls, names, present).acls, plan_acls(acls, names).acls
    for operation in ("read", "describe", "write"):
        assert not any(may(made, operation, name) for name in set(present) - set(names.values()))
        for name, here in names.items():
            assert may(alone, operation, here) <= may(made, operation, here) <= may(acls, operation, name), name


def test_a_pattern_that_is_here_already_stays_one_and_gets_its_limits():
    acls = [Acl("User:ann", "read", "topic", "hr-", prefixed=True, denies=True), Acl("User:ann", "read", "topic", "*")]
    assert plan_acls(acls, ORDERS, ["orders", "own"], here=acls[1:]).acls == acls


def test_the_operator_is_told_what_has_become_of_a_pattern():
    acls, names = [Acl("User:ann", "all", "topic", "*")], {"orders": "prod-orders"}
    narrowed = plan_acls(acls, names, ["prod-orders", "prod-pay"])
    assert narrowed.acls == [Acl("User:ann", "all", "topic", "prod-orders")]
    assert "'prod-pay'" in narrowed.notes[0]
    [note] = plan_acls(acls, names, ["other"]).notes
    assert "created here later: 'prod-*'" in note
