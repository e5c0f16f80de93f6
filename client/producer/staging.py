"""What a transaction needs of a consumer whose offsets are a part of it. The consumers implement it."""

from collections.abc import Mapping
from typing import Protocol, TypeAlias

from penstock.client.network.addressee import KnownCluster
from penstock.client.producer.identity import ProducerIdentity
from penstock.client.records import CommitPoint, TopicPartition

Offsets: TypeAlias = Mapping[TopicPartition, int | CommitPoint]
"""The offset of the next record to read, for each partition."""


class StagedOffsets(Protocol):
    """The offsets of one consumer. Used from the consumer's event loop."""

    @property
    def group(self) -> str:
        """The consumer's group."""

    @property
    def cluster(self) -> KnownCluster:
        """The consumer's cluster."""

    def check(self) -> None:
        """Raise InvalidRequestError if this consumer cannot take part in a transaction."""

    def join(self) -> None:
        """Take part in a transaction. Until `leave` the application cannot commit offsets in another way."""

    def leave(self) -> None:
        """The block of the transaction has ended."""

    def to_stage(self, offsets: Offsets | None) -> Mapping[TopicPartition, CommitPoint]:
        """Return what to stage: these offsets, or those after all records that were handed out.

        Raises CommitFailedError if the consumer has given up partitions whose records may be in the transaction.
        """

    async def stage(self, points: Mapping[TopicPartition, CommitPoint], identity: ProducerIdentity) -> None:
        """Make these offsets a part of the transaction. Raises PenstockError."""

    def committed(self) -> None:
        """Note that the transaction was committed."""

    def go_back(self) -> None:
        """Read on from the committed offsets: the transaction was aborted."""


class TransactionalConsumer(Protocol):
    """A `Consumer` in a group."""

    def staged_offsets(self) -> StagedOffsets:
        """Return its part in transactions."""
