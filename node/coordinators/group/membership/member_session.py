"""The session of a consumer group's member, and the messages that explain rebalances, removals and refusals. Pure.

The session is what a coordinator knows about a member beyond the metadata. It is lost with the coordinator.

Invariants: the removal of a member is final once it has begun. A released partition stays released until the metadata
shows it without an owner or granted again. A member that is being removed gets no more acknowledgements. It times its
session from when it sent the last acknowledged heartbeat, so by `removable_ms` it knows that it owns nothing.
"""

from collections import OrderedDict
from collections.abc import Iterable
from dataclasses import dataclass, field, replace

from penstock.protocol.count_limits import CountLimit
from penstock.protocol.errors import PenstockError
from penstock.protocol.reasons import Reason
from penstock.raft.metadata.image import GroupMemberInfo, GroupPartition

NO_STREAM = 0


@dataclass(frozen=True, slots=True)
class PendingMemberRemoval:
    """The cause and time of a member's coming removal from its group."""

    cause: str
    """The words that follow the member's name in a message, such as "was silent for 10 s"."""
    removable_ms: int
    """The member may be removed from then on."""
    reason: Reason = Reason.UNKNOWN_MEMBER
    """The error reason that the member gets."""
    has_left: bool = False
    """The member left by itself."""


@dataclass(slots=True)
class MemberSession:
    """One member's session on its coordinator: heartbeats, polls and stream. Times are monotonic ms."""

    heard_ms: int
    """When the last acknowledged heartbeat arrived. It is moved forward after a pause of this process or a failover."""
    polled_ms: int
    """When `polls` last changed; later after a pause of this process."""
    silent_since_ms: int = 0
    """When the last heartbeat arrived, or else when the session began here. Later after a pause of this process."""
    polls: int = -1
    """The member's count of its polls, from its last heartbeat."""
    stream: int = NO_STREAM
    """The current Join stream."""
    is_awaited: bool = False
    """Whether the member joined at a former coordinator and has not reached this one yet. It may be alive."""
    returning: bool = False
    """The member has announced a restart, and reads nothing now."""
    joined_epoch: int = 0
    """The Raft index of the change that added the member, or a later one. 0 if it joined at a former coordinator."""
    former_partitions: set[GroupPartition] = field(default_factory=set)
    """The partitions that the member has given up at this coordinator, or was told to."""
    removal: PendingMemberRemoval | None = None
    revoked: dict[GroupPartition, int] = field(default_factory=dict)
    """The partitions that the member must release, and since when."""
    released: dict[GroupPartition, int] = field(default_factory=dict)
    """Released partitions that the metadata still shows as owned, with the generation of their grant."""

    def heartbeat(self, polls: int, now_ms: int) -> None:
        """Take a heartbeat."""
        self.heard_ms, self.silent_since_ms = max(self.heard_ms, now_ms), now_ms
        if polls != self.polls:
            self.polls, self.polled_ms = polls, max(self.polled_ms, now_ms)

    def extend(self, pause_ms: int) -> None:
        """Extend all deadlines, because this process was suspended for `pause_ms`."""
        self.heard_ms += pause_ms
        self.polled_ms += pause_ms
        self.silent_since_ms += pause_ms
        self.revoked = {partition: since_ms + pause_ms for partition, since_ms in self.revoked.items()}

    def end_ms(self, member: GroupMemberInfo) -> int:
        """Return when the session times out."""
        return self.heard_ms + member.session_timeout_ms

    def begin_removal(self, member: GroupMemberInfo, cause: str, reason: Reason = Reason.UNKNOWN_MEMBER) -> None:
        """Begin to remove the member."""
        if self.removal is None:
            self.removal = PendingMemberRemoval(cause, 0 if self.returning else self.end_ms(member), reason)

    def leave(self, cause: str, now_ms: int) -> None:
        """The member leaves, and knows that it owns nothing. So a removal that has begun waits no longer."""
        if self.removal is None:
            self.removal = PendingMemberRemoval(cause, now_ms, has_left=True)
        elif now_ms < self.removal.removable_ms:
            self.removal = replace(self.removal, removable_ms=now_ms)

    def due_ms(self, member: GroupMemberInfo) -> int:
        """Return when `removal_cause` may have a result, or when the member may be removed."""
        if self.removal is not None:
            return self.removal.removable_ms
        due_ms = self.end_ms(member)
        if member.max_poll_interval_ms and not self.returning:
            due_ms = min(due_ms, self.polled_ms + member.max_poll_interval_ms)
        if self.revoked and not self.returning:
            due_ms = min(due_ms, min(self.revoked.values()) + member.rebalance_timeout_ms)
        return due_ms

    def removal_cause(self, member: GroupMemberInfo, now_ms: int) -> str | None:
        """Return why the member cannot stay, as words that follow its name, or None if it can stay."""
        if now_ms >= self.end_ms(member):
            what = "did not come back within" if self.returning else "was silent for"
            return f"{what} {duration(member.session_timeout_ms)}"
        if self.returning:
            return None
        if member.max_poll_interval_ms and now_ms >= self.polled_ms + member.max_poll_interval_ms:
            return f"did not poll for {duration(member.max_poll_interval_ms)}"
        overdue = [p for p, since_ms in self.revoked.items() if now_ms >= since_ms + member.rebalance_timeout_ms]
        if overdue:
            what = "1 partition" if len(overdue) == 1 else f"{len(overdue)} partitions"
            return f"did not give up {what} within {duration(member.rebalance_timeout_ms)}"
        return None

    def on_metadata(self, member: GroupMemberInfo, now_ms: int) -> None:
        """The member's metadata changed."""
        self.former_partitions.update(self.released, self.revoked)
        self.released = {p: granted for p, granted in self.released.items() if member.owned.get(p) == granted}
        to_release = [p for p in member.owned if p not in member.target and p not in self.released]
        self.revoked = {p: self.revoked.get(p, now_ms) for p in to_release}


