"""A member as docs/protocol.md requires it: which partitions it believes to own, and until when. Virtual time."""

from dataclasses import dataclass, field

from penstock.node.coordinators.group.membership.join_request import MembershipRequest
from penstock.node.coordinators.group.membership.outputs import MemberAssignment
from penstock.protocol.errors import PenstockError
from penstock.protocol.reasons import Reason
from penstock.raft.metadata.image import GroupMemberInfo, GroupPartition

NEVER = 1 << 60


@dataclass
class Held:
    """A partition that the member reads, until `until_ms` at the latest."""

    granted: int
    until_ms: int = NEVER
    asked: int = 0
    """Generation of the assignment that revoked it; 0: not revoked."""


@dataclass
class Client:
    """One process. It rejoins with the same member_id until it learns that it was removed."""

    number: int
    topics: tuple[str, ...]
    pattern: str
    instance_id: str
    session_ms: int
    rebalance_ms: int
    poll_ms: int
    incarnation: int = 1
    alive: bool = True
    paused_until_ms: int = 0
    is_hung: bool = False
    """While the process is paused, a separate thread still sends heartbeats outside the stream."""
    now_ms: int = 0
    generation: int = 0
    stream: int | None = None
    """Its current Join stream."""
    is_joined: bool = False
    """The stream's JoinStart was answered."""
    left: bool = False
    acked_ms: int = -NEVER
    """When the last acknowledged heartbeat was sent."""
    polled_ms: int = 0
    polls: int = 0
    beat_ms: int = 0
    """When the last heartbeat was sent."""
    sequence: int = 0
    sent: dict[int, int] = field(default_factory=dict)
    """When each heartbeat was sent."""
    held: dict[GroupPartition, Held] = field(default_factory=dict)
    released: dict[GroupPartition, int] = field(default_factory=dict)
    """Released partitions, with the generation named in the release. Earlier grants no longer count."""
    owed: dict[GroupPartition, int] = field(default_factory=dict)
    """Partitions that it still has to release, with the generation that revoked them."""
    must_rejoin: bool = False
    """It dropped partitions that the coordinator may still see as owned. Only a new stream can report that."""
    retry_ms: int = 0

    @property
    def member_id(self) -> str:
        """The member_id of this incarnation."""
        return f"c{self.number}.{self.incarnation}"

    def membership_request(self) -> MembershipRequest:
        """Return the request with which it joins."""
        member = GroupMemberInfo(
            self.member_id,
            self.instance_id,
            topics=self.topics,
            pattern=self.pattern,
            session_timeout_ms=self.session_ms,
            rebalance_timeout_ms=self.rebalance_ms,
            max_poll_interval_ms=self.poll_ms,
        )
        return MembershipRequest(member, self.generation)

    # ---- what it believes

    def in_session(self, now_ms: int) -> bool:
        """Return whether it may hand out records at all."""
        return now_ms < self.acked_ms + self.session_ms and (not self.poll_ms or now_ms < self.polled_ms + self.poll_ms)

    def believes(self, now_ms: int) -> list[GroupPartition]:
        """Return the partitions that it would read now. After a pause, a process asks this before anything else."""
        if not self.alive or not self.in_session(now_ms):
            return []
        return [partition for partition, held in self.held.items() if now_ms < held.until_ms]

    def lose_all(self) -> None:
        """It owns nothing any more."""
        self.held.clear()
        self.owed.clear()

    # ---- messages

    def on_joined(self, generation: int, sent_ms: int) -> None:
        """`sent_ms`: when the JoinStart was sent."""
        self.is_joined = True
        self.generation = max(self.generation, generation)
        self._acknowledge(sent_ms)

    def on_ack(self, sequence: int) -> None:
        """A heartbeat was acknowledged."""
        self._acknowledge(self.sent[sequence])

    def _acknowledge(self, sent_ms: int) -> None:
        self.acked_ms = max(self.acked_ms, sent_ms)

    def on_assigned(self, assigned: MemberAssignment) -> list[GroupPartition]:
        """Take the assignment. Return the partitions that it had and that the assignment does not mention."""
        self.generation = max(self.generation, assigned.generation)
        told = {p: granted for p, granted in assigned.partitions if granted >= self.released.get(p, 0)}
        # Partitions that it does not have, but still owns for the coordinator: the release was lost or is in flight.
        self.owed = dict.fromkeys([p for p, _ in assigned.partitions if p not in told], assigned.generation)
        self.owed |= {p: assigned.generation for p in assigned.revoked if p not in self.held}
        self.released |= self.owed
        lost = [p for p in self.held if p not in told and p not in assigned.revoked]
        for partition, granted in told.items():
            held = self.held.get(partition)
            if held is None or held.granted != granted:
                self.held[partition] = Held(granted)
            else:
                held.until_ms, held.asked = NEVER, 0
        for partition in assigned.revoked:
            held = self.held.get(partition)
            if held is not None:
                held.until_ms = min(held.until_ms, self.acked_ms + assigned.release_within_ms)
                held.asked = assigned.generation
        for partition in lost:
            del self.held[partition]
        return lost

    def on_end(self, error: PenstockError | None, now_ms: int) -> None:
        """Its current stream ended."""
        self.stream, self.is_joined, self.must_rejoin = None, False, False
        if error is not None and error.reason in {Reason.UNKNOWN_MEMBER, Reason.INSTANCE_FENCED}:
            self.begin_anew()
        self.retry_ms = now_ms + 200

    def begin_anew(self) -> None:
        """Start again as a new member."""
        self.lose_all()
        self.released.clear()
        self.sent.clear()
        self.incarnation += 1
        self.generation = self.polls = 0
        self.acked_ms = -NEVER
        self.is_joined = self.must_rejoin = False
        self.stream = None

    # ---- actions

    def expire(self, now_ms: int) -> None:
        """Fence itself where necessary. Called before anything else."""
        self.now_ms = now_ms
        if self.is_joined and not self.in_session(now_ms):
            self.lose_all()
            self.must_rejoin = True
        for partition in [p for p, held in self.held.items() if now_ms >= held.until_ms]:
            self._take_released(partition)

    def release(self) -> dict[GroupPartition, int]:
        """Release revoked partitions. Return what to send: partitions with their generation."""
        for partition in [p for p, held in self.held.items() if held.asked]:
            self._take_released(partition)
        owed, self.owed = self.owed, {}
        return owed

    def _take_released(self, partition: GroupPartition) -> None:
        self.owed[partition] = self.released[partition] = self.held.pop(partition).asked
