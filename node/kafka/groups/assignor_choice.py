"""Decides whether the server or a member assigns in a classic group of consumers. Pure.

As in Kafka, a group uses the assignor that most members prefer among those that all of them name. The server assigns
if it has that assignor. It also does if a member names only assignors that it has: they need not be the others'.
"""

from collections.abc import Iterable, Sequence
from enum import Enum, auto

from penstock.node.coordinators.group.client_assigned.core import preferred_protocol
from penstock.node.kafka.groups.consumer_protocol import ASSIGNORS

SERVER_ONLY: Sequence[str] = ()
"""The assignors of a member that cannot assign: it speaks gRPC or the protocol of KIP-848."""


class Assigner(Enum):
    """Who assigns a group's partitions."""

    SERVER = auto()
    MEMBERS = auto()
    UNDECIDED = auto()
    """Some member must join again first, since this coordinator does not know its assignors."""


def names_own_assignor(assignors: Iterable[str]) -> bool:
    """Return whether the server lacks one of these assignors."""
    return any(name not in ASSIGNORS for name in assignors)


def assigner_for(assignors_of_members: Iterable[Sequence[str] | None]) -> Assigner:
    """Return who assigns. Each member has its assignors in order of preference, or None if they are not known."""
    known, is_complete = [], True
    for assignors in assignors_of_members:
        if assignors is None:
            is_complete = False
        elif names_own_assignor(assignors):
            known.append(assignors)
        else:
            return Assigner.SERVER
    if not is_complete:
        return Assigner.UNDECIDED
    preferred = preferred_protocol(known) if known else None
    return Assigner.SERVER if preferred is None or preferred in ASSIGNORS else Assigner.MEMBERS
