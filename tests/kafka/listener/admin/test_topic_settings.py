"""Kafka's names and values of topic settings."""

from dataclasses import replace
from pathlib import Path
from types import SimpleNamespace

import pytest

from penstock.node.kafka.admin.configs import DEFAULT, OF_NODE, OF_TOPIC, shown, shown_of_node
from penstock.node.kafka.admin.topic_settings import (
    MAX_LONG,
    RULES,
    SETTINGS,
    change,
    in_kafkas_words,
    value_of,
    with_item,
    without_item,
)
from penstock.node.kafka.admin.topics import create_topics
from penstock.node.kafka.api import ConnectionState, RequestContext
from penstock.node.kafka.authorization import open_permissions
from penstock.node.kafka.errors import ErrorCode
from penstock.node.kafka.messages.create_topics import (
    CreatableReplicaAssignment,
    CreatableTopic,
    CreateTopicsRequest,
)
from penstock.node.partitions.cleanup.cleaner import retention_of
from penstock.node.partitions.cleanup.policy import RetentionPolicy
from penstock.node.settings.config import Endpoint, NodeConfig
from penstock.node.settings.topic_defaults import TopicDefaults
from penstock.protocol.errors import PenstockError
from penstock.protocol.limits import MAX_DURATION_MS
from penstock.protocol.reasons import Reason
from penstock.raft.metadata.image import MetadataImage
from penstock.raft.metadata.topic_config import InvalidConfigError, altered, defaults, initial
from penstock.v1 import topic_service_pb2 as pb

pytestmark = pytest.mark.long

VALUES = {
    "cleanup.policy": "compact,delete",
    "confluent.key.schema.validation": "true",
    "confluent.value.schema.validation": "true",
    "delete.retention.ms": "5000",
    "local.retention.bytes": "500000",
    "local.retention.ms": "30000",
    "max.compaction.lag.ms": "7000",
    "max.message.bytes": "2000000",
    "message.timestamp.after.max.ms": "9000",
    "message.timestamp.before.max.ms": "8000",
    "message.timestamp.type": "LogAppendTime",
    "min.cleanable.dirty.ratio": "0.25",
    "min.compaction.lag.ms": "6000",
    "min.insync.replicas": "1",
    "remote.storage.enable": "false",
    "retention.bytes": "1000000",
    "retention.ms": "60000",
    "unclean.leader.election.enable": "true",
}
TIERED = VALUES | {"cleanup.policy": "delete", "remote.storage.enable": "true"}
"""A topic cannot have both compaction and remote storage."""
each_set_of_values = pytest.mark.parametrize("values", [VALUES, TIERED], ids=["compacted", "tiered"])


@each_set_of_values
def test_each_setting_is_shown_as_it_was_set(values):
    assert values.keys() == SETTINGS.keys()
    wanted = change(values.items())
    assert {setting.name: setting.value for setting in shown(initial(wanted.config, 3), 3)}.items() >= values.items()


@each_set_of_values
def test_all_defaults_are_shown_and_can_be_set_as_they_are_shown(values):
    """Then they count as set: programs that keep settings as they are written down compare only those."""
    ordinary = shown(defaults(3), 3)
    assert {setting.source for setting in ordinary} == {DEFAULT}
    wanted = change((setting.name, setting.value) for setting in ordinary)
    present = initial(change(values.items()).config, 3)
    after = shown(altered(present, wanted.config, wanted.reset, 3), 3)
    assert after == [setting._replace(source=OF_TOPIC) for setting in ordinary]
    assert shown(initial(wanted.config, 3), 3) == after
    back = change((setting.name, None) for setting in ordinary)
    assert altered(present, back.config, back.reset, 3) == defaults(3)


def test_every_accepted_setting_is_listed_once():
    """Spring's KafkaAdmin throws instead of setting one that is not. Kafka hides its internal one too."""
    assert sorted(one.name for one in shown(defaults(3), 3)) == sorted(RULES.keys() - {"internal.segment.bytes"})


@pytest.mark.parametrize("name", ["retention.ms", "message.timestamp.before.max.ms", "max.compaction.lag.ms"])
def test_kafkas_ways_to_say_never(name):
    present = initial(change([("cleanup.policy", "compact,delete"), (name, "60000")]).config, 3)
    assert OF_TOPIC in {setting.source for setting in shown(present, 3) if setting.name == name}
    for never in ("-1", str(MAX_LONG)):
        wanted = change([(name, never)])
        after = altered(present, wanted.config, wanted.reset, 3)
        assert getattr(after, SETTINGS[name].attribute) is None
        assert [(one.value, one.source) for one in shown(after, 3) if one.name == name] == [(never, OF_TOPIC)]


