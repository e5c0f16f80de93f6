"""The offsets that `read_pieces` hands out, and what they mean in a topic that has another id. Pure.

The `metadata` of such an offset is a lineage of its one partition. It ends with the topic that was read, and says how
far reading has got in each topic, also in those that were read before: a later restore may bring their records back.
Its gaps are the offsets at which reading has passed records of a topic in a copy that lacks them.
"""

import logging
from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from typing import NamedTuple

from penstock.client.checks import invalid
from penstock.client.errors import OffsetOutOfRangeError
from penstock.client.records import CommitPoint
from penstock.protocol.lineage import MAX_ANCESTORS, LineageGap, TopicAncestor, TopicLineage
from penstock.protocol.reasons import Reason

_LOG = logging.getLogger("penstock.client")
_PREFIX = "penstock.lineage="


class SavedOffset(CommitPoint):
    """An offset that names its topic. It also equals the plain CommitPoint, with which programs compare it."""

    __slots__ = ()

    def __eq__(self, other: object) -> bool:
        return isinstance(other, tuple) and tuple(other) in (tuple(self), (*self[:2], ""))

    def __ne__(self, other: object) -> bool:
        return not self == other

    def __hash__(self) -> int:
        return hash((*self[:2], ""))


class _Progress(NamedTuple):
    """How far one partition of one topic is read: up to `end`, but for some records in the gaps."""

    end: int = 0
    gaps: tuple[LineageGap, ...] = ()

    @property
    def complete(self) -> int:
        """The offset below which nothing is missing."""
        return min([self.end, *(gap.start for gap in self.gaps)])

    def joined(self, later: _Progress) -> _Progress:
        """Return what both have read together, or somewhat less."""
        end, gaps = later if later.end >= self.end else self
        complete = max(self.complete, later.complete)
        return _Progress(end, tuple(gap._replace(start=max(gap.start, complete)) for gap in gaps if gap.end > complete))


