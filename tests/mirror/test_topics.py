"""Which topics a mirror takes, and with which settings."""

from dataclasses import replace

import pytest

from penstock.backup.formats.backup_format import TopicBackup
from penstock.backup.plans import restore_plan
from penstock.client import InvalidRequestError
from penstock.client.admin.topic_config import config_message
from penstock.mirror.errors import MirrorError
from penstock.mirror.source import SourceCluster, SourceTopic
from penstock.mirror.topics import (
    TargetTopic,
    TopicSelection,
    check_names,
    config_of,
    plan_topics,
    resets_for,
    tombstone_retention_ms,
)
from penstock.protocol.lineage import NO_LINEAGE
from penstock.protocol.mirror_setting import MirrorOrigin, MirrorSetting
from penstock.v1 import mirror_service_pb2 as pb

pytestmark = pytest.mark.long


def source_topic(name, topic_id=b"1", **config):
    return SourceTopic(name, topic_id, 2, 3, config_message(config))


def cluster_of(*names):
    return SourceCluster("old", {name: source_topic(name) for name in names})


def copy_of(name, topic_id=b"1", cluster="old", **setting):
    return TargetTopic(name, b"x", 2, 3, str(MirrorSetting(MirrorOrigin(cluster, name, topic_id), **setting)))


def planned(cluster, present=(), **selection):
    plans = plan_topics(cluster, {one.name: one for one in present}, TopicSelection(**selection))
    return [(plan.name, plan.action.name, plan.stop and plan.stop.cause) for plan in plans]


def test_each_topic_is_planned_by_what_both_sides_have():
    present = [
        copy_of("copied", token="t"),
        copy_of("closing", is_closing=True),
        copy_of("foreign", cluster="third"),
        copy_of("gone"),
        copy_of("remade", b"0"),
        TargetTopic("own", b"x", 1, 1, ""),
        TargetTopic("unrelated", b"x", 1, 1, ""),
    ]
    assert planned(cluster_of("closing", "copied", "foreign", "new", "own", "remade"), present) == [
        ("closing", "PROMOTING", None),
        ("copied", "CONTINUE", None),
        ("foreign", "TAKEN", None),
        ("gone", "CONTINUE", pb.MIRROR_STOP_CAUSE_DELETED),
        ("new", "CREATE", None),
        ("own", "TAKEN", None),
        ("remade", "CONTINUE", pb.MIRROR_STOP_CAUSE_RECREATED),
    ]


def test_patterns_exclusions_and_renames():
    found = planned(cluster_of("a1", "a2", "b", "c"), patterns=["a*"], excluded=["*2"], renames={"c": "d"})
    assert found == [("a1", "CREATE", None), ("d", "CREATE", None)]


def test_a_name_goes_to_the_topic_that_is_renamed_to_it():
    plans = plan_topics(cluster_of("a", "b"), {}, TopicSelection(renames={"b": "a"}))
    assert [(plan.source.name, plan.action.name) for plan in plans] == [("a", "TAKEN"), ("b", "CREATE")]


def test_a_misspelt_name_is_refused_but_not_a_pattern_or_a_copy_whose_source_is_gone():
    def check(*patterns):
        selection, cluster = TopicSelection(patterns), cluster_of("orders")
        check_names(selection, plan_topics(cluster, {"gone": copy_of("gone")}, selection), cluster)

    check("orders", "x*", "gone")
    with pytest.raises(MirrorError, match="no topic 'order'"):
        check("order")


@pytest.mark.parametrize(
    "selection", [{"config": {"mirror": "x"}}, {"config": {"nothing": 1}}, {"renames": {"a": "b c"}}]
)
def test_wrong_choices_are_refused_at_once(selection):
    with pytest.raises((MirrorError, InvalidRequestError)):
        TopicSelection(**selection)


def test_the_operators_settings_replace_those_of_the_source():
    source = source_topic("t", retention_ms=1500, delete_retention_ms=1500, min_insync_replicas=3, retention_bytes=9)
    config = config_of(source, TopicSelection(config={"retention.ms": "-1", "delete.retention.ms": 2000}), 2)
    assert config.explicit.pop() == "mirror.chosen.topics=[[], [], []]"
    assert config == config_message({"delete_retention_ms": 2000, "min_insync_replicas": 2, "retention_bytes": 9})
    resets = list(resets_for(config, TargetTopic("t", b"x", 1, 2, "", ["segment.ms=5", "retention_time"])))
    assert {"retention_time", "segment.ms="} <= set(resets)
    assert {"mirror", "restoring", "retention_bytes"}.isdisjoint(resets)


