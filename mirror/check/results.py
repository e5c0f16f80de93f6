"""The results of `penstock mirror check`, which compares each partition of a mirror's source with its copy.

A *promoted* copy has become an ordinary, writable topic, and no longer follows the source.
"""

from dataclasses import dataclass, field
from enum import Enum
from typing import NamedTuple

from penstock.mirror.check.pairs import PartitionPair

SHOWN_DIFFERENCES = 5


class CheckVerdict(Enum):
    """The result for a partition, in a word."""

    EQUAL = "equal"
    BEHIND = "behind"
    """Equal as far as the copy has come."""
    LATE = "late"
    """Equal as far as the promoted copy goes, but the source has records beyond its end."""
    DIVERGED = "diverged"
    """Equal up to an offset. From there on the source has other records than those written to the promoted copy."""
    DIFFERENT = "different"
    UNCHECKED = "unchecked"
    """The source or the copy could not be read completely, and what was read is equal."""


class RecordDifference(NamedTuple):
    """A difference. Its text is printable, and has no record's value."""

    offset: int
    text: str


@dataclass(slots=True)
class PartitionCheck:
    """The comparison of a partition with its copy."""

    pair: PartitionPair
    start: int = 0
    end: int = 0
    """The offsets from `start` to below this were compared, as far as both sides still had them when they were read."""
    equal_records: int = 0
    difference_count: int = 0
    """The number of records that differ. In a compacted partition, keys that differ count too."""
    differences: list[RecordDifference] = field(default_factory=list)
    """The first differences, sorted by offset."""
    behind_offsets: int = 0
    """How many offsets a mirrored copy lacked when the check began. Aborted and compacted records count too."""
    late_records: int = 0
    """The source's records beyond the end of a promoted copy. After an open transaction, each offset counts."""
    diverged_at: int | None = None
    """In a promoted copy, the offset below which everything is equal, and from which on no record is."""
    problem: str = ""
    """Why the check is not complete."""

    def add(self, offset: int, text: str) -> None:
        """Count a difference."""
        self.difference_count += 1
        if len(self.differences) < SHOWN_DIFFERENCES or offset < self.differences[-1].offset:
            self.differences = sorted([*self.differences, RecordDifference(offset, text)])[:SHOWN_DIFFERENCES]

    @property
    def verdict(self) -> CheckVerdict:
        """The worst of what was found."""
        if self.difference_count:
            return CheckVerdict.DIFFERENT if self.diverged_at is None else CheckVerdict.DIVERGED
        if self.problem:
            return CheckVerdict.UNCHECKED
        if self.late_records:
            return CheckVerdict.LATE
        return CheckVerdict.BEHIND if self.behind_offsets else CheckVerdict.EQUAL

    @property
    def is_ok(self) -> bool:
        """Whether the copy is what it should be by now."""
        return self.verdict in {CheckVerdict.EQUAL, CheckVerdict.BEHIND}

    def sentences(self) -> list[str]:
        """Return what is wrong, in plain words. They do not name the partition."""
        sentences = [f"offset {one.offset}: {one.text}" for one in self.differences]
        if self.difference_count > len(sentences):
            sentences.append(f"and {self.difference_count - len(sentences):,} more")
        if self.diverged_at is not None:
            sentences.insert(
                0, f"from offset {self.diverged_at} on, the source has other records than were written here"
            )
        if self.late_records:
            count = f"{self.late_records:,} record{'' if self.late_records == 1 else 's'}"
            sentences.append(f"the source has {count} beyond the end of the promoted copy")
        return [*sentences, f"the check is not complete: {self.problem}"] if self.problem else sentences
