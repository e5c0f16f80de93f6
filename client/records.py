"""Records, deliveries and positions, as applications use them. Immutable. Times are in ms since the Unix epoch."""

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Literal, NamedTuple

from penstock.protocol.errors import PenstockError

type Headers = Sequence[tuple[str, bytes | None]]
"""Names and values that go with a record. Their order and repeated names are kept. None is not an empty value."""
type Isolation = Literal["read_uncommitted", "read_committed"]
NO_OFFSET = -1
"""Offset of a delivery that no leader acknowledges (acks none)."""
NO_LEADER_EPOCH = -1


class TopicPartition(NamedTuple):
    """A partition of a topic."""

    topic: str
    partition: int


class Timestamp(NamedTuple):
    """A position: the first record with this timestamp or a later one."""

    ms: int


class BeforeEnd(NamedTuple):
    """A position: this many offsets before the end of the log, or its start if the log is shorter."""

    offsets: int


type Position = int | Literal["earliest", "latest"] | Timestamp | BeforeEnd | str
"""Where to read from: an offset, an end of the log, or a time. Or a text like "-100", "-2h" or "2026-01-31"."""


class CommitPoint(NamedTuple):
    """What to commit for a partition of a group."""

    offset: int
    """Offset of the next record to read."""
    leader_epoch: int | None = None
    """Leader epoch of the last record read."""
    metadata: str = ""
    """Free text, at most 4096 bytes."""


class CommittedOffset(NamedTuple):
    """What a group has committed for a partition."""

    offset: int
    """Offset of the next record to read."""
    leader_epoch: int | None
    """Leader epoch of the last record read, if the commit named it."""
    metadata: str
    commit_time_ms: int
    member_id: str
    """Empty if no member made the commit."""
    generation: int


class NewRecord[V = bytes, K = bytes](NamedTuple):
    """A record for `Producer.append`. A `value` of None is a tombstone. `timestamp_ms` defaults to the current time."""

    value: V | None
    key: K | None = None
    headers: Headers = ()
    timestamp_ms: int | None = None


class Record[V = bytes, K = bytes](NamedTuple):
    """A record that was read. A `value` of None is a tombstone."""

    topic: str
    partition: int
    offset: int
    timestamp_ms: int
    key: K | None
    value: V | None
    headers: Headers
    leader_epoch: int

    @property
    def deliveries(self) -> int:
        """How often a queue has delivered the record, this time included. 0 if it is not from a queue."""
        return 0


class Delivery(NamedTuple):
    """The position of an acknowledged record in the log. With acks none, `offset` is NO_OFFSET."""

    topic: str
    partition: int
    offset: int
    timestamp_ms: int
    leader_epoch: int = NO_LEADER_EPOCH
    """Epoch of the leader that acknowledged it. NO_LEADER_EPOCH with acks none and from `Producer.append`."""

    @property
    def duplicate(self) -> bool:
        """Whether the log had the record already: from a call with the same `request_id`, or from an earlier attempt.

        Nothing was appended then, and the offset is the original's.
        """
        return False


class DuplicateDelivery(Delivery):
    """The delivery of a record that the log had already. It has no further field, since programs unpack deliveries."""

    __slots__ = ()

    @property
    def duplicate(self) -> bool:
        """See Delivery."""
        return True


class BatchDelivery(NamedTuple):
    """The result of a batch. Its records have the offsets from `base_offset` on, unless there is an `error`."""

    topic: str
    partition: int
    base_offset: int
    record_count: int
    append_time_ms: int
    leader_epoch: int
    durability: str
    """The lowest durability among the acknowledging replicas: "commit", "interval" or "os". Empty without an answer."""
    duplicate: bool
    """The log had the batch already, from an earlier attempt. The offsets are those of that attempt."""
    error: PenstockError | None = None


@dataclass(frozen=True, slots=True)
class PartitionOffset:
    """An offset that was looked up by position or time."""

    topic: str
    partition: int
    offset: int
    timestamp_ms: int | None
    """Timestamp of the record at `offset`. None if there is none, or if the query was not by time."""
    leader_epoch: int
