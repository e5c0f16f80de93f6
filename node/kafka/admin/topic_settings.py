"""Converts topic settings to and from Kafka's names. Pure.

Every value that Kafka accepts is accepted, and reported as it was set, because tools compare the two (adr/0048).
Settings for Kafka's log files and for compression have no effect. If a value is beyond Penstock's limits, the nearest
one within them is in effect. Kafka's text is then stored too, as is that of a setting without effect: it is sent to the
controller as `name=text` in `explicit` (the list of what was set), and read back from `TopicConfig.foreign`.
"""

import math
import re
from collections.abc import Callable, Iterable, Mapping
from decimal import Decimal
from enum import IntEnum
from functools import partial
from typing import Any, NamedTuple

from google.protobuf.duration_pb2 import Duration

from penstock.protocol.errors import PenstockError
from penstock.protocol.limits import MAX_DURATION_MS
from penstock.protocol.reasons import Reason
from penstock.protocol.topic_settings import TOPIC_SETTINGS, SettingType, TopicSetting
from penstock.raft.metadata.topic_config import TopicConfig
from penstock.v1 import topic_service_pb2 as pb

# ---- validation
# Kafka's topic settings, the values that it accepts for them, and how it reports those values.
#
# The rules are those of Kafka 4, with three settings that only Kafka 3 has. tests/kafka/rules compares them with
# Kafka's answers, and lists where Penstock accepts more.

MAX_INT, MAX_LONG = 2**31 - 1, 2**63 - 1
_BLANK = "".join(map(chr, range(33)))
"""The characters that Java's `trim` removes."""
_WHOLE = re.compile(r"[+-]?\d{1,100}")
_DECIMAL = re.compile(r"([+-]?(?:[0-9]+(?:\.[0-9]*)?|\.[0-9]+)(?:[eE][+-]?[0-9]+)?)[fFdD]?|([+-]?NaN)")
_REPLICA = re.compile(r"(?:[0-9]+:[0-9]+)?")
_VERSION = re.compile(r"[0-9]+(?:\.[0-9]+)+(?:-IV[0-9]+)?")
_SMALLEST_PLAIN = 0.001
"""Java shows smaller numbers with an exponent."""


class ConfigType(IntEnum):
    """Kafka's numbers for the types of settings."""

    BOOLEAN = 1
    STRING = 2
    INT = 3
    LONG = 5
    DOUBLE = 6
    LIST = 7


class ConfigValidator(NamedTuple):
    """The values that Kafka accepts for one setting."""

    kind: ConfigType
    expected: str
    """A description of the valid values, for error messages."""
    read: Callable[[str], str | None]
    """Takes a trimmed value, and returns it as Kafka reports it, or None if it is invalid."""


def items(text: str) -> list[str]:
    """Return the items of a list, each once."""
    return list(dict.fromkeys(item.strip(_BLANK) for item in text.split(","))) if text else []


def _whole(kind: ConfigType, least: int, most: int, but: int | None = None) -> ConfigValidator:
    def read(text: str) -> str | None:
        return str(int(text)) if _WHOLE.fullmatch(text) and least <= int(text) <= most and int(text) != but else None

    return ConfigValidator(
        kind, f"a whole number from {least} to {most}" + ("" if but is None else f" other than {but}"), read
    )


def _int(least: int, most: int = MAX_INT) -> ConfigValidator:
    return _whole(ConfigType.INT, least, most)


def _long(least: int) -> ConfigValidator:
    return _whole(ConfigType.LONG, least, MAX_LONG)


def _one_of(*words: str) -> ConfigValidator:
    return ConfigValidator(
        ConfigType.STRING, f"one of {', '.join(words)}", lambda text: text if text in words else None
    )


def _share(text: str) -> str | None:
    """Return a ratio from 0 to 1, or NaN, as Kafka reports it. Return None for any other text."""
    found = _DECIMAL.fullmatch(text)
    share = math.inf if found is None else float(found[1] or found[2])
    if math.isnan(share):
        return "NaN"
    return shown_share(share) if 0 <= share <= 1 else None


def shown_share(share: float) -> str:
    """Return a number from 0 to 1 as Java shows it."""
    if not 0 < share < _SMALLEST_PLAIN:
        return repr(share)
    digits, exponent = f"{Decimal(repr(share)):E}".split("E")
    return f"{digits}{'' if '.' in digits else '.0'}E{exponent}"


