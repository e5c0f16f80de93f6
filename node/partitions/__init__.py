"""The partition replicas of a node: appends, reads, replication, retention, compaction, repair and tiering."""

from penstock.node.partitions.partition import Partition
from penstock.node.partitions.requests import (
    AppendRequest,
    AppendResult,
    Done,
    PartitionReadRequest,
    TimestampAndOffset,
)

__all__ = ["AppendRequest", "AppendResult", "Done", "TimestampAndOffset", "Partition", "PartitionReadRequest"]
