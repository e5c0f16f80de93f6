"""Estimates the size of a partition whose records are on the disks, in its tier, or in both. No IO.

The estimates assume that all offsets of a log have the same size.
"""

from penstock.node.partitions.partition import Partition
from penstock.node.partitions.tier.partition_tier import PartitionTier


def first_unsaved(partition: Partition, tier: PartitionTier) -> int:
    """Return the first offset on this disk that the tier lacks."""
    pointer = tier.pointer
    is_this_log = tier.log_has(pointer.end_offset, pointer.end_epoch)
    is_behind = not partition.is_leader and partition.log_end_offset < pointer.end_offset
    return max(partition.local_start, pointer.end_offset if is_this_log or is_behind else 0)


def unsaved_bytes(partition: Partition) -> int:
    """Return about how much of a log's committed records its tier lacks. That is 0 if the topic is not tiered."""
    tier, log, start = partition.tier, partition.shell.log, partition.local_start
    if tier is None or log is None:
        return 0
    offsets = partition.high_watermark - first_unsaved(partition, tier)
    if offsets <= 0:
        return 0
    return max(1, log.state.size_bytes * offsets // max(1, partition.log_end_offset - start))


def total_bytes(partition: Partition, disk_bytes: int) -> int:
    """Return about the size of all records that readers can get, each counted once. `disk_bytes` is that of the log."""
    if partition.tier is None or partition.log_start_offset >= partition.local_start:
        return disk_bytes
    return max(disk_bytes, partition.tier.pointer.size_bytes + unsaved_bytes(partition))
