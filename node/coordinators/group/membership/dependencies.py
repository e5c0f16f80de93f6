"""What the members' shell needs from outside."""

from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass, field
from typing import Protocol

from penstock.internal.v1 import metadata_pb2
from penstock.node.coordinators.group.membership.group_difference import DifferenceCache
from penstock.node.coordinators.group.membership.pauses import Pauses
from penstock.node.coordinators.group.membership.subscription import CatalogCache
from penstock.node.process.clock import monotonic_ms, wall_ms
from penstock.node.process.pace import Pace
from penstock.raft.metadata.image import GroupInfo, GroupPartition, MetadataImage
from penstock.v1 import group_service_pb2 as pb

Propose = Callable[[Sequence[metadata_pb2.GroupChange]], Awaitable[Sequence[metadata_pb2.ChangeResult]]]


def _always() -> bool:
    return True


@dataclass(frozen=True, slots=True)
class MembershipDependencies:
    """The partition of __offsets, its leadership, and access to the node."""

    node_id: int
    partition: int
    leader_epoch: int
    image: Callable[[], MetadataImage]
    propose: Propose
    """Sends AlterGroups and returns a result for each change, in order, once this node's metadata shows the changes.

    Raises PenstockError, TimeoutError. Unless the error's outcome is DEFINITE, the changes may have been applied.
    """
    serving: Callable[[], bool] = _always
    """Whether this node may answer as a coordinator now.

    Without contact with the controller it may not, since another node may have taken over (see
    GroupLimits.takeover_grace_ms).
    """
    now_ms: Callable[[], int] = monotonic_ms
    wall_ms: Callable[[], int] = wall_ms
    catalog_cache: CatalogCache = field(default_factory=CatalogCache)
    """Shared by all coordinators of the node."""
    pauses: Pauses = field(default_factory=Pauses)
    """Shared as well, like the following."""
    differences: DifferenceCache = field(default_factory=DifferenceCache)
    pace: Pace = field(default_factory=Pace)


class CommittedOffsets(Protocol):
    """The committed offsets of this coordinator's groups."""

    def committed(self, group_id: str, partition: GroupPartition) -> pb.CommittedOffset | None:
        """Return a durable committed offset, or None."""
        ...

    def commit(self, request: pb.CommitOffsetsRequest, client_id: str) -> "Awaitable[list[pb.OffsetCommitResult]]":
        """Begin a commit. The checks run before this returns. Raises PenstockError for a malformed request."""
        ...

    def on_rebalance(self, group: GroupInfo) -> None:
        """A group has a new generation: add it to the group's history."""
        ...
