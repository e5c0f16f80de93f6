"""Decides when a consumer reads a partition from a follower in its rack, and when from the leader. Pure.

A cursor is the consumer's position in one partition. After its follower has failed, a cursor reads from the leader for
a while. That time is called a *pause* here.
"""

from typing import NamedTuple

from penstock.client.consumer.cursor import PartitionCursor
from penstock.client.network.catalog import MetadataCatalog
from penstock.client.records import TopicPartition

FIRST_PAUSE_MS = 1_000
"""A follower often refuses only because a leadership has just begun. So the first pause is short."""
LONGEST_PAUSE_MS = 60_000


class _Pause(NamedTuple):
    """The last time for which a cursor was kept at its leader."""

    length_ms: int
    until_ms: int


class NearestReplicaChooser:
    """The choice of followers for the cursors of one consumer."""

    def __init__(self, rack: str | None, catalog: MetadataCatalog) -> None:
        self._rack = rack
        self._catalog = catalog
        self._last: dict[PartitionCursor, _Pause] = {}
        self.paused: dict[PartitionCursor, None] = {}
        """Cursors that stay at their leaders for now."""
        self.leader_only: set[TopicPartition] = set()
        """Partitions that are never read from a follower."""

    def follower_for(self, cursor: PartitionCursor) -> str | None:
        """Return the address of the follower that the cursor reads from, or None if it reads from the leader."""
        if not self._rack or cursor in self.paused or cursor.partition in self.leader_only:
            return None
        followers = self._catalog.followers_in(self._rack, *cursor.partition)
        return followers[cursor.partition.partition % len(followers)] if followers else None

    def pause(self, cursor: PartitionCursor, now_ms: int, *, is_refusal: bool) -> None:
        """Keep a cursor at its leader, because reading from its follower has failed.

        A refusal costs only one round trip, so the pause after it starts short, and doubles if another has ended
        recently. Any other failure may have taken seconds, and gets the longest pause.
        """
        last = self._last.get(cursor)
        length_ms = FIRST_PAUSE_MS if is_refusal else LONGEST_PAUSE_MS
        if is_refusal and last is not None and now_ms < last.until_ms + LONGEST_PAUSE_MS:
            length_ms = min(2 * last.length_ms, LONGEST_PAUSE_MS)
        self._last[cursor] = _Pause(length_ms, now_ms + length_ms)
        self.paused[cursor] = None

    def end_pauses(self, now_ms: int) -> bool:
        """End the pauses whose time is over. Return whether there were any."""
        count = len(self.paused)
        self.paused = {cursor: None for cursor in self.paused if self._last[cursor].until_ms > now_ms}
        return len(self.paused) < count

    def forget(self, cursor: PartitionCursor) -> None:
        """Forget a cursor that is no longer read."""
        self._last.pop(cursor, None)
        self.paused.pop(cursor, None)
