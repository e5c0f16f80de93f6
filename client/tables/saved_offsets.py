"""The offsets that `read_pieces` hands out, and what they mean in a topic that has another id. Pure.

The `metadata` of such an offset is a lineage of its one partition. It ends with the topic that was read, and says how
far reading has got in each topic.
"""

import logging
from collections.abc import Mapping
from dataclasses import dataclass

from penstock.client.checks import invalid
from penstock.client.errors import OffsetOutOfRangeError
from penstock.client.records import CommitPoint
from penstock.protocol.lineage import NO_LINEAGE, TopicAncestor, TopicLineage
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

    def saved(self, offsets: Mapping[int, CommitPoint]) -> dict[int, CommitPoint]:
        """Return offsets of this topic for the application to keep."""
        return {number: self._saved(number, point) for number, point in offsets.items()}

    def _saved(self, partition: int, point: CommitPoint) -> CommitPoint:
        if point.metadata and not point.metadata.startswith(_PREFIX):  # the application gave this text in `since`
            return point
        ancestors = (one._replace(ends=(one.shared(partition, point.offset),)) for one in self._ancestors)
        reached = TopicLineage(tuple(ancestors)).continued(self.topic_id, [point.offset])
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
            text = f"{name}: offset {offset} is of another topic, such as a deleted one with this name"
            advice = "Read from the start, or pass plain numbers if you know that the records are the same"
            raise OffsetOutOfRangeError(Reason.OFFSET_ABOVE_END, f"{text}. {advice}")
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
    return {one.topic_id: one.shared(0, point.offset) for one in topics}