def _policies(text: str) -> str | None:
    return ",".join(items(text)) if set(items(text)) <= {"compact", "delete"} else None


def _replicas(text: str) -> str | None:
    parts = [part.strip(_BLANK) for part in text.split(",")]
    return ",".join(parts) if text == "*" or all(map(_REPLICA.fullmatch, parts)) else None


_FLAG = ConfigValidator(
    ConfigType.BOOLEAN, "true or false", lambda text: text.lower() if text.lower() in {"true", "false"} else None
)
_REPLICAS = ConfigValidator(ConfigType.LIST, "* or a list of partition:broker", _replicas)
_SHARE = ConfigValidator(ConfigType.DOUBLE, "a number from 0 to 1", _share)
_KAFKA_RULES = {
    "cleanup.policy": ConfigValidator(ConfigType.LIST, "a list of compact and delete", _policies),
    "compression.gzip.level": _whole(ConfigType.INT, -1, 9, but=0),
    "compression.lz4.level": _int(1, 17),
    "compression.type": _one_of("uncompressed", "zstd", "lz4", "snappy", "gzip", "producer"),
    "compression.zstd.level": _int(-131_072, 22),
    "file.delete.delay.ms": _long(0),
    "flush.messages": _long(1),
    "flush.ms": _long(0),
    "follower.replication.throttled.replicas": _REPLICAS,
    "index.interval.bytes": _int(0),
    "internal.segment.bytes": _int(-MAX_INT - 1),
    "leader.replication.throttled.replicas": _REPLICAS,
    "local.retention.bytes": _long(-2),
    "local.retention.ms": _long(-2),
    "max.compaction.lag.ms": _whole(ConfigType.LONG, -1, MAX_LONG, but=0),
    "message.downconversion.enable": _FLAG,  # only in Kafka 3
    "message.format.version": ConfigValidator(  # only in Kafka 3
        ConfigType.STRING, "a version such as 3.0-IV1", lambda text: text if _VERSION.fullmatch(text) else None
    ),
    "message.timestamp.difference.max.ms": _long(0),  # only in Kafka 3
    "preallocate": _FLAG,
    "remote.log.copy.disable": _FLAG,
    "remote.log.delete.on.disable": _FLAG,
    "segment.bytes": _int(14),  # as in Kafka 3
    "segment.index.bytes": _int(4),
    "segment.jitter.ms": _long(0),
    "segment.ms": _long(1),
}
"""The validators of settings without effect, and of those for which Kafka accepts other values than their type says."""


def rule_of(name: str) -> ConfigValidator:
    """Return the rule of a setting. Raises INVALID_CONFIG if there is no such setting."""
    if name not in RULES:
        text = f"topics have no setting named {name[:100]!r}; they have {', '.join(RULES)}"
        raise PenstockError(Reason.INVALID_CONFIG, text)
    return RULES[name]


def checked(name: str, value: str) -> str:
    """Return a value as it is shown. Raises INVALID_CONFIG."""
    rule = rule_of(name)
    normalized = rule.read(value.strip(_BLANK))
    if normalized is None:
        raise PenstockError(Reason.INVALID_CONFIG, f"{name} cannot be {value[:100]!r}: it must be {rule.expected}")
    return normalized


# ---- conversion


class KafkaConfigMapping(NamedTuple):
    """The conversion between Kafka's text for a setting and the value that is in effect."""

    field: str
    """The name of the field in v1.TopicConfig."""
    attribute: str
    """The name of the attribute in TopicConfig."""
    validator: ConfigValidator
    """The values that Kafka accepts for a setting of this type."""
    effect: Callable[[str], Any]
    """Converts a value that Kafka accepts to the one that is in effect. None means no limit."""
    text: Callable[[Any], str] = str
    """Converts the value in effect back to Kafka's text."""
    counts_replicas: bool = False
    """Whether the value in effect is capped at the replication factor."""


