"""How backups and mirrors choose and name the default dead-letter topics of queues: each goes with its origin. Pure.

Such a topic is named `QUEUE.__dead__.TOPIC`, and holds copies of the records of TOPIC, its origin.
"""

from collections.abc import Mapping
from fnmatch import fnmatchcase

from penstock.protocol.dead_letter_rules import dead_letter_topic_of, origin_topic


def is_letters_of(name: str, topic: str) -> bool:
    """Whether `name` is a default dead-letter topic of some queue of `topic`. A very long origin is cut in it."""
    origin = origin_topic(name)
    return bool(origin) and origin == origin_topic(dead_letter_topic_of("queue", None, topic))


def matches(name: str, pattern: str) -> bool:
    """Whether a shell pattern means a topic. Only one with `__dead__` in it is matched against such a topic's name."""
    if not (origin := origin_topic(name)):
        return fnmatchcase(name, pattern)
    is_named = "__dead__" in pattern and fnmatchcase(name, pattern)
    return is_named or matches(origin, pattern) or is_letters_of(name, pattern)


def new_name(name: str, renames: Mapping[str, str]) -> str | None:
    """Return the name that `renames` give a topic, itself or by its origin. None if they do not concern it."""
    if name in renames or not (origin := origin_topic(name)):
        return renames.get(name)
    new = next((new for old, new in renames.items() if is_letters_of(name, old)), None) or new_name(origin, renames)
    queue = name.removesuffix(f".__dead__.{origin}")
    return None if new is None else dead_letter_topic_of(queue, None, new)


def changes_for[Value](name: str, changes: Mapping[str, Value]) -> Mapping[str, Value]:
    """Return what a topic gets of the settings that an operator gives all copies. They could delete dead letters."""
    return {} if origin_topic(name) else changes
