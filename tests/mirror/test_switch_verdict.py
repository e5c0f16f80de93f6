"""Whether the users of a mirror's source could go on at its target: the comparison, and how `status` words it."""

import itertools
import time

import pytest
from hypothesis import given
from hypothesis import strategies as st

from penstock.cli.mirror.access_status import summed_up
from penstock.client import TopicPartition
from penstock.client.admin.access import (
    CLUSTER_NAME,
    OPERATIONS,
    RESOURCE_TYPES,
    Acl,
    TokenDescription,
    UserDescription,
)
from penstock.mirror import rights
from penstock.mirror.partition import ComparedAccess, MirrorCoverage, PartitionMirrorCore
from penstock.mirror.rights import MirrorScope, RightsComparison, SiteAccess
from penstock.mirror.switch_verdict import NAMED, SwitchJudge
from penstock.mirror.topics import GroupSelection, TopicSelection
from penstock.node.coordinators.group.mirrors.status import mirror_status
from penstock.node.coordinators.group.offsets.mirror_state import (
    MirrorStateRecord,
    encode_mirror_state,
    read_mirror_state,
    state_of,
)
from penstock.node.guard.access.authorizer import Authorizer
from penstock.node.guard.access.identity import CallerIdentity
from penstock.protocol.limits import MAX_COMPARISON_CHARACTERS, MAX_USER_NAME
from penstock.raft.metadata.access import AccessControlImage, AclInfo, UserInfo
from penstock.raft.metadata.image import GroupPartition
from penstock.v1 import mirror_service_pb2 as pb
from tests.mirror.node import test_mirrors

pytestmark = pytest.mark.long

NOW_MS = 1_000
ORDERS = MirrorScope({"orders": "orders"}, taken={"orders"})
READ = Acl("User:app", "read", "topic", "orders")
SCRAM = ("SCRAM-SHA-256", "SCRAM-SHA-512")


def user(name, *tokens, roles=(), administrator=False, passwords=(), expires_ms=None):
    described = tuple(TokenDescription(one, "", 0, expires_ms) for one in tokens)
    return UserDescription(name, administrator, tuple(roles), passwords, described)


def site(*parts, requires_login=True):
    users = {one.name: one for one in parts if isinstance(one, UserDescription)}
    return SiteAccess(users, [one for one in parts if isinstance(one, Acl)], requires_login)


def compared(source, here, scope=ORDERS, own_users=(), **options):
    judge = SwitchJudge(source, here, scope, own_users, NOW_MS)
    for name in judge.users():
        judge.judge(name)
    return judge.result(**options)


# ---- rights, against the node's authorizer

NAMES = ["".join(letters) for length in (1, 2, 3) for letters in itertools.product("abz", repeat=length)]
"""ACLs have no `z` and at most two letters, so these are all names that they can tell apart."""
SHORT = st.sampled_from([name for name in NAMES if len(name) < 3 and "z" not in name])
ACLS = st.builds(
    lambda kind, name, prefixed, **rest: Acl(
        resource_type=kind,
        resource_name=CLUSTER_NAME if kind == "cluster" else name,
        prefixed=prefixed and kind != "cluster" and name != "*",
        **rest,
    ),
    kind=st.sampled_from(["topic"] * 6 + [*RESOURCE_TYPES]),
    name=SHORT | st.just("*"),
    prefixed=st.booleans(),
    principal=st.sampled_from(["User:app", "User:app", "User:other", "User:*", "Role:team"]),
    operation=st.sampled_from(["all", "read", "describe"]) | st.sampled_from([*OPERATIONS]),
    denies=st.sampled_from([False, False, True]),
    host=st.sampled_from(["*", "*", "*", "10.0.0.1", "::1", "0::1"]),
)
USERS = st.builds(
    user, st.just("app"), roles=st.sampled_from([(), ("team",)]), administrator=st.sampled_from([False] * 9 + [True])
)


