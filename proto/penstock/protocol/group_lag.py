"""How far a group is behind, from the partitions that its coordinator describes. Pure.

The client, its commands and the web console all take their statistics from here. An unknown lag is None, never 0.
"""

from collections.abc import Iterable
from dataclasses import dataclass
from typing import NamedTuple, Protocol

from penstock.v1 import group_service_pb2 as pb


class Lagging(Protocol):
    """Anything with the fields of a PartitionLag."""

    @property
    def lag(self) -> int | None:
        """The offsets from the next record to read up to the first open transaction, or else the end of the log."""

    @property
    def lag_time_ms(self) -> int | None:
        """The age of the next record to read."""

    @property
    def held_back(self) -> int:
        """The unread offsets from the first record of an open transaction on."""


class PartitionLag(NamedTuple):
    """How far a group is behind in one partition."""

    lag: int | None
    lag_time_ms: int | None
    held_back: int


def partition_lag(row: pb.GroupPartition) -> PartitionLag:
    """Return the lag of a partition. It ends at an open transaction, unlike that in the message."""
    return PartitionLag(
        row.lag - row.held_back if row.HasField("lag") else None,
        row.lag_time.ToMilliseconds() if row.HasField("lag_time") else None,
        row.held_back,
    )


def partition_end(row: pb.GroupPartition) -> int | None:
    """Return the end of a partition's records, or the committed offset if that is higher. None if it is unknown."""
    if row.HasField("records_end"):
        return max(row.records_end, min(row.committed.offset, row.log_end_offset))
    return row.log_end_offset if row.HasField("log_end_offset") else None


@dataclass(frozen=True, slots=True)
class GroupLag:
    """How far a group is behind the ends of some partitions."""

    offsets: int | None
    """The sum over the partitions whose lag is known, or None if there are none."""
    time_ms: int | None
    """The largest time lag of a partition."""
    partitions: int
    unknown: int
    """Partitions without a known lag: no offset is committed, or the leader did not answer."""
    held_back: int = 0
    """The offsets that open transactions hold back. They are not among `offsets`."""

    @classmethod
    def of(cls, partitions: Iterable[Lagging]) -> GroupLag:
        """Sum up the lags of partitions."""
        described = list(partitions)
        lags = [one.lag for one in described if one.lag is not None]
        times = [one.lag_time_ms for one in described if one.lag_time_ms is not None]
        unknown, held_back = len(described) - len(lags), sum(one.held_back for one in described)
        return cls(sum(lags) if lags else None, max(times, default=None), len(described), unknown, held_back)
