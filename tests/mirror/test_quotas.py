"""Which quotas of prefixes a mirror sets and removes."""

import pytest

from penstock.mirror.quotas import MirroredTopics, QuotaPlan, plan_quotas
from penstock.mirror.topics import TargetTopic, TopicSelection
from penstock.protocol.mirror_setting import PROMOTED_FROM
from penstock.v1.quota_service_pb2 import ListPrefixQuotasResponse, PrefixQuota

pytestmark = pytest.mark.long


def listed(*quotas, is_partial=False):
    """Each is a prefix, its limit of groups, and perhaps its origin."""
    rows = [PrefixQuota(prefix=one[0], key="groups", limit=one[1], mirror_origin="".join(one[2:])) for one in quotas]
    return ListPrefixQuotasResponse(quotas=rows, is_partial=is_partial)


THERE = listed(("ads.", 2), ("shop.", 3))


def topics(*present, **chosen):
    selection = TopicSelection(**chosen)
    names = {name: selection.name_here(name) for name in ("ads.a", "ads.b") if selection.wants(name)}
    return MirroredTopics("east", selection, names, {topic.name: topic for topic in present})


def changes(plan):
    return [(one.prefix, one.limits.get("groups")) for one in plan.changes]


@pytest.mark.parametrize(
    ("chosen", "expected"),
    [
        ({}, [("ads.", 2), ("shop.", 3)]),
        ({"patterns": ["ads.a"]}, [("ads.", 2)]),
        ({"patterns": ["shop.*"]}, [("shop.", 3)]),
        ({"excluded": ["ads.*"]}, [("shop.", 3)]),
        ({"patterns": ["ads.a"], "renames": {"ads.a": "ads.a-old"}}, [("ads.", 2)]),
        ({"patterns": ["ads.a"], "renames": {"ads.a": "east.ads.a"}}, [("east.ads.", 2)]),
    ],
)
def test_quotas_come_with_the_chosen_topics(chosen, expected):
    plan = plan_quotas(THERE, listed(), topics(**chosen))
    assert (changes(plan), plan.notes) == (expected, [])


def test_a_topic_that_is_renamed_out_of_its_prefix_is_named():
    plan = plan_quotas(THERE, listed(), topics(patterns=["ads.a"], renames={"ads.a": "other"}))
    assert plan == QuotaPlan([], ["the quota of prefix 'ads.' does not cover these renamed topics: other"])


def test_copies_follow_and_deletions_come_first_whichever_process_has_made_them():
    here = listed(("ads.", 1, "east ads."), ("shop", 1, "east shop"), ("west.", 1, "west west."))
    assert changes(plan_quotas(THERE, here, topics())) == [("shop", None), ("ads.", 2), ("shop.", 3)]
    assert plan_quotas(THERE, listed(("ads.", 2, "east ads.")), topics(patterns=["other"])) == QuotaPlan()


@pytest.mark.parametrize(
    ("here", "present", "note"),
    [
        (listed(("ads.", 9)), [], "It was set here"),
        (listed(("ads.", 9, "west ads.")), [], "copied from elsewhere"),
        (listed(("ads", 9)), [], "overlaps 'ads'"),
        (listed(), [TargetTopic("ads.own", b"", 1, 1, "")], "not mirrored: ads.own"),
    ],
)
def test_what_is_here_stays_as_it_is(here, present, note):
    plan = plan_quotas(THERE, here, topics(*present))
    assert (changes(plan), [note in one for one in plan.notes]) == ([("shop.", 3)], [True])


@pytest.mark.parametrize("there", [listed(), listed(("ads.", 1))], ids=["removed", "changed"])
def test_a_prefix_with_a_promoted_topic_no_longer_follows(there):
    promoted = TargetTopic("ads.a", b"", 1, 1, "", [PROMOTED_FROM + "east"])
    assert plan_quotas(there, listed(("ads.", 2, "east ads.")), topics(promoted)) == QuotaPlan()


def test_a_hidden_quota_is_not_taken_for_a_removed_one():
    plan = plan_quotas(listed(is_partial=True), listed(("ads.", 2, "east ads.")), topics())
    assert (plan.changes, ["hides" in note for note in plan.notes]) == ([], [True])
