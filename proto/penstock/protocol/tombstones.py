"""How long tombstones stay, and when a reader may have missed one (rules 110 and 133 of replication-rules.md). Pure.

A tombstone's time counts from the start of the compaction that removes its key's value. So a reader that has the value
began before that, and only a reader that has been at work for about that time can have missed the tombstone.
"""

from collections.abc import Container
from typing import NamedTuple

from penstock.protocol.limits import DEFAULT_DELETE_RETENTION_MS

GROUP_WAIT_MS = 30 * 86_400_000
"""The longest time for which a tombstone waits for groups and queues."""
DELETE_RETENTION = "delete_retention_time"
"""The setting's name in the API, and so in TopicConfig.explicit."""


def waits_for_groups(delete_retention_ms: int, explicit: Container[str]) -> bool:
    """Return whether a topic's tombstones wait for its groups: nobody has named how long they stay."""
    return delete_retention_ms == DEFAULT_DELETE_RETENTION_MS and DELETE_RETENTION not in explicit


def may_outlast_tombstones(elapsed_ms: int, kept_ms: int) -> bool:
    """Return whether a tombstone that stays for `kept_ms` may have gone within this time after its value was read.

    Half of it is a margin, for the time that a compaction takes and for clocks that differ.
    """
    return 2 * elapsed_ms >= kept_ms


class ReadingStart(NamedTuple):
    """The moment since which a group has only moved forward in a compacted partition."""

    time_ms: int
    """The wall time."""
    tombstones_below: int = 0
    """Tombstones below this offset were gone by then, and so were the values that they had deleted."""

    def may_have_missed(self, position: int, tombstones_below: int, now_ms: int, kept_ms: int) -> bool:
        """Return whether the group may have a value whose tombstone was removed before it came to `position`."""
        is_overtaken = position > 0 and tombstones_below > max(position, self.tombstones_below)
        return is_overtaken and may_outlast_tombstones(now_ms - self.time_ms, kept_ms)
