"""A consumer's part in transactions: which offsets are committed with them, and how it rewinds after an abort.

Offsets are *staged* when they are added to the open transaction, as with Kafka's sendOffsetsToTransaction. Invariant:
the staged offsets cover exactly the records that the application may have used in the transaction. If a partition was
given up before its records were committed, other members read these records again. Then the transaction cannot be
committed.
"""

import asyncio
from collections.abc import Mapping
from typing import NamedTuple

from penstock.client.checks import commit_point, invalid
from penstock.client.consumer.fetcher import ConsumerFetcher
from penstock.client.consumer.group.commits import OffsetCommitter, commit_failed, names, raise_first
from penstock.client.consumer.group.positions import ConsumerPositions
from penstock.client.consumer.group.rebalances import RebalanceHandler
from penstock.client.producer.output_watcher import is_output_failure
from penstock.client.producer.transaction_offsets import Offsets
from penstock.client.producer.transaction_outcomes import ProducerIdAndEpoch
from penstock.client.records import CommitPoint, TopicPartition


class _PendingTransactionOffset(NamedTuple):
    """An offset in the open transaction, and the ownership of its partition under which it was read."""

    point: CommitPoint
    tenure: object
    """Identifies the member's ownership of the partition when the offset was staged. See ConsumerPositions.tenure."""


class GroupTransactionOffsets:
    """The offsets that a member of a group commits with transactions. Implements TransactionOffsets."""

    def __init__(
        self,
        group: str,
        positions: ConsumerPositions,
        commits: OffsetCommitter,
        rebalances: RebalanceHandler,
        fetcher: ConsumerFetcher,
    ) -> None:
        self.group = group
        self.cluster = commits.cluster
        self._positions = positions
        self._commits = commits
        self._rebalances = rebalances
        self._fetcher = fetcher
        self._loop = asyncio.get_running_loop()
        self._staged: dict[TopicPartition, _PendingTransactionOffset] = {}
        self._transactions = 0
        """The number of open transactions in which the consumer takes part, 0 or 1."""

    def check(self) -> None:
        """See TransactionOffsets."""
        if asyncio.get_running_loop() is not self._loop:
            raise invalid("the consumer runs on another event loop than the producer: open both in the same way")
        if self._rebalances.drainer is not None:
            raise invalid("process() is running and commits what is done: poll in the transaction instead")
        if self._rebalances.auto_commit:
            text = "the consumer commits by itself, before the transaction does: open it with auto_commit=False"
            raise invalid(text)

    def join(self) -> None:
        """See TransactionOffsets."""
        if self._transactions:
            text = "the consumer takes part in another open transaction: each producer needs a consumer of its own"
            raise invalid(text)
        self._transactions += 1

    def leave(self) -> None:
        """See TransactionOffsets."""
        self._transactions -= 1

    def check_free(self) -> None:
        """Raise InvalidRequestError during a transaction, because a commit outside it would survive its abort."""
        if self._transactions:
            text = "the consumer takes part in a transaction, which commits its offsets"
            raise invalid(f"{text}: for others than those after all records, use tx.commit_offsets(consumer, offsets)")

    def to_stage(self, offsets: Offsets | None) -> Mapping[TopicPartition, CommitPoint]:
        """See TransactionOffsets."""
        lost = {p: gone.why for p, gone in self._rebalances.given_up.items() if not self._covers(p, gone.position)}
        if lost:
            raise commit_failed(next(iter(lost.values())), names(lost))
        if offsets is None:
            return self._positions.handed_out()
        points = {TopicPartition(*partition): commit_point(at) for partition, at in offsets.items()}
        refused = {p: why for p in points if (why := self._rebalances.why_not(p)) is not None}
        if refused:
            raise commit_failed(next(iter(refused.values())), names(refused))
        return points

    async def stage(self, points: Mapping[TopicPartition, CommitPoint], identity: ProducerIdAndEpoch) -> None:
        """See TransactionOffsets."""
        self._positions.overrule(points)
        self._staged |= {p: _PendingTransactionOffset(point, self._positions.tenure(p)) for p, point in points.items()}
        errors = await self._commits.commit(points, identity)
        if (failure := next(filter(is_output_failure, errors.values()), None)) is not None:
            self._commits.start_over(failure)  # the transaction is aborted, and the member goes back with it
        raise_first(errors)

    def committed(self) -> None:
        """See TransactionOffsets.

        A partition that was lost and came back meanwhile may have begun at a later offset, and does not go back.
        """
        for partition, staged in self._staged.items():
            if self._positions.tenure(partition) is staged.tenure:
                self._positions.committed(partition, staged.point.offset, staged.point.leader_epoch)
            self._rebalances.given_up.pop(partition, None)
        self._staged.clear()

    def go_back(self) -> None:
        """See TransactionOffsets."""
        self._staged.clear()
        self._rebalances.given_up.clear()
        for partition, offset in self._positions.go_back().items():
            if partition in self._fetcher.cursors:  # else it is being given up
                self._fetcher.put_aside(partition)
                self._fetcher.go_on(partition, offset, self._positions.epoch(partition))
        self._rebalances.version += 1  # the blocking consumer drops what it has read ahead

    def _covers(self, partition: TopicPartition, position: int) -> bool:
        return partition in self._staged and self._staged[partition].point.offset >= position
