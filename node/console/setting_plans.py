"""Words a topic's settings for the console, and turns the text of a field into a request. Pure.

Values are read and written by the code of `penstock topic alter` and `describe`. A dialog changes one setting at a
time, so errors advise only what can be done in that way.
"""

from penstock.internal.v1 import console_pb2 as pb
from penstock.node.cluster.controller.topics import factor_of, setting_values
from penstock.protocol.errors import PenstockError
from penstock.protocol.reasons import Reason
from penstock.protocol.retention_limits import WRONG_STATES, RetentionLimits, loses_events
from penstock.protocol.setting_text import (
    UNITS_MS,
    UNLIMITED,
    SettingValueError,
    exact_duration,
    is_none,
    put_value,
    renamed,
    value_text,
)
from penstock.protocol.topic_settings import TOPIC_SETTINGS, SettingType, TopicSetting, no_spare_replica
from penstock.raft.metadata import topic_config
from penstock.raft.metadata.image import TopicInfo
from penstock.v1.topic_service_pb2 import AlterTopicRequest

_ORDER = (
    "cleanup_policy",
    "retention_ms",
    "retention_bytes",
    "finished_retention_ms",
    "remote_storage",
    "local_retention_ms",
    "local_retention_bytes",
    "min_insync_replicas",
    "max_batch_bytes",
    "timestamp_type",
    "timestamp_before_max_ms",
    "timestamp_after_max_ms",
    "delete_retention_ms",
    "min_compaction_lag_ms",
    "max_compaction_lag_ms",
    "min_dirty_ratio",
    "key_schema_validation",
    "value_schema_validation",
    "unclean_leader_election",
)
"""By subject. Settings that are not named here come last."""
_SUMMARIZED = {one.name: one for one in TOPIC_SETTINGS if one.summary}
SHOWN = {name: _SUMMARIZED[name] for name in (*_ORDER, *_SUMMARIZED)}
"""The settings that the console shows and changes, by name."""
_NAMES = {one.field: one.name for one in TOPIC_SETTINGS}
_QUOTED = 50
"""How many characters of a wrong text an error repeats."""


def shown_settings(topic: TopicInfo) -> list[pb.ShownSetting]:
    """Return the settings of a topic, with what a dialog needs to change each."""
    values, factor = setting_values(topic.config), factor_of(topic)
    return [
        pb.ShownSetting(
            name=one.name,
            value=_shown(one, values[one.name]),
            summary=one.summary,
            choices=_choices(one),
            hint=_hint(one, factor),
        )
        for one in SHOWN.values()
    ]


def plan(topic: TopicInfo, name: str, text: str | None) -> tuple[AlterTopicRequest, pb.ChangeSettingResponse]:
    """Return the request that gives a setting this text, or its default if that is None, and what it would do.

    Raises INVALID_CONFIG.
    """
    request, factor = _request(topic, name, text), factor_of(topic)
    try:
        config = topic_config.altered(topic.config, request.config, request.reset, factor)
    except topic_config.InvalidConfigError as error:
        raise PenstockError(Reason.INVALID_CONFIG, renamed(error.one_at_a_time, _NAMES)) from error
    before, after = setting_values(topic.config), setting_values(config)
    changes = [
        pb.SettingChange(name=one.name, before=_shown(one, before[one.name]), after=_shown(one, after[one.name]))
        for one in SHOWN.values()
        if before[one.name] != after[one.name]
    ]
    is_minimum_changed = config.min_insync_replicas != topic.config.min_insync_replicas
    warning = no_spare_replica(topic.name, factor, config.min_insync_replicas) if is_minimum_changed else ""
    # A default limit has kept what queues need, so naming it may delete more at any value.
    named = set(topic.config.default_retention.settings).difference(config.default_retention.settings)
    binding = before | {name: SHOWN[name].default for name in named}
    return request, pb.ChangeSettingResponse(
        changes=changes,
        keeps_less=RetentionLimits.of(after).keeps_less_than(RetentionLimits.of(binding)),
        warning=WRONG_STATES if loses_events(before, after) else warning,
    )


def _request(topic: TopicInfo, name: str, text: str | None) -> AlterTopicRequest:
    setting, request = SHOWN.get(name), AlterTopicRequest(name=topic.name)
    if setting is None:
        raise PenstockError(Reason.INVALID_CONFIG, f"the console has no setting named {name[:_QUOTED]!r}")
    if text is None or is_none(setting, text):
        request.reset.append(setting.field)
        return request
    try:
        put_value(request.config, setting, text)
    except SettingValueError as error:
        wrong = repr(text[:_QUOTED]) if text.strip() else "empty"
        message = f"{name} cannot be {wrong}. {_hint(setting, factor_of(topic))}"
        raise PenstockError(Reason.INVALID_CONFIG, message) from error
    if name == "cleanup_policy" and not topic_config.from_proto(request.config).deletes:
        request.reset.extend(topic_config.RETENTION_LIMITS)  # such a policy is refused beside them
    return request


def _shown(setting: TopicSetting, value: object) -> pb.ShownValue:
    shown = pb.ShownValue(text=value_text(value))
    if setting.type is SettingType.BYTE_LIMIT and not value:
        shown.meaning = UNLIMITED
    elif isinstance(value, int) and setting.type is SettingType.DURATION:
        shown.meaning = exact_duration(value)
    elif isinstance(value, int) and setting.name.endswith("_bytes"):
        shown.size_bytes = value
    return shown


def _choices(setting: TopicSetting) -> list[str]:
    if setting.type is SettingType.BOOLEAN:
        return [value_text(one) for one in (True, False)]
    return [one.name for one in setting.choices]


def _hint(setting: TopicSetting, factor: int) -> str:
    """Say what can be typed."""
    match setting.type:
        case SettingType.DURATION:
            unlimited = f" Or: {UNLIMITED}." if setting.default is None else ""
            return f"Type a whole number with a unit ({', '.join(UNITS_MS)}), as in 7 d. Without one: ms.{unlimited}"
        case SettingType.REPLICA_COUNT:
            return f"Type a whole number from {setting.least} to {factor}, the number of replicas."
        case SettingType.INTEGER:
            return f"Type a whole number from {setting.least} to {setting.most}."
        case SettingType.BYTE_LIMIT:
            return "Type a whole number of bytes, or 0 for no limit."
        case SettingType.RATIO:
            return "Type a number from 0 to 1, as in 0.5."
        case SettingType.TEXT:
            return f"Type at most {setting.most} characters."
        case SettingType.CHOICE | SettingType.BOOLEAN:
            return ""
