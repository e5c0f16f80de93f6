"""The queue of a group member's offset commits. Decides which offsets go into the next request. Pure.

A commit is *held* until the outputs of its records are stored. One request is sent at a time, and the commits that are
released meanwhile are merged into the next.

Invariants: if several commits name a partition, the one that was added last counts. Each commit is settled (its
callback gets the result) exactly once, in the order in which they were added. Only first positions pass the commits
that are held. Sequence numbers rise. A request has only offsets of one transaction, or only plain ones.
"""

from collections import deque
from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass, field
from itertools import takewhile

from penstock.client.errors import BufferFullError
from penstock.client.producer.transaction_outcomes import ProducerIdAndEpoch
from penstock.client.records import CommitPoint, TopicPartition
from penstock.protocol.errors import PenstockError
from penstock.protocol.reasons import Reason

MAX_WAITING = 10_000
"""When this many commits wait for the current request, `check_capacity` refuses more."""
type Offsets = Mapping[TopicPartition, CommitPoint]
type OnSettled = Callable[[dict[TopicPartition, PenstockError]], None]
"""A callback that is called with the partitions that failed, and their errors."""


@dataclass(frozen=True, slots=True)
class _QueuedCommit:
    """One commit that waits for its result, with its callback and the errors so far."""

    offsets: Offsets
    on_settled: OnSettled
    transaction: ProducerIdAndEpoch | None = None
    errors: dict[TopicPartition, PenstockError] = field(default_factory=dict)


@dataclass(frozen=True, slots=True)
class OffsetCommitBatch:
    """One request. Partitions are removed from `left` as they are settled, while the request is repeated."""

    sequence: int
    left: dict[TopicPartition, CommitPoint]
    entries: list[_QueuedCommit]
    transaction: ProducerIdAndEpoch | None = None
    """The transaction with which the offsets are committed, or None if they are committed at once."""


class OffsetCommitQueue:
    """The queue of a member's offset commits, which merges them into one request at a time."""

    def __init__(self) -> None:
        self._sequence = 0
        self._held: deque[tuple[int, _QueuedCommit]] = deque()
        """With the number of the last outputs for which each waits."""
        self._waiting: list[_QueuedCommit] = []
        self._batch: OffsetCommitBatch | None = None

    def __bool__(self) -> bool:
        """Whether some commits are not settled yet."""
        return bool(self._held or self._waiting) or self._batch is not None

    def add_commit(
        self, offsets: Offsets, on_settled: OnSettled, transaction: ProducerIdAndEpoch | None = None
    ) -> None:
        """Add a commit. Call `check_capacity` before if the caller does not wait for the result."""
        self._waiting.append(_QueuedCommit(dict(offsets), on_settled, transaction))

    def hold(
        self, number: int, offsets: Offsets, on_settled: OnSettled, transaction: ProducerIdAndEpoch | None
    ) -> None:
        """Add a commit that waits for `release`, and so for the outputs up to this number."""
        self._held.append((number, _QueuedCommit(dict(offsets), on_settled, transaction)))

    @property
    def first_held(self) -> int | None:
        """The number of the first commit that is held, if there is one."""
        return self._held[0][0] if self._held else None

    def release(self, error: PenstockError | None = None) -> None:
        """Let the first commit that is held be sent, or fail with this error."""
        _, entry = self._held.popleft()
        if error is not None:
            entry.errors.update(dict.fromkeys(entry.offsets, error) | entry.errors)
        self._waiting.append(entry)

    def check_capacity(self) -> None:
        """Raise BufferFullError if too many commits wait already."""
        if len(self._held) + len(self._waiting) >= MAX_WAITING:
            raise BufferFullError(Reason.OVERLOADED, f"{MAX_WAITING} commits wait already")

    def take(self) -> OffsetCommitBatch | None:
        """Return the next request. None if there is nothing to commit, or the last request is not settled yet."""
        if self._batch is not None or not self._waiting:
            return None
        self._sequence += 1
        merged_offsets: dict[TopicPartition, CommitPoint] = {}
        transaction = self._waiting[0].transaction
        entries = list(takewhile(lambda entry: entry.transaction == transaction, self._waiting))
        for entry in entries:
            merged_offsets |= {p: point for p, point in entry.offsets.items() if p not in entry.errors}
        self._batch = OffsetCommitBatch(self._sequence, merged_offsets, entries, transaction)
        del self._waiting[: len(entries)]
        return self._batch

    def settle(self, results: Mapping[TopicPartition, PenstockError | None]) -> None:
        """Note the results of partitions of the present request. After the last one its commits are settled."""
        batch = self._batch
        if batch is None:
            return
        for partition, error in results.items():
            if batch.left.pop(partition, None) is not None and error is not None:
                _fail(batch.entries, partition, error)
        if not batch.left:
            self._batch = None
            for entry in batch.entries:
                entry.on_settled(entry.errors)

    def fail_all(self, error: PenstockError) -> None:
        """Fail all commits. Nothing is sent any more."""
        waiting = [*(self._batch.entries if self._batch is not None else ()), *self._waiting]
        waiting += [entry for _, entry in self._held]
        self._batch, self._waiting, self._held = None, [], deque()
        for entry in waiting:
            entry.on_settled(dict.fromkeys(entry.offsets, error) | entry.errors)

    def drop(self, partitions: Iterable[TopicPartition], why: PenstockError) -> None:
        """Fail the commits of partitions that the member has lost."""
        lost_partitions = list(partitions)
        for partition in lost_partitions:
            _fail(self._waiting, partition, why)
            _fail((entry for _, entry in self._held), partition, why)
        self.settle(dict.fromkeys(lost_partitions, why))


def _fail(entries: Iterable[_QueuedCommit], partition: TopicPartition, error: PenstockError) -> None:
    for entry in entries:
        if partition in entry.offsets:
            entry.errors.setdefault(partition, error)
