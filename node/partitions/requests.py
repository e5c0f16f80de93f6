"""The append and read requests that a partition gets, their results, and the queue where appends await their acks."""

from collections import deque
from collections.abc import Callable, Hashable
from typing import Final, NamedTuple

from penstock.node.partitions.transactions import PartitionTransaction
from penstock.protocol.batch import BatchHeader
from penstock.protocol.errors import PenstockError
from penstock.v1 import common_pb2

NEVER_MS = 1 << 62
_THRESHOLD: Final = 0  # its index in an entry of OffsetWaitQueue


class AppendRequest(NamedTuple):
    """One batch to append. `acks` is v1.Acks; `now_ms` is wall time.

    After `deadline_ms` (monotonic) the answer is OUTCOME_UNKNOWN.
    """

    header: BatchHeader
    payload: bytes
    acks: int
    now_ms: int
    deadline_ms: int
    expected_offset: int | None = None
    leader_epoch: int | None = None
    timestamp_type: int = common_pb2.TIMESTAMP_TYPE_CREATE
    is_named: bool = False
    """Whether the producer will list this partition in its request to end the batch's transaction (rule 33 of
    docs/internals/replication-rules.md)."""
    continues_sequence: bool = False
    """Whether the producer keeps its sequence in a new epoch (node/kafka/records/sequences.py)."""


class DeadLetterAppend(AppendRequest):
    """A batch of a queue's dead letters. It may pass a quota and use a full store's reserve, so that jobs can end."""

    __slots__ = ()


class FreeingLetterAppend(DeadLetterAppend):
    """Dead letters that alone keep their jobs' records from being deleted. They may exceed a share of scarce room."""

    __slots__ = ()


class AppendResult(NamedTuple):
    """The answer to an appended batch. `durability` is v1.Durability."""

    base_offset: int
    leader_epoch: int
    append_time_ms: int
    log_start_offset: int
    durability: int
    duplicate: bool


type Done = Callable[[AppendResult | PenstockError], None]


class PendingAppend(NamedTuple):
    """An append that has not been answered yet."""

    base_offset: int
    leader_epoch: int
    append_time_ms: int
    acks: int
    duplicate: bool
    done: Done
    since_s: float
    """When it arrived, by `perf_counter`. For metrics."""
    transaction: PartitionTransaction | None = None
    deadline_ms: int = 0
    """The deadline of the append. Only transactional ones need it here."""


class PartitionReadRequest(NamedTuple):
    """A consumer's position and limits for one read. The epochs are those of v1.ConsumePosition."""

    offset: int
    max_bytes: int
    isolation: int
    leader_epoch: int | None = None
    last_fetched_epoch: int | None = None
    from_follower: bool = False
    """Whether a follower may serve this read, too."""
    reader: Hashable | None = None
    """The stream or connection that asks again when it is woken. Its reads never wait for tiered storage: they return
    nothing until the records are loaded (rule 99)."""
    takes_undecided: bool = False
    """See v1.ConsumeStart."""


class TimestampAndOffset(NamedTuple):
    """An answer to ListOffsets."""

    offset: int
    timestamp_ms: int | None
    leader_epoch: int


class OffsetWaitQueue[T](deque[tuple[int, int, int, T]]):
    """A queue of items that wait for an offset to pass, such as appends. Returns them; the caller answers them.

    They are kept in a deque instead of one future each, and are taken from the left as the watched offset passes them.
    Invariant: thresholds never fall from left to right, so appends are answered in the order in which they arrived.

    This class is the deque itself, so that checking whether anything waits costs no call. Change it only with the
    methods below. An entry is (threshold, end offset, deadline, item). The item needs only its end offset. The
    threshold is the higher of that and the threshold of the entry before it.
    """

    _earliest_ms = NEVER_MS

    def add_waiter(self, end_offset: int, deadline_ms: int, item: T) -> None:
        """Wait until the offset reaches `end_offset`, behind the items that are already waiting."""
        threshold = self[-1][_THRESHOLD] if self and self[-1][_THRESHOLD] > end_offset else end_offset
        self.append((threshold, end_offset, deadline_ms, item))
        if deadline_ms < self._earliest_ms:
            self._earliest_ms = deadline_ms

    def reached(self, offset: int) -> list[T]:
        """Remove and return all items whose threshold has been reached."""
        items = []
        while self and self[0][_THRESHOLD] <= offset:
            items.append(self.popleft()[-1])
        return items

    def expired(self, now_ms: int) -> list[T]:
        """Remove and return the items whose deadline has passed."""
        if now_ms < self._earliest_ms:
            return []
        expired_items = []
        for threshold, end_offset, deadline_ms, item in self._take_all():
            if deadline_ms <= now_ms:
                expired_items.append(item)
            else:
                self.append((threshold, end_offset, deadline_ms, item))
                self._earliest_ms = min(self._earliest_ms, deadline_ms)
        return expired_items

    def above(self, offset: int) -> list[T]:
        """Remove and return the items that need more than `offset`, because it will not be reached.

        The others keep waiting.
        """
        unreachable = []
        for _, end_offset, deadline_ms, item in self._take_all():
            if end_offset > offset:
                unreachable.append(item)
            else:
                self.add_waiter(end_offset, deadline_ms, item)
        return unreachable

    def drain(self, offset: int) -> tuple[list[T], list[T]]:
        """Remove all items. Return those that `offset` satisfies, and those that it does not."""
        entries = self._take_all()
        reached = [item for _, end_offset, _, item in entries if end_offset <= offset]
        return reached, [item for _, end_offset, _, item in entries if end_offset > offset]

    def _take_all(self) -> list[tuple[int, int, int, T]]:
        entries = list(self)
        self.clear()
        self._earliest_ms = NEVER_MS
        return entries
