"""Reads and writes the values of topic settings as users do, for the client, the command line and the console. Pure.

It checks only the range of a value's type. A setting's own limits are left to the controller, whose version decides
them.
"""

import math
import re
from collections.abc import Mapping

from penstock.protocol.limits import MAX_DURATION_MS
from penstock.protocol.topic_settings import SettingType, TopicSetting
from penstock.v1.topic_service_pb2 import TopicConfig

type ConfigValue = str | int | float | bool | None

UNLIMITED = "unlimited"
UNITS_MS = {"d": 86_400_000, "h": 3_600_000, "min": 60_000, "s": 1_000, "ms": 1}
"""The units of durations. There is no `m`: a retention that is meant in months must not be taken as minutes."""
_WITH_UNIT = re.compile(rf"([0-9]{{1,20}}) ?({'|'.join(UNITS_MS)})")
_NONE = frozenset({"none", UNLIMITED, "-1"})
_KAFKA_FOR_EVER = 2**63 - 1
"""Kafka's value for an unlimited time."""
_TRUTH = {"true": True, "1": True, "yes": True, "on": True, "false": False, "0": False, "no": False, "off": False}


class SettingValueError(ValueError):
    """A value is not of its setting's type."""

    def __init__(self, name: str, value: ConfigValue, expected: str) -> None:
        super().__init__(f"{name} is {value!r}, not {expected}")


def value_text(value: object) -> str:
    """Return a value as `put_value` reads it. None stands for no limit, and a choice is given by its name."""
    return UNLIMITED if value is None else str(value).lower()


def exact_duration(ms: int) -> str:
    """Return a duration in the largest unit that divides it, as `put_value` reads it: 7 d, 90 s."""
    unit = next(unit for unit, size in UNITS_MS.items() if ms % size == 0) if ms else "ms"
    return f"{ms // UNITS_MS[unit]} {unit}"


def is_none(setting: TopicSetting, value: ConfigValue) -> bool:
    """Return whether the value means no limit, also in Kafka's notation. A request resets such a setting."""
    text = str(value).strip().lower()
    return setting.default is None and (text in _NONE or text in {str(_KAFKA_FOR_EVER), str(setting.kafka_unlimited)})


def put_value(message: TopicConfig, setting: TopicSetting, value: ConfigValue) -> None:
    """Set a setting in the message, unless its value `is_none`. Raises SettingValueError."""
    if setting.type is not SettingType.DURATION:
        setattr(message, setting.field, _parsed(setting, value))
    elif not is_none(setting, value):
        getattr(message, setting.field).FromMilliseconds(_parsed(setting, value))


def renamed(text: str, names: Mapping[str, str]) -> str:
    """Return the text of an error with other names for settings. What it quotes stays."""
    return re.sub(r"'[^']*'|\w+", lambda word: names.get(word[0], word[0]), text)


def _parsed(setting: TopicSetting, value: ConfigValue) -> int | float | str:
    name, text = setting.name, str(value).strip()
    match setting.type:
        case SettingType.DURATION:  # where it cannot be unlimited, Kafka's "for ever" is the longest time
            return MAX_DURATION_MS if text == str(_KAFKA_FOR_EVER) else _duration(name, value)
        case SettingType.REPLICA_COUNT:
            return _integer(name, value, setting.least, 2**32 - 1)
        case SettingType.CHOICE:
            return _choice(setting, value)
        case SettingType.INTEGER:
            return _integer(name, value, min(setting.least, 1), 2**31 - 1)
        case SettingType.BYTE_LIMIT:
            is_unlimited = text.lower() in {*_NONE, str(setting.kafka_unlimited).lower()}
            return 0 if is_unlimited else _integer(name, value, 0, 2**63 - 1)
        case SettingType.TEXT:
            return str(value)
        case SettingType.RATIO:
            return _ratio(name, value)
        case SettingType.BOOLEAN:
            return _word(name, value, _TRUTH, "true or false")


def _duration(name: str, value: ConfigValue) -> int:
    found = _WITH_UNIT.fullmatch(str(value).strip())
    return _integer(name, int(found[1]) * UNITS_MS[found[2]] if found else value, 0, MAX_DURATION_MS)


def _integer(name: str, value: ConfigValue, low: int, high: int) -> int:
    try:
        number = int(value) if isinstance(value, int | str) and not isinstance(value, bool) else None
    except ValueError:
        number = None
    if number is None or not low <= number <= high:
        raise SettingValueError(name, value, f"a whole number from {low} to {high}")
    return number


def _ratio(name: str, value: ConfigValue) -> float:
    try:
        ratio = float(value) if isinstance(value, int | float | str) and not isinstance(value, bool) else math.nan
    except ValueError:
        ratio = math.nan
    if not 0 <= ratio <= 1:
        raise SettingValueError(name, value, "a number from 0 to 1")
    return ratio


def _choice(setting: TopicSetting, value: ConfigValue) -> int:
    words = {word: one.number for one in setting.choices for word in (one.name, one.kafka_name.lower()) if word}
    if any("," in word for word in words):  # a list, in any order
        value = ",".join(sorted(part.strip() for part in str(value).split(",")))
    return _word(setting.name, value, words, "one of " + ", ".join(words))


def _word[T](name: str, value: ConfigValue, words: Mapping[str, T], expected: str) -> T:
    chosen = words.get(str(value).strip().lower())
    if chosen is None:
        raise SettingValueError(name, value, expected)
    return chosen