def test_settings_of_log_files_have_no_effect_and_are_shown_as_they_were_set():
    """So programs that compare what a topic has with what is written down find no difference."""

    def shown_after(present, *asked):
        wanted = change(asked)
        after = altered(present, wanted.config, wanted.reset, 3)
        return after, {one.name: (one.value, one.source) for one in shown(after, 3) if one.source != DEFAULT}

    first, found = shown_after(defaults(3), ("segment.ms", "600000"), ("compression.type", "zstd"))
    assert found == {"segment.ms": ("600000", OF_TOPIC), "compression.type": ("zstd", OF_TOPIC)}
    assert first == replace(defaults(3), explicit=first.explicit)
    second, found = shown_after(first, ("compression.type", "lz4"), ("segment.ms", None), ("flush.ms", None))
    assert found == {"compression.type": ("lz4", OF_TOPIC)}
    assert altered(second, pb.TopicConfig(), ["compression.type="], 3) == defaults(3)


@pytest.mark.parametrize("asked", [[f"segment.ms={'1' * 500}"], [f"segment.{n}=1" for n in range(51)]])
def test_settings_without_effect_have_a_limit(asked):
    with pytest.raises(InvalidConfigError, match=r"the limit is|more than"):
        initial(pb.TopicConfig(explicit=asked), 3)


@pytest.mark.parametrize(
    ("name", "value", "effect"),
    [
        ("max.message.bytes", "52428800", 32 * 1024 * 1024),
        ("max.message.bytes", "0", 1024),
        ("min.insync.replicas", "5", 3),
        ("retention.ms", "0", 1),
        ("retention.ms", str(MAX_LONG - 1), None),
        ("retention.bytes", "0", 1),
        ("retention.bytes", "-2", 0),
        ("message.timestamp.after.max.ms", str(MAX_LONG), MAX_DURATION_MS),
        ("delete.retention.ms", str(MAX_LONG), MAX_DURATION_MS),
        ("min.compaction.lag.ms", str(MAX_LONG), MAX_DURATION_MS),
        ("min.cleanable.dirty.ratio", "NaN", 1),
    ],
)
def test_of_a_value_beyond_the_limits_the_nearest_is_in_effect(name, value, effect):
    config = initial(change([(name, value)], 3).config, 3)
    assert getattr(config, SETTINGS[name].attribute) == effect
    assert value_of(name, config, 3) == value


def test_a_kept_value_is_not_shown_once_it_would_have_another_effect():
    config = initial(change([("max.message.bytes", "52428800"), ("min.insync.replicas", "2")], 1).config, 1)
    assert value_of("max.message.bytes", altered(config, pb.TopicConfig(max_batch_bytes=5000), [], 1), 1) == "5000"
    assert value_of("min.insync.replicas", config, 3) == "1"  # it has got more replicas


@pytest.mark.parametrize("policy", ["compact", ""])
def test_a_retention_deletes_only_while_the_policy_has_delete(policy):
    config = initial(change([("cleanup.policy", policy), ("retention.ms", "5"), ("retention.bytes", "7")]).config, 3)
    assert retention_of(config) == RetentionPolicy(None, 0)
    config = altered(config, pb.TopicConfig(min_insync_replicas=1), [], 3)  # by gRPC
    wanted = change([("cleanup.policy", with_item(policy, "delete"))])
    assert retention_of(altered(config, wanted.config, wanted.reset, 3)) == RetentionPolicy(5, 7)


def test_refusals_have_kafkas_names():
    with pytest.raises(InvalidConfigError) as refused:
        initial(change([("min.compaction.lag.ms", "6"), ("max.compaction.lag.ms", "5")]).config, 3)
    error = PenstockError(Reason.INVALID_CONFIG, f"topic 'retention_bytes': {refused.value}")
    expected = "topic 'retention_bytes': max.compaction.lag.ms 5 ms is below min.compaction.lag.ms 6 ms"
    assert in_kafkas_words(error) == expected


def test_other_settings_are_refused():
    for name, value in (("cleaning.speed", "1"), ("retention.ms", "long"), ("cleanup.policy", "shred")):
        with pytest.raises(PenstockError) as refused:
            change([(name, value)])
        assert refused.value.reason is Reason.INVALID_CONFIG


def test_items_are_added_to_lists_once():
    assert with_item("delete", "compact") == "delete,compact"
    assert with_item("delete", "delete") == "delete"
    assert without_item("compact,delete", "compact") == "delete"


