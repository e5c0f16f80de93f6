"""One replica of one partition, as the API and the broker see it."""

from penstock.node.partitions.partition import Partition
from penstock.node.partitions.requests import (
    AppendRequest,
    AppendResult,
    Done,
    PartitionReadRequest,
    TimestampAndOffset,
)

__all__ = ["AppendRequest", "AppendResult", "Done", "TimestampAndOffset", "Partition", "PartitionReadRequest"]
