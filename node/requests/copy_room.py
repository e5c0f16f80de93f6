"""Decides when a mirror's copy of a tiered topic must wait for a backup. No IO. Loop thread only.

Such a topic may be larger than the disks, and its mirror is faster than the backups that let its records leave them. A
full store would refuse the records of all other topics, the offsets of groups, and the mirror's own reports. So in a
nearly full store, each tiered partition gets only a share of the remaining room for records that no backup has yet.
"""

from collections.abc import Callable, Mapping

from penstock.node.partitions import Partition
from penstock.node.partitions.allowances import first_short_of_room
from penstock.node.partitions.cleanup.cleaner import local_retention_of
from penstock.node.partitions.sizes import unsaved_bytes
from penstock.raft.metadata.image import MetadataImage, TopicInfo
from penstock.raft.metadata.mirrors import mirror_of
from penstock.storage.disk_space import DiskSpaceGuard

SHARED_PERCENT = 10
"""The partitions share at most this much of the capacity, since the leader does not know the room of its followers."""


class CopyRoomGuard:
    """The check of the room for the tiered copies that a node leads. `location` is its tier.location, or ""."""

    def __init__(self, node_id: int, location: str, room: DiskSpaceGuard, image: Callable[[], MetadataImage]) -> None:
        self._node_id = node_id
        self._location = location
        self._room = room
        self._image = image
        self._topics: Mapping[bytes, TopicInfo] = {}
        self._sharing = 0
        """How many partitions of `_topics` have a replica here and may have to wait."""

    def why_wait(self, partition: Partition, topic: TopicInfo) -> str:
        """Return why a partition that this node leads takes no copied batches now, with the remedy, or ""."""
        if not (self._location and _may_wait(topic)):
            return ""
        isr = topic.partitions[partition.key.partition].isr
        node_id = first_short_of_room(self._node_id, self._room, self._image().nodes, isr)
        if node_id is None or unsaved_bytes(partition) <= self._share():
            return ""
        return (
            f"the store of broker {node_id} is nearly full, so the copy waits until a backup lets its records leave "
            "the disks. Check that this cluster's backup service runs: `penstock backup create` with its "
            "tier.location and --every. To copy faster, shorten that interval or add space"
        )

    def _share(self) -> int:
        topics, (used, capacity, _, _) = self._image().topics, self._room.stats
        if topics is not self._topics:
            waiting = (info for topic in topics.values() if _may_wait(topic) for info in topic.partitions)
            self._topics, self._sharing = topics, sum(self._node_id in info.replicas for info in waiting)
        return max(0, min(capacity - used, capacity * SHARED_PERCENT // 100)) // max(1, self._sharing)


def _may_wait(topic: TopicInfo) -> bool:
    """Return whether a backup would make room. A promotion never waits, since the programs have stopped for it."""
    config = topic.config
    return bool(config.mirror) and not local_retention_of(config).is_unlimited and not mirror_of(topic).is_closing
