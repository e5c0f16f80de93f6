"""Which limits of a topic's retention nobody has named for it, because they came from [topic_defaults]. Pure.

Such a limit deletes no waiting job and no dead letter, and ends when the topic gets `key_index` (ADR 91). An entry of
TopicConfig.explicit marks it. A request that sets or resets the limit without that entry removes the mark.
"""

from collections.abc import Collection
from dataclasses import dataclass

MARKS = {"retention_time": "retention_time:default", "retention_bytes": "retention_bytes:default"}
"""The entry of each limit, by the limit's name in the API."""
_FIELDS = {"retention_ms": "retention_time", "retention_bytes": "retention_bytes"}


@dataclass(frozen=True, slots=True)
class DefaultRetention:
    """The limits of a topic that are defaults. It is false if there are none."""

    settings: tuple[str, ...] = ()
    """`retention_ms`, `retention_bytes`, or both."""

    def __bool__(self) -> bool:
        return bool(self.settings)

    @classmethod
    def of(cls, explicit: Collection[str]) -> DefaultRetention:
        """Return the limits that a topic's entries mark."""
        return cls(tuple(name for name, field in _FIELDS.items() if MARKS[field] in explicit))

    @property
    def fields(self) -> tuple[str, ...]:
        """The names of the settings in the API."""
        return tuple(_FIELDS[name] for name in self.settings)

    @property
    def entries(self) -> tuple[str, ...]:
        """The entries of TopicConfig.explicit."""
        return tuple(MARKS[field] for field in self.fields)

    def without(self, fields: Collection[str]) -> DefaultRetention:
        """Return the limits that are left if somebody sets these settings, given by their names in the API."""
        return DefaultRetention(tuple(name for name in self.settings if _FIELDS[name] not in fields))


NO_DEFAULT_RETENTION = DefaultRetention()
