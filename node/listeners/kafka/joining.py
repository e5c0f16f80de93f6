"""How a Kafka member joins its group, and joins it again. Pure.

`begin_join` passes a request to the group's core. Until `is_admitted`, the group does not show it yet.
"""

from collections.abc import Collection, Sequence
from typing import NamedTuple

from penstock.node.coordinators.group.membership.core import GroupCore
from penstock.node.coordinators.group.membership.join_request import MembershipRequest, subscription_of
from penstock.node.coordinators.group.membership.member_errors import not_a_member
from penstock.node.coordinators.group.membership.member_session import NO_STREAM
from penstock.node.coordinators.group.membership.outputs import Outputs
from penstock.node.listeners.kafka.classic import released_by_join
from penstock.node.listeners.kafka.member_view import MemberView, view_of
from penstock.protocol.errors import PenstockError
from penstock.protocol.reasons import Reason
from penstock.raft.metadata.image import GroupPartition, MemberInfo


class Joining(NamedTuple):
    """What a member asks for."""

    member: MemberInfo
    reads: Collection[GroupPartition] = ()
    """The partitions that it still reads."""
    number: int = 0
    """The number with which it got them; not positive: it does not say."""


def begin_join(core: GroupCore, stream: int, joining: Joining, now_ms: int) -> Outputs:
    """Let a member join, or join again with what may be another subscription. Releases what it no longer reads.

    A static member that has announced a restart may come back with its own id.
    Raises UNKNOWN_MEMBER if the member was removed and does not know it, and the errors of GroupCore.on_join.
    """
    wanted = joining.member
    if wanted.member_id not in core.group.members:
        _check_not_removed(core, joining, now_ms)
        return core.on_join(MembershipRequest(wanted, generation=0), stream, now_ms)
    if core.sessions[wanted.member_id].returning and not joining.reads:
        outputs = core.on_join(MembershipRequest(wanted, core.group.generation), stream, now_ms)
    else:
        outputs = attach(core, stream, wanted.member_id, now_ms)
    core.on_heartbeat(wanted.member_id, 0, now_ms)
    if not is_admitted(core, wanted):
        core.on_subscribe(MembershipRequest(wanted, generation=0))
    view = view_of(core, wanted.member_id, now_ms)
    if view is not None:
        release(core, wanted.member_id, view, released_by_join(view, joining.reads))
    return outputs


def _check_not_removed(core: GroupCore, joining: Joining, now_ms: int) -> None:
    """A member that still reads partitions must learn that it has lost them, and a replaced one must not come back."""
    try:
        core.on_heartbeat(joining.member.member_id, 0, now_ms)
    except PenstockError as error:
        if joining.reads or error.reason is Reason.INSTANCE_FENCED:
            raise


def attach(core: GroupCore, stream: int, member_id: str, now_ms: int) -> Outputs:
    """Make this the stream of a member, which a new coordinator does not know yet.

    Raises UNKNOWN_MEMBER or INSTANCE_FENCED if there is no such member, or if it is connected in another way.
    """
    core.on_heartbeat(member_id, 0, now_ms)
    member, session = core.group.members[member_id], core.sessions[member_id]
    if session.stream == stream:
        return []
    if session.stream != NO_STREAM:
        raise not_a_member(core.group_id, member_id, None, returning=False)
    return core.on_join(MembershipRequest(member, core.group.generation), stream, now_ms)


def release(core: GroupCore, member_id: str, view: MemberView, partitions: Sequence[GroupPartition]) -> None:
    """The member has given up these partitions, which were revoked by `view`."""
    if partitions:
        core.on_release(member_id, view.generation, partitions)


def is_admitted(core: GroupCore, wanted: MemberInfo) -> bool:
    """Return whether the group has the member with the subscription that it asked for."""
    member = core.group.members.get(wanted.member_id)
    if member is None:
        return False
    return subscription_of(member) == subscription_of(wanted) and member.assignor == wanted.assignor
