"""What the coordinator keeps for each transactional id, and what it is asked to do. Pure.

Rule numbers refer to docs/internals/replication-rules.md.
"""

from enum import Enum
from typing import NamedTuple

from penstock.node.partitions.transaction_ports import Participant, TransactionKey

LAST_EPOCH = 32_766
"""The last epoch of a producer id: then a new id is used. The next epoch, 32,767, only fences late requests."""
NO_INSTANCE = ""
"""The `instance_id` of a deleted transactional id. No producer may use it."""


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
    """The state of a transactional id. Each record in __transactions has all of it."""

    producer_id: int
    producer_epoch: int
    state: TransactionPhase = TransactionPhase.EMPTY
    participants: frozenset[Participant] = frozenset()
    instance_id: str = ""
    takeovers: int = 1
    """How many producer instances have had this id. Each new one takes it over, and fences its predecessor."""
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
    """The next producer id: set by a decision in the last epoch, or by a takeover if another cluster may use the id."""
    former_producer_id: int | None = None
    """The previous producer id, set only in epoch 0."""
    kept: TransactionKey | None = None
    """The producer id and epoch that the current instance uses for all its transactions, as older Kafka clients do.

    None if it uses a new epoch for each, or if its last transaction was aborted without its request.
    """
    unnoticed: TransactionKey | None = None
    """The value of `kept` before such an abort.

    The instance's requests are refused until it shows that it has noticed: by aborting too, or by renewing its epoch.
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
    def is_deleted(self) -> bool:
        """Whether the id was deleted. Its record stays until it expires, only to fence its former instances."""
        return self.instance_id == NO_INSTANCE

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
    """The request of a participant (a partition or a group) to be registered in this transaction (rule 34).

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


class DeleteTransactionalIdEvent(NamedTuple):
    """An operator's request to delete the id. It is a takeover by no instance, so all former ones stay fenced."""


class ExpireTransactionalIdEvent(NamedTuple):
    """The request to forget the id if it is deleted, or has not changed since this wall time."""

    before_ms: int


Request = (
    InitProducerEvent
    | AddParticipantEvent
    | EndTransactionEvent
    | AcknowledgeAbortEvent
    | ForceAbortEvent
    | DeleteTransactionalIdEvent
    | ExpireTransactionalIdEvent
)
