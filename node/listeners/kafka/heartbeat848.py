"""A member that speaks Kafka's newer protocol (KIP-848): everything goes by ConsumerGroupHeartbeat. Pure.

The answer to a heartbeat has the partitions that the member is to read, if it may not know them. The member hands them
to its application, which may take minutes, and then names them in one heartbeat. All others say that nothing has
changed. After a request without an answer, the member repeats everything: then it names what it had before, and says
nothing of the partitions that its application has just got. Invariants:

- A revoked partition is released only when the member cannot be about to read it. What it said it reads is void for all
  that it was told since, until it names its partitions again (rule 46).
- A member that reads partitions of deleted topics is told nothing new until it has given them up. Clients keep their
  positions by the topic's name: in a topic that was deleted and made again at once, they would go on at the old offset.
  The coordinator does not know whether it does if it has named nothing here yet, or not since it was told them. Then
  it waits DOUBTS heartbeats with what was granted after the member's number, and takes no commit for that until the
  member names its partitions. In all these cases the member keeps its number (see member_view).
"""

from collections.abc import Container, Mapping, Sequence

from penstock.node.coordinators.group.membership.readable_pattern import ReadablePattern
from penstock.node.listeners.kafka.member_view import MemberView, generation_of
from penstock.raft.metadata.image import GroupPartition

CALM_INTERVAL_MS = 3_000
BUSY_INTERVAL_MS = 250
"""While partitions move, since members learn of them by heartbeats only."""
DOUBTS = 12
"""A member that has nothing to give up stays silent, so there must be an end."""


class ConsumerMember:
    """What the member and its coordinator have told each other. It is lost with the coordinator."""

    def __init__(self) -> None:
        self._reads: frozenset[GroupPartition] | None = None
        """As the member has said; None: not yet."""
        self._unnamed: frozenset[GroupPartition] = frozenset()
        """What it was told and has not named since: it may be about to read these."""
        self._unsure: frozenset[GroupPartition] = frozenset()
        """Those of them about which it may never say more, since it has repeated everything."""
        self.names: tuple[str, ...] = ()
        self.regex = ""
        """The member's subscription. Heartbeats say only what has changed."""
        self.readable = ReadablePattern()
        self._told: Mapping[GroupPartition, int] | None = None
        self.held_back: frozenset[GroupPartition] = frozenset()
        """Partitions that it has, and was not told yet."""
        self._came_with = 0
        """The number that it had from a former coordinator; 0: none."""
        self._doubts = 0

    def on_subscription(self, names: Sequence[str] | None, regex: str | None) -> bool:
        """Take what a heartbeat says about the subscription. Return whether it says anything."""
        if names is not None:
            self.names = tuple(names)
        if regex is not None:
            self.regex = regex
        return names is not None or regex is not None

    def on_heartbeat(
        self, view: MemberView, reads: frozenset[GroupPartition] | None, *, is_repeat: bool = False
    ) -> list[GroupPartition]:
        """Take a heartbeat and return what it releases.

        `reads`: None if this has not changed. `is_repeat`: the member says everything again.
        """
        if reads is not None:
            self._name(view, reads, is_repeat=is_repeat)
        if self._reads is None:
            return []
        return sorted(view.revoked - self._reads - self._unnamed)

    def _name(self, view: MemberView, reads: frozenset[GroupPartition], *, is_repeat: bool) -> None:
        """The member names what it reads.

        Normally it has just finished an assignment, and goes on with the latest one that it was told. A repeat does not
        show whether it has finished, and neither does its first word to a new coordinator.
        """
        may_come = view.revoked if self._told is None else frozenset(self._told)
        if is_repeat:
            may_come |= self._unnamed
        self._reads, self._unnamed = reads, may_come - reads
        self._unsure = self._unnamed if is_repeat or self._told is None else frozenset()

    def known_part(self, view: MemberView, topics: Container[bytes], number: int = 0) -> MemberView:
        """Return what the member may know of `view`. `topics`: the ids of those that exist. `number`: the member's."""
        if self._told is None:
            self._came_with = max(0, number)
        if self._reads is None and self._came_with:
            return self._part_in_doubt(view, number)
        reads = (self._reads or frozenset()) | (self._told or {}).keys()
        if all(partition.topic_id in topics for partition in reads):
            if any(partition.topic_id not in topics for partition in self._unnamed):
                return self._part_in_doubt(view, number)
            self.held_back, self._doubts = frozenset(), 0
            return view
        known = {partition: granted for partition, granted in view.partitions.items() if partition in reads}
        self.held_back = frozenset(view.partitions.keys() - known.keys())
        return view._replace(partitions=known, is_whole=False, kept_number=number)

    def _part_in_doubt(self, view: MemberView, number: int) -> MemberView:
        latest, reads = generation_of(number), self._reads or frozenset()
        known = {one: granted for one, granted in view.partitions.items() if granted <= latest or one in reads}
        self.held_back = frozenset(view.partitions.keys() - known.keys())
        self._doubts += bool(self.held_back)
        if self.held_back or not view.is_whole:
            view = view._replace(kept_number=number)
        return view._replace(partitions=known, is_whole=False) if self.held_back and self._doubts <= DOUBTS else view

    def to_tell(self, view: MemberView, *, is_full: bool) -> Mapping[GroupPartition, int] | None:
        """Return the partitions for the answer; None: the member knows them.

        `is_full`: the heartbeat named what the member reads. A coordinator's first answer always has the partitions:
        the member's number does not show whether it knows that some have gone with their topic.
        """
        partitions = self._to_read(view)
        is_known = self._told == partitions and (not is_full or self._reads == frozenset(partitions))
        self._told = partitions
        self._unnamed |= partitions.keys() - (self._reads or frozenset())
        return None if is_known else partitions

    def _to_read(self, view: MemberView) -> Mapping[GroupPartition, int]:
        """Return what the member is to read now.

        Where nobody knows whether it reads a revoked partition, it is told to, since it still owns it. Then it names
        the partition, is told to give it up, and says so. Otherwise it could stay silent, and nobody would get it.
        """
        return {**view.partitions, **dict.fromkeys(view.revoked & self._unsure, 0)}


def interval_ms(view: MemberView) -> int:
    """Return when the member is to send its next heartbeat."""
    return CALM_INTERVAL_MS if view.is_whole else BUSY_INTERVAL_MS
