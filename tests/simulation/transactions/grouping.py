"""The group that reads the input: who owns it, and what its coordinators know of that.

The coordinators are real. Instead of their members' sessions there is this: the metadata says who owns the partition.
"""

import asyncio
from collections.abc import Callable, Mapping, Sequence, Set
from typing import Any

from penstock.node.coordinators.group.membership.core import InFlightOffsetCommits
from penstock.node.coordinators.group.offsets.commit_validation import refusal_of_member, refusal_without_member
from penstock.node.process.clock import monotonic_ms
from penstock.protocol.errors import PenstockError
from penstock.protocol.reasons import Reason
from penstock.raft.metadata.image import ConsumerGroupMetadata, GroupMemberInfo, GroupPartition, MetadataImage

GROUP = "g"
LOOK_S = 0.05


class Membership:
    """What one coordinator knows of its members."""

    def __init__(self, image: Callable[[], MetadataImage]) -> None:
        self._image = image
        self.in_flight = InFlightOffsetCommits()
        self.removed: dict[str, str] = {}

    def check_commit(
        self, group_id: str, member_id: str, generation: int, partitions: Sequence[GroupPartition]
    ) -> list[PenstockError | None]:
        """See GroupMembershipManager."""
        group = self._image().groups[group_id]
        if not member_id:
            return [refusal_without_member(group, is_joining=False, is_deleting=False)] * len(partitions)
        if member_id not in group.members:
            return [PenstockError(Reason.UNKNOWN_MEMBER, f"there is no member {member_id!r}")] * len(partitions)
        return [refusal_of_member(group, member_id, generation, one, ()) for one in partitions]

    def commit_began(self, group_id: str, partitions: Sequence[GroupPartition]) -> None:
        """See GroupMembershipManager."""
        self.in_flight.began(partitions)

    def commit_ended(self, group_id: str, partitions: Sequence[GroupPartition]) -> None:
        """See GroupMembershipManager."""
        self.in_flight.ended(partitions)

    def is_serving(self) -> bool:
        """See GroupMembershipManager."""
        return True

    def removals(self, group_id: str) -> Mapping[str, str]:
        """See GroupMembershipManager."""
        return self.removed

    def serving_core(self, group_id: str) -> Membership:
        """See GroupMembershipManager."""
        return self

    def is_in_flight(self, partitions: Set[GroupPartition] | None) -> bool:
        """See ConsumerGroupCore."""
        return bool(self.in_flight)

    def on_heartbeat(self, member_id: str, *_: int) -> None:
        """See ConsumerGroupCore. Sessions do not run out here."""

    def now_ms(self) -> int:
        """See GroupMembershipManager."""
        return monotonic_ms()

    async def wait_for_change(self, timeout_s: float) -> None:
        """See GroupMembershipManager."""
        await asyncio.sleep(min(timeout_s, LOOK_S))

    def on_image(self, old: MetadataImage, new: MetadataImage) -> None:
        """See GroupMembershipManager."""

    def close(self, error: PenstockError) -> None:
        """See GroupMembershipManager."""


def owned_by(member_id: str, generation: int, partition: GroupPartition) -> Mapping[str, Any]:
    """Return the groups of the metadata: the one group, with this owner of the input. "": it has no members."""
    members = {member_id: GroupMemberInfo(member_id, owned={partition: generation})} if member_id else {}
    return {GROUP: ConsumerGroupMetadata(GROUP, generation + 1, generation, members=members)}
