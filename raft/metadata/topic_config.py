"""Settings of a topic: their defaults, requested changes, and validation. Pure.

A field that is absent in a request keeps its current value, or gets the default when the topic is created. Invariant: a
TopicConfig returned by `initial` or `altered` is within its limits. Names, defaults and limits are those of the table
in penstock.protocol.topic_settings.

Two settings mark a topic that is filled from elsewhere: `restoring` from a backup, and `mirror` from another cluster,
until the topic is promoted to an ordinary one. A "foreign" setting is one of Kafka's that is only stored and shown.
"""

import difflib
from collections.abc import Collection, Iterable
from dataclasses import dataclass, replace
from typing import Any

from penstock.protocol.default_retention import MARKS, DefaultRetention
from penstock.protocol.health_advice import ATTACHING
from penstock.protocol.limits import (
    DEFAULT_DELETE_RETENTION_MS,
    MAX_DURATION_MS,
)
from penstock.protocol.lineage import TopicLineage
from penstock.protocol.mirror_setting import MIRROR_ENTRIES, MirrorSetting
from penstock.protocol.retention_pause import RetentionPause
from penstock.protocol.tombstones import DELETE_RETENTION
from penstock.protocol.topic_settings import TOPIC_SETTINGS, SettingType, TopicSetting, default_min_insync
from penstock.raft.metadata.topic_config_fields import TopicConfigFields
from penstock.v1 import common_pb2 as common
from penstock.v1 import topic_service_pb2 as pb


class InvalidConfigError(ValueError):
    """A setting is unknown or out of range. `name` is the field of v1.TopicConfig."""

    def __init__(self, name: str, message: str, one_at_a_time: str = "") -> None:
        super().__init__(message)
        self.name = name
        self.one_at_a_time = one_at_a_time or message
        """The message for somebody who can change only one setting with each request."""


@dataclass(frozen=True, slots=True)
class TopicConfig(TopicConfigFields):
    """All settings of one topic, with their values. Enums are those of v1. Times in ms; None means no limit."""

    explicit: frozenset[str] = frozenset()
    """Settings that count as set although they may have their default, by their names in the API.

    It also has, as `name=value`, settings from Kafka clients that have no effect here, or not quite the same one.
    """
    lineage: str = ""
    """The text of the topic's TopicLineage. While the topic is mirrored, this is the lineage of its source."""

    @property
    def whole_lineage(self) -> str:
        """The lineage that clients are told. That of a mirrored topic ends with its source."""
        if not self.mirror:
            return self.lineage
        return str(TopicLineage.parse(self.lineage).continued(MirrorSetting.parse(self.mirror).origin.topic_id, None))

    @property
    def foreign(self) -> dict[str, str]:
        """The settings from Kafka clients that have no effect here."""
        # Mirrors keep notes of their own in `explicit`, under the prefixes MIRROR_ENTRIES.
        kept = (one for one in self.explicit if "=" in one and not one.startswith(MIRROR_ENTRIES))
        return dict(sorted(one.split("=", 1) for one in kept))

    @property
    def retention_pause(self) -> RetentionPause:
        """The time that does not count for the age of records which were restored, promoted or copied."""
        return RetentionPause.of(self.explicit)

    @property
    def default_retention(self) -> DefaultRetention:
        """The limits of the retention that nobody has named for the topic. They spare what queues need (rule 82)."""
        return DefaultRetention.of(self.explicit)

    @property
    def compacts(self) -> bool:
        """Whether only the latest record of each key is kept. Then every record must have a key."""
        return self.cleanup_policy in _COMPACTING

    @property
    def reads_records(self) -> bool:
        """Whether the leader reads the records of each batch, and not only its header."""
        checks_schemas = self.key_schema_validation or self.value_schema_validation
        return self.cleanup_policy in _COMPACTING or checks_schemas or self.key_index

    @property
    def deletes(self) -> bool:
        """Whether the oldest records are deleted according to retention_time and retention_bytes."""
        return self.cleanup_policy in _DELETING

    @property
    def deletes_finished(self) -> bool:
        """Whether records are deleted when all queues (share groups) have finished them (rule 82)."""
        return self.finished_retention_ms is not None and self.deletes and not (self.restoring or self.mirror)

    @property
    def deletes_by_default(self) -> bool:
        """Whether a default retention deletes records now. It does not while a restore or a mirror fills the topic."""
        return bool(self.default_retention) and self.deletes and not (self.restoring or self.mirror)

    @property
    def is_tiered(self) -> bool:
        """Whether the topic reads old records from its backups (tiered storage). A mirrored one may, too."""
        return self.remote_storage

    @property
    def is_attaching(self) -> bool:
        """Whether a restore gives the topic the tier of a backup, instead of copying its records (rule 104)."""
        return ATTACHING in self.restoring

    @property
    def against_tier(self) -> str:
        """The name of the topic's setting that conflicts with tiered storage, or "" if there is none."""
        if self.compacts:
            return "compaction"
        return "" if self.finished_retention_ms is None else "finished_retention_time"

    def to_proto(self) -> pb.TopicConfig:
        """Return the settings in the API's form."""
        plain = {name: getattr(self, attribute) for name, attribute in _PLAIN.items()}
        config = pb.TopicConfig(**plain, explicit=sorted(self.explicit))
        for name, attribute in _DURATIONS.items():
            milliseconds = getattr(self, attribute)
            if milliseconds is not None:
                getattr(config, name).FromMilliseconds(milliseconds)
        return config


