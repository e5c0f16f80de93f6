"""Looks up the share group and member that a request names. Loop thread only."""

from penstock.node.kafka.api import RequestContext, StateKey
from penstock.node.kafka.shares.membership import ShareGroup, ShareGroups
from penstock.node.process.clock import monotonic_ms
from penstock.protocol.errors import PenstockError
from penstock.protocol.limits import MAX_MEMBER_ID
from penstock.protocol.reasons import Reason
from penstock.raft.metadata.queues import name_problem

CHANGE_TIMEOUT_S = 10.0
_GROUPS = StateKey[ShareGroups]()


def share_groups(context: RequestContext) -> ShareGroups:
    """Return the members of this node's share groups."""
    return context.services.state.get_or_create(_GROUPS, ShareGroups)


def term_of(context: RequestContext, name: str) -> int:
    """Return the leader epoch in which this node keeps a share group's members. Raises NOT_COORDINATOR and the like."""
    return context.services.groups.coordinators.find(name).leader_epoch


def members_of(context: RequestContext, name: str) -> ShareGroup | None:
    """Return a share group if it has members. Raises the errors of `term_of`."""
    return share_groups(context).find(name, term_of(context, name), monotonic_ms())


def check_ids(name: str, member_id: str) -> None:
    """Raise INVALID_ARGUMENT if the share group's name or the member id is invalid."""
    if problem := name_problem(name):
        raise PenstockError(Reason.INVALID_ARGUMENT, problem)
    if not 0 < len(member_id) <= MAX_MEMBER_ID:
        text = f"the member id has {len(member_id)} characters, not between 1 and {MAX_MEMBER_ID}"
        raise PenstockError(Reason.INVALID_ARGUMENT, text)
