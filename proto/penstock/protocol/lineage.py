"""The lineage of a topic: the topics that it continues after restores and promotions, and up to which offsets. Pure.

Invariant: below an ancestor's end, an offset means the same record in that ancestor and in the topic. A lineage may
therefore leave ancestors out, or name ends that are too low, but never one that is too high.
"""

import re
from collections.abc import Sequence
from dataclasses import dataclass
from typing import NamedTuple

MAX_ANCESTORS = 16
MAX_LINEAGE_CHARACTERS = 200_000
"""This has room for one ancestor with 10,000 partitions and ends of 18 digits."""
_ID_BYTES = 16
_ANCESTOR = re.compile(r"([0-9a-f]{32}):(\*|[0-9]{1,19}(?:,[0-9]{1,19})*)")


class TopicAncestor(NamedTuple):
    """A topic that another one continues."""

    topic_id: bytes
    ends: tuple[int, ...] | None
    """For each partition, the offset below which both have the same records. None while a mirror still copies it."""

    def shared(self, partition: int, offset: int) -> int:
        """Return `offset`, or the offset at which the two topics part if that is lower."""
        if self.ends is None:
            return offset
        return min(offset, self.ends[partition]) if 0 <= partition < len(self.ends) else 0

    def __str__(self) -> str:
        return f"{self.topic_id.hex()}:{'*' if self.ends is None else ','.join(map(str, self.ends))}"


@dataclass(frozen=True, slots=True)
class TopicLineage:
    """The topics that a topic continues, oldest first. A topic that was created empty has none."""

    ancestors: tuple[TopicAncestor, ...] = ()

    def __str__(self) -> str:
        return " ".join(map(str, self.ancestors))

    @classmethod
    def parse(cls, text: str) -> "TopicLineage":
        """Read what `str` has written. Raises ValueError."""
        if len(text) > MAX_LINEAGE_CHARACTERS or text.count(" ") >= MAX_ANCESTORS:
            raise ValueError(f"a lineage has at most {MAX_ANCESTORS} topics and {MAX_LINEAGE_CHARACTERS} characters")
        return cls(tuple(map(_ancestor, text.split(" "))) if text else ())

    @property
    def is_final(self) -> bool:
        """Whether all ends are known. Those of a mirrored topic are not, and its promotion may lower the others."""
        return all(one.ends is not None for one in self.ancestors)

    def continued(self, topic_id: bytes, ends: Sequence[int] | None) -> "TopicLineage":
        """Return the lineage of a copy that takes over at `ends` from the topic with this lineage and this id.

        The oldest ancestors are left out if the limits require it. So is a source without a topic id.
        """
        source = [TopicAncestor(topic_id, None)] if len(topic_id) == _ID_BYTES else []
        ancestors = (*self.ancestors, *source)
        return _within_limits(ancestors) if ends is None else TopicLineage(ancestors).ending_at(ends)

    def ending_at(self, ends: Sequence[int]) -> "TopicLineage":
        """Return the lineage of this topic if its partitions have records of their own from `ends` on."""
        ancestors = (one._replace(ends=tuple(map(one.shared, range(len(ends)), ends))) for one in self.ancestors)
        return _within_limits(tuple(ancestors))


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


def _ancestor(text: str) -> TopicAncestor:
    match = _ANCESTOR.fullmatch(text)
    if match is None:
        raise ValueError(f"{text[:100]!r} is not a topic id with the ends of its partitions")
    return TopicAncestor(bytes.fromhex(match[1]), None if match[2] == "*" else tuple(map(int, match[2].split(","))))