_COMPACTING = frozenset({common.CLEANUP_POLICY_COMPACT, common.CLEANUP_POLICY_COMPACT_AND_DELETE})
_DELETING = frozenset({common.CLEANUP_POLICY_DELETE, common.CLEANUP_POLICY_COMPACT_AND_DELETE})
_SETTINGS = {setting.field: setting for setting in TOPIC_SETTINGS}
"""The topic settings by their names in the API."""
_DURATIONS = {name: one.attribute for name, one in _SETTINGS.items() if one.type is SettingType.DURATION}
_PLAIN = {name: one.attribute for name, one in _SETTINGS.items() if name not in _DURATIONS}
_CHECK_ORDER = sorted(TOPIC_SETTINGS, key=lambda setting: setting.type)
RETENTION_LIMITS = ("retention_time", "retention_bytes", "finished_retention_time")
"""The settings that have an effect only with a policy that deletes."""
_RETENTION = frozenset({"cleanup_policy", *RETENTION_LIMITS})
_EXPLICIT = "explicit"
MAX_FOREIGN = 50
"""The maximum number of settings without effect that a topic keeps."""
MAX_FOREIGN_CHARACTERS = 500
"""The maximum length of the name and the value of such a setting."""


def defaults(replication_factor: int) -> TopicConfig:
    """Return the default settings."""
    return TopicConfig(min_insync_replicas=default_min_insync(replication_factor))


def initial(asked: pb.TopicConfig, replication_factor: int) -> TopicConfig:
    """Return the settings of a new topic, for which a request has `asked`. Raises InvalidConfigError."""
    config = _changed(defaults(replication_factor), asked, replication_factor)
    return _with_lineage(config, asked) if _is_being_filled(config) else config


def from_proto(message: pb.TopicConfig) -> TopicConfig:
    """Return the settings of which `to_proto` has made the message."""
    return TopicConfig(**_values(message), explicit=frozenset(message.explicit))


def altered(present: TopicConfig, asked: pb.TopicConfig, reset: Iterable[str], replication_factor: int) -> TopicConfig:
    """Return `present` with the settings in `reset` set to their defaults, and then those in `asked` changed.

    In `reset`, `name=` removes a Kafka setting that has no effect here. Raises InvalidConfigError, also for a name that
    is both reset and set.
    """
    default_config, was_being_filled = defaults(replication_factor), _is_being_filled(present)
    for name in reset:
        if name.endswith("="):
            present = replace(present, explicit=_without(present.explicit, {name[:-1]}))
            continue
        if name not in _SETTINGS:
            near = difflib.get_close_matches(name, _SETTINGS, 1)
            hint = f"did you mean {near[0]}?" if near else f"settings are: {', '.join(_SETTINGS)}"
            raise InvalidConfigError(name[:100], f"topics have no setting named {name[:100]!r}; {hint}")
        if _is_set(asked, name):
            raise InvalidConfigError(name, f"{name} is both set and reset")
        reset_value = {_SETTINGS[name].attribute: getattr(default_config, _SETTINGS[name].attribute)}
        present = replace(present, **reset_value, explicit=present.explicit - {name, MARKS.get(name)})
    config = _changed(present, asked, replication_factor)
    return _with_lineage(config, asked) if was_being_filled else config


def _is_being_filled(config: TopicConfig) -> bool:
    return bool(config.restoring or config.mirror)


