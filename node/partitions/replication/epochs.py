"""The leader epochs of one log, in memory: which epoch wrote which offsets, including records that are not durable yet.

Invariant: epochs and their start offsets rise. The table may hold epochs that ended below the log start; they describe
the records that were there before. Sources: KIP-101, KIP-279. Rule numbers refer to replication-rules.md.
"""

from bisect import bisect_left, bisect_right
from collections.abc import Iterable
from dataclasses import dataclass
from typing import NamedTuple

from penstock.node.partitions.replication.events import NO_EPOCH, FollowerPosition, InvariantViolationError


class LeaderEpochEnd(NamedTuple):
    """A leader epoch and the offset after its last record."""

    leader_epoch: int
    end_offset: int


class LeaderEpochCache:
    """The log's epochs with their start offsets, and the log end."""

    __slots__ = ("_epochs", "_starts", "last_epoch", "log_end_offset")

    def __init__(self, starts: Iterable[tuple[int, int]], log_end_offset: int) -> None:
        pairs = sorted(starts)
        self._epochs = [epoch for epoch, _ in pairs]
        self._starts = [start for _, start in pairs]
        self.log_end_offset = log_end_offset
        """The log end. A batch of the last epoch only moves this; a batch of a new epoch needs `append_epoch`."""
        self.last_epoch = self._epochs[-1] if self._epochs else NO_EPOCH
        """The leader epoch of the last record, or -1."""

    def starts(self) -> list[tuple[int, int]]:
        """Return each epoch with the offset of its first record."""
        return list(zip(self._epochs, self._starts, strict=True))

    def end_of(self, asked: int) -> LeaderEpochEnd | None:
        """Return the largest epoch that is not above `asked`, and where it ends (rule 2).

        Return None if there is no such epoch.
        """
        i = bisect_right(self._epochs, asked) - 1
        if i < 0:
            return None
        end = self._starts[i + 1] if i + 1 < len(self._starts) else self.log_end_offset
        return LeaderEpochEnd(self._epochs[i], end)

    def end_for_consumer(self, asked: int) -> LeaderEpochEnd | None:
        """Like `end_of`, but an epoch before all of this log ends where the first one begins, as in Kafka (rule 3).

        Return None if `asked` is not a valid epoch.
        """
        if asked < 0:
            return None
        return self.end_of(asked) or LeaderEpochEnd(asked, self._starts[0] if self._starts else self.log_end_offset)

    def epoch_below(self, offset: int) -> int:
        """Return the leader epoch of the last record below `offset`, or -1."""
        if self._starts and offset > self._starts[-1]:  # nearly always
            return self._epochs[-1]
        i = bisect_left(self._starts, offset) - 1
        return self._epochs[i] if i >= 0 else NO_EPOCH

    def epoch_for_position(self, offset: int, high_watermark: int) -> int:
        """Return an epoch with which a consumer at `offset` passes the divergence check (rule 3), or -1.

        It passes as long as no committed records are lost. The epoch is that of the committed record at `offset`, or
        else of the last one before, or else of the log's first record.
        """
        epoch = self.epoch_below(min(offset + 1, high_watermark))
        return self._epochs[0] if epoch == NO_EPOCH and self._epochs else epoch

    def append_epoch(self, leader_epoch: int, base_offset: int, end_offset: int) -> None:
        """Record a batch that was appended at the log end."""
        if base_offset != self.log_end_offset or end_offset <= base_offset:
            raise InvariantViolationError(
                f"batch [{base_offset}, {end_offset}) does not continue the log, which ends at {self.log_end_offset}"
            )
        if not self._epochs or leader_epoch > self._epochs[-1]:
            self._epochs.append(leader_epoch)
            self._starts.append(base_offset)
            self.last_epoch = leader_epoch
        elif leader_epoch < self._epochs[-1]:
            raise InvariantViolationError(
                f"a batch of leader epoch {leader_epoch} follows one of epoch {self._epochs[-1]}"
            )
        self.log_end_offset = end_offset

    def truncate(self, end_offset: int) -> None:
        """Forget everything at or after `end_offset`."""
        while self._starts and self._starts[-1] >= end_offset:
            self._starts.pop()
            self._epochs.pop()
        self.last_epoch = self._epochs[-1] if self._epochs else NO_EPOCH
        self.log_end_offset = min(self.log_end_offset, end_offset)


@dataclass(slots=True)
class LogBounds:
    """The log's offsets as the cores see them. Invariants: first <= start <= durable end <= log end; HW <= log end."""

    epochs: LeaderEpochCache
    log_start_offset: int
    durable_end: int
    high_watermark: int
    first_offset: int = -1
    """Base offset of the first batch. Defaults to the log start."""
    tombstones_below: int = 0
    """Tombstones below this offset may have been removed by compaction (rule 19)."""

    def __post_init__(self) -> None:
        """Without `first_offset`, the log starts at a batch boundary."""
        if self.first_offset < 0:
            self.first_offset = self.log_start_offset

    @property
    def log_end_offset(self) -> int:
        """Offset that the next record will get."""
        return self.epochs.log_end_offset

    def cut(self, end_offset: int) -> None:
        """Everything at or after `end_offset` has been removed, or was never written."""
        self.epochs.truncate(end_offset)
        self.durable_end = min(self.durable_end, end_offset)
        self.high_watermark = min(self.high_watermark, end_offset)
        self.log_start_offset = min(self.log_start_offset, end_offset)


# ---- Compares a follower's log with its leader's, when the follower opens a session (rules 2, 3, 19, 28).


def divergence(log: LogBounds, position: FollowerPosition) -> LeaderEpochEnd | None:
    """Return where the follower's log must be truncated, or None if it is a prefix of the leader's `log`.

    Epoch -1 in the result means that the follower has nothing that can be compared, and must start again at the log
    start.
    """
    start_again = LeaderEpochEnd(NO_EPOCH, log.first_offset)
    if position.fetch_offset < log.first_offset or _lacks_tombstones(log, position):
        return start_again
    if position.last_epoch == NO_EPOCH:
        return None if position.fetch_offset == log.first_offset else start_again
    epoch_end = log.epochs.end_of(position.last_epoch)
    if epoch_end is None:
        return start_again
    return None if _is_within(epoch_end, position) else epoch_end


def agrees(log: LogBounds, position: FollowerPosition) -> bool:
    """Whether a log that was a prefix of the leader's when its session opened still is.

    It may end below the leader's present log start, and lack tombstones that are removed here: what counts is what was
    sent, and the follower will have it.
    """
    if position.fetch_offset <= log.first_offset:
        return True
    if position.last_epoch == log.epochs.last_epoch:  # nearly always
        return position.fetch_offset <= log.epochs.log_end_offset
    epoch_end = log.epochs.end_of(position.last_epoch)
    return epoch_end is not None and _is_within(epoch_end, position)


def _is_within(epoch_end: LeaderEpochEnd, position: FollowerPosition) -> bool:
    return epoch_end.leader_epoch == position.last_epoch and position.fetch_offset <= epoch_end.end_offset


def _lacks_tombstones(log: LogBounds, position: FollowerPosition) -> bool:
    """Whether one of both logs may have records whose tombstones were removed from the other one (rule 19).

    This never applies to a member of the ISR or ELR, whose log end is always high enough.
    """
    below = max(log.tombstones_below, position.tombstones_below)
    return position.fetch_offset < below and position.tombstones_below != log.tombstones_below
