"""The time that does not count for the age of records which have come from a backup or from another topic. Pure.

Records keep their timestamps when they are restored, promoted or copied, and may be older than their topic's retention
by then. So the topic gets a pause: its older records count as younger by that much, but never as younger than the end
of the pause. They are deleted at the pace at which they were written, and later records are not affected.
"""

import re
from collections.abc import Iterable
from dataclasses import dataclass

RETENTION_PAUSED = "retention.paused="
"""The prefix of the entry of TopicConfig.explicit that has the pause."""
_ENTRY = re.compile(rf"{re.escape(RETENTION_PAUSED)}([0-9]{{1,18}}),([0-9]{{1,18}})")


@dataclass(frozen=True, slots=True)
class RetentionPause:
    """A time in which a topic's records have not aged. `end_ms` is a wall time."""

    length_ms: int = 0
    end_ms: int = 0

    @classmethod
    def of(cls, explicit: Iterable[str]) -> RetentionPause:
        """Return the pause in a topic's entries. Without a valid one, it has no length."""
        found = next(filter(None, map(_ENTRY.fullmatch, sorted(explicit))), None)
        return cls() if found is None else cls(int(found[1]), int(found[2]))

    @property
    def entry(self) -> str:
        """The entry of TopicConfig.explicit."""
        return f"{RETENTION_PAUSED}{self.length_ms},{self.end_ms}"

    def followed_by(self, length_ms: int, end_ms: int) -> RetentionPause:
        """Return one pause for this and a later one. No record counts as older under it than under both."""
        return RetentionPause(self.length_ms + length_ms, max(self.end_ms, end_ms)) if length_ms > 0 else self

    def ages_from(self, timestamp_ms: int) -> int:
        """Return the time from which the age of a record with this timestamp counts."""
        return max(timestamp_ms, min(timestamp_ms + self.length_ms, self.end_ms))

    def first_kept(self, cutoff_ms: int) -> int:
        """Return the lowest timestamp of the records whose age counts from `cutoff_ms` or later."""
        return cutoff_ms - self.length_ms if cutoff_ms <= self.end_ms else cutoff_ms


NO_PAUSE = RetentionPause()
