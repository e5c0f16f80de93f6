"""Kafka's settings of a topic as Penstock's."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from penstock.mirror.kafka import topic_config
from penstock.mirror.kafka.topic_config import KafkaSetting, converted_config
from penstock.node.kafka.admin import topic_settings as port
from penstock.protocol.errors import PenstockError
from penstock.protocol.limits import MAX_DURATION_MS
from penstock.raft.metadata import topic_config as node

pytestmark = pytest.mark.long

LONG = str(2**63 - 1)
WEEK_MS = 604_800_000
OF_TIERS = {"remote.storage.enable": "true", "local.retention.ms": "5000", "local.retention.bytes": "5000"}
DEFAULTS = {
    "cleanup.policy": "delete",
    "retention.ms": str(WEEK_MS),
    "retention.bytes": "-1",
    "max.message.bytes": "1048588",
    "min.insync.replicas": "1",
    "unclean.leader.election.enable": "true",
    "max.compaction.lag.ms": LONG,
    "message.timestamp.before.max.ms": LONG,
    "message.timestamp.after.max.ms": LONG,
    "compression.type": "producer",
    "segment.bytes": "1073741824",
}


def convert(own=None, broker=None):
    """Return the settings as a node has them, and the notes."""
    settings = {name: KafkaSetting(value) for name, value in (DEFAULTS | (broker or {})).items()}
    config, notes = converted_config(settings | {n: KafkaSetting(v, is_own=True) for n, v in (own or {}).items()}, 3)
    return node.initial(config, 3), notes


def test_the_brokers_defaults_hold_but_for_those_about_replicas():
    config, notes = convert()
    assert (config.retention_time_ms, config.retention_bytes, config.max_batch_bytes) == (WEEK_MS, 0, 1_048_588)
    assert (config.max_compaction_lag_ms, config.timestamp_after_max_ms) == (None, MAX_DURATION_MS)
    assert (config.min_insync_replicas, config.unclean_leader_election) == (2, False)
    assert (config.explicit, notes) == (frozenset(), [])


def test_a_compacted_topic_does_not_get_the_brokers_retention():
    assert convert({"cleanup.policy": "compact"})[0].retention_time_ms is None
    assert convert({"cleanup.policy": "delete, compact"})[0].retention_time_ms == WEEK_MS


def test_the_one_limit_on_timestamps_of_kafka_3_holds_for_both():
    config, notes = convert({"message.timestamp.difference.max.ms": "9", "message.timestamp.after.max.ms": "5"})
    assert (config.timestamp_before_max_ms, config.timestamp_after_max_ms, notes) == (9, 5, [])


@pytest.mark.parametrize(
    ("own", "broker", "note"),
    [
        ({"retention.ms": "0"}, {}, "retention.ms=0 is out of range here: 1 holds."),
        ({"retention.bytes": "0"}, {}, "retention.bytes=0 is out of range here: 1 holds."),
        ({"min.insync.replicas": "5"}, {}, "min.insync.replicas=5 is out of range here: 3 holds."),
        ({}, {"max.message.bytes": "99999999"}, "max.message.bytes=99999999 is out of range here: 33554432 holds."),
        (
            {"min.compaction.lag.ms": "9", "max.compaction.lag.ms": "5"},
            {},
            "max.compaction.lag.ms=5 is out of range here: 9 holds.",
        ),
        ({}, {"compression.type": "zstd"}, "compression.type=zstd has no effect here."),
        ({"local.retention.ms": "5"}, {}, "local.retention.ms=5 has no effect here."),
        ({"cleanup.policy": "\x1b[2J"}, {}, "cleanup.policy=\\x1b[2J is unknown here: the default holds."),
    ],
)
def test_notes(own, broker, note):
    assert convert(own, broker)[1] == [note]


def test_as_many_settings_are_kept_as_a_node_takes():
    assert (topic_config.MAX_KEPT, topic_config.MAX_KEPT_CHARACTERS) == (node.MAX_FOREIGN, node.MAX_FOREIGN_CHARACTERS)
    config, _ = convert({"a": "x" * 500} | {f"vendor.{number}": "1" for number in range(60)})
    assert len(config.foreign) == node.MAX_FOREIGN


WORDS = [
    "true",
    "false",
    "compact",
    "delete",
    "compact,delete",
    "",
    "LogAppendTime",
    "0.25",
    "NaN",
    LONG,
    str(2**31 - 1),
]
VALUES = st.sampled_from(WORDS) | st.integers(-2, 2_000).map(str)


@given(st.dictionaries(st.sampled_from(sorted(port.SETTINGS)), VALUES))
def test_a_node_takes_the_result_of_any_values(own):
    convert(own)


def test_a_tiered_topic_has_its_local_retention_even_if_that_is_the_brokers():
    remote, tiered = {"remote.storage.enable": "true"}, []
    for own, broker in ((OF_TIERS, {}), (remote, OF_TIERS), (remote, dict.fromkeys(OF_TIERS, "-2"))):
        config, notes = convert(own, broker)
        tiered.append((config.remote_storage, config.local_retention_ms, config.local_retention_bytes))
        assert (notes, config.foreign) == ([], {})
    assert tiered == [(True, 5000, 5000), (True, 5000, 5000), (True, None, 0)]


def test_the_settings_of_tiered_storage_have_no_effect_on_a_compacted_topic_and_a_note_says_so():
    config, notes = convert(OF_TIERS | {"cleanup.policy": "compact"})
    assert (config.remote_storage, config.local_retention_ms, config.local_retention_bytes) == (False, None, 0)
    assert len(notes) == len(OF_TIERS)
    assert all(
        name in note and "has no effect here" in note for name, note in zip(sorted(OF_TIERS), notes, strict=True)
    )


@pytest.mark.parametrize("name", [name for name in port.SETTINGS if name not in OF_TIERS])
def test_a_setting_has_the_effect_and_the_text_that_it_has_at_kafkas_port(name):
    compared = 0
    for value in [*WORDS, "-1", "0", "1", "2", "5000"]:
        try:
            wanted = node.initial(port.change([(name, value)], 3).config, 3)
        except PenstockError:
            continue
        found = node.initial(
            converted_config({name: KafkaSetting(port.checked(name, value), is_own=True)}, 3).config, 3
        )
        attribute = port.SETTINGS[name].attribute
        assert getattr(found, attribute) == getattr(wanted, attribute), value
        assert port.value_of(name, found, 3) == port.value_of(name, wanted, 3), value
        compared += 1
    assert compared