@st.composite
def scopes(draw):
    patterns = draw(st.sampled_from([(), ("a*",), ("a", "bb"), ("ab*", "b")]))
    renames = draw(st.sampled_from([{}, {"a": "ba"}, {"a": "b", "b": "a"}, {"aa": "bz", "bb": "az"}]))
    selection = TopicSelection(patterns, draw(st.sampled_from([(), ("aa*",)])), renames)
    existing = {*draw(st.sets(SHORT)), *renames} - (set(renames.values()) - set(renames))
    names = {name: selection.name_here(name) for name in existing if selection.wants(name)}
    return MirrorScope(names, selection, GroupSelection(patterns), set(names.values()))


def node_of(access):
    acls = frozenset(
        AclInfo(
            RESOURCE_TYPES[one.resource_type],
            one.resource_name,
            one.prefixed,
            one.principal,
            one.host,
            OPERATIONS[one.operation],
            one.denies,
        )
        for one in access.acls
    )
    users = {name: UserInfo(name, one.administrator, one.roles) for name, one in access.users.items()}
    table = AccessControlImage(users, acls)
    authorizer = Authorizer(lambda: table, (), None, is_current=lambda: True)
    return lambda host, operation, kind, name: authorizer.allows(
        CallerIdentity("app", host, "certificate"), OPERATIONS[operation], RESOURCE_TYPES[kind], name
    )


def resources(scope):
    later = [name for name in NAMES if scope.topics.wants(name) and name not in {*scope.names, *scope.taken}]
    yield from (("topic", *names) for names in (*scope.names.items(), *zip(later, later, strict=True)))
    yield from (("group", name, name) for name in NAMES if scope.groups.wants(name))
    yield from ((kind, name, name) for kind in ("transactional_id", "subject") for name in NAMES)
    yield "cluster", CLUSTER_NAME, CLUSTER_NAME


@given(st.lists(ACLS, max_size=5), st.lists(ACLS, max_size=2), st.lists(ACLS, max_size=2), USERS, USERS, scopes())
def test_a_right_is_lacked_just_if_the_nodes_would_say_so(both, only_there, only_here, there, here, scope):
    sites = site(there, *both, *only_there), site(here, *both, *only_here)
    allows_there, allows_here = map(node_of, sites)
    is_lacked = any(
        allows_there(host, operation, kind, name) and not allows_here(host, operation, kind, name_here)
        for kind, name, name_here in resources(scope)
        for operation in rights.OPERATIONS[kind]
        for host in ("10.0.0.1", "10.0.0.2", "::1")
    )
    found = RightsComparison(*sites, scope).lacked("app")
    assert (found is not None) == is_lacked
    if found is not None:
        (kind, name, name_here), host = found.sample, found.host.replace("*", "10.0.0.2")
        assert allows_there(host, found.operation, kind, name)
        assert not allows_here(host, found.operation, kind, name_here)


# ---- verdicts


def test_sites_with_their_own_administrators_and_mirror_users_would_work():
    mirror = Acl("User:mirror", "alter", "cluster", CLUSTER_NAME), Acl("User:reader", "read", "topic", "*")
    source = site(user("alice", "a", administrator=True), user("reader", "r"), user("mirror", "m"), *mirror)
    here = site(user("alice", "b", administrator=True), user("mirror", "n"), user("app", "t"), READ, mirror[0])
    source = site(*source.users.values(), *source.acls, user("app", "t"), READ, user("idle", "i"))
    result = compared(source, here, own_users={"reader"})
    assert (result.verdict, result.user_count) == (pb.ACCESS_VERDICT_WORKS, 0)
    assert result.notes == [
        "administrators and the mirror's users have other logins or rights here: alice, mirror, reader"
    ]