def _mapping(setting: TopicSetting) -> KafkaConfigMapping:
    mapping = partial(KafkaConfigMapping, setting.field, setting.attribute)
    match setting.type:
        case SettingType.DURATION if setting.default is None:
            return mapping(
                _long(-1),
                lambda text: max(setting.least, int(text)) if 0 <= int(text) <= MAX_DURATION_MS else None,
                lambda value: str(setting.kafka_unlimited if value is None else value),
            )
        case SettingType.DURATION:
            return mapping(_long(0), lambda text: min(max(int(text), setting.least), MAX_DURATION_MS))
        case SettingType.REPLICA_COUNT:
            return mapping(_int(setting.least), int, counts_replicas=True)
        case SettingType.CHOICE:
            numbers = {choice.kafka_name: choice.number for choice in setting.choices}
            names = {number: name for name, number in numbers.items()}
            return mapping(_one_of(*numbers), lambda text: numbers[",".join(sorted(items(text)))], names.__getitem__)
        case SettingType.INTEGER:
            return mapping(_int(0), lambda text: min(max(int(text), setting.least), setting.most))
        case SettingType.BYTE_LIMIT:  # here 0 is no limit
            return mapping(
                _long(-MAX_LONG - 1),
                lambda text: 0 if int(text) < 0 else max(1, int(text)),
                lambda value: str(value or setting.kafka_unlimited),
            )
        case SettingType.TEXT:
            return mapping(ConfigValidator(ConfigType.STRING, "text", str), str)
        case SettingType.RATIO:  # Kafka accepts NaN, which no ratio exceeds, so it acts like 1
            return mapping(_SHARE, lambda text: 1.0 if text == "NaN" else abs(float(text)), shown_share)
        case SettingType.BOOLEAN:
            return mapping(_FLAG, lambda text: text == "true", lambda value: str(value).lower())


SETTINGS: Mapping[str, KafkaConfigMapping] = {
    setting.kafka_name: _mapping(setting)
    for setting in sorted(TOPIC_SETTINGS, key=lambda one: (not one.kafka_name.startswith("confluent."), one.kafka_name))
    if setting.kafka_name
}
"""The settings that have an effect, by Kafka's names, in the order in which they are shown."""
RULES = dict(sorted(({name: one.validator for name, one in SETTINGS.items()} | _KAFKA_RULES).items()))
"""All settings that are accepted."""
DEFAULTS_WITHOUT_EFFECT = {
    "compression.gzip.level": "-1",
    "compression.lz4.level": "9",
    "compression.type": "producer",
    "compression.zstd.level": "3",
    "file.delete.delay.ms": "60000",
    "flush.messages": str(MAX_LONG),
    "flush.ms": str(MAX_LONG),
    "follower.replication.throttled.replicas": "",
    "index.interval.bytes": "4096",
    "leader.replication.throttled.replicas": "",
    "message.downconversion.enable": "true",
    "message.format.version": "3.0-IV1",
    "message.timestamp.difference.max.ms": str(MAX_LONG),
    "preallocate": "false",
    "remote.log.copy.disable": "false",
    "remote.log.delete.on.disable": "false",
    "segment.bytes": "1073741824",
    "segment.index.bytes": "10485760",
    "segment.jitter.ms": "0",
    "segment.ms": "604800000",
}
"""Kafka's defaults of the settings without effect. As in Kafka, `internal.segment.bytes` is shown only if it is set."""
BROKER_NAMES = {
    "cleanup.policy": "log.cleanup.policy",
    "compression.type": "compression.type",
    "delete.retention.ms": "log.cleaner.delete.retention.ms",
    "local.retention.bytes": "log.local.retention.bytes",
    "local.retention.ms": "log.local.retention.ms",
    "max.compaction.lag.ms": "log.cleaner.max.compaction.lag.ms",
    "max.message.bytes": "message.max.bytes",
    "message.timestamp.after.max.ms": "log.message.timestamp.after.max.ms",
    "message.timestamp.before.max.ms": "log.message.timestamp.before.max.ms",
    "message.timestamp.type": "log.message.timestamp.type",
    "min.cleanable.dirty.ratio": "log.cleaner.min.cleanable.ratio",
    "min.compaction.lag.ms": "log.cleaner.min.compaction.lag.ms",
    "min.insync.replicas": "min.insync.replicas",
    "retention.bytes": "log.retention.bytes",
    "retention.ms": "log.retention.ms",
    "segment.bytes": "log.segment.bytes",
    "segment.ms": "log.roll.ms",
    "unclean.leader.election.enable": "unclean.leader.election.enable",
}
"""The names under which a broker shows the defaults of topic settings. Those of segments have no effect here either."""
_REMOTE = "remote.storage.enable"
_NAMES = {own: name for name, setting in SETTINGS.items() for own in (setting.field, setting.attribute)}
_OWN_NAME = re.compile(rf"'[^']*'|\b(?:{'|'.join(_NAMES)})\b")
"""Matches Penstock's name of a setting, or quoted text such as a topic name, which must be left alone."""


