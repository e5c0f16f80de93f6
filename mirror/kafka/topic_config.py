"""Converts the settings of a Kafka topic into those of a Penstock topic that behaves like it, for a mirror. Pure.

The effective values are used, even if they are broker defaults, because Kafka's defaults differ from Penstock's.
Settings of the topic itself are also listed in `explicit`, so that Kafka's tools show them at the target as they did at
the source.
"""

import math
from collections.abc import Mapping
from typing import NamedTuple

from penstock.protocol.limits import MAX_DURATION_MS
from penstock.protocol.printable import printable
from penstock.protocol.topic_settings import TIER_SETTINGS, TOPIC_SETTINGS, SettingType, TopicSetting
from penstock.v1.common_pb2 import CLEANUP_POLICY_COMPACT, CLEANUP_POLICY_NONE
from penstock.v1.topic_service_pb2 import TopicConfig

MAX_KEPT = 50
MAX_KEPT_CHARACTERS = 500
"""A node keeps at most MAX_KEPT settings as `name=value`, each of at most this length."""
_SETTINGS = {setting.kafka_name: setting for setting in TOPIC_SETTINGS if setting.kafka_name}
_UNTIERED_SETTINGS = {name: setting for name, setting in _SETTINGS.items() if setting not in TIER_SETTINGS}
_ONLY_OWN = {"min.insync.replicas", "unclean.leader.election.enable"}
"""These are copied only if the topic sets them. A broker's defaults for them suit its cluster, not the target."""
_RETENTION = {"retention.ms", "retention.bytes"}
_OF_BROKERS = {"leader.replication.throttled.replicas", "follower.replication.throttled.replicas"}
_DIFFERENCE = "message.timestamp.difference.max.ms"
"""A setting of Kafka 3. It applies where the two settings that replace it are missing, or have no limit."""
_REPLACING = ("message.timestamp.before.max.ms", "message.timestamp.after.max.ms")
_NO_LIMIT = str(2**63 - 1)


class KafkaSetting(NamedTuple):
    """The effective value of a setting of a Kafka topic."""

    value: str
    is_own: bool = False
    """The topic sets it, not the broker."""


class ConvertedConfig(NamedTuple):
    """The settings for Penstock, and a note for each setting that cannot be copied unchanged."""

    config: TopicConfig
    notes: list[str]


def converted_config(settings: Mapping[str, KafkaSetting], replication_factor: int) -> ConvertedConfig:
    """Return the settings for CreateTopic."""
    converted, values = ConvertedConfig(TopicConfig(), []), dict(settings)
    for name in _REPLACING:
        if _DIFFERENCE in values and values.get(name, KafkaSetting(_NO_LIMIT)).value == _NO_LIMIT:
            values[name] = values[_DIFFERENCE]
    effective = _SETTINGS if is_tiered(settings) else _UNTIERED_SETTINGS
    for name, setting in effective.items():  # the policy comes before retention
        given = values.get(name)
        deletes = converted.config.cleanup_policy not in {CLEANUP_POLICY_COMPACT, CLEANUP_POLICY_NONE}
        if given is None or (not given.is_own and (name in _ONLY_OWN or (name in _RETENTION and not deletes))):
            continue
        try:
            _convert(converted, setting, given, replication_factor)
        except ValueError, KeyError:
            converted.notes.append(f"{_shown(name, given)} is unknown here: the default holds.")
    for name, given in sorted(values.items()):
        is_recompressed = name == "compression.type" and given.value != "producer"
        if (given.is_own or is_recompressed) and name not in effective and name not in _OF_BROKERS:
            _keep(converted.config, name, given)
            if name != _DIFFERENCE:
                converted.notes.append(f"{_shown(name, given)} has no effect here.")
    return converted


def is_tiered(settings: Mapping[str, KafkaSetting]) -> bool:
    """Return whether a topic has remote storage. That of a compacted topic has no effect."""
    remote, policy = (
        settings.get(name, KafkaSetting("")).value for name in ("remote.storage.enable", "cleanup.policy")
    )
    return remote.strip().lower() == "true" and "compact" not in policy


def _convert(converted: ConvertedConfig, setting: TopicSetting, given: KafkaSetting, replication_factor: int) -> None:
    config, is_duration = converted.config, setting.type is SettingType.DURATION
    requested = _number(setting, given.value.strip())
    value = _nearest(setting, requested, config, replication_factor)
    if is_duration and value >= 0:
        getattr(config, setting.field).FromMilliseconds(value)
    elif not is_duration and (value or given.is_own or setting.type is not SettingType.BOOLEAN):
        setattr(config, setting.field, value)
    if given.is_own:
        config.explicit.append(setting.field)
    if value == requested and value >= 0:
        return
    if is_duration:
        is_unlimited, is_shown_unchanged = (
            not 0 <= requested <= MAX_DURATION_MS,
            value < 0 and requested == setting.kafka_unlimited,
        )
    else:
        is_unlimited, is_shown_unchanged = (
            setting.type is SettingType.BYTE_LIMIT and requested < 0,
            requested == setting.kafka_unlimited,
        )
    if not is_unlimited:
        converted.notes.append(f"{_shown(setting.kafka_name, given)} is out of range here: {value} holds.")
    if not is_shown_unchanged:
        _keep(config, setting.kafka_name, given)


def _number(setting: TopicSetting, text: str) -> float:
    """Parse a setting's number. Raises KeyError and ValueError."""
    if setting.type is SettingType.CHOICE:
        numbers = {choice.kafka_name: choice.number for choice in setting.choices}
        return numbers[",".join(sorted({item.strip() for item in text.split(",")}))]
    if setting.type is SettingType.BOOLEAN:
        return {"true": True, "false": False}[text.lower()]
    return float(text) if setting.type is SettingType.RATIO else int(text)


def _nearest(setting: TopicSetting, requested: float, config: TopicConfig, replication_factor: int) -> float:
    """Return the nearest value within the limits. For a duration, -1 means no limit."""
    if setting.type in {SettingType.CHOICE, SettingType.BOOLEAN}:
        return requested
    if setting.type is SettingType.RATIO:
        return 1.0 if math.isnan(requested) else min(max(requested, 0.0), 1.0)
    if setting.type is SettingType.BYTE_LIMIT:  # here 0 is no limit
        return 0 if requested < 0 else min(max(1, requested), 2**63 - 1)
    if setting.type is SettingType.DURATION:
        if setting.default is None and not 0 <= requested <= MAX_DURATION_MS:
            return -1
        floor = config.min_compaction_lag.ToMilliseconds() if setting.name == "max_compaction_lag_ms" else 0
        return min(max(requested, setting.least, floor), MAX_DURATION_MS)
    most = replication_factor if setting.type is SettingType.REPLICA_COUNT else setting.most
    return max(min(requested, most), setting.least)


def _keep(config: TopicConfig, name: str, given: KafkaSetting) -> None:
    """Store a topic's own setting as the text `name=value`, so that Kafka's tools still show it."""
    has_capacity = sum("=" in one for one in config.explicit) < MAX_KEPT
    if given.is_own and has_capacity and name and "=" not in name and len(name + given.value) <= MAX_KEPT_CHARACTERS:
        config.explicit.append(f"{name}={given.value}")


def _shown(name: str, given: KafkaSetting) -> str:
    return printable(f"{name[:100]}={given.value[:100]}")
