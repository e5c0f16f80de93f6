"""What the target has and the source has not: passwords of its own, revoked copies, and wider rights."""

from dataclasses import replace

import pytest

from penstock.client.admin.access import Acl, TokenDescription
from penstock.v1 import mirror_service_pb2 as pb
from tests.mirror.test_switch_verdict import NOW_MS, ORDERS, READ, SCRAM, compared, site, user

pytestmark = pytest.mark.long

FOLLOWING = replace(ORDERS, origin="a/1", follows_users=True)
NOT_FOLLOWING = replace(FOLLOWING, follows_users=False)
WITH_PASSWORD = user("app", passwords=SCRAM)
WITH_COPIED_PASSWORD = replace(WITH_PASSWORD, has_copied_password=True)


def with_copied_token(origin="a/1", expires_ms=None):
    return replace(user("app"), tokens=(TokenDescription("t", "", 0, expires_ms, (origin,)),))


@pytest.mark.parametrize(
    ("here", "scope", "remedy"),
    [
        (WITH_PASSWORD, FOLLOWING, "`penstock user alter app --no-password`"),
        (WITH_COPIED_PASSWORD, NOT_FOLLOWING, "`penstock mirror run --users`"),
    ],
)
def test_a_password_that_does_not_follow_leaves_the_switch_unknown(here, scope, remedy):
    result = compared(site(WITH_PASSWORD, READ), site(here, READ), scope)
    assert result.verdict == pb.ACCESS_VERDICT_UNKNOWN
    assert ": app" in result.notes[0]
    assert remedy in " ".join(result.notes)


def test_a_password_that_follows_needs_no_word():
    result = compared(site(WITH_PASSWORD, READ), site(WITH_COPIED_PASSWORD, READ), FOLLOWING)
    assert (result.verdict, result.notes) == (pb.ACCESS_VERDICT_WORKS, [])


@pytest.mark.parametrize(("administrator", "own_users"), [(True, ()), (False, {"app"})])
def test_the_password_of_an_administrator_or_of_the_mirror_is_only_noted(administrator, own_users):
    both = site(replace(WITH_PASSWORD, administrator=administrator), READ)
    result = compared(both, both, FOLLOWING, own_users)
    assert (result.verdict, len(result.notes)) == (pb.ACCESS_VERDICT_WORKS, 1)


@pytest.mark.parametrize("source", [site(), site(READ), site(user("app"), READ)])
@pytest.mark.parametrize(
    ("here", "what"),
    [
        (with_copied_token(), "token t"),
        (WITH_COPIED_PASSWORD, "a password"),
        (replace(user("app", roles=["team"]), copied_roles=("team",)), "role team"),
    ],
)
def test_a_copy_that_the_source_no_longer_has_fails_the_switch(source, here, what):
    result = compared(source, site(here, READ), NOT_FOLLOWING)
    assert (result.verdict, result.users) == (pb.ACCESS_VERDICT_FAILS, ["app"])
    assert result.notes[0] == f"user app still has {what} here, which the source no longer has"
    assert "add --users" in result.notes[1]


@pytest.mark.parametrize("here", [with_copied_token("other/2"), with_copied_token(expires_ms=NOW_MS), user("app", "t")])
def test_a_token_that_has_ended_or_is_not_the_source_s_fails_nothing(here):
    assert compared(site(READ), site(here, READ), FOLLOWING).verdict == pb.ACCESS_VERDICT_WORKS


def test_a_user_that_was_made_at_both_sites_and_deleted_at_the_source_is_noted():
    result = compared(site(), site(WITH_PASSWORD), FOLLOWING)
    assert result.notes == ["these have a token or password here, and none at the source: app"]


def test_a_right_to_a_mirrored_topic_that_only_this_site_gives_is_noted():
    both = user("app", "t"), Acl("User:app", "all", "topic", "orders")
    result = compared(site(*both, Acl("User:*", "write", "topic", "orders", denies=True)), site(*both), FOLLOWING)
    assert result.verdict == pb.ACCESS_VERDICT_WORKS
    assert result.notes == ["these may do more to mirrored topics here than at the source: app (WRITE on orders)"]


def test_a_mirror_that_has_the_option_is_not_told_to_add_it():
    result = compared(site(user("app", "t"), READ), site(READ), FOLLOWING)
    assert result.notes[1].startswith("the output of `penstock mirror run` says")
