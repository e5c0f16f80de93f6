"""What GroupMembershipManager needs from its coordinator, and the caches that all coordinators of a node share."""

import asyncio
import logging
from collections.abc import Awaitable, Callable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import NamedTuple, NoReturn, Protocol

from penstock.internal.v1 import metadata_pb2
from penstock.node.coordinators.group.membership.subscription import SubscribableTopicsCache
from penstock.node.process.clock import monotonic_ms, wall_ms
from penstock.node.process.scheduling import LoopWorkBudget
from penstock.protocol.errors import PenstockError
from penstock.raft.metadata.image import ConsumerGroupMetadata, GroupPartition, MetadataImage
from penstock.v1 import group_service_pb2 as pb

_log = logging.getLogger(__name__)
SILENT_S = 1.0
"""After a pause is logged, no other is logged for this long."""

type Groups = Mapping[str, ConsumerGroupMetadata]


class GroupMetadataDelta(NamedTuple):
    """The ids of the groups that differ between two metadata images."""

    changed: tuple[str, ...] = ()
    """The groups that changed, including new ones."""
    deleted: tuple[str, ...] = ()


class GroupMetadataDeltaCache:
    """The latest delta, shared by all coordinators of a node, because computing it looks at every group."""

    def __init__(self) -> None:
        self._old: Groups = {}
        self._new: Groups = {}
        self._delta = GroupMetadataDelta()

    def of(self, old: Groups, new: Groups) -> GroupMetadataDelta:
        """Return the difference."""
        if new is old:
            return GroupMetadataDelta()
        if old is not self._old or new is not self._new:
            changed = tuple(group_id for group_id, group in new.items() if old.get(group_id) is not group)
            deleted = tuple(group_id for group_id in old if group_id not in new)
            self._old, self._new, self._delta = old, new, GroupMetadataDelta(changed, deleted)
        return self._delta


class ProcessPauseLogger:
    """The logger of pauses of this process: one line for each, although every coordinator notices it.

    Shared by all coordinators of a node. Loop thread only.
    """

    def __init__(self) -> None:
        self._silent_until_s = 0.0

    def tell(self, pause_ms: int) -> None:
        """Log a pause, unless another coordinator has just done so."""
        now_s = asyncio.get_running_loop().time()
        if now_s >= self._silent_until_s:
            self._silent_until_s = now_s + SILENT_S
            _log.info("the event loop was blocked for %d ms; all group members' sessions are extended", pause_ms)


type Propose = Callable[[Sequence[metadata_pb2.GroupChange]], Awaitable[Sequence[metadata_pb2.ChangeResult]]]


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
    want_eviction: Callable[[str, bool], None] = lambda _group_id, _is_exempt: None
    """Is told of a new group that waits at a limit, and whether it is exempt from quotas."""
    catalog_cache: SubscribableTopicsCache = field(default_factory=SubscribableTopicsCache)
    """Shared by all coordinators of the node."""
    pauses: ProcessPauseLogger = field(default_factory=ProcessPauseLogger)
    """Shared by all coordinators of the node, as are the following fields."""
    differences: GroupMetadataDeltaCache = field(default_factory=GroupMetadataDeltaCache)
    pace: LoopWorkBudget = field(default_factory=LoopWorkBudget)


class CommittedOffsetStore(Protocol):
    """The committed offsets of this coordinator's groups."""

    def committed(self, group_id: str, partition: GroupPartition) -> pb.CommittedOffset | None:
        """Return a durable committed offset, or None."""
        ...

    def commit(self, request: pb.CommitOffsetsRequest, client_id: str) -> Awaitable[list[pb.OffsetCommitResult]]:
        """Begin a commit. The checks run before this returns. Raises PenstockError for a malformed request."""
        ...

    def on_rebalance(self, group: ConsumerGroupMetadata) -> None:
        """A group has a new generation: add it to the group's history."""
        ...


class ClosedOffsetStore:
    """The CommittedOffsetStore of a coordinator that was closed with this error."""

    def __init__(self, error: PenstockError) -> None:
        self._error = error

    def _refuse(self, *_: object, **__: object) -> NoReturn:
        raise PenstockError(self._error.reason, self._error.message, self._error.metadata)

    committed = commit = _refuse

    def on_rebalance(self, group: ConsumerGroupMetadata) -> None:
        """Do nothing: the next coordinator records what is missing."""
