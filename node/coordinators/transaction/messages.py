"""Validates the gRPC requests to a transaction coordinator, and builds the descriptions of transactions. Pure."""

from collections.abc import Iterator, Mapping, Set
from typing import NamedTuple

from penstock.node.coordinators.transaction.records import in_order
from penstock.node.coordinators.transaction.states import (
    EndTransactionEvent,
    InitProducerEvent,
    TransactionMetadata,
    TransactionPhase,
)
from penstock.node.partitions.transaction_ports import Participant, TransactionGroupParticipant, TransactionKey
from penstock.protocol.errors import PenstockError, to_status
from penstock.protocol.limits import (
    DEFAULT_TRANSACTION_TIMEOUT_MS,
    MAX_MEMBER_ID,
    MAX_TRANSACTIONAL_ID,
)
from penstock.protocol.reasons import Reason
from penstock.raft.metadata.image import MetadataImage
from penstock.storage.types import PartitionKey
from penstock.v1 import transaction_service_pb2 as pb

_STATES = {
    TransactionPhase.EMPTY: pb.TRANSACTION_STATE_EMPTY,
    TransactionPhase.OPEN: pb.TRANSACTION_STATE_OPEN,
    TransactionPhase.COMMITTING: pb.TRANSACTION_STATE_COMMITTING,
    TransactionPhase.ABORTING: pb.TRANSACTION_STATE_ABORTING,
}


def check_transactional_id(transactional_id: str) -> None:
    """Raise INVALID_TRANSACTIONAL_ID if the id is not valid."""
    if not 1 <= len(transactional_id) <= MAX_TRANSACTIONAL_ID:
        text = f"a transactional id must have 1 to {MAX_TRANSACTIONAL_ID} characters, not {len(transactional_id)}"
        raise PenstockError(Reason.INVALID_TRANSACTIONAL_ID, text)


def timeout_problem(timeout_ms: int, max_timeout_ms: int) -> str | None:
    """Return what is wrong with the timeout that a producer asks for, or None."""
    if timeout_ms < 1:
        return f"the transaction timeout must be at least 1 ms, not {timeout_ms} ms"
    if timeout_ms > max_timeout_ms:
        return (
            f"the transaction timeout of {timeout_ms} ms is above the {max_timeout_ms} ms that the node allows; "
            "ask for less, or raise limits.transaction_max_timeout_ms on every node"
        )
    return None


def read_init(request: pb.InitTransactionsRequest, max_timeout_ms: int) -> InitProducerEvent:
    """Check the request. Raises INVALID_TRANSACTIONAL_ID, INVALID_ARGUMENT."""
    check_transactional_id(request.transactional_id)
    if not 1 <= len(request.instance_id) <= MAX_MEMBER_ID:
        raise _invalid(f"instance_id must have 1 to {MAX_MEMBER_ID} characters, not {len(request.instance_id)}")
    timeout_ms = min(DEFAULT_TRANSACTION_TIMEOUT_MS, max_timeout_ms)
    if request.HasField("timeout"):
        timeout_ms = request.timeout.seconds * 1_000 + request.timeout.nanos // 1_000_000
    if problem := timeout_problem(timeout_ms, max_timeout_ms):
        raise _invalid(problem)
    return InitProducerEvent(
        request.instance_id, timeout_ms, request.takeover if request.HasField("takeover") else None
    )


def read_end(request: pb.EndTransactionRequest, image: MetadataImage) -> EndTransactionEvent:
    """Check the request. `image` is at least as new as `metadata_version`, so topics that it lacks were deleted.

    Raises INVALID_TRANSACTIONAL_ID, INVALID_ARGUMENT.
    """
    check_transactional_id(request.transactional_id)
    if request.outcome not in {pb.TRANSACTION_OUTCOME_COMMIT, pb.TRANSACTION_OUTCOME_ABORT}:
        raise _invalid("outcome must be commit or abort")
    transaction = TransactionKey(request.producer_id, request.producer_epoch)
    named_participants = frozenset(
        [*_partitions(request, image), *map(TransactionGroupParticipant, filter(None, request.group_ids))]
    )
    return EndTransactionEvent(transaction, request.outcome == pb.TRANSACTION_OUTCOME_COMMIT, named_participants)


def _partitions(request: pb.EndTransactionRequest, image: MetadataImage) -> Iterator[Participant]:
    for topic_id, partition in ((one.topic_id, one.partition) for one in request.partitions):
        topic = image.topics.get(topic_id)
        if topic is None:
            continue
        if partition >= len(topic.partitions):
            raise _invalid(f"topic {topic.name!r} has no partition {partition}")
        yield PartitionKey(topic_id, partition)


def _invalid(text: str) -> PenstockError:
    return PenstockError(Reason.INVALID_ARGUMENT, text)


class TransactionListFilter(NamedTuple):
    """Selects the transactional ids of a listing: the first ones after an id. Empty `states` match every state."""

    states: Set[int] = frozenset()
    min_duration_ms: int = 0
    after: str = ""
    limit: int = 1_000

    def has(self, transactional_id: str, state: TransactionMetadata, wall_ms: int) -> bool:
        """Whether the list may show this id."""
        if state.is_deleted or transactional_id <= self.after:
            return False
        if self.states and _STATES[state.state] not in self.states:
            return False
        return not self.min_duration_ms or 0 < state.started_ms <= wall_ms - self.min_duration_ms


EVERY = TransactionListFilter()


def summary(transactional_id: str, state: TransactionMetadata, coordinator: int, wall_ms: int) -> pb.TransactionSummary:
    """Describe a transactional id in a few fields. `coordinator`: its node id."""
    message = pb.TransactionSummary(
        transactional_id=transactional_id,
        state=_STATES[state.state],
        producer_id=state.producer_id,
        producer_epoch=state.producer_epoch,
        coordinator=coordinator,
        participants=len(state.participants),
    )
    message.timeout.FromMilliseconds(state.timeout_ms)
    if state.started_ms:
        message.duration.FromMilliseconds(max(0, wall_ms - state.started_ms))
    if state.is_decided:
        message.ending.FromMilliseconds(max(0, wall_ms - state.updated_ms))
    return message


def participants(
    state: TransactionMetadata, missing: Mapping[Participant, PenstockError | None], image: MetadataImage
) -> list[pb.TransactionParticipant]:
    """Describe the partitions and groups of a transaction. `missing`: those that have no marker yet."""
    messages = []
    for participant in in_order(state.participants):
        error = missing.get(participant)
        message = pb.TransactionParticipant(
            ended=state.is_decided and participant not in missing, error=None if error is None else to_status(error)
        )
        if isinstance(participant, TransactionGroupParticipant):
            message.group_id = participant.group_id
        else:
            topic = image.topics.get(participant.topic_id)
            message.topic = "" if topic is None else topic.name
            message.topic_id, message.partition = participant
        messages.append(message)
    return sorted(messages, key=lambda one: (one.group_id, one.topic, one.partition))
