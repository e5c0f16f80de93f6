"""The messages between transaction coordinators and participants, on one node or between nodes. Pure.

A transaction is one producer id in one epoch. Its participants are partitions, and consumer groups.
Rule numbers refer to docs/internals/replication-rules.md.
"""

from collections.abc import Callable
from enum import Enum
from typing import NamedTuple, Protocol

from penstock.storage.types import PartitionKey


class TransactionKey(NamedTuple):
    """The identity of a transaction. It is unique, since each commit or abort raises the producer epoch (rule 32)."""

    producer_id: int
    producer_epoch: int


class CurrentTransaction(NamedTuple):
    """The present transaction of a producer, as its coordinator knows it."""

    transaction: TransactionKey
    committed_since: int = 0
    """The transactions of this producer id from this epoch on were committed."""


class TransactionGroupParticipant(NamedTuple):
    """A consumer group whose offsets are part of a transaction."""

    group_id: str


Participant = PartitionKey | TransactionGroupParticipant


class TransactionRegistrationStatus(Enum):
    """A coordinator's answer to a participant in which a transaction is open (rule 34)."""

    UNKNOWN = "unknown"  # ask again
    REGISTERED = "registered"
    COMMITTED = "committed"
    ABORTED = "aborted"


class TransactionRegistrar(Protocol):
    """The interface by which participants ask the coordinators of transactions, on whatever node they are."""

    def ask(
        self,
        transaction: TransactionKey,
        participant: Participant,
        answered: Callable[[TransactionRegistrationStatus], None],
    ) -> None:
        """Register the participant, or find out how the transaction ended.

        `answered` is called once, later, on the event loop. After UNKNOWN the participant must ask again.
        """
        ...

    def abort(self, transaction: TransactionKey, participant: Participant, cause: str) -> None:
        """Ask for the abort of a transaction that is not decided (rule 42). Repeated until a coordinator has it."""
        ...