class TopicConfigChange(NamedTuple):
    """The changes that a request makes to a topic's settings."""

    config: pb.TopicConfig
    reset: list[str]
    """Fields of v1.TopicConfig to reset to their defaults, and `name=` for each stored Kafka value to remove."""


def change(
    asked: Iterable[tuple[str, str | None]], replication_factor: int = MAX_INT, present: TopicConfig | None = None
) -> TopicConfigChange:
    """Convert settings to a change. If a name is repeated, the last wins. A setting without a value is reset.

    `present` has the settings of the topic, if it exists. Raises INVALID_CONFIG.
    """
    config_change = TopicConfigChange(pb.TopicConfig(), [])
    texts = {name: None if value is None else checked(name, value) for name, value in dict(asked).items()}
    for name, text in texts.items():
        stored_text = text
        if name in SETTINGS and not (name == _REMOTE and _ignores_remote_storage(texts, present)):
            stored_text = _put(config_change, SETTINGS[name], stored_text, replication_factor)
        if stored_text is None:
            config_change.reset.append(f"{name}=")
        else:
            config_change.config.explicit.append(f"{name}={stored_text}")
    return config_change


def _ignores_remote_storage(texts: Mapping[str, str | None], present: TopicConfig | None) -> bool:
    """Return whether remote storage is turned on for a compacted topic. That is accepted, without effect."""
    if texts[_REMOTE] != "true" or (present is not None and present.remote_storage):
        return False
    if "cleanup.policy" in texts:
        return "compact" in items(texts["cleanup.policy"] or "")
    return present is not None and present.compacts


def _put(
    config_change: TopicConfigChange, setting: KafkaConfigMapping, text: str | None, replication_factor: int
) -> str | None:
    """Set or reset a field. Return the text if it must be stored too, because the field would be reported otherwise."""
    if text is None:
        config_change.reset.append(setting.field)
        return None
    config_change.config.explicit.append(setting.field)
    value, field_value = _effect(setting, text, replication_factor), getattr(config_change.config, setting.field)
    if value is None:
        config_change.reset.append(setting.field)
    elif isinstance(field_value, Duration):
        field_value.FromMilliseconds(value)
    else:
        setattr(config_change.config, setting.field, value)
    return None if setting.text(value) == text else text


def _effect(setting: KafkaConfigMapping, text: str, replication_factor: int) -> Any:
    value = setting.effect(text)
    return min(value, replication_factor) if setting.counts_replicas else value


def value_of(name: str, config: TopicConfig, replication_factor: int) -> str:
    """Return one of SETTINGS as it was set, or the value in effect if the two no longer agree."""
    setting, stored_text = SETTINGS[name], config.foreign.get(name)
    value = getattr(config, setting.attribute)
    if name == _REMOTE and config.compacts and stored_text == "true":
        return stored_text
    try:
        if stored_text is not None and _effect(setting, checked(name, stored_text), replication_factor) == value:
            return stored_text
    except PenstockError:  # the stored text is invalid: a gRPC client can store any
        pass
    return setting.text(value)


def in_kafkas_words(error: PenstockError) -> str:
    """Return the message of an error, with Kafka's names for the settings of topics."""
    return _OWN_NAME.sub(lambda found: _NAMES.get(found[0], found[0]), error.message)


def with_item(present: str, added: str) -> str:
    """Return a list setting with further items, as IncrementalAlterConfigs appends them."""
    return ",".join(items(f"{present},{added}" if present else added))


def without_item(present: str, removed: str) -> str:
    """Return a list setting without some items."""
    gone = set(items(removed))
    return ",".join(item for item in items(present) if item not in gone)
