"""Lets a new group wait at a limit while the nodes are asked to remove idle groups for it (see `eviction`). Pure.

Only a group's own coordinator knows whether it may go. So the wait is short, and begins if the metadata shows any group
that has been idle long enough. Clients see only a slower answer: Kafka's would not retry a refusal.
"""

from penstock.internal.v1 import metadata_pb2 as pb
from penstock.node.coordinators.group.offsets.usage import CROWDED_RETENTION_MS
from penstock.raft.metadata.image import MetadataImage

EVICTION_WAIT_MS = 5_000
"""How long the creation of a group is tried again."""


class EvictionWait:
    """The refused creations of one coordinator that are tried again. Times are monotonic, except `wall_ms`."""

    def __init__(self) -> None:
        self._began_ms: dict[str, int] = {}
        """When each group was first refused, the earliest first."""
        self._idle: dict[str, tuple[int, bool]] = {}
        """For each prefix, when its groups were looked at, and whether one was idle."""

    def goes_on(self, group_id: str, result: pb.ChangeResult, image: MetadataImage, now_ms: int, wall_ms: int) -> bool:
        """Take the answer to the creation of a group. Return whether to try again instead of passing it on."""
        while (first := next(iter(self._began_ms), None)) and self._began_ms[first] + 2 * EVICTION_WAIT_MS <= now_ms:
            del self._began_ms[first]  # its callers have left
        if (
            result.refusal == pb.REFUSAL_LIMIT
            and (group_id in self._began_ms or self._has_idle(image, result.prefix, wall_ms))
            and now_ms < self._began_ms.setdefault(group_id, now_ms) + EVICTION_WAIT_MS
        ):
            return True
        self._began_ms.pop(group_id, None)
        return False

    def _has_idle(self, image: MetadataImage, prefix: str, wall_ms: int) -> bool:
        if prefix not in self._idle or abs(wall_ms - self._idle[prefix][0]) >= EVICTION_WAIT_MS:
            groups = (one for name, one in image.groups.items() if name.startswith(prefix) and not one.members)
            self._idle[prefix] = wall_ms, any(0 < one.emptied_ms <= wall_ms - CROWDED_RETENTION_MS for one in groups)
        return self._idle[prefix][1]