@pytest.mark.parametrize(
    ("there", "here", "text"),
    [
        (user("app", "t"), user("else"), "does not exist here"),
        (user("app", "t"), user("app"), "has no token here"),
        (user("app", "t"), user("app", "t", expires_ms=NOW_MS), "has no token here"),
        (user("app", "t"), user("app", "u"), "has other tokens here than at the source"),
        (user("app", "t", "u"), user("app", "t"), "lacks 1 of its 2 tokens here, such as u"),
        (user("app", passwords=SCRAM), user("app", "t"), "has no password here"),
        (user("app", passwords=SCRAM), user("app", passwords=SCRAM[:1]), "has no password for SCRAM-SHA-512 here"),
    ],
)
def test_a_user_without_its_login_is_named_with_the_remedy(there, here, text):
    result = compared(site(there, READ), site(here, READ))
    assert (result.verdict, result.users, result.notes[0]) == (pb.ACCESS_VERDICT_FAILS, ["app"], f"user app {text}")
    assert "`penstock mirror run --users`" in result.notes[1]


@pytest.mark.parametrize(
    ("users", "text"),
    [
        ((), "certificate or identity provider"),
        ((user("app", "ended", expires_ms=NOW_MS),), "certificate or identity provider"),
    ],
)
def test_a_login_that_cannot_be_compared_is_said_once_and_fails_nothing(users, text):
    result = compared(site(*users, READ), site(*users, READ))
    assert (result.verdict, [text in note for note in result.notes]) == (pb.ACCESS_VERDICT_WORKS, [True])


def test_a_team_whose_first_topic_comes_later_is_named():
    team = Acl("User:shop", "all", "topic", "shop.", prefixed=True)
    assert compared(site(team), site()).notes[0] == "user shop lacks READ on topic shop.* here"
    by_ending = MirrorScope({}, TopicSelection(["*.eu"]))
    assert compared(site(team), site(), by_ending).notes[0] == "user shop lacks READ on topic shop.*.eu here"


def test_a_program_of_topics_that_are_not_mirrored_does_not_count():
    source = site(user("app", "t"), READ, Acl("User:app", "read", "group", "app"))
    assert compared(source, site(), MirrorScope({}, TopicSelection(["events"]))).verdict == pb.ACCESS_VERDICT_WORKS


@pytest.mark.parametrize("is_at_source", [False, True])
def test_the_denial_of_a_planned_switch_counts_here_and_not_at_the_source(is_at_source):
    writer = user("app", "t", roles=["writers"]), Acl("Role:writers", "write", "topic", "orders")
    denial = Acl("Role:writers", "write", "topic", "*", denies=True)
    source = site(*writer, *[denial] * is_at_source)
    assert compared(source, site(*writer)).verdict == pb.ACCESS_VERDICT_WORKS
    assert compared(source, site(*writer, denial)).notes == [
        "user app is denied WRITE on topic orders here",
        "unless the denial is meant, remove it here: `penstock acl remove Role:writers --deny --write 'topic:*'`",
    ]


def test_callers_without_a_login_count_only_if_the_source_admits_them():
    anyone = Acl("User:*", "read", "topic", "orders")
    assert compared(site(anyone), site(anyone)).users == []
    assert compared(site(anyone, requires_login=False), site(anyone)).users == []
    nobody = Acl("User:ANONYMOUS", "read", "topic", "orders")
    assert compared(site(nobody), site()).users == []
    assert compared(site(nobody, requires_login=False), site(nobody)).users == ["ANONYMOUS"]
    assert compared(site(nobody, requires_login=False), site(anyone, requires_login=False)).users == ["ANONYMOUS"]
    assert compared(site(anyone), site()).notes[0] == "any other user lacks READ on topic orders here"


def test_equal_acls_of_kafka_prove_no_switch():
    assert compared(site(READ), site(READ), is_kafka=True).verdict == pb.ACCESS_VERDICT_UNKNOWN
    assert "--acls" in compared(site(READ), site(), is_kafka=True).notes[1]


def test_long_names_stay_within_the_limit_of_a_report():
    names = [f"{number}".ljust(MAX_USER_NAME - 5, "x") for number in range(100)]
    acls = [Acl(f"User:{name}", "read", "group", name) for name in names]
    denials = [Acl(f"User:{name}", "all", "group", name, denies=True) for name in names[:50]]
    result = compared(site(*acls), site(*denials, *acls[:75]))
    assert (result.user_count, len(result.users), result.notes[NAMED]) == (75, NAMED, "and 65 more users")
    assert sum(map(len, [*result.users, *result.notes])) <= MAX_COMPARISON_CHARACTERS