@dataclass(frozen=True, slots=True)
class ScannedTopic:
    """The topic that a scan reads."""

    name: str
    topic_id: bytes
    partitions: int
    lineage: TopicLineage

    def saved(
        self, offsets: Mapping[int, CommitPoint], since: Mapping[int, CommitPoint] | None = None
    ) -> dict[int, CommitPoint]:
        """Return offsets of this topic for the application to keep. `since` has those that it gave."""
        since = since or {}
        points = {number: self._saved(number, point, since.get(number)) for number, point in offsets.items()}
        related = {self.topic_id, *(one.topic_id for one in self._ancestors)}
        absent = (number for number in since if number >= self.partitions)
        return points | {number: since[number] for number in absent if related & _reached(since[number]).keys()}

    def _saved(self, partition: int, point: CommitPoint, since: CommitPoint | None) -> CommitPoint:
        if point.metadata and not point.metadata.startswith(_PREFIX):  # the application gave this text in `since`
            return point
        read = {} if since is None else _reached(since)
        for one in self._ancestors:  # they move to the end, because the first topics give way to the limit
            here = _Progress(one.shared(partition, point.offset), one.gaps_in(partition))
            read[one.topic_id] = read.pop(one.topic_id, _Progress()).joined(here)
        read.pop(self.topic_id, None)
        read[self.topic_id] = _Progress(point.offset)
        topics = tuple(TopicAncestor(one, (end,)).lacking({0: gaps}) for one, (end, gaps) in read.items())
        reached = TopicLineage(topics[-MAX_ANCESTORS:])
        return SavedOffset(point.offset, point.leader_epoch, f"{_PREFIX}{reached}")

    def is_source_of(self, point: CommitPoint) -> bool:
        """Return whether an offset was saved in this very topic, or names none."""
        return [self.topic_id, *_reached(point)][-1] == self.topic_id

    def resolved(self, offsets: Mapping[int, CommitPoint]) -> dict[int, CommitPoint]:
        """Return what offsets mean in this topic. Raises OffsetOutOfRangeError for those of an unrelated one."""
        points = {}
        for number, point in offsets.items():
            reached = _reached(point)
            if self.is_source_of(point):
                points[number] = point
            elif number < self.partitions:  # the other topic may have got partitions after this one took over
                points[number] = CommitPoint(self._shared(number, point.offset, reached))
        return points

    def check_nothing_skipped(self, since: Mapping[int, CommitPoint], partitions: Iterable[int]) -> None:
        """Raise OffsetOutOfRangeError if this topic may have records below `since` that the topic read before lacks."""
        gaps = {one: gap for one in partitions if one in since and (gap := self._skipped(one, _reached(since[one])))}
        for partition, gap in gaps.items():
            what = "what a damaged backup had lost" if gap.is_damage else "the transactions open during its backup"
            starts = {number: one.start for number, one in gaps.items()}
            text = (
                f"{self.name}-{partition} may have unread records from offset {gap.start} on: the offsets come from a "
                f"restored topic, which lacks {what}. Read again with since=offsets | {starts}, and drop the rows "
                "whose _partition and _offset you have. To go on without those records, pass plain numbers once"
            )
            raise OffsetOutOfRangeError(Reason.OFFSET_ABOVE_END, text)

    def _skipped(self, partition: int, reached: Mapping[bytes, _Progress]) -> LineageGap | None:
        """Return the gap from whose start on this topic may have records that reading has passed without them."""
        read = _Progress()
        for one in self._related(reached):
            end, gaps = reached[one.topic_id]
            gaps = tuple(gap for gap in gaps if not _lacks_too(one.gaps_in(partition), gap))
            read = read.joined(_Progress(one.shared(partition, end), gaps))
        return min((gap for gap in read.gaps if gap.start < read.end), default=None)

    def _related(self, reached: Mapping[bytes, _Progress]) -> list[TopicAncestor]:
        """Return those of this topic and its ancestors that an offset names."""
        return [one for one in (*self._ancestors, TopicAncestor(self.topic_id, None)) if one.topic_id in reached]

    def _shared(self, partition: int, offset: int, reached: Mapping[bytes, _Progress]) -> int:
        """Return the offset below which this topic has the records that were read elsewhere."""
        name = f"{self.name}-{partition}"
        common = [one.shared(partition, reached[one.topic_id].end) for one in self._related(reached)]
        if offset and not common:
            text = (
                f"{name}: offset {offset} is of another topic. If this one was recreated, read it without these "
                "offsets. If a command or node before 0.19 restored or mirrored it, pass plain numbers once: "
                "{p: o[0] for p, o in offsets.items()}. Lower any that lie beyond what was restored or mirrored"
            )
            raise OffsetOutOfRangeError(Reason.OFFSET_ABOVE_END, text)
        shared = max(common, default=0)
        if shared < offset:
            _LOG.warning("%s has other records than those read at offsets %d to %d", name, shared, offset - 1)
        return shared

    @property
    def _ancestors(self) -> tuple[TopicAncestor, ...]:
        return self.lineage.ancestors


def names_its_topic(point: CommitPoint) -> bool:
    """Return whether an offset is one that `read_pieces` has handed out."""
    return point.metadata.startswith(_PREFIX)


def _lacks_too(own_gaps: Iterable[LineageGap], gap: LineageGap) -> bool:
    """Return whether a copy lacks all that another one lacks in `gap`.

    A transaction that was open at one backup is in no earlier one. Damage is never known to be the same.
    """
    return not gap.is_damage and any(not own.is_damage and own.end <= gap.end for own in own_gaps)


def _reached(point: CommitPoint) -> dict[bytes, _Progress]:
    """Return how far reading has got in each topic that an offset names. The topic that was read is the last."""
    if not names_its_topic(point):
        return {}
    try:
        topics = TopicLineage.parse(point.metadata.removeprefix(_PREFIX)).ancestors
    except ValueError as error:
        raise invalid(f"the metadata of a saved offset is damaged: {error}") from None
    read = {one.topic_id: _Progress(one.ends[0] if one.ends else point.offset, one.gaps_in(0)) for one in topics}
    if topics and point.offset < read[topics[-1].topic_id].end:  # the application has set the offset back
        return {one: _Progress(min(end, point.offset), gaps) for one, (end, gaps) in read.items()}
    return read