def test_only_compacted_topics_have_a_deadline():
    configs = [{}, {"cleanup_policy": "compact"}, {"cleanup_policy": "compact,delete", "delete_retention_ms": 0}]
    assert [tombstone_retention_ms(source_topic("t", **one)) for one in configs] == [None, 86_400_000, 0]


def test_the_setting_keeps_any_name():
    setting = MirrorSetting(MirrorOrigin("a&token=b c\n", "t", b""), "x", is_closing=True)
    assert MirrorSetting.parse(str(setting)) == setting


@pytest.mark.parametrize(
    ("selection", "action"),
    [
        ({}, "SKIP"),
        ({"patterns": ["*"]}, "SKIP"),
        ({"patterns": ["*", "_other"]}, "SKIP"),
        ({"patterns": ["*", "_sch*"]}, "CREATE"),
        ({"renames": {"_schemas": "_schemas"}}, "CREATE"),
    ],
)
def test_the_topic_of_a_service_is_copied_only_on_request(selection, action):
    cluster = SourceCluster("old", {"_schemas": replace(source_topic("_schemas"), is_of_service=True)})
    assert planned(cluster, **selection) == [("_schemas", action, None)]
    assert planned(cluster, [copy_of("_schemas")], **selection) == [("_schemas", "CONTINUE", None)]


def test_without_its_settings_a_topic_is_not_created_and_not_taken_for_deleted():
    cluster = SourceCluster("old", {name: replace(source_topic(name), problem="denied") for name in "ab"})
    assert planned(cluster, [copy_of("b")]) == [("a", "WAIT", None), ("b", "CONTINUE", None)]


@pytest.mark.parametrize(
    ("value", "source_factor", "factor", "expected"),
    [(1, 1, 3, None), (1, 2, 3, None), (1, 1, 2, None), (1, 3, 5, 1), (3, 3, 5, 3), (2, 3, 2, 2), (2, 3, 1, None)],
)
def test_a_default_of_min_insync_replicas_is_left_to_the_cluster_in_mirrors_and_restores(
    value, source_factor, factor, expected
):
    source = replace(source_topic("t", min_insync_replicas=value), replication_factor=source_factor)
    assert (config_of(source, TopicSelection(), factor).min_insync_replicas or None) == expected
    source.config.explicit.append("min_insync_replicas")  # with one replica, Kafka's topics could set nothing else
    assert list(config_of(source, TopicSelection(), factor).explicit).count("min_insync_replicas") == bool(expected)
    assert config_of(source, TopicSelection(config={"min_insync_replicas": 1}), factor).min_insync_replicas == 1
    saved = TopicBackup("t", "00", source_factor, {"min_insync_replicas": value}, ())
    assert (
        restore_plan.config_of(restore_plan.TopicToRestore(saved, "t"), factor, {}, "b").get("min_insync_replicas")
        == expected
    )


def test_a_lineage_claims_no_end_that_is_not_known():
    mirrored = NO_LINEAGE.continued(b"a" * 16, None)
    assert not config_of(replace(source_topic("t"), lineage=mirrored), TopicSelection(), 3).lineage
    promoted = replace(copy_of("t"), lineage=mirrored).ending_at([5, None])
    assert (promoted.lineage.ancestors[0].ends, promoted.promoted_offsets) == ((5, 0), None)


TIERED = {"remote_storage": True, "local_retention_ms": 1500, "local_retention_bytes": 7}


