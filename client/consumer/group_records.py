"""Records that know which consumer group has read them, wherever the application takes them. Pure.

Each group has a subclass of `Record`. So a record has no further field, and takes no more time to make.
"""

from functools import lru_cache
from typing import Any, ClassVar

from penstock.client.records import Record

MAX_CACHED_CLASSES = 1000


class GroupRecord(Record):
    """A record that a member of a group has read."""

    __slots__ = ()
    group: ClassVar[str]

    def __reduce__(self) -> tuple[Any, ...]:
        """Let pickle keep the group, although it cannot find the class by its name."""
        return _unpickled, (self.group, tuple(self))


@lru_cache(MAX_CACHED_CLASSES)
def record_class_of(group: str) -> type[Record]:
    """Return the class of the records that this group reads."""
    return type(Record.__name__, (GroupRecord,), {"__slots__": (), "group": group})


def _unpickled(group: str, fields: tuple[Any, ...]) -> Record:
    return record_class_of(group)(*fields)
