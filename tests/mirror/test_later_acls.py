"""Which ACLs a mirror plans for topics that come later, for promoted topics, and beside another mirror."""

from fnmatch import fnmatchcase
from itertools import product

import pytest
from hypothesis import given
from hypothesis import strategies as st

from penstock.client.admin.access import Acl, Identity
from penstock.mirror.acls import (
    LaterTopics,
    held_back,
    plan_acls,
    plan_new_topics,
)
from penstock.mirror.errors import MirrorError, SourceUnavailableError
from penstock.mirror.topics import TargetTopic, TopicSelection, promoted_from
from penstock.mirror.users import MirrorScope, is_promoted, plan_followed_acls, without_stops
from penstock.protocol.mirror_setting import MirrorOrigin, MirrorSetting
from tests.mirror.test_acls import ACLS, MIRRORED, TOPICS, may

pytestmark = pytest.mark.long

PATTERNS = st.lists(st.sampled_from(["*", "a*", "ab", "ab*", "*c", "?b*", "x.*"]), max_size=2)
SELECTIONS = st.builds(TopicSelection, PATTERNS, PATTERNS)
OPERATIONS = ("read", "describe", "write")
SHOP = Acl("User:ann", "all", "topic", "shop.", prefixed=True)
EVERYTHING = MirrorScope(TopicSelection())


def copy(name, origin="site-a/1", *, promoted=False, source_name=None):
    source = MirrorOrigin(origin, source_name or name, b"id")
    mirror, explicit = ("", [promoted_from(source)]) if promoted else (str(MirrorSetting(source)), [])
    return {name: TargetTopic(name, b"", 1, 1, mirror, explicit)}


@given(SELECTIONS, st.sampled_from(["", *TOPICS]))
def test_a_selection_judges_a_prefix_like_its_names(selection, prefix):
    wanted = [selection.wants(name) for name in (*TOPICS, "ac", "abd") if fnmatchcase(name, prefix + "*")]
    assert selection.wants_all(prefix) <= all(wanted)
    assert selection.may_want(prefix) >= any(wanted)


@given(st.lists(ACLS, max_size=6), SELECTIONS, MIRRORED, MIRRORED)
def test_a_later_topic_has_the_rights_of_the_source_and_no_other_topic_is_opened(acls, selection, first, own):
    wanted = [name for name in TOPICS if selection.wants(name) and name not in own]
    made = plan_acls(acls, {name: name for name in wanted if name in first}, own, later=LaterTopics([selection])).acls
    assert all(may(made, *right) <= may(acls, *right) for right in product(OPERATIONS, TOPICS))
    made += plan_new_topics(acls, {name: name for name in wanted if name not in first}, made).acls
    assert all(may(made, *right) == may(acls, *right) for right in product(OPERATIONS, wanted))
    assert not any(may(made, *right) for right in product(OPERATIONS, own))


@pytest.mark.parametrize(
    ("patterns", "acls", "words"),
    [([], [SHOP], "also open"), (["shop.a*"], [], "when it arrives"), (["hr.*"], [], "not mirrored")],
)
def test_a_pattern_without_topics_is_judged_by_the_selection(patterns, acls, words):
    plan = plan_acls([SHOP], {}, later=LaterTopics([TopicSelection(patterns)]))
    assert (plan.acls, [words in note for note in plan.notes]) == (acls, [True])


def test_only_a_topic_with_denials_waits_for_its_acls():
    acls, names = [SHOP, Acl("User:ann", "read", "topic", "shop.pay", denies=True)], {"shop.a": "a", "shop.pay": "pay"}
    assert [*held_back(MirrorError("full"), acls, names, [])] == ["pay"]
    assert [*held_back(SourceUnavailableError("down"), acls, names, [])] == ["a", "pay"]


def test_promoted_topics_and_those_of_another_mirror_keep_their_acls():
    acls = [Acl("User:ann", "read", "topic", name) for name in ("done", "other", "foreign", "coming")]
    present = copy("eu", promoted=True, source_name="done") | copy("other") | copy("foreign", "site-c/1")
    plan = plan_followed_acls(acls, "site-a/1", present, acls[3:], MirrorScope(TopicSelection(["mine"])))
    assert {acl.resource_name for acl in plan.acls} == {"eu", "other", "coming"}


def test_no_new_denial_stops_a_promoted_topic():
    stops = [Acl("User:*", "write", "topic", "next", denies=True), Acl("User:ann", "write", "topic", "*", denies=True)]
    others = [Acl("User:ann", "write", "topic", "next", denies=True), Acl("User:bob", "all", "topic", "*", denies=True)]
    present = copy("done", promoted=True) | copy("next")
    plan = plan_followed_acls([*stops, *others], "site-a/1", present, (), EVERYTHING)
    mirror = Identity("mirror", (), administrator=False, method="token", host="", access_control=True)
    assert set(without_stops(plan, present.values(), (), mirror, ()).acls) == {stops[0], *others}
    assert without_stops(plan, present.values(), stops, mirror, ()).acls == plan.acls


def test_a_site_is_promoted_when_all_its_selected_copies_are():
    topics = [*(copy("a", promoted=True) | copy("b") | copy("c", "site-c/1")).values()]
    chosen = (["a", "c"], [], ["new"])
    assert [is_promoted(topics, "site-a/1", TopicSelection(one)) for one in chosen] == [True, False, False]
