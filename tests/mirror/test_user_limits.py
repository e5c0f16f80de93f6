"""What `--users` does with denials of writing and with promoted topics, and what a mirror without it says."""

from dataclasses import replace

import pytest

from penstock.client.admin.access import Acl, Identity, UserDescription
from penstock.mirror.topics import TopicAction, TopicPlan, TopicSelection
from penstock.mirror.users import (
    MirrorScope,
    holding_topics,
    plan_followed_acls,
    promoted_text,
    stale_users,
    without_stops,
)
from penstock.protocol.mirror_setting import WITH_USERS
from tests.mirror.test_later_acls import EVERYTHING, SHOP, copy

pytestmark = pytest.mark.long

ORIGIN = "site-a/1"
MIRROR = Identity("mirror", (), administrator=False, method="token", host="", access_control=True)
FROZEN = Acl("User:*", "write", "topic", "shop.a", denies=True)
DRILL = copy("shop.a", promoted=True) | copy("shop.b")


def sent(acls, present, here=(), scope=EVERYTHING):
    plan = plan_followed_acls(acls, ORIGIN, present, here, scope)
    return set(without_stops(plan, present.values(), here, MIRROR, scope.plans).acls)


def plan_of(action, name, present=None):
    return TopicPlan(action, name, TopicPlan(action, name, None), present)  # only the source's name is read


def test_a_denial_for_everybody_goes_to_the_node_also_after_the_promotion():
    assert sent([SHOP, FROZEN], copy("shop.a")) == {SHOP, FROZEN}
    narrowed = replace(FROZEN, principal=SHOP.principal, copied_from=(ORIGIN,))
    assert sent([SHOP, FROZEN], DRILL, [SHOP, narrowed]) == {SHOP, FROZEN}


def test_a_promotion_does_not_let_in_what_a_denial_for_everybody_kept_out():
    assert sent([replace(SHOP, principal="User:*"), FROZEN], DRILL) == set()


def test_a_new_denial_is_spelled_out_for_mirrored_topics_and_stays_when_they_are_promoted():
    denial = replace(SHOP, operation="write", denies=True)
    b, c = (replace(denial, resource_name=name, prefixed=False) for name in ("shop.b", "shop.c"))
    scope = MirrorScope(TopicSelection(), [plan_of(TopicAction.CREATE, "shop.c")])
    assert sent([SHOP, denial], DRILL, [SHOP], scope) == {SHOP, b, c}
    later = DRILL | copy("shop.b", promoted=True) | copy("shop.c")
    assert sent([SHOP, denial], later, [SHOP, b, c]) == {SHOP, b, c}


def test_only_promoted_topics_that_the_source_has_hold_back_a_start_without_mirrored_ones():
    kept = plan_of(TopicAction.SKIP, "shop.a", DRILL["shop.a"])
    assert holding_topics([]) == []
    assert holding_topics([kept, plan_of(TopicAction.CREATE, "shop.b")]) == ["shop.a"]
    assert holding_topics([kept, plan_of(TopicAction.CONTINUE, "shop.b", DRILL["shop.b"])]) == []
    assert holding_topics([kept]) == ["shop.a"]
    assert "delete these topics here: 'shop.a'" in promoted_text(["shop.a"])


def test_copied_users_are_stale_unless_another_mirror_follows_them():
    user = UserDescription(name="ann", administrator=False, roles=(), passwords=(), tokens=(), copied_from=(ORIGIN,))
    other = replace(DRILL["shop.b"], explicit=[f"{WITH_USERS}true"])
    assert "--users" in stale_users([user], ORIGIN, [other], TopicSelection())
    assert not stale_users([user], ORIGIN, [other], TopicSelection(["bank.*"]))
    assert not stale_users([user], "site-c/1", [], TopicSelection())
