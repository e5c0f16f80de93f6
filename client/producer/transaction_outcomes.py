"""Interprets the result of ending a transaction: the next producer id and epoch, or the error to raise. Pure.

There are three kinds of failure. If the same transaction may succeed when it is repeated, the error is
TransactionAbortedError. If another instance has taken over, it is ProducerFencedError. If a repetition would fail
again, for example because a topic does not exist, the original error is raised.
"""

from typing import NamedTuple

from penstock.client.errors import (
    CommitFailedError,
    OutcomeUnknownError,
    TransactionAbortedError,
    is_retriable,
    is_unknown,
    make_error,
)
from penstock.protocol.errors import PenstockError
from penstock.protocol.prefix_quotas import QUOTA
from penstock.protocol.reasons import Reason

NOT_TOLD_WHY = frozenset({Reason.TRANSACTION_OVER, Reason.PRODUCER_FENCED})
"""The reasons with which a partition or a group reports an ended transaction. Only the coordinator knows why."""
ENDED_TRANSACTION = NOT_TOLD_WHY | {Reason.TRANSACTION_ABORTED}
_PASSES = ENDED_TRANSACTION | {Reason.OUT_OF_ORDER_SEQUENCE, Reason.UNKNOWN_PRODUCER}
"""The reasons after which the same transaction may succeed when it is repeated."""


class ProducerIdAndEpoch(NamedTuple):
    """The identity of one transaction: each end of a transaction raises the epoch."""

    producer_id: int
    producer_epoch: int


def after_failure(failure: PenstockError, cause: str = "") -> PenstockError:
    """Return the error to raise for a transaction aborted after `failure`. `cause` is the coordinator's reason."""
    if isinstance(failure, TransactionAbortedError):
        return failure
    why = f"{cause}, and {failure.message}" if cause and QUOTA in failure.metadata else cause or failure.message
    is_temporary = is_retriable(failure) or is_unknown(failure) or failure.reason in _PASSES
    if is_temporary or isinstance(failure, CommitFailedError):
        return aborted(why, failure)
    return make_error(failure.reason, f"{why}; the transaction was aborted", failure.metadata)


def callback_failure(error: BaseException) -> PenstockError:
    """Return the failure of a transaction in which a callback has raised this."""
    if isinstance(error, PenstockError):
        return error
    return make_error(Reason.INVALID_ARGUMENT, f"a delivery callback raised {error!r}")


def aborted(why: str, error: PenstockError) -> TransactionAbortedError:
    """Make the error of a transaction that can be begun again."""
    text = f"the transaction was aborted: {why.removeprefix('the transaction was aborted: ')}"
    return TransactionAbortedError(Reason.TRANSACTION_ABORTED, text, {**error.metadata, "cause": why})


def next_identity(error: PenstockError) -> ProducerIdAndEpoch | None:
    """Return the identity for the next transaction, if the coordinator's error names it."""
    try:
        return ProducerIdAndEpoch(int(error.metadata["producer_id"]), int(error.metadata["producer_epoch"]))
    except KeyError, ValueError:
        return None


def commit_unknown(last: PenstockError) -> OutcomeUnknownError:
    """Make the error of a commit that was not answered."""
    text = "the commit of the transaction was not answered, so it may be committed or not. Close this producer and its"
    text += f" consumers and open new ones: these go on with what was committed. Last error: {last}"
    return OutcomeUnknownError(Reason.OUTCOME_UNKNOWN, text, last.metadata)
