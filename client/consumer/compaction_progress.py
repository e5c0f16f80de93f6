"""Decides whether a reader that has stopped at an offset of a compacted log has the state of its keys. Pure.

See rule 110 of replication-rules.md. A reader asks the leader before it begins, and again when it has arrived.
"""

from typing import NamedTuple


class CompactionProgress(NamedTuple):
    """How far a leader may have compacted its log. The fields are those of v1.FoundOffset."""

    leader_epoch: int = -1
    compacted_below: int = 0
    tombstones_below: int = 0

    def has_overtaken(self, end: int) -> bool:
        """Return whether a key may have lost its records below `end` to a later one. The reader must then read on."""
        return self.compacted_below > end

    def may_hide_tombstones(self, before: CompactionProgress) -> bool:
        """Return whether a reader that began at `before` may have a deleted key's value. It must then read again."""
        return (self.leader_epoch, self.tombstones_below) != (before.leader_epoch, before.tombstones_below)
