"""A member that speaks Kafka's classic protocol: JoinGroup, SyncGroup, Heartbeat. Pure.

The server assigns, so there is no leader and no barrier. Each member joins again only when its own partitions change.
Invariants:

- A member is told to join again until it has been told what it has now, and has given up what was revoked. That may be
  a partition of which it never heard: granted and revoked between two heartbeats.
- A revoked partition is released only by a JoinGroup that does not name it any more.
- What SyncGroup tells is what JoinGroup has promised, if that was the member's whole target.
- A member that reads a partition of a deleted topic is told the one with the same name only when it has given that up.
  It cannot tell them apart, and would go on at its old offset. A coordinator that has told it nothing yet goes by the
  number that the member came with: it cannot be reading what was granted later. Until then the member gets a
  number from before that grant (see member_view), and nothing else that was granted since.

States: JoinGroup is answered (promised) -> SyncGroup is answered (told) -> Heartbeat until the partitions differ.
"""

from collections.abc import Container, Mapping

from penstock.node.listeners.kafka.member_view import MemberView, generation_of, was_told
from penstock.raft.metadata.image import GroupPartition

HOLD_MS = 5_000
"""How long a JoinGroup waits in a generation for partitions that other members have yet to give up. Their next
heartbeat tells them, which Kafka's clients send every 3 s. Without the wait, each partition costs another JoinGroup."""


def released_by_join(view: MemberView, owned: Container[GroupPartition]) -> list[GroupPartition]:
    """Return what a JoinGroup gives up. `owned`: the partitions that the member still reads.

    An eager member names none, but keeps what it is to have: else every rebalance would cause the next one.
    """
    return sorted(partition for partition in view.revoked if partition not in owned)


class ClassicMember:
    """What the coordinator has told a member. It is lost with the coordinator."""

    def __init__(self) -> None:
        self._number = 0
        """The number in the latest answer to a JoinGroup."""
        self._promised: MemberView | None = None
        self._told: Mapping[GroupPartition, int] | None = None
        self._heard_of: frozenset[GroupPartition] | None = None
        """Those of its partitions that it was told here at some time; None: it was told nothing yet."""
        self._came_with = 0
        """The number that it had from a former coordinator; not positive: none is known."""
        self.held_back: frozenset[GroupPartition] = frozenset()
        """Partitions that it has, and takes for those of a deleted topic, and those that were granted after them."""
        self._held_generation = 0
        self._held_until_ms = 0

    def hold_ms(self, view: MemberView, now_ms: int) -> int:
        """Return how long the answer to a JoinGroup should wait at most; 0: answer now."""
        if view.is_whole or view.revoked:  # what is revoked is given up only after the answer
            return 0
        if view.generation != self._held_generation:
            self._held_generation, self._held_until_ms = view.generation, now_ms + HOLD_MS
        return max(0, self._held_until_ms - now_ms)

    def on_joined(self, view: MemberView, reads: Container[GroupPartition] = (), named: int = 0) -> int:
        """A JoinGroup is answered. Return the number that it tells the member.

        `reads`: the partitions that it named, as those of the topics that have these names now. `named`: the number
        with which it got them, if it says so.
        """
        self._note(named)
        untold = self._untold(view)
        first = min((granted for one, granted in untold.items() if one in reads), default=None)
        self.held_back = frozenset(one for one, granted in untold.items() if first is not None and granted >= first)
        if first is not None:
            view = view._replace(kept_number=2 * (first - 1))
        self._number, self._promised, self._told = view.number, view, None
        return self._number

    def _note(self, number: int) -> None:
        if self._promised is None and self._came_with <= 0:
            self._came_with = number

    def _untold(self, view: MemberView) -> dict[GroupPartition, int]:
        """Return its partitions that it has never heard of, revoked ones too, with their grants."""
        if self._heard_of is None and self._came_with <= 0:
            return {}
        heard_of, latest = self._heard_of or frozenset(), generation_of(self._came_with)
        owned = {**view.partitions, **view.revoked_grants}
        return {one: granted for one, granted in owned.items() if granted > latest and one not in heard_of}

    def on_sync(self, number: int, view: MemberView) -> Mapping[GroupPartition, int] | None:
        """Return the partitions to tell the member. None: it must join again."""
        promised = self._promised
        if promised is None or number != self._number:
            return None
        if promised.is_whole and view.partitions != promised.partitions:
            return None
        told = {one: granted for one, granted in view.partitions.items() if one not in self.held_back}
        self._told = told
        self._heard_of = frozenset(told) | ((self._heard_of or frozenset()) & (view.revoked | view.partitions.keys()))
        return told

    def is_settled(self, number: int, view: MemberView) -> bool:
        """Return whether the member can go on. Otherwise it must join again."""
        self._note(number)
        if number != self._number or self._promised is None:
            return self._promised is None and was_told(number, view)
        return self._told is None or (self._told == view.partitions and not view.revoked)
