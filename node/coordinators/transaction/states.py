"""What the coordinator keeps for each transactional id, and what it is asked to do. Pure."""

from enum import Enum
from typing import NamedTuple

from penstock.node.partitions.transaction_ports import Participant, TransactionKey

LAST_EPOCH = 32_766
"""After the transaction of this epoch, the id gets a new producer id. Its end leaves 32,767 behind as a fence."""


class TransactionPhase(Enum):
    """States of a transactional id."""

    EMPTY = "empty"  # nothing is registered in the present epoch
    OPEN = "open"
    COMMITTING = "committing"  # decided; the participants are being told
    ABORTING = "aborting"


class PreviousTransactionOutcome(Enum):
    """How the transaction before the present epoch ended."""

    NONE = "none"
    COMMITTED = "committed"
    ABORTED = "aborted"
    FENCED = "fenced"  # aborted, because another instance took over


class TransactionMetadata(NamedTuple):
    """The record of a transactional id, always whole."""

    producer_id: int
    producer_epoch: int
    state: TransactionPhase = TransactionPhase.EMPTY
    participants: frozenset[Participant] = frozenset()
    instance_id: str = ""
    takeovers: int = 1
    """How many instances have had this id."""
    timeout_ms: int = 0
    last: PreviousTransactionOutcome = PreviousTransactionOutcome.NONE
    taken: bool = False
    """Another instance takes over when this transaction has ended."""
    cause: str = ""
    """The cause of the last abort that the client did not ask for."""
    started_ms: int = 0
    """The wall time at which the transaction began, for display. 0 if none is open."""
    updated_ms: int = 0
    next_producer_id: int | None = None
    """The next producer id. It is set when a transaction is decided in the last epoch of a producer id, or when the id
    is given up because it has another cluster's base."""
    former_producer_id: int | None = None
    """The previous producer id, set only in epoch 0."""
    kept: TransactionKey | None = None
    """The key that the current instance uses for all its transactions, if it keeps its first epoch, as older Kafka
    clients do. None if it does not, or if its last transaction was aborted without its request.
    """
    unnoticed: TransactionKey | None = None
    """The key that it used before such an abort. Its requests are refused until it has noticed the abort, which it
    shows by asking for an abort too, or by renewing its epoch.
    """

    @property
    def transaction(self) -> TransactionKey:
        """The present transaction."""
        return TransactionKey(self.producer_id, self.producer_epoch)

    @property
    def is_decided(self) -> bool:
        """Whether the present transaction is decided, but has not ended everywhere."""
        return self.state in {TransactionPhase.COMMITTING, TransactionPhase.ABORTING}

    @property
    def following(self) -> TransactionKey:
        """The transaction after a decided one."""
        if self.next_producer_id is not None:
            return TransactionKey(self.next_producer_id, 0)
        return TransactionKey(self.producer_id, self.producer_epoch + 1)


class InitProducerEvent(NamedTuple):
    """The request of a producer that starts. `takeover`: the number of takeovers that it has seen (rule 40)."""

    instance_id: str
    timeout_ms: int
    takeover: int | None = None
    keeps_epoch: bool = False
    """See `TransactionMetadata.kept`."""


class AddParticipantEvent(NamedTuple):
    """The request of a participant that has this transaction open (rule 34).

    With `abort_cause`, it asks for the transaction to be aborted (rule 42).
    """

    transaction: TransactionKey
    participant: Participant
    abort_cause: str = ""


class EndTransactionEvent(NamedTuple):
    """The producer's request to commit or abort its transaction."""

    transaction: TransactionKey
    committed: bool
    participants: frozenset[Participant] = frozenset()
    """The participants that the client names. The others have registered themselves."""


class AcknowledgeAbortEvent(NamedTuple):
    """The sign that a producer which keeps its epoch has noticed an abort that it did not ask for.

    See `TransactionMetadata.unnoticed`.
    """

    kept: TransactionKey


class ForceAbortEvent(NamedTuple):
    """An abort that is not the producer's: by an operator, or by the transaction's timeout."""

    transaction: TransactionKey
    cause: str


class ExpireTransactionalIdEvent(NamedTuple):
    """The request to forget the id if it has not changed since this wall time."""

    before_ms: int


Request = (
    InitProducerEvent
    | AddParticipantEvent
    | EndTransactionEvent
    | AcknowledgeAbortEvent
    | ForceAbortEvent
    | ExpireTransactionalIdEvent
)
