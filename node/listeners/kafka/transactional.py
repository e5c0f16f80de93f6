"""What the calls of Kafka's transactions have in common: their error codes, and producers that keep their epoch."""

from collections.abc import Hashable

from penstock.node.coordinators.group.coordinator import Coordinator
from penstock.node.coordinators.transaction.coordinator import TransactionCoordinator
from penstock.node.listeners.kafka.answers import expected
from penstock.node.listeners.kafka.api import Connection, Services
from penstock.node.listeners.kafka.arrivals import Arrivals
from penstock.node.listeners.kafka.callers import Call, Callers
from penstock.node.listeners.kafka.errors import Code
from penstock.node.listeners.kafka.group_errors import group_code
from penstock.node.listeners.kafka.kept_epochs import KeptEpochs
from penstock.protocol.errors import PenstockError
from penstock.protocol.reasons import Reason

REPEATS_SINCE = 2
"""Earlier versions of the requests of transactions may be from KafkaJS. It never repeats EndTxn, and TxnOffsetCommit
only after UNKNOWN_TOPIC_OR_PARTITION."""
_ABORTED = frozenset({Reason.TRANSACTION_ABORTED, Reason.TRANSACTION_OVER})


def arrivals(services: Services) -> Arrivals:
    """Return what this node knows of batches that it has refused."""
    known: Arrivals = services.state.setdefault(f"{__name__}.arrivals", Arrivals())
    return known


def callers(services: Services) -> Callers:
    """Return what this node knows of the connections on which producers and members ask their coordinators."""
    known: Callers = services.state.setdefault(f"{__name__}.callers", Callers())
    return known


def call_at(coordinator: Coordinator | TransactionCoordinator, caller: Hashable, connection: Connection) -> Call:
    """Return a request as it comes in a coordinator's term."""
    return Call(caller, coordinator.leader_epoch, connection.id, connection.opened_ms > coordinator.began_ms)


def kept_epochs(services: Services) -> KeptEpochs:
    """Return what this node knows of producers that keep one epoch for all their transactions."""
    known = services.state.get(__name__)
    if not isinstance(known, KeptEpochs):
        known = services.state[__name__] = KeptEpochs(services.transactions.find_present, arrivals(services))
    return known


def transaction_code(api: str, error: PenstockError, *, epochs_rise: bool) -> Code:
    """Return the code for a call about a transaction. `epochs_rise`: the client knows KIP-890."""
    if error.reason in _ABORTED and epochs_rise:
        return Code.TRANSACTION_ABORTABLE
    if error.reason is Reason.PRODUCER_FENCED:
        return Code.PRODUCER_FENCED if epochs_rise else Code.INVALID_PRODUCER_EPOCH
    return expected(api, error, group_code(error))