@pytest.mark.parametrize(
    ("source", "chosen", "can_tier", "expected"),
    [
        (TIERED, {}, True, TIERED),
        (TIERED, {}, False, {}),
        (TIERED, {"local_retention_ms": 2000}, True, TIERED | {"local_retention_ms": 2000}),
        (TIERED, {"local_retention_ms": "none"}, True, {"remote_storage": True, "local_retention_bytes": 7}),
        (TIERED, {"remote_storage": False}, True, {"remote_storage": False}),
        (TIERED, {"cleanup_policy": "compact"}, True, {"cleanup_policy": "compact"}),
        (TIERED, {"finished_retention_ms": 0}, True, {"finished_retention_ms": 0}),
        ({"remote_storage": True, "local_retention_bytes": 0}, {}, True, {"remote_storage": True}),
        ({"remote_storage": False, "local_retention_bytes": 7}, {}, True, {}),
        ({"remote_storage": False}, TIERED, False, TIERED),
    ],
)
def test_a_copy_is_tiered_like_its_source_where_that_is_possible(source, chosen, can_tier, expected):
    topic = source_topic("t", **source)
    topic.config.explicit.append("remote_storage")
    config = config_of(topic, TopicSelection(config=chosen), 3, can_tier=can_tier)
    assert ("remote_storage" in config.explicit) == (config.remote_storage and "remote_storage" not in chosen)
    config.ClearField("explicit")
    assert config == config_message(expected)


@pytest.mark.parametrize(
    ("config", "lifted", "expected"),
    [
        ({}, (), set()),
        ({"remote_storage": True}, ("local_retention_time",), {"local_retention_time"}),
        ({"cleanup_policy": "compact"}, (), {"remote_storage"}),
        ({"finished_retention_ms": 0}, (), {"remote_storage"}),
    ],
)
def test_a_copy_keeps_its_tier_unless_the_operator_or_another_setting_ends_it(config, lifted, expected):
    present = TargetTopic("t", b"x", 1, 2, "", config=config_message(TIERED))
    resets = resets_for(config_message(config), present, lifted)
    assert {name for name in resets if name.startswith(("remote_", "local_"))} == expected


def test_a_copy_follows_key_index():
    assert config_of(source_topic("t", key_index=True), TopicSelection(), 2).key_index
    present = TargetTopic("t", b"x", 1, 2, "", config=config_message({"key_index": True}))
    assert "key_index" in resets_for(config_message({}), present)
    assert "key_index" not in resets_for(config_message({"key_index": True}), present)


@pytest.mark.parametrize(
    "losing",
    [
        {"cleanup_policy": "compact"},
        {"retention_ms": "7d"},
        {"retention_bytes": "1000000", "finished_retention_ms": "1h"},
    ],
    ids="+".join,
)
@pytest.mark.parametrize("harmless", [{}, {"max_batch_bytes": "100000", "key_index": "false"}], ids="+".join)
def test_an_event_store_is_copied_without_unconfirmed_settings_that_take_its_records(losing, harmless):
    topics = [source_topic(name, key_index=True, retention_ms="30d") for name in ("copied", "events")]
    topics += [source_topic("log"), source_topic("table", key_index=True, cleanup_policy="compact")]
    cluster = SourceCluster("old", {topic.name: topic for topic in topics})
    asked, confirmed = (TopicSelection(config=losing | harmless, may_lose_events=yes) for yes in (False, True))
    plans = plan_topics(cluster, {"copied": copy_of("copied")}, asked)
    assert [(plan.action.name, plan.source.problem) for plan in plans] == [("CONTINUE", ""), *[("CREATE", "")] * 3]
    for plan in plans:
        is_spared = plan.name in {"copied", "events"}
        expected = TopicSelection(config=harmless) if is_spared else confirmed
        assert config_of(plan.source, asked, 3) == config_of(plan.source, expected, 3)
        assert ["--yes" in note and ", ".join(losing) in note for note in plan.source.notes] == [True] * is_spared
    assert config_of(topics[0], confirmed, 3) != config_of(topics[0], asked, 3)
    assert not any(plan.source.notes for plan in plan_topics(cluster, {}, confirmed))


def test_an_event_store_gets_a_longer_retention_beside_a_limit_that_it_is_spared():
    events = source_topic("events", key_index=True, retention_ms="30d")
    config = config_of(events, TopicSelection(config={"retention_ms": "90d", "retention_bytes": "1000000"}), 3)
    assert (config.retention_time.ToTimedelta().days, config.retention_bytes) == (90, 0)


def test_a_default_retention_stays_one_in_a_mirror_unless_the_operator_names_it() -> None:
    marks = ["retention_bytes:default", "retention_time:default"]
    source = source_topic("jobs", retention_ms=5000, retention_bytes=7)
    source.config.explicit.extend(marks)
    assert set(marks) <= set(config_of(source, TopicSelection(), 1).explicit)
    named = config_of(source, TopicSelection(config={"retention_ms": "5000"}), 1)
    assert set(marks) & set(named.explicit) == {"retention_bytes:default"}
