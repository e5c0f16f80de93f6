"""Validates a JoinStart, the first message of the gRPC stream with which a consumer joins its group. Pure.

Owns the defaults and limits of what a member may ask for.
"""

from dataclasses import dataclass
from typing import NamedTuple

from google.protobuf.duration_pb2 import Duration

from penstock.node.coordinators.group.membership.subscription import MemberSubscription, check_subscription
from penstock.protocol.errors import PenstockError
from penstock.protocol.limits import MAX_GROUP_ID, MAX_GROUP_MEMBERS, MAX_MEMBER_HOST, MAX_MEMBER_ID
from penstock.protocol.reasons import Reason
from penstock.raft.metadata.image import GroupMemberInfo
from penstock.v1 import group_service_pb2 as pb

DEFAULT_SESSION_TIMEOUT_MS = 10_000
DEFAULT_REBALANCE_TIMEOUT_MS = 60_000
MAX_REBALANCE_TIMEOUT_MS = 1_800_000
MAX_POLL_INTERVAL_MS = 86_400_000
HEARTBEATS_PER_SESSION = 3
"""Heartbeats that a member is asked to send within its session timeout."""
MAX_HEARTBEAT_INTERVAL_MS = 3_000


class GroupLimits(NamedTuple):
    """Limits that the node sets. Times in ms."""

    session_timeout_min_ms: int = 1_000
    session_timeout_max_ms: int = 1_800_000
    takeover_grace_ms: int = 3_000
    """After another node has taken over, a former coordinator acknowledges heartbeats no longer than this."""
    max_members: int = MAX_GROUP_MEMBERS


@dataclass(frozen=True, slots=True)
class MembershipRequest:
    """The membership that a client asks for. `member` has no partitions yet."""

    member: GroupMemberInfo
    generation: int
    """The last generation that the member knows, or 0 if it joins for the first time."""
    awaits_topics: bool = False
    """Whether it may name topics that do not exist yet, as Kafka's consumers may."""

    @property
    def subscription(self) -> MemberSubscription:
        """The requested subscription."""
        return subscription_of(self.member)


def subscription_of(member: GroupMemberInfo) -> MemberSubscription:
    """Return a member's subscription."""
    return MemberSubscription(member.topics, member.pattern)


def heartbeat_interval_ms(session_timeout_ms: int) -> int:
    """Return the interval at which a member is asked to send heartbeats."""
    return max(1, min(MAX_HEARTBEAT_INTERVAL_MS, session_timeout_ms // HEARTBEATS_PER_SESSION))


def parse_join_start(start: pb.JoinStart, host: str, limits: GroupLimits) -> MembershipRequest:
    """Return the requested membership. Raises INVALID_GROUP_ID, INVALID_ARGUMENT, INVALID_SUBSCRIPTION."""
    check_group_id(start.group_id)
    _check_texts(start)
    if start.HasField("assignor") and start.assignor not in _ASSIGNORS:
        raise invalid(f"assignor {start.assignor} is not one of STICKY, RANGE, ROUND_ROBIN")
    subscription = check_subscription(start.subscription.topics, start.subscription.pattern)
    session_ms = _duration_ms(start, "session_timeout", DEFAULT_SESSION_TIMEOUT_MS)
    if not limits.session_timeout_min_ms <= session_ms <= limits.session_timeout_max_ms:
        text = f"from {limits.session_timeout_min_ms} to {limits.session_timeout_max_ms} ms"
        raise invalid(f"session_timeout is {session_ms} ms, this cluster allows {text}")
    member = GroupMemberInfo(
        member_id=start.member_id,
        instance_id=start.instance_id,
        client_id=start.client_id,
        host=host[:MAX_MEMBER_HOST],
        topics=subscription.topics,
        pattern=subscription.pattern,
        assignor=start.assignor if start.HasField("assignor") else 0,
        session_timeout_ms=session_ms,
        rebalance_timeout_ms=_bounded(start, "rebalance_timeout", DEFAULT_REBALANCE_TIMEOUT_MS),
        max_poll_interval_ms=_bounded(start, "max_poll_interval", 0),
    )
    return MembershipRequest(member, start.generation)


def check_group_id(group_id: str) -> None:
    """Raise INVALID_GROUP_ID if the id is empty or too long."""
    if not group_id:
        raise PenstockError(Reason.INVALID_GROUP_ID, "the group id is empty: choose a name for the group")
    if len(group_id) > MAX_GROUP_ID:
        text = f"the group id has {len(group_id)} characters, the limit is {MAX_GROUP_ID}"
        raise PenstockError(Reason.INVALID_GROUP_ID, text)


def invalid(detail: str) -> PenstockError:
    """Return INVALID_ARGUMENT."""
    return PenstockError(Reason.INVALID_ARGUMENT, detail)


_ASSIGNORS = frozenset({pb.ASSIGNOR_STICKY, pb.ASSIGNOR_RANGE, pb.ASSIGNOR_ROUND_ROBIN})
_LONGEST_MS = {"rebalance_timeout": MAX_REBALANCE_TIMEOUT_MS, "max_poll_interval": MAX_POLL_INTERVAL_MS}


def _check_texts(start: pb.JoinStart) -> None:
    if not start.member_id:
        raise invalid("the member id is empty: choose a unique one, for example a UUID")
    for name in ("member_id", "instance_id", "client_id"):
        length = len(getattr(start, name))
        if length > MAX_MEMBER_ID:
            raise invalid(f"{name} has {length} characters, the limit is {MAX_MEMBER_ID}")


def _bounded(start: pb.JoinStart, name: str, default_ms: int) -> int:
    value_ms = _duration_ms(start, name, default_ms)
    if start.HasField(name) and not 0 < value_ms <= _LONGEST_MS[name]:  # type: ignore[arg-type]  # one of its fields
        raise invalid(f"{name} is {value_ms} ms, it must be from 1 to {_LONGEST_MS[name]} ms")
    return value_ms


def _duration_ms(start: pb.JoinStart, name: str, default_ms: int) -> int:
    if not start.HasField(name):  # type: ignore[arg-type]  # one of its fields
        return default_ms
    duration: Duration = getattr(start, name)
    return duration.seconds * 1000 + duration.nanos // 1_000_000
