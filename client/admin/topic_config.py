"""Converts topic settings between the form that users write and the API's messages. Pure.

The names are those of penstock.protocol.topic_settings; Kafka's dotted names work too. Values may be text.
"""

from collections.abc import Iterable, Iterator, Mapping
from contextlib import contextmanager
from typing import Any

from penstock.client.admin.descriptions import TopicConfig
from penstock.client.errors import InvalidRequestError
from penstock.protocol.default_retention import DefaultRetention
from penstock.protocol.lineage import TopicLineage
from penstock.protocol.reasons import Reason
from penstock.protocol.retention_pause import RetentionPause
from penstock.protocol.setting_text import ConfigValue as ConfigValue
from penstock.protocol.setting_text import SettingValueError, is_none, put_value, renamed
from penstock.protocol.topic_settings import TOPIC_SETTINGS, SettingType, TopicSetting
from penstock.v1 import topic_service_pb2 as pb

type DurationField = str
"""The name of a Duration in v1.TopicConfig."""
_Note = TopicLineage | RetentionPause | DefaultRetention
"""What restores and copies pass among the settings."""

_SETTINGS = {
    name: one for one in TOPIC_SETTINGS for name in (one.name, one.field, one.kafka_name, *one.aliases) if name
}
"""The settings, by each name that a user may write."""


def config_message(config: Mapping[str, ConfigValue | _Note] | None) -> pb.TopicConfig:
    """Make the message for these settings. Raises InvalidRequestError for an unknown name or an invalid value.

    Settings with the value "none" (unlimited) are left out: see `names_of_none`.
    """
    message = pb.TopicConfig()
    for name, value in (config or {}).items():
        if isinstance(value, TopicLineage):
            message.lineage = str(value)
            continue
        if isinstance(value, RetentionPause):
            message.explicit.append(value.entry)
            continue
        if isinstance(value, DefaultRetention):
            message.explicit.extend(value.entries)
            continue
        setting = _known(name)
        try:
            put_value(message, setting, value)
        except SettingValueError as error:
            raise InvalidRequestError(Reason.INVALID_CONFIG, str(error), {"name": setting.name}) from None
    return message


@contextmanager
def named_as(names: Iterable[str]) -> Iterator[None]:
    """Make an error about settings refer to them by the names that the caller used."""
    settings = [(_SETTINGS[name], name) for name in names if name in _SETTINGS]
    caller_names = {api_name: name for setting, name in settings for api_name in (setting.name, setting.field)}
    try:
        yield
    except InvalidRequestError as error:
        message = renamed(error.message, caller_names)
        if error.reason is not Reason.INVALID_CONFIG or message == error.message:
            raise
        raise InvalidRequestError(error.reason, message, error.metadata) from None


def names_of_none(config: Mapping[str, ConfigValue | _Note] | None) -> list[DurationField]:
    """Return the API's names of the settings given as "none". That is their default, so they are reset, not set."""
    named = [(_known(name), value) for name, value in (config or {}).items() if not isinstance(value, _Note)]
    return [setting.field for setting, value in named if is_none(setting, value)]


def reset_names(names: Iterable[str]) -> list[str]:
    """Return the API's names of settings that are reset to their defaults."""
    return [_known(name).field for name in ([names] if isinstance(names, str) else names)]


def config_of(message: pb.TopicConfig) -> TopicConfig:
    """Make a description of the settings. Those that the message leaves out have their defaults."""
    present = {field.name: value for field, value in message.ListFields()}
    return TopicConfig(**{one.name: _described(one, message, present.get(one.field)) for one in TOPIC_SETTINGS})


def _described(setting: TopicSetting, message: pb.TopicConfig, value: Any) -> Any:
    """Return a setting's value for a description. `value` is None if the message lacks the field."""
    if setting.type is SettingType.DURATION:
        return setting.default if value is None else value.ToMilliseconds()
    if value is None:  # the settings of feature level 1 are always sent
        value = getattr(message, setting.field) if setting.feature_level == 1 else setting.default
    return setting.choice_name(value) if setting.choices else value


def _known(name: str) -> TopicSetting:
    if name not in _SETTINGS:
        text = f"setting {name!r} is unknown; the settings are {', '.join(one.name for one in TOPIC_SETTINGS)}"
        raise InvalidRequestError(Reason.INVALID_CONFIG, text, {"name": name})
    return _SETTINGS[name]
