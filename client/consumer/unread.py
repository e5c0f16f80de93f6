"""Warnings about the records that a reader of a range does not get. All offsets are by partition."""

import logging
from collections.abc import Collection, Mapping

from penstock.client.records import TopicPartition

_LOG = logging.getLogger("penstock.client")


def warn_of_deleted(starts: Mapping[TopicPartition, int], log_starts: Mapping[TopicPartition, int]) -> None:
    """Warn if a range begins where records were deleted. Nobody knows their timestamps any more."""
    if cut := [one for one, start in starts.items() if 0 < start <= log_starts[one]]:
        _LOG.warning(
            "records may be missing: the range may begin in deleted records of %s. The first offset left is %d",
            partition_names(cut),
            log_starts[min(cut)],
        )


def partition_names(partitions: Collection[TopicPartition]) -> str:
    """Return the name of the first partition, and the number of the others."""
    topic, index = min(partitions)
    return f"{topic}-{index}" + (f" and {len(partitions) - 1:,} more" if len(partitions) > 1 else "")