def _with_lineage(config: TopicConfig, asked: pb.TopicConfig) -> TopicConfig:
    """Take the lineage of a request for a topic that is being restored or mirrored.

    The request that opens the topic to producers must state it again. An older client, or an operator who gives up a
    restore, does not: the logs may then end below the stored ends, so the topic keeps no lineage.
    """
    if _is_being_filled(config) and not asked.HasField("lineage"):
        return config
    try:
        lineage = TopicLineage.parse(asked.lineage)
    except ValueError as error:
        raise InvalidConfigError("lineage", f"lineage is invalid: {error}") from error
    if not lineage.is_final:
        raise InvalidConfigError("lineage", "lineage must have the ends of all its topics")
    return replace(config, lineage=asked.lineage)


def _is_set(asked: pb.TopicConfig, name: str) -> bool:
    return any(field.name == name for field, _ in asked.ListFields())


def _changed(base: TopicConfig, asked: pb.TopicConfig, replication_factor: int) -> TopicConfig:
    foreign = {one for one in asked.explicit if "=" in one[1:]}  # `name=value`, with a name that is not empty
    kept = _without(base.explicit, {one.partition("=")[0] for one in foreign})
    config = replace(base, **_values(asked), explicit=kept | foreign | (_SETTINGS.keys() & set(asked.explicit)))
    config = _with_named_tombstone_time(config, asked)
    config = _with_default_marks(config, asked)
    _check(config, replication_factor)
    _check_foreign(config)
    _check_mirror(config)
    _check_together(config, asked)
    return config


def _with_named_tombstone_time(config: TopicConfig, asked: pb.TopicConfig) -> TopicConfig:
    """Note a request that sets delete_retention_time to its default, since tombstones then wait for no group.

    A restore or a mirror sets every setting, and so does a request with the settings of an answer, which has `mirror`
    even if that is empty. Of those only `explicit` counts.
    """
    if not asked.HasField("delete_retention_time") or DELETE_RETENTION in asked.explicit:
        return config
    if _is_being_filled(config):
        return replace(config, explicit=config.explicit - {DELETE_RETENTION})
    needs_note = config.delete_retention_ms == DEFAULT_DELETE_RETENTION_MS and not asked.HasField("mirror")
    return replace(config, explicit=config.explicit | {DELETE_RETENTION}) if needs_note else config


def _with_default_marks(config: TopicConfig, asked: pb.TopicConfig) -> TopicConfig:
    """Note which limits of a request are defaults. A topic with `key_index` keeps none of those: its events stay."""
    asked_marks = {mark for name, mark in MARKS.items() if _is_set(asked, name)}
    explicit = config.explicit - asked_marks | asked_marks.intersection(asked.explicit)
    if not config.key_index:
        return replace(config, explicit=explicit)
    ended = [_SETTINGS[name] for name, mark in MARKS.items() if mark in explicit]
    unlimited: dict[str, Any] = {one.attribute: one.default for one in ended}
    return replace(config, **unlimited, explicit=explicit.difference(MARKS.values()))


def _values(message: pb.TopicConfig) -> dict[str, Any]:
    names = [field.name for field, _ in message.ListFields() if field.name in _SETTINGS]
    return {_SETTINGS[name].attribute: _value(message, name) for name in names}


def _without(explicit: frozenset[str], names: Collection[str]) -> frozenset[str]:
    """Return `explicit` without the `name=value` entries that have one of these names."""
    return frozenset(one for one in explicit if "=" not in one or one.partition("=")[0] not in names)


def _check_foreign(config: TopicConfig) -> None:
    if len(config.foreign) > MAX_FOREIGN:
        text = f"the topic would have {len(config.foreign)} settings without effect, the limit is {MAX_FOREIGN}"
        raise InvalidConfigError(_EXPLICIT, text)
    for name, _, value in (one.partition("=") for one in sorted(config.explicit)):
        if len(name) + len(value) > MAX_FOREIGN_CHARACTERS:
            text = f"{name[:100]} and its value have more than {MAX_FOREIGN_CHARACTERS} characters"
            raise InvalidConfigError(_EXPLICIT, text)


def _check_mirror(config: TopicConfig) -> None:
    if not config.mirror:
        return
    try:
        MirrorSetting.parse(config.mirror)
    except ValueError as error:
        text = f"mirror is not as `penstock mirror` writes it, and only that sets it: {str(error)[:100]}"
        raise InvalidConfigError("mirror", text) from error
    if config.restoring:
        text = "a topic cannot have both mirror and restoring: use another topic, or `penstock mirror promote` first"
        raise InvalidConfigError("restoring", text)


