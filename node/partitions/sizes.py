"""Estimates the size of a partition whose records are on the disks, in its tier, or in both. No IO.

The estimates assume that all offsets of a log have the same size.
"""

from penstock.node.partitions.partition import Partition


def unsaved_bytes(partition: Partition) -> int:
    """Return about how much of a log's committed records its tier lacks. That is 0 if the topic is not tiered."""
    tier, log, start = partition.tier, partition.shell.log, partition.local_start
    if tier is None or log is None:
        return 0
    pointer = tier.pointer
    is_this_log = tier.log_has(pointer.end_offset, pointer.end_epoch)
    is_behind = not partition.is_leader and partition.log_end_offset < pointer.end_offset
    offsets = partition.high_watermark - max(start, pointer.end_offset if is_this_log or is_behind else 0)
    if offsets <= 0:
        return 0
    return max(1, log.state.size_bytes * offsets // max(1, partition.log_end_offset - start))


def total_bytes(partition: Partition, disk_bytes: int) -> int:
    """Return about the size of all records that readers can get, each counted once. `disk_bytes` is that of the log."""
    if partition.tier is None or partition.log_start_offset >= partition.local_start:
        return disk_bytes
    return max(disk_bytes, partition.tier.pointer.size_bytes + unsaved_bytes(partition))
