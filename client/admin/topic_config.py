"""Converts topic settings between the form that users write and the API's messages. Pure.

The names are those of penstock.protocol.topic_settings; Kafka's dotted names work too. Values may be text.
"""

import math
import re
from collections.abc import Iterable, Iterator, Mapping
from contextlib import contextmanager
from typing import Any, TypeAlias, TypeVar

from penstock.client.admin.descriptions import TopicConfig
from penstock.client.errors import InvalidRequestError
from penstock.protocol.limits import (
    MAX_DURATION_MS,
)
from penstock.protocol.lineage import TopicLineage
from penstock.protocol.reasons import Reason
from penstock.protocol.retention_pause import RetentionPause
from penstock.protocol.topic_settings import TOPIC_SETTINGS, SettingType, TopicSetting
from penstock.v1 import topic_service_pb2 as pb

ConfigValue: TypeAlias = str | int | float | bool | None
DurationField: TypeAlias = str
"""The name of a Duration in v1.TopicConfig."""
_Note: TypeAlias = TopicLineage | RetentionPause
"""What restores and copies pass among the settings."""
T = TypeVar("T")

_SETTINGS = {
    name: one for one in TOPIC_SETTINGS for name in (one.name, one.field, one.kafka_name, *one.aliases) if name
}
"""The settings, by each name that a user may write."""
_NONE = frozenset({"none", "unlimited", "-1"})
_KAFKA_FOR_EVER = 2**63 - 1
"""Kafka's value for an unlimited time."""
_TRUTH = {"true": True, "1": True, "yes": True, "on": True, "false": False, "0": False, "no": False, "off": False}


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
        setting = _known(name)
        if setting.type is not SettingType.DURATION:
            setattr(message, setting.field, _parsed(setting, value))
        elif not _is_none(setting, value):
            getattr(message, setting.field).FromMilliseconds(_parsed(setting, value))
    return message


@contextmanager
def named_as(names: Iterable[str]) -> Iterator[None]:
    """Make an error about settings refer to them by the names that the caller used."""
    settings = [(_SETTINGS[name], name) for name in names if name in _SETTINGS]
    caller_names = {api_name: name for setting, name in settings for api_name in (setting.name, setting.field)}
    try:
        yield
    except InvalidRequestError as error:
        message = re.sub(r"'[^']*'|\w+", lambda word: caller_names.get(word[0], word[0]), error.message)
        if error.reason is not Reason.INVALID_CONFIG or message == error.message:
            raise
        raise InvalidRequestError(error.reason, message, error.metadata) from None


def names_of_none(config: Mapping[str, ConfigValue | _Note] | None) -> list[DurationField]:
    """Return the API's names of the settings given as "none". That is their default, so they are reset, not set."""
    named = [(_known(name), value) for name, value in (config or {}).items() if not isinstance(value, _Note)]
    return [setting.field for setting, value in named if _is_none(setting, value)]


def _is_none(setting: TopicSetting, value: ConfigValue) -> bool:
    """Return whether the value means none, also in Kafka's notation."""
    text = str(value).strip().lower()
    return setting.default is None and (text in _NONE or text in {str(_KAFKA_FOR_EVER), str(setting.kafka_unlimited)})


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


def _parsed(setting: TopicSetting, value: ConfigValue) -> int | float | str:
    """Check only the range of the type. The setting's own limits are left to the server, whose version decides them."""
    name, text = setting.name, str(value).strip()
    match setting.type:
        case SettingType.DURATION:  # where it cannot be unlimited, Kafka's "for ever" is the longest time
            return MAX_DURATION_MS if text == str(_KAFKA_FOR_EVER) else _integer(name, value, 0, MAX_DURATION_MS)
        case SettingType.REPLICA_COUNT:
            return _integer(name, value, setting.least, 2**32 - 1)
        case SettingType.CHOICE:
            return _choice(setting, value)
        case SettingType.INTEGER:
            return _integer(name, value, min(setting.least, 1), 2**31 - 1)
        case SettingType.BYTE_LIMIT:
            return 0 if text in {"-1", str(setting.kafka_unlimited)} else _integer(name, value, 0, 2**63 - 1)
        case SettingType.TEXT:
            return str(value)
        case SettingType.RATIO:
            return _ratio(name, value)
        case SettingType.BOOLEAN:
            return _word(name, value, _TRUTH, "true or false")


def _invalid(name: str, value: ConfigValue, expected: str) -> InvalidRequestError:
    return InvalidRequestError(Reason.INVALID_CONFIG, f"{name} is {value!r}, not {expected}", {"name": name})


def _integer(name: str, value: ConfigValue, low: int, high: int) -> int:
    try:
        number = int(value) if isinstance(value, int | str) and not isinstance(value, bool) else None
    except ValueError:
        number = None
    if number is None or not low <= number <= high:
        raise _invalid(name, value, f"a whole number from {low} to {high}")
    return number


def _ratio(name: str, value: ConfigValue) -> float:
    try:
        ratio = float(value) if isinstance(value, int | float | str) and not isinstance(value, bool) else math.nan
    except ValueError:
        ratio = math.nan
    if not 0 <= ratio <= 1:
        raise _invalid(name, value, "a number from 0 to 1")
    return ratio


def _choice(setting: TopicSetting, value: ConfigValue) -> int:
    words = {word: one.number for one in setting.choices for word in (one.name, one.kafka_name.lower()) if word}
    if any("," in word for word in words):  # a list, in any order
        value = ",".join(sorted(part.strip() for part in str(value).split(",")))
    return _word(setting.name, value, words, "one of " + ", ".join(words))


def _word(name: str, value: ConfigValue, words: Mapping[str, T], expected: str) -> T:
    chosen = words.get(str(value).strip().lower())
    if chosen is None:
        raise _invalid(name, value, expected)
    return chosen