@pytest.mark.nightly
def test_ten_thousand_users_with_fifty_thousand_acls_take_seconds_of_cpu():
    users = [user(f"u{at}", f"t{at}", roles=[f"r{at % 500}"]) for at in range(10_000)]
    acls = [
        Acl(f"User:u{at}", "read", kind, f"{name}{at}", prefixed=name == "p")
        for at in range(10_000)
        for kind, name in (("topic", "t"), ("topic", "p"), ("group", "g"), ("group", "p"), ("subject", "s"))
    ]
    acls += [Acl(f"Role:r{at}", "describe", "topic", "*") for at in range(500)]
    began = time.process_time()
    scope = MirrorScope({f"t{at}": f"t{at}" for at in range(10_000)})
    assert compared(site(*users, *acls), site(*users, *acls[1:]), scope).users == ["u0"]
    assert time.process_time() - began < 20


# ---- what `status` says


def topic(name, verdict=None, **access):
    return pb.MirroredTopic(name=name, access=None if verdict is None else {"verdict": verdict, **access})


def test_one_topic_that_was_not_compared_leaves_the_switch_unknown():
    topics = [topic("a", pb.ACCESS_VERDICT_WORKS), topic("b")]
    status = summed_up(topics, topics)
    assert status.verdict == "unknown"
    assert "no mirror has compared the users and rights for topic b" in status.lines()[1]


def test_a_topic_gets_the_details_from_another_of_its_mirror_and_an_old_result_shows_its_age():
    failing = {"verdict": pb.ACCESS_VERDICT_FAILS, "user_count": 1, "age_ms": 7_200_000}
    topics = [topic("a", **failing), topic("b", **failing, users=["app"], notes=["user app has no token here"])]
    first, *notes = summed_up(topics[:1], [*topics, topic("c", pb.ACCESS_VERDICT_WORKS, notes=["other"])]).lines()
    assert first.startswith("as last compared 2")
    assert "a switch would fail for 1 of the source's users" in first
    assert notes == ["  user app has no token here"]


# ---- reports

RESULT = pb.AccessComparison(verdict=pb.ACCESS_VERDICT_FAILS, user_count=1, users=["app"], notes=["user app lacks"])


def reported(partition, stored, access, *, with_details=False):
    core = PartitionMirrorCore(TopicPartition("orders", partition), b"")
    core.coverage, core.reports_access_details = MirrorCoverage(access=access), with_details
    core.on_saved(stored)
    return core.state(500, 1_000)


def test_only_the_first_partition_of_some_topics_reports_the_details():
    empty, access = pb.MirrorPartitionState(), ComparedAccess(RESULT, 100)
    assert not reported(1, empty, access, with_details=True).progress.HasField("access")
    assert reported(0, empty, access).progress.access == pb.AccessComparison(
        verdict=RESULT.verdict, user_count=1, age_ms=400
    )
    assert reported(0, empty, access, with_details=True).progress.access.users == ["app"]


def test_a_mirror_that_has_not_compared_yet_repeats_the_stored_result_with_its_age():
    stored = pb.MirrorPartitionState(progress={"access": RESULT, "age_ms": 7_000})
    repeated = reported(0, stored, None).progress.access
    assert (repeated.users, repeated.age_ms) == (["app"], 7_500)


def test_a_node_stores_the_result_and_lists_its_names_only_on_request():
    state = state_of(pb.MirrorPartitionState(progress={"access": RESULT}), 1_000)
    partition = GroupPartition(test_mirrors.TOPIC, 0)
    _, value = encode_mirror_state(MirrorStateRecord(partition, state))
    states, info = {0: read_mirror_state(partition, value).state}, test_mirrors.mirrored().topics[test_mirrors.TOPIC]
    assert "app" not in str(mirror_status(info, states, 1_300, with_partitions=True))
    listed = mirror_status(info, states, 1_300, with_access_details=True).access
    assert (listed.users, listed.age_ms) == (["app"], 300)
