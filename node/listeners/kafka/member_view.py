"""What a group's core says about a member at one moment, and the number by which Kafka's members know it. Pure.

Kafka's members repeat one number in each request: the generation, or the member epoch. Penstock gives them
`2 * generation + 1` if the member has its whole target, and `2 * generation` if it has not. A partition is granted in
the generation in which it gets into a target. So a whole assignment and its number say the same, and a new coordinator
knows what a member was told without having told it.

A member that may still read a deleted topic keeps a number from before its successor was granted. Commits name topics
by their names, so only the number tells every coordinator which of the two a commit means.
"""

from collections.abc import Mapping
from types import MappingProxyType
from typing import NamedTuple

from penstock.node.coordinators.group.membership.core import GroupCore
from penstock.raft.metadata.image import GroupPartition


class MemberView(NamedTuple):
    """A member's partitions."""

    generation: int
    partitions: Mapping[GroupPartition, int]
    """To be read, each with the generation in which it was granted."""
    revoked: frozenset[GroupPartition]
    """To be given up."""
    is_whole: bool
    """The member has its whole target, and nothing else. The metadata says so too, since a release can be lost."""
    revoked_grants: Mapping[GroupPartition, int] = MappingProxyType({})
    """When those that are to be given up were granted."""
    kept_number: int = 0
    """Positive: the member keeps this number for now."""

    @property
    def number(self) -> int:
        """The generation as Kafka's members get it."""
        return self.kept_number if self.kept_number > 0 else 2 * self.generation + self.is_whole


def view_of(core: GroupCore, member_id: str, now_ms: int) -> MemberView | None:
    """Return what a member has, or None if it is not in the group or is being removed."""
    assigned = core.assignment(member_id, now_ms)
    if assigned is None:
        return None
    member = core.group.members[member_id]
    is_whole = member.owned.keys() == member.target and len(assigned.partitions) == len(member.target)
    grants = {one: member.owned[one] for one in assigned.revoked if one in member.owned}
    return MemberView(assigned.generation, dict(assigned.partitions), frozenset(assigned.revoked), is_whole, grants)


def generation_of(number: int) -> int:
    """Return the generation that a Kafka member names; 0: none."""
    return max(0, number) // 2


def was_told(number: int, view: MemberView) -> bool:
    """Return whether a member that names this number certainly knows what it has now."""
    told_whole = number > 0 and number % 2 == 1
    latest = max(view.partitions.values(), default=0)
    return told_whole and view.is_whole and latest <= generation_of(number)
