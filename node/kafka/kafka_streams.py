"""Fences Kafka Streams after an abort that it did not ask for, as Kafka fences every producer (ADR 98). Pure.

Other producers are told to abort, and go on. Streams shuts down at those codes, but replaces a producer that is fenced.
No code of EndTxn serves both, since Java's producer cannot abort once it is fenced there.
"""

from penstock.protocol.errors import PenstockError
from penstock.protocol.reasons import Reason


def is_streams(client_id: str) -> bool:
    """Whether this is a producer of Kafka Streams, which names it after its thread, whatever the settings say."""
    return "-StreamThread-" in client_id and client_id.endswith("-producer")


def fence_streams(error: PenstockError, client_id: str, *, epochs_rise: bool) -> PenstockError:
    """Return the error that this client is told. `epochs_rise`: it knows KIP-890.

    Without KIP-890, TRANSACTION_OVER only means that a replaced coordinator was asked, and the client retries.
    """
    is_aborted = error.reason is Reason.TRANSACTION_ABORTED or (epochs_rise and error.reason is Reason.TRANSACTION_OVER)
    return PenstockError(Reason.PRODUCER_FENCED, error.message) if is_aborted and is_streams(client_id) else error
