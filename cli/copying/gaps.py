"""Counts the offsets that were deleted from a topic before `penstock topic copy` had read them. Pure.

The count of each partition is committed as the metadata of its offset, so later runs know that the copy has gaps. A gap
counts once a committed offset has passed it: until then, an abort or the next run meets it again.
"""

from collections.abc import Mapping

from penstock.client.records import CommitPoint

GROUP_PREFIX = "copy."
_LOST = "lost="


def is_copy(group: str) -> bool:
    """Return whether this group has the progress of a copy."""
    return group.startswith(GROUP_PREFIX)


def lost_in(metadata: str) -> int:
    """Return the count in the metadata of a committed offset, or 0 if it has none."""
    count = metadata.removeprefix(_LOST)
    return int(count) if metadata.startswith(_LOST) and count.isdecimal() else 0


class CopyGaps:
    """The gaps of one copy. All mappings are by partition."""

    def __init__(self, lost: Mapping[int, int], expiring: Mapping[int, int]) -> None:
        """`lost` has the counts of earlier runs.

        `expiring` has the offsets at which a new copy begins, if retention moves them. What expires there leaves no
        gap: the copy merely begins later.
        """
        self._lost = dict(lost)
        self._expiring = dict(expiring)
        self._skipped: list[tuple[int, range]] = []
        """The gaps that no committed offset has passed, each with its partition."""

    @property
    def count(self) -> int:
        """How many offsets the copy lacks."""
        return sum(self._lost.values())

    def skip(self, partition: int, offsets: range) -> bool:
        """Note offsets that cannot be read any more. Return whether they are a gap."""
        if self._expiring.get(partition) == offsets.start:
            return False
        self._skipped.append((partition, offsets))
        return True

    def point(self, partition: int, offset: int) -> CommitPoint:
        """Return what to commit for an offset."""
        count = self._below(partition, offset)
        return CommitPoint(offset, metadata=f"{_LOST}{count}" if count else "")

    def committed(self, offsets: Mapping[int, int]) -> None:
        """Count the gaps that these offsets have passed."""
        self._lost |= {at: self._below(at, offset) for at, offset in offsets.items()}
        self._skipped = [(at, gap) for at, gap in self._skipped if gap.stop > offsets.get(at, -1)]

    def aborted(self) -> None:
        """Forget the gaps that are not committed."""
        self._skipped.clear()

    def _below(self, partition: int, offset: int) -> int:
        passed = (gap for at, gap in self._skipped if at == partition and gap.stop <= offset)
        return self._lost.get(partition, 0) + sum(map(len, passed))
