"""The part of `Admin` that lists and describes transactions. Any broker can answer for any transactional id."""

from collections.abc import Iterable
from dataclasses import dataclass
from typing import Literal

from penstock.client.admin.calls import PAGE_SIZE, AdminCaller
from penstock.client.errors import InvalidRequestError, error_of
from penstock.protocol.errors import PenstockError
from penstock.protocol.reasons import Reason
from penstock.v1 import transaction_service_pb2 as pb

type TransactionState = Literal["empty", "open", "committing", "aborting"]
"""No transaction is open; one is; or one has ended, but not all partitions and groups show it yet."""
STATES: dict[TransactionState, pb.TransactionState.ValueType] = {
    "empty": pb.TRANSACTION_STATE_EMPTY,
    "open": pb.TRANSACTION_STATE_OPEN,
    "committing": pb.TRANSACTION_STATE_COMMITTING,
    "aborting": pb.TRANSACTION_STATE_ABORTING,
}
_STATE_NAMES: dict[int, str] = {int(number): name for name, number in STATES.items()}


@dataclass(frozen=True, slots=True)
class TransactionParticipant:
    """A partition or a group that takes part in a transaction."""

    topic_id: bytes | None
    """None if the participant is a group."""
    topic: str | None
    """None if the participant is a group, or the topic was deleted."""
    partition: int | None
    group_id: str | None
    ended: bool
    """The participant has recorded how the transaction ended."""
    error: PenstockError | None
    """Why the participant has not recorded the end yet."""


@dataclass(frozen=True, slots=True)
class TransactionSummary:
    """A transactional id in a list."""

    transactional_id: str
    state: TransactionState | str
    producer_id: int
    producer_epoch: int
    duration_ms: int | None
    """How long the transaction has been open or ending, or None if there is no transaction."""
    ending_ms: int | None
    """How long the transaction has been committing or aborting."""
    timeout_ms: int
    """A transaction that is open for longer is aborted."""
    participants: int
    """How many partitions and groups take part."""
    coordinator: int
    """Node id of the coordinator."""
    unfinished: tuple[TransactionParticipant, ...]
    """While it is committing or aborting, up to 10 participants that have not recorded the end yet."""


@dataclass(frozen=True, slots=True)
class TransactionList:
    """A sorted list of transactional ids."""

    transactions: tuple[TransactionSummary, ...]
    errors: tuple[PenstockError, ...]
    """The errors of coordinators that did not answer. Their transactional ids are missing from the list."""


@dataclass(frozen=True, slots=True)
class TransactionDescription:
    """A transactional id with the partitions and groups of its transaction."""

    summary: TransactionSummary
    instance_id: str
    """Identifies the running producer that uses this transactional id."""
    started_ms: int | None
    updated_ms: int
    """When its state changed last."""
    cause: str
    """Why the last transaction was aborted, if its program did not ask for that."""
    participants: tuple[TransactionParticipant, ...]


async def list_transactions(
    caller: AdminCaller, states: Iterable[TransactionState] | None, *, min_duration_ms: int | None
) -> TransactionList:
    """See `Admin.list_transactions`."""
    wanted_states = None if states is None else [_state(state) for state in states]
    summaries: list[TransactionSummary] = []
    errors: dict[str, PenstockError] = {}
    request = pb.ListTransactionsRequest(page_size=PAGE_SIZE, states=wanted_states)
    if min_duration_ms is not None:
        request.min_duration.FromMilliseconds(min_duration_ms)
    while wanted_states != []:  # an empty list in the request would mean all
        answer = await caller.read(lambda c: c.transactions.ListTransactions, request, pb.ListTransactionsResponse)
        summaries += map(_summary, answer.transactions)
        errors |= {one.message: error_of(one) for one in answer.errors}
        if not answer.next_page_token:
            break
        request.page_token = answer.next_page_token
    return TransactionList(tuple(summaries), tuple(errors.values()))


async def describe_transaction(caller: AdminCaller, transactional_id: str) -> TransactionDescription:
    """See `Admin.describe_transaction`."""
    answer = await caller.read(
        lambda c: c.transactions.DescribeTransaction,
        pb.DescribeTransactionRequest(transactional_id=transactional_id),
        pb.DescribeTransactionResponse,
    )
    return TransactionDescription(
        summary=_summary(answer.transaction),
        instance_id=answer.instance_id,
        started_ms=answer.started_ms or None,
        updated_ms=answer.updated_ms,
        cause=answer.cause,
        participants=tuple(map(_participant, answer.participants)),
    )


def _state(state: TransactionState) -> pb.TransactionState.ValueType:
    try:
        return STATES[state]
    except KeyError:
        text = f"{state!r} is not a state of a transaction; the states are {', '.join(STATES)}"
        raise InvalidRequestError(Reason.INVALID_ARGUMENT, text) from None


def _summary(one: pb.TransactionSummary) -> TransactionSummary:
    return TransactionSummary(
        transactional_id=one.transactional_id,
        state=_STATE_NAMES.get(one.state, str(one.state)),
        producer_id=one.producer_id,
        producer_epoch=one.producer_epoch,
        duration_ms=one.duration.ToMilliseconds() if one.HasField("duration") else None,
        ending_ms=one.ending.ToMilliseconds() if one.HasField("ending") else None,
        timeout_ms=one.timeout.ToMilliseconds(),
        participants=one.participants,
        coordinator=one.coordinator,
        unfinished=tuple(map(_participant, one.unfinished)),
    )


def _participant(one: pb.TransactionParticipant) -> TransactionParticipant:
    is_group = bool(one.group_id)
    return TransactionParticipant(
        topic_id=None if is_group else one.topic_id,
        topic=one.topic or None,
        partition=None if is_group else one.partition,
        group_id=one.group_id or None,
        ended=one.ended,
        error=error_of(one.error) if one.HasField("error") else None,
    )
