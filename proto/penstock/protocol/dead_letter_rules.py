"""Which topics take a queue's dead letters, and which settings keep a topic from that. Pure.

A queue that names no dead-letter topic has a *default* one for each of its topics, which the cluster creates with the
first letter. Its name begins with the queue's, so it counts for that team's quota. It ends with the name of the topic
whose records it copies, its *origin*, so that it can have the origin's rights. If the queue has no quota of bytes, it
counts for the origin's.
"""

import hashlib
import re
from typing import Protocol

from penstock.protocol.limits import MAX_TOPIC_NAME

_MARK = ".__dead__."
_NOT_IN_QUEUE_PART = re.compile(r"__dead__|[^a-zA-Z0-9._-]")
_DIGEST_CHARACTERS = 8


def dead_letter_topic_of(queue: str, named: str | None, topic: str) -> str:
    """Return the topic for a queue's dead letters from `topic`. `named` is the queue's setting."""
    if named:
        return named
    most = MAX_TOPIC_NAME - len(_MARK)
    origin = _fitted(topic, topic, most - 1 - _DIGEST_CHARACTERS)
    return _fitted(queue, _NOT_IN_QUEUE_PART.sub("-", queue), most - len(origin)) + _MARK + origin


def _fitted(name: str, allowed: str, most: int) -> str:
    """Return a name, or if it has to be changed or cut, as much of `allowed` as fits beside a digest of it."""
    if allowed == name and len(name) <= most:
        return name
    digest = hashlib.sha256(name.encode()).hexdigest()[:_DIGEST_CHARACTERS]
    return f"{allowed[: most - 1 - _DIGEST_CHARACTERS]}-{digest}"


def origin_topic(name: str) -> str:
    """Return the origin of a default dead-letter topic, or "" for the name of any other topic."""
    return name.partition(_MARK)[2]


def is_default_of(queue: str, name: str) -> bool:
    """Whether a name is that of one of this queue's default dead-letter topics."""
    return bool(origin := origin_topic(name)) and name == dead_letter_topic_of(queue, None, origin)


class DeadLetterSettings(Protocol):
    """The settings that the rule reads besides the cleanup policy, whose form differs between node and client."""

    @property
    def key_schema_validation(self) -> bool:
        """Whether keys must have a schema."""
        ...

    @property
    def value_schema_validation(self) -> bool:
        """Whether values must have a schema."""
        ...


def dead_letter_obstacles(config: DeadLetterSettings, *, compacts: bool) -> dict[str, str]:
    """Return the settings with which a topic would lose or refuse dead letters, each with what the topic then does."""
    rules = (
        ("cleanup_policy", compacts, "is compacted"),
        ("key_schema_validation", config.key_schema_validation, "checks schemas"),
        ("value_schema_validation", config.value_schema_validation, "checks schemas"),
    )
    return {name: what for name, applies, what in rules if applies}
