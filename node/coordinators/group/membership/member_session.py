"""What a coordinator knows about a member beyond the metadata. It is lost with the coordinator. Pure.

Invariants: the removal of a member is final once it has begun. A released partition stays released until the metadata
shows it without an owner or granted again. A member that is being removed gets no more acknowledgements. Its own
session counts from when it sent the last acknowledged heartbeat, so by `removable_ms` it knows that it owns nothing.
"""

from dataclasses import dataclass, field, replace

from penstock.protocol.reasons import Reason
from penstock.raft.metadata.image import GroupPartition, MemberInfo

NO_STREAM = 0


@dataclass(frozen=True, slots=True)
class PendingRemoval:
    """Why and when a member will be removed from the group."""

    cause: str
    """Follows the member's name in a text: "was silent for 10 s"."""
    removable_ms: int
    """The member may be removed from then on."""
    reason: Reason = Reason.UNKNOWN_MEMBER
    """The error reason that the member gets."""
    has_left: bool = False
    """The member left by itself."""


@dataclass(slots=True)
class MemberSession:
    """Times are monotonic ms."""

    heard_ms: int
    """When the last acknowledged heartbeat arrived; later after a pause of this process or a takeover."""
    polled_ms: int
    """When `polls` last changed; later after a pause of this process."""
    polls: int = -1
    stream: int = NO_STREAM
    """The current Join stream."""
    is_awaited: bool = False
    """It joined at a former coordinator and has not come here yet. It may be alive."""
    returning: bool = False
    """The member has announced a restart, and reads nothing now."""
    removal: PendingRemoval | None = None
    revoked: dict[GroupPartition, int] = field(default_factory=dict)
    """The partitions that the member must release, and since when."""
    released: dict[GroupPartition, int] = field(default_factory=dict)
    """Released partitions that the metadata still shows as owned, with the generation of their grant."""

    def heartbeat(self, polls: int, now_ms: int) -> None:
        """Take a heartbeat."""
        self.heard_ms = max(self.heard_ms, now_ms)
        if polls != self.polls:
            self.polls, self.polled_ms = polls, max(self.polled_ms, now_ms)

    def extend(self, pause_ms: int) -> None:
        """Extend all deadlines, because this process was suspended for `pause_ms`."""
        self.heard_ms += pause_ms
        self.polled_ms += pause_ms
        self.revoked = {partition: since_ms + pause_ms for partition, since_ms in self.revoked.items()}

    def end_ms(self, member: MemberInfo) -> int:
        """Return when the session times out."""
        return self.heard_ms + member.session_timeout_ms

    def begin_removal(self, member: MemberInfo, cause: str, reason: Reason = Reason.UNKNOWN_MEMBER) -> None:
        """Begin to remove the member."""
        if self.removal is None:
            self.removal = PendingRemoval(cause, 0 if self.returning else self.end_ms(member), reason)

    def leave(self, cause: str, now_ms: int) -> None:
        """The member leaves, and knows that it owns nothing. So a removal that has begun waits no longer."""
        if self.removal is None:
            self.removal = PendingRemoval(cause, now_ms, has_left=True)
        elif now_ms < self.removal.removable_ms:
            self.removal = replace(self.removal, removable_ms=now_ms)

    def due_ms(self, member: MemberInfo) -> int:
        """Return when `removal_cause` may have a result, or when the member may be removed."""
        if self.removal is not None:
            return self.removal.removable_ms
        due_ms = self.end_ms(member)
        if member.max_poll_interval_ms and not self.returning:
            due_ms = min(due_ms, self.polled_ms + member.max_poll_interval_ms)
        if self.revoked and not self.returning:
            due_ms = min(due_ms, min(self.revoked.values()) + member.rebalance_timeout_ms)
        return due_ms

    def removal_cause(self, member: MemberInfo, now_ms: int) -> str | None:
        """Return why the member cannot stay, as words that follow its name; None: it can stay."""
        if now_ms >= self.end_ms(member):
            what = "did not come back within" if self.returning else "was silent for"
            return f"{what} {duration(member.session_timeout_ms)}"
        if self.returning:
            return None
        if member.max_poll_interval_ms and now_ms >= self.polled_ms + member.max_poll_interval_ms:
            return f"did not poll for {duration(member.max_poll_interval_ms)}"
        late = [p for p, since_ms in self.revoked.items() if now_ms >= since_ms + member.rebalance_timeout_ms]
        if late:
            what = "1 partition" if len(late) == 1 else f"{len(late)} partitions"
            return f"did not give up {what} within {duration(member.rebalance_timeout_ms)}"
        return None

    def on_metadata(self, member: MemberInfo, now_ms: int) -> None:
        """The member's metadata changed."""
        self.released = {p: granted for p, granted in self.released.items() if member.owned.get(p) == granted}
        asked = [p for p in member.owned if p not in member.target and p not in self.released]
        self.revoked = {p: self.revoked.get(p, now_ms) for p in asked}


def duration(time_ms: int) -> str:
    """Return a time for people."""
    return f"{time_ms / 1000:g} s"