def _value(asked: pb.TopicConfig, name: str) -> int | bool | float | str:
    if name not in _DURATIONS:
        value: int | bool | float | str = getattr(asked, name)
        return value
    duration = getattr(asked, name)
    milliseconds: int = duration.seconds * 1000 + duration.nanos // 1_000_000
    least = _SETTINGS[name].least
    if not least <= milliseconds <= MAX_DURATION_MS:
        raise InvalidConfigError(name, f"{name} {milliseconds} ms is not in {least}..{MAX_DURATION_MS} ms")
    return milliseconds


def _check(config: TopicConfig, replication_factor: int) -> None:
    for setting in _CHECK_ORDER:
        if problem := _problem(setting, getattr(config, setting.attribute), replication_factor):
            raise InvalidConfigError(setting.field, f"{setting.field} {problem}")


def _problem(setting: TopicSetting, value: Any, replication_factor: int) -> str | None:
    """Say why a value is out of range. Durations are checked when they are read, in `_value`."""
    match setting.type:
        case SettingType.REPLICA_COUNT if value < setting.least:
            return f"is {value}; it must be {setting.least} or more"
        case SettingType.REPLICA_COUNT if value > replication_factor:
            return f"{value} is above the replication factor {replication_factor}"
        case SettingType.CHOICE if all(value != choice.number for choice in setting.choices):
            return f"{value} is unknown; {setting.legend}"
        case SettingType.INTEGER if not setting.least <= value <= setting.most:
            return f"{value} is not in {setting.least}..{setting.most}"
        case SettingType.BYTE_LIMIT if value >= 2**63:
            return "must be below 2^63"
        case SettingType.TEXT if len(value) > setting.most:
            return f"has more than {setting.most} characters"
        case SettingType.RATIO if not 0 <= value <= 1:  # this also refuses NaN
            return f"{value} is not in 0..1"
    return None


def _check_together(config: TopicConfig, asked: pb.TopicConfig) -> None:
    """Refuse settings that contradict each other. The error names the one to change."""
    max_lag_ms, min_lag_ms = config.max_compaction_lag_ms, config.min_compaction_lag_ms
    if max_lag_ms is not None and max_lag_ms < min_lag_ms:
        at_fault = "max_compaction_lag" if _is_set(asked, "max_compaction_lag") else "min_compaction_lag"
        text = f"max_compaction_lag {max_lag_ms} ms is below min_compaction_lag {min_lag_ms} ms"
        raise InvalidConfigError(at_fault, text)
    _check_tier(config, asked)
    if (
        not config.deletes
        and not (asked.restoring or config.mirror)
        and any(_is_set(asked, name) for name in _RETENTION - set(asked.explicit))
    ):
        _refuse_retention(config, asked)


def _check_tier(config: TopicConfig, asked: pb.TopicConfig) -> None:
    """Check the tier's settings. As in Kafka, Kafka clients may explicitly set a local retention without effect."""
    if config.remote_storage and config.against_tier:
        raise InvalidConfigError("remote_storage", f"a topic cannot have both remote_storage and {config.against_tier}")
    if config.remote_storage or asked.restoring or config.mirror:
        return
    for name in ("local_retention_time", "local_retention_bytes"):
        if _is_set(asked, name) and name not in asked.explicit and getattr(config, _SETTINGS[name].attribute):
            text = f"{name} has no effect unless remote_storage is true"
            raise InvalidConfigError(name, f"{text}: set that too", f"{text}: change that first")


def _refuse_retention(config: TopicConfig, asked: pb.TopicConfig) -> None:
    """Refuse a retention without effect. The caller exempts restores, mirrors, and Kafka clients' settings."""
    # This also checks values that were set earlier. If the policy changed to compact,delete, they would delete records.
    for name in RETENTION_LIMITS:
        if getattr(config, _SETTINGS[name].attribute) != _SETTINGS[name].default:
            way_out = "leave it out" if _is_set(asked, name) else "the topic has it: reset it in the same request"
            policy, deleting = ("compact", "compact,delete") if config.compacts else ("none", "delete")
            text = f"{name} has no effect if cleanup_policy is {policy}"
            first = f"{text}: change that to {deleting} first"
            raise InvalidConfigError(name, f"{text}; {way_out}, or use {deleting}", first)
