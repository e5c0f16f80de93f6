"""What the console makes of the text in a setting's field."""

from dataclasses import replace

import pytest

from penstock.client.admin.topic_config import config_message, config_of
from penstock.node.console.setting_plans import SHOWN, plan, shown_settings
from penstock.protocol.errors import PenstockError
from penstock.raft.metadata import topic_config
from penstock.raft.metadata.image import PartitionInfo, TopicInfo


def topic(**settings):
    partition = PartitionInfo(
        partition=0,
        replicas=(1, 2, 3),
        isr=(1,),
        elr=(),
        leader=1,
        leader_epoch=0,
        partition_epoch=0,
        leader_node_epoch=0,
    )
    return TopicInfo(bytes(16), "t", topic_config.initial(config_message(settings), 3), (partition,))


def refusal(name, text, **settings):
    with pytest.raises(PenstockError) as caught:
        plan(topic(**settings), name, text)
    return caught.value.message


@pytest.mark.parametrize("name", SHOWN)
def test_an_empty_field_is_refused(name):
    assert refusal(name, " ").startswith(f"{name} cannot be empty.")


@pytest.mark.parametrize("settings", [{}, {"retention_ms": 1500, "retention_bytes": 9, "min_dirty_ratio": 1e-7}])
def test_what_is_shown_can_be_typed(settings):
    for one in shown_settings(topic(**settings)):
        for text in filter(None, (one.value.text, one.value.meaning)):
            assert not plan(topic(**settings), one.name, text)[1].changes


@pytest.mark.parametrize(("text", "ms"), [("7d", 604_800_000), (" 90 min ", 5_400_000), ("5 ms", 5), ("5", 5)])
def test_the_client_reads_a_duration_in_the_same_way(text, ms):
    assert config_of(config_message({"retention_ms": text})).retention_ms == ms
    assert plan(topic(), "retention_ms", text)[0].config.retention_time.ToMilliseconds() == ms


@pytest.mark.parametrize("text", ["6m", "1.5 h", "-1 d", "1 0 d", "d", "99999999 d"])
def test_a_doubtful_duration_is_refused(text):
    assert "Type a whole number with a unit" in refusal("retention_ms", text)


@pytest.mark.parametrize(
    ("name", "text", "settings", "ending"),
    [
        ("min_insync_replicas", "1.5", {}, "Type a whole number from 1 to 3, the number of replicas."),
        ("retention_ms", "1 d", {"cleanup_policy": "compact"}, "is compact: change that to compact,delete first"),
        ("local_retention_ms", "1 d", {}, "unless remote_storage is true: change that first"),
        ("max_compaction_lag_ms", "1", {"min_compaction_lag_ms": 2}, "is below min_compaction_lag_ms 2 ms"),
    ],
)
def test_errors_use_the_names_and_the_means_of_the_dialog(name, text, settings, ending):
    message = refusal(name, text, **settings)
    assert message.startswith(f"{name} ")
    assert message.endswith(ending)


@pytest.mark.parametrize("name", ["restoring", "mirror", "nothing"])
def test_the_marks_of_restores_and_mirrors_cannot_be_set(name):
    assert "has no setting named" in refusal(name, "x")


@pytest.mark.parametrize(
    ("name", "text", "settings", "keeps_less"),
    [
        ("retention_ms", "1 d", {"retention_ms": "2 d"}, True),
        ("retention_ms", "3 d", {"retention_ms": "2 d"}, False),
        ("retention_bytes", "1", {}, True),
        ("finished_retention_ms", "0", {}, True),
        ("cleanup_policy", "compact", {}, True),
        ("cleanup_policy", "none", {"retention_ms": "2 d"}, False),
        ("delete_retention_ms", "1 s", {"cleanup_policy": "compact"}, True),
        ("delete_retention_ms", "1 s", {}, False),
    ],
)
def test_a_plan_says_whether_records_may_go(name, text, settings, keeps_less):
    assert plan(topic(**settings), name, text)[1].keeps_less == keeps_less


def test_a_plan_warns_if_no_replica_may_fail():
    assert "needs all its 3 replicas" in plan(topic(), "min_insync_replicas", "3")[1].warning


@pytest.mark.parametrize(("name", "text"), [("retention_ms", "365 d"), ("cleanup_policy", "compact")])
def test_a_plan_warns_that_an_event_store_needs_its_records(name, text):
    assert "wrong state" in plan(topic(key_index="true"), name, text)[1].warning
    assert not plan(topic(), name, text)[1].warning


def test_naming_a_default_retention_may_delete_what_queues_have_kept():
    plain = topic(retention_ms="2 d")
    marked = replace(plain, config=replace(plain.config, explicit=frozenset({"retention_time:default"})))
    assert plan(marked, "retention_ms", "3 d")[1].keeps_less
    assert not plan(marked, "retention_ms", None)[1].keeps_less