def duration(time_ms: int) -> str:
    """Format a duration for messages."""
    return f"{time_ms / 1000:g} s"


# ---- Texts that say why a generation began. Their length is limited.

CAUSES_TOLD = 5
"""The number of causes that one text lists. The rest are only counted."""
CAUSE_CHARACTERS = 150
"""The maximum length of one cause. CAUSES_TOLD of them, and the count of the rest, fit into the metadata's limit."""
REMEMBERED_MEMBERS = 200
"""The number of removed members per group whose cause is kept, to tell them why if they come back."""


def describe_member(member: GroupMemberInfo) -> str:
    """Format a member's client id and member id for messages."""
    if not member.client_id:
        return f"member {_short(member.member_id)}"
    return f"member {_short(member.client_id)} ({_short(member.member_id)})"


def combine_causes(causes: Iterable[str]) -> str:
    """Return several causes as one text."""
    distinct = list(dict.fromkeys(causes))
    text = "; ".join(cause[:CAUSE_CHARACTERS] for cause in distinct[:CAUSES_TOLD])
    return text + (f"; and {len(distinct) - CAUSES_TOLD} more" if distinct[CAUSES_TOLD:] else "")


class MemberRemovalHistory:
    """The most recently removed members of a group, each with the cause."""

    def __init__(self) -> None:
        self._latest: OrderedDict[str, PendingMemberRemoval] = OrderedDict()

    def note(self, member_id: str, removal: PendingMemberRemoval) -> None:
        """Remember why a member was removed."""
        self._latest[member_id] = removal
        while len(self._latest) > REMEMBERED_MEMBERS:
            self._latest.popitem(last=False)

    def of(self, member_id: str) -> PendingMemberRemoval | None:
        """Return why a member was removed, or None if that is not known."""
        return self._latest.get(member_id)


def _short(text: str) -> str:
    return text if len(text) <= 40 else text[:39] + "…"


# ---- The errors that members get when their stream or call is refused.

SHOWN_CHARACTERS = 100
"""The number of characters of a client's id that an error shows."""
REJOIN = "; join again with a new member_id"


def not_a_member(
    group_id: str, member_id: str, removal: PendingMemberRemoval | None, *, returning: bool
) -> PenstockError:
    """Return the error for a process that is not a member, or is being removed.

    `removal` is the reason for its removal, and `returning` says that it announced a restart.
    """
    text = f"{member_id[:SHOWN_CHARACTERS]!r} is not a member of group {group_id!r}"
    if removal is not None:
        advice = REJOIN if removal.reason is Reason.UNKNOWN_MEMBER else ""  # a fenced instance was replaced on purpose
        return PenstockError(removal.reason, f"{text} any more: it {removal.cause}{advice}")
    if returning:
        return PenstockError(Reason.UNKNOWN_MEMBER, f"{text} at the moment: it announced a restart{REJOIN}")
    return PenstockError(Reason.UNKNOWN_MEMBER, f"{text}: it was removed or never joined{REJOIN}")


def stream_replaced(member: GroupMemberInfo) -> PenstockError:
    """Return the error for a stream that was replaced by a newer one."""
    return PenstockError(Reason.MEMBER_REPLACED, f"{describe_member(member)} has opened a newer Join stream")


def instance_in_use(member: GroupMemberInfo) -> PenstockError:
    """Return the error for a join with the instance_id of a connected member."""
    text = f"instance_id {member.instance_id!r} is in use by {describe_member(member)}: give each process its own"
    return PenstockError(Reason.INSTANCE_IN_USE, text, {"member_id": member.member_id})


def instance_fenced(group_id: str, member_id: str, holder: GroupMemberInfo) -> PenstockError:
    """Return the error for a static member that another process has replaced."""
    text = f"{member_id[:SHOWN_CHARACTERS]!r} is not a member of group {group_id!r} any more"
    return PenstockError(Reason.INSTANCE_FENCED, f"{text}: {describe_member(holder)} has taken its place")


def group_full(group_id: str, members: int) -> PenstockError:
    """Return the error for a join when the group is full."""
    text = f"group {group_id!r} already has {members} members, which is the limit: {CountLimit.GROUP_MEMBERS.remedy}"
    return PenstockError(Reason.GROUP_FULL, text)