def node_config(**fields: object) -> NodeConfig:
    port = Endpoint("127.0.0.1", 1)
    return NodeConfig(1, Path("/data"), port, port, port, port, {1: port}, **fields)  # type: ignore[arg-type]


def test_a_node_shows_the_settings_that_it_has():
    found = {setting.name: setting.value for setting in shown_of_node(node_config())}
    assert (found["auto.create.topics.enable"], found["advertised.listeners"]) == ("false", "")
    listen, advertise = Endpoint("0.0.0.0", 9092), Endpoint("kafka.example.org", 9092)
    config = node_config(kafka_auto_create_topics=True, kafka_listen=listen, kafka_advertise=advertise)
    found = {setting.name: setting.value for setting in shown_of_node(config)}
    assert found["auto.create.topics.enable"] == "true"
    assert found["listeners"] == "PLAINTEXT://0.0.0.0:9092"
    assert found["advertised.listeners"] == "PLAINTEXT://kafka.example.org:9092"


def test_a_node_shows_the_defaults_of_topics_whether_the_operator_has_set_them_or_not():
    names = (
        "message.max.bytes",
        "min.insync.replicas",
        "log.retention.ms",
        "log.retention.hours",
        "log.cleanup.policy",
    )

    def found(**of_operator: int) -> list[tuple[str, int]]:
        entries = shown_of_node(node_config(topic_defaults=TopicDefaults(**of_operator)))
        by_name = {one.name: (one.value, one.source) for one in entries}
        assert len(by_name) == len(entries)
        return [by_name[name] for name in names]

    assert found() == [(value, DEFAULT) for value in ("8388608", "2", "-1", "-1", "delete")]
    set_values = [("2000", OF_NODE), ("3", OF_NODE), ("7200000", OF_NODE), ("2", DEFAULT), ("delete", DEFAULT)]
    assert found(max_batch_bytes=2000, min_insync_replicas=3, retention_ms=7_200_000) == set_values


def test_a_node_shows_no_more_replicas_than_a_new_topic_gets():
    """Debezium creates its history topic with the default that it reads."""
    found = {one.name: one.value for one in shown_of_node(node_config(), MetadataImage())}
    names = ("default.replication.factor", "min.insync.replicas", "transaction.state.log.replication.factor")
    assert [found[name] for name in names] == ["1", "1", "1"]


@pytest.mark.parametrize(
    ("topic", "code"),
    [
        (CreatableTopic("t", 0, 1), ErrorCode.INVALID_PARTITIONS),
        (CreatableTopic("t", 1, 0), ErrorCode.INVALID_REPLICATION_FACTOR),
        (CreatableTopic("t", -1, -1, [CreatableReplicaAssignment(1, [1])]), ErrorCode.INVALID_REPLICA_ASSIGNMENT),
    ],
)
async def test_a_topic_that_cannot_be_made_is_refused_with_what_is_wrong(topic, code):
    context = RequestContext(
        7, "app", ConnectionState(1, "127.0.0.1"), SimpleNamespace(), open_permissions("CreateTopics")
    )
    (result,) = (await create_topics(CreateTopicsRequest([topic], 1000), context)).topics
    assert result.error_code == code


REMOTE, COMPACT = ("remote.storage.enable", "true"), ("cleanup.policy", "compact")


@pytest.mark.parametrize("steps", [[[REMOTE, COMPACT]], [[COMPACT], [REMOTE]], [[REMOTE, COMPACT], [REMOTE, COMPACT]]])
def test_remote_storage_of_a_compacted_topic_is_shown_and_has_no_effect(steps):
    config = initial(change(steps[0]).config, 3)
    for asked in steps[1:]:
        wanted = change(asked, 3, config)
        config = altered(config, wanted.config, wanted.reset, 3)
    assert (config.compacts, config.remote_storage) == (True, False)
    assert [(one.value, one.source) for one in shown(config, 3) if one.name == REMOTE[0]] == [("true", OF_TOPIC)]
    wanted = change([("cleanup.policy", "delete")], 3, config)
    assert value_of(REMOTE[0], altered(config, wanted.config, wanted.reset, 3), 3) == "false"


@pytest.mark.parametrize("asked", [[COMPACT], [REMOTE, COMPACT]])
def test_a_topic_whose_remote_storage_is_in_effect_cannot_be_compacted(asked):
    tiered = initial(change([REMOTE]).config, 3)
    wanted = change(asked, 3, tiered)
    with pytest.raises(InvalidConfigError, match="both remote_storage and compaction"):
        altered(tiered, wanted.config, wanted.reset, 3)
