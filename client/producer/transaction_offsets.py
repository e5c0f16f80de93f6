"""The interface through which a transaction gets and commits a consumer's offsets. Both consumers implement it.

To "stage" offsets is to add them to the transaction, like Kafka's sendOffsetsToTransaction.
"""

from collections.abc import Iterable, Mapping
from typing import Protocol
from weakref import WeakKeyDictionary

from penstock.client.network.callee import ClusterIdentityGuard
from penstock.client.producer.transaction_outcomes import ProducerIdAndEpoch
from penstock.client.records import CommitPoint, TopicPartition

type Offsets = Mapping[TopicPartition, int | CommitPoint]
"""The offset of the next record to read, for each partition."""


class TransactionOffsets(Protocol):
    """The offsets of one consumer that are committed with transactions. Used from the consumer's event loop."""

    @property
    def group(self) -> str:
        """The consumer's group."""

    @property
    def cluster(self) -> ClusterIdentityGuard:
        """The consumer's cluster."""

    def check(self) -> None:
        """Raise InvalidRequestError if this consumer cannot take part in a transaction."""

    def join(self) -> None:
        """Take part in a transaction. Until `leave` the application cannot commit offsets in another way."""

    def leave(self) -> None:
        """Note that the block of the transaction has ended."""

    def to_stage(self, offsets: Offsets | None) -> Mapping[TopicPartition, CommitPoint]:
        """Return what to stage: these offsets, or those after all records that were handed out.

        Raises CommitFailedError if the consumer has given up partitions whose records may be in the transaction.
        """

    async def stage(self, points: Mapping[TopicPartition, CommitPoint], identity: ProducerIdAndEpoch) -> None:
        """Make these offsets a part of the transaction. Raises PenstockError."""

    def committed(self) -> None:
        """Note that the transaction was committed."""

    def go_back(self) -> None:
        """Rewind to the committed offsets, because the transaction was aborted."""


class TransactionalConsumer(Protocol):
    """A `Consumer` in a group."""

    def staged_offsets(self) -> TransactionOffsets:
        """Return the consumer's part in transactions."""


class ConsumerRewindTracker:
    """A producer's record of which consumers may have read records for an aborted transaction without being rewound.

    An abort rewinds the consumers that take part. But the block may fail before a consumer joins by `commit_offsets`.
    That consumer must not go on from its position, or the next transaction would commit the offsets of records whose
    results were aborted.
    """

    def __init__(self) -> None:
        self._aborts = 0
        self._seen: WeakKeyDictionary[TransactionOffsets, int] = WeakKeyDictionary()
        """How many aborts there had been when a consumer was last at its committed offsets."""

    def aborted(self, parts: Iterable[TransactionOffsets]) -> None:
        """Note that a transaction was aborted, and these consumers were rewound."""
        self._aborts += 1
        self.committed(parts)

    def committed(self, parts: Iterable[TransactionOffsets]) -> None:
        """Note that the offsets of these consumers were committed."""
        for part in parts:
            self._seen[part] = self._aborts

    def is_due(self, part: TransactionOffsets) -> bool:
        """Whether a consumer that joins now was not rewound after an abort."""
        return self._seen.get(part, 0) != self._aborts
