"""Chooses the partitions of a topic's records without keys, for Publish. Pure.

The partitions that can be written take turns. A turn goes on while its calls are under way, so that they share batches.
That is longest for a slow partition, so one that has had several calls in its turn sits out as many rounds.
"""

from collections.abc import Callable

from penstock.node.network.stall_detector import Key
from penstock.raft.metadata.image import MetadataImage, TopicInfo
from penstock.raft.metadata.isr import takes_writes

TURN_BYTES = 16 * 1024
TURN_S = 0.05
"""A turn ends after this many bytes, or this time."""
SITTING_OUT_S = 1.0
"""A partition sits out for at most this time, so a burst does not keep it from the few calls that follow."""
MOST_PASSED = 16
"""The most partitions that one choice passes over. So its cost does not grow with their number."""


class KeylessTurns:
    """The turns of one topic's partitions."""

    __slots__ = ("_at", "_began_s", "_bytes", "_calls", "_count", "_due", "_open", "partition", "topic")

    def __init__(self, topic: TopicInfo, image: MetadataImage, start: int) -> None:
        """`start` decides which partition has the first turn."""
        self.topic: TopicInfo
        self._open: list[int]
        """The partitions that take writes, or all if none does."""
        self._at = start - 1  # the present turn's place in `_open`
        self.partition = 0
        """The partition whose turn it is."""
        self._began_s, self._bytes, self._calls = 0.0, 0, 0  # of the present turn
        self._count = 0  # the calls of all turns that have ended
        self._due: dict[int, tuple[int, float]] = {}
        """For the partitions that sit out, the `_count` and the time until which they do."""
        self.update(topic, image)

    def update(self, topic: TopicInfo, image: MetadataImage) -> None:
        """Follow a change of the topic or of the nodes."""
        self.topic = topic
        found = [info.partition for info in topic.partitions if takes_writes(image, topic, info)]
        self._open = found or list(range(len(topic.partitions)))
        if self.partition not in self._open or not self._calls:
            self._bytes = TURN_BYTES

    def stays(self, size: int, now_s: float) -> bool:
        """Add a call to the present turn, whose earlier calls are under way. Return False if the turn is over."""
        if self._bytes >= TURN_BYTES or now_s - self._began_s >= TURN_S:
            return False
        self._bytes += size
        self._calls += 1
        return True

    def turn(self, size: int, now_s: float, is_stalled: Callable[[Key], bool] | None) -> int:
        """Begin the next turn with a call, and return its partition."""
        if self._calls > 1:
            self._due[self.partition] = self._count + self._calls * len(self._open), self._began_s + SITTING_OUT_S
        self._count += self._calls
        self._at = (self._next(now_s, is_stalled) if self._due or is_stalled else self._at + 1) % len(self._open)
        self._began_s, self._bytes, self._calls = now_s, size, 1
        self.partition = self._open[self._at]
        return self.partition

    def _next(self, now_s: float, is_stalled: Callable[[Key], bool] | None) -> int:
        """Return the place of the next partition that is due, or else of the one that will be first."""
        count = len(self._open)
        places = range(self._at + 1, self._at + 1 + min(count, MOST_PASSED))
        best, best_due = places[-1] + 1, None
        for at in places:
            partition = self._open[at % count]
            if is_stalled is not None and is_stalled((self.topic.topic_id, partition)):
                continue
            due, until_s = self._due.get(partition, (0, 0.0))
            if due <= self._count or until_s <= now_s:
                self._due.pop(partition, None)
                return at
            if best_due is None or due < best_due:
                best, best_due = at, due
        return best
