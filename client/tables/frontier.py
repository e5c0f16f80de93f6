"""How far a partition is read when a read has passed records that it leaves to a later one. Pure.

Reading up to a time passes records that are too late, and reading past an open transaction passes its records. The
offset to continue from is that of the first one. The records above it that were read are remembered in the offset's
metadata, so that the next read neither misses nor repeats any.
"""

from collections.abc import Iterable, Sequence
from itertools import filterfalse
from typing import NamedTuple, Self

from penstock.client.checks import MAX_OFFSET, invalid
from penstock.client.records import CommitPoint, Record

_SEPARATOR = " penstock.read="


class TimeMark(NamedTuple):
    """The records of a partition that are between two offsets and before a time."""

    end: int
    until_ms: int
    start: int = 0


class Frontier(NamedTuple):
    """The records of a partition below an offset, and those of some marks."""

    offset: int = 0
    marks: tuple[TimeMark, ...] = ()

    @classmethod
    def of(cls, point: CommitPoint) -> Self:
        """Return what was read before a saved offset. Raises InvalidRequestError."""
        texts = point.metadata.partition(_SEPARATOR)[2].split()
        try:
            return cls(point.offset, tuple(TimeMark(*map(int, text.split("@"))) for text in texts))
        except TypeError, ValueError:
            raise invalid(f"the metadata of a saved offset is damaged: {point.metadata!r}") from None

    @property
    def end(self) -> int:
        """The offset from which on it has no records."""
        return max([self.offset, *(mark.end for mark in self.marks)])

    def has(self, record: Record) -> bool:
        """Return whether the record is one of these."""
        if record.offset < self.offset:
            return True
        for end, until_ms, start in self.marks:
            if start <= record.offset < end and record.timestamp_ms < until_ms:
                return True
        return False

    def near(self, records: list[Record]) -> Self:
        """Return this frontier with only the marks that can have records of a batch that is not empty."""
        first, last = records[0].offset, records[-1].offset
        return self._replace(marks=tuple(one for one in self.marks if one.start <= last and first < one.end))


def unmarked(point: CommitPoint) -> CommitPoint:
    """Return a saved offset without its marks."""
    return point._replace(metadata=point.metadata.partition(_SEPARATOR)[0])


def marked(point: CommitPoint, marks: Iterable[TimeMark]) -> CommitPoint:
    """Return a saved offset with those of the marks that add something to it."""
    kept: list[TimeMark] = []
    covered_ms: int | None = None  # up to the next mark's end, those that are kept have all before this time
    for mark in sorted(marks, reverse=True):
        if mark.end > point.offset and (covered_ms is None or mark.until_ms > covered_ms):
            kept.append(mark)
            covered_ms = covered_ms if mark.start else mark.until_ms
    text = " ".join(f"{end}@{until_ms}" + (f"@{start}" if start else "") for end, until_ms, start in kept)
    return point._replace(metadata=f"{point.metadata}{_SEPARATOR}{text}") if kept else point


class PartitionProgress:
    """The progress of one scan in one partition, between what was read before and what it is to read."""

    def __init__(self, since: Frontier, until: Frontier | None) -> None:
        """`until` is None if the range ends at a plain offset."""
        self._since, self._until = since, until
        self._first_left: CommitPoint | None = None
        """The first record that is left for a later read."""
        self._has_passed_it = False
        self._stable: CommitPoint | None = None
        self._runs: list[TimeMark] = []

    def read_past(self, stable: CommitPoint, runs: Sequence[range]) -> None:
        """Note that of the offsets from `stable` on only these runs are read. The range has no end with marks."""
        until_ms = MAX_OFFSET if self._until is None else self._until.marks[0].until_ms
        self._stable, self._runs = stable, [TimeMark(run.stop, until_ms, run.start) for run in runs]

    def taken(self, records: list[Record]) -> list[Record]:
        """Return those of the next records that belong to this read."""
        if self._since.marks and records:
            records = list(filterfalse(self._since.near(records).has, records))
        if self._until is None:
            return records
        taken = list(filter(self._until.has, records))
        if self._first_left is None and len(taken) < len(records):
            left = next(one for one in records if not self._until.has(one))
            self._first_left = CommitPoint(left.offset, left.leader_epoch)
        if taken and self._first_left is not None and taken[-1].offset > self._first_left.offset:
            self._has_passed_it = True
        return taken

    def at(self, position: CommitPoint) -> tuple[CommitPoint, list[TimeMark]]:
        """Return where to continue once the records below a position are handed out, and what is read above that."""
        if self._stable is not None and position.offset > self._stable.offset:
            point, marks = self.at(self._stable)
            return point, marks + _below(position, self._runs)
        marks = list(self._since.marks)
        if self._until is None or self._first_left is None or position.offset <= self._first_left.offset:
            return position, marks
        if self._has_passed_it:
            marks += _below(position, self._until.marks)
        return self._first_left, marks


def _below(position: CommitPoint, marks: Iterable[TimeMark]) -> list[TimeMark]:
    return [one._replace(end=min(one.end, position.offset)) for one in marks if one.start < position.offset]
