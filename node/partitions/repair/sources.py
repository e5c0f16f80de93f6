"""Which batches of another replica may take the place of this log's own (rules 73, 74). Pure.

Logs that were never compacted have the same batches wherever their leader epochs agree. Compacted logs differ: one may
have removed a tombstone, while the other still has the value that it deleted. A log that mixed parts of both would
bring that key back. Markers of transactions are removed like tombstones, and the same holds for them.
Rule numbers refer to docs/internals/replication-rules.md.
"""

from enum import Enum
from typing import NamedTuple

from penstock.storage import LogState

EVERYTHING = 2**63 - 1


class Mismatch(Enum):
    """Why the batches of a compacted log cannot be taken now. In a message, each text follows the source's name."""

    BEHIND = "has values that were deleted here; it is compacted first"
    AHEAD = "has removed tombstones that this replica needs"


class CompactionStage(NamedTuple):
    """How far a log is compacted."""

    cleaned_offset: int
    """Compaction has passed all records below this offset."""
    tombstones_below: int
    """Tombstones below this offset may have been removed. All later ones are still there."""

    @property
    def applied_below(self) -> int:
        """The log has no record that a tombstone below this offset has deleted."""
        return max(self)


class RepairedLog(NamedTuple):
    """A log while its batches are replaced, from low offsets to high ones."""

    stage: CompactionStage
    applied_below: int
    """Like `CompactionStage.applied_below`, but only for the part of the log before the next batch to be replaced."""

    @classmethod
    def at(cls, state: LogState, start: int) -> RepairedLog:
        """Return a log of which the batches from `start` on are to be replaced."""
        stage = CompactionStage(state.cleaned_offset, state.tombstones_below)
        return cls(stage, EVERYTHING if start <= state.first_offset else stage.applied_below)

    def mismatch(self, source: CompactionStage, start: int, end: int) -> Mismatch | None:
        """Return why the source's batches of [start, end) could bring a deleted key back, or None if they cannot."""
        if self.stage.tombstones_below > max(start, source.applied_below):
            return Mismatch.BEHIND
        if min(source.tombstones_below, end) > max(start, self.applied_below):
            return Mismatch.AHEAD
        return None

    def after(self, source: CompactionStage, start: int, end: int) -> RepairedLog:
        """Return the log with the source's batches of [start, end)."""
        cleaned, tombstones_below = self.stage
        if source.tombstones_below > start and self.mismatch(source, start, end) is None:
            tombstones_below = max(tombstones_below, min(source.tombstones_below, end))
        stage = CompactionStage(min(cleaned, max(start, source.cleaned_offset)), tombstones_below)
        return RepairedLog(stage, min(self.applied_below, source.applied_below))
