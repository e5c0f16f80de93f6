"""The lineage of a topic: the topics that it continues after restores and promotions, and up to which offsets. Pure.

Invariant: below an ancestor's end, an offset means the same record in that ancestor and in the topic. A lineage may
therefore leave ancestors out, or name ends that are too low, but never one that is too high.

Invariant: below that end, a restore has left out none of the ancestor's records, except within the "gaps". A gap may
be too wide, but never too narrow.
"""

import re
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from typing import NamedTuple

MAX_ANCESTORS = 16
MAX_LINEAGE_CHARACTERS = 200_000
"""This holds one ancestor with 10,000 partitions and ends of 18 digits."""
UNKNOWN_ORIGIN = "*"
"""Among the UUIDs of the clusters that a cluster has taken over from, this stands for any cluster."""
_ID_BYTES = 16
_GAP = re.compile(r"/([td])([0-9]{1,19})\+([0-9]{1,19})")
_PARTITION = rf"[0-9]{{1,19}}(?:{_GAP.pattern}){{0,2}}"
_ANCESTOR = re.compile(rf"([0-9a-f]{{32}}):(\*|{_PARTITION}(?:,{_PARTITION})*)")


class LineageGap(NamedTuple):
    """Offsets at which a restored topic may lack some of an ancestor's records. `end` is not included."""

    start: int
    end: int
    is_damage: bool = False
    """Whether the backup had lost the records. Otherwise they are those of the transactions that were open at `end`."""

    def __str__(self) -> str:
        return f"/{'d' if self.is_damage else 't'}{self.start}+{self.end - self.start}"


class TopicAncestor(NamedTuple):
    """A topic that another one continues."""

    topic_id: bytes
    ends: tuple[int, ...] | None
    """For each partition, the offset below which both have the same records. None while a mirror still copies it."""
    gaps: tuple[tuple[LineageGap, ...], ...] = ()
    """For each partition, at most one gap of each kind, in order. Empty if no partition has one. See `gaps_in`."""

    def shared(self, partition: int, offset: int) -> int:
        """Return `offset`, or the offset at which the two topics part if that is lower."""
        if self.ends is None:
            return offset
        return min(offset, self.ends[partition]) if 0 <= partition < len(self.ends) else 0

    def gaps_in(self, partition: int) -> tuple[LineageGap, ...]:
        """Return where the topic may lack records of this ancestor, in order. Each gap starts below the shared end."""
        return self.gaps[partition] if 0 <= partition < len(self.gaps) else ()

    def lacking(self, gaps: Mapping[int, Iterable[LineageGap]]) -> TopicAncestor:
        """Return the ancestor with further gaps, by partition. Gaps that have no shared offset are dropped."""
        if not gaps and not self.gaps:
            return self
        joined = tuple(_joined([*self.gaps_in(at), *gaps.get(at, ())], end) for at, end in enumerate(self.ends or ()))
        return self._replace(gaps=joined if any(joined) else ())

    def __str__(self) -> str:
        partitions = (str(end) + "".join(map(str, self.gaps_in(at))) for at, end in enumerate(self.ends or ()))
        return f"{self.topic_id.hex()}:{'*' if self.ends is None else ','.join(partitions)}"


@dataclass(frozen=True, slots=True)
class TopicLineage:
    """The topics that a topic continues, oldest first. A topic that was created empty has none."""

    ancestors: tuple[TopicAncestor, ...] = ()

    def __str__(self) -> str:
        return " ".join(map(str, self.ancestors))

    @classmethod
    def parse(cls, text: str) -> TopicLineage:
        """Read what `str` has written. Raises ValueError."""
        if len(text) > MAX_LINEAGE_CHARACTERS or text.count(" ") >= MAX_ANCESTORS:
            raise ValueError(f"a lineage has at most {MAX_ANCESTORS} topics and {MAX_LINEAGE_CHARACTERS} characters")
        return cls(tuple(map(_ancestor, text.split(" "))) if text else ())

    @property
    def is_final(self) -> bool:
        """Whether all ends are known. Those of a mirrored topic are not, and its promotion may lower the others."""
        return all(one.ends is not None for one in self.ancestors)

    def continued(self, topic_id: bytes, ends: Sequence[int] | None) -> TopicLineage:
        """Return the lineage of a copy that takes over at `ends` from the topic with this lineage and this id.

        The oldest ancestors are left out if the limits require it. So is a source without a topic id.
        """
        source = [TopicAncestor(topic_id, None)] if len(topic_id) == _ID_BYTES else []
        ancestors = (*self.ancestors, *source)
        return _within_limits(ancestors) if ends is None else TopicLineage(ancestors).ending_at(ends)

    def ending_at(self, ends: Sequence[int]) -> TopicLineage:
        """Return the lineage of this topic if its partitions have records of their own from `ends` on."""
        ancestors = (
            one._replace(ends=tuple(map(one.shared, range(len(ends)), ends, strict=False))) for one in self.ancestors
        )
        return _within_limits(tuple(one.lacking({}) for one in ancestors))

    def lacking(self, gaps: Mapping[int, Sequence[LineageGap]]) -> TopicLineage:
        """Return the lineage of this topic if a restore has left out records in these gaps, by partition."""
        return _within_limits(tuple(one.lacking(gaps) for one in self.ancestors))


NO_LINEAGE = TopicLineage()


class ContinuedTopicId(bytes):
    """The id of a topic that has ancestors. Whoever is handed only the id learns the lineage with it."""

    lineage = NO_LINEAGE


def id_with_lineage(topic_id: bytes, lineage: TopicLineage) -> bytes:
    """Return a topic's id, as a ContinuedTopicId if the topic has ancestors."""
    if not lineage.ancestors:
        return topic_id
    continued = ContinuedTopicId(topic_id)
    continued.lineage = lineage
    return continued


def _within_limits(ancestors: tuple[TopicAncestor, ...]) -> TopicLineage:
    lineage = TopicLineage(ancestors[-MAX_ANCESTORS:])
    while len(str(lineage)) > MAX_LINEAGE_CHARACTERS:
        lineage = TopicLineage(lineage.ancestors[1:])
    return lineage


def _joined(gaps: Iterable[LineageGap], end: int) -> tuple[LineageGap, ...]:
    """Return for each kind one gap that covers all which start below `end`."""
    widest: dict[bool, LineageGap] = {}
    for gap in sorted(gaps):
        if gap.start < min(gap.end, end):
            first = widest.setdefault(gap.is_damage, gap)
            widest[gap.is_damage] = first._replace(end=max(first.end, gap.end))
    return tuple(widest.values())


def _ancestor(text: str) -> TopicAncestor:
    match = _ANCESTOR.fullmatch(text)
    if match is None:
        raise ValueError(f"{text[:100]!r} is not a topic id with the ends of its partitions")
    if match[2] == "*":
        return TopicAncestor(bytes.fromhex(match[1]), None)
    partitions = match[2].split(",")
    ancestor = TopicAncestor(bytes.fromhex(match[1]), tuple(int(one.partition("/")[0]) for one in partitions))
    return ancestor.lacking({at: _gaps(one) for at, one in enumerate(partitions) if "/" in one})


def _gaps(text: str) -> list[LineageGap]:
    return [LineageGap(int(start), int(start) + int(length), kind == "d") for kind, start, length in _GAP.findall(text)]
