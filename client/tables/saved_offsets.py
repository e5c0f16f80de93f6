"""The offsets that `read_pieces` hands out, and what they mean in a topic that has another id. Pure.

The `metadata` of such an offset is a lineage of its one partition. It ends with the topic that was read, and says how
far reading has got in each topic, also in those that were read before: a later restore may bring their records back.
"""

import logging
from collections.abc import Mapping
from dataclasses import dataclass

from penstock.client.checks import invalid
from penstock.client.errors import OffsetOutOfRangeError
from penstock.client.records import CommitPoint
from penstock.protocol.lineage import MAX_ANCESTORS, NO_LINEAGE, TopicAncestor, TopicLineage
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


@dataclass(frozen=True, slots=True)
class ScannedTopic:
    """The topic that a scan reads."""

    name: str
    topic_id: bytes
    partitions: int
    lineage: TopicLineage | None
    """None if the nodes are too old to tell a restored topic from one that was created anew."""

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
        ends = {} if since is None else _reached(since)
        for one in self._ancestors:  # they move to the end, because the first topics give way to the limit
            ends[one.topic_id] = max(ends.pop(one.topic_id, 0), one.shared(partition, point.offset))
        ends.pop(self.topic_id, None)
        ends[self.topic_id] = point.offset
        reached = TopicLineage(tuple(TopicAncestor(one, (end,)) for one, end in ends.items())[-MAX_ANCESTORS:])
        return SavedOffset(point.offset, point.leader_epoch, f"{_PREFIX}{reached}")

    def resolved(self, offsets: Mapping[int, CommitPoint]) -> dict[int, CommitPoint]:
        """Return what offsets mean in this topic. Raises OffsetOutOfRangeError for those of an unrelated one."""
        points = {}
        for number, point in offsets.items():
            reached = _reached(point)
            if not reached or [*reached][-1] == self.topic_id:
                points[number] = point
            elif self.lineage is None:
                _LOG.warning("%s-%d: the offset is of another topic, and may skip records", self.name, number)
                points[number] = point
            elif number < self.partitions:  # the other topic may have got partitions after this one took over
                points[number] = CommitPoint(self._shared(number, point.offset, reached))
        return points

    def _shared(self, partition: int, offset: int, reached: Mapping[bytes, int]) -> int:
        """Return the offset below which this topic has the records that were read elsewhere."""
        topics, name = (*self._ancestors, TopicAncestor(self.topic_id, None)), f"{self.name}-{partition}"
        common = [one.shared(partition, reached[one.topic_id]) for one in topics if one.topic_id in reached]
        if offset and not common:
            text = (
                f"{name}: offset {offset} is of another topic. If this one was created anew, read it without these "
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
        return (self.lineage or NO_LINEAGE).ancestors


def _reached(point: CommitPoint) -> dict[bytes, int]:
    """Return how far reading has got in each topic that an offset names. The topic that was read is the last."""
    if not point.metadata.startswith(_PREFIX):
        return {}
    try:
        topics = TopicLineage.parse(point.metadata.removeprefix(_PREFIX)).ancestors
    except ValueError as error:
        raise invalid(f"the metadata of a saved offset is damaged: {error}") from None
    ends = {one.topic_id: one.ends[0] if one.ends else point.offset for one in topics}
    if topics and point.offset < ends[topics[-1].topic_id]:  # the application has set the offset back
        return {one: min(end, point.offset) for one, end in ends.items()}
    return ends
