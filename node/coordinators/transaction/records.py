"""The records of the internal topic __transactions (internal/v1/transactions.proto), and their replay. Pure.

Equal keys have equal bytes, because compaction compares the bytes. A record without a value is a tombstone.

TransactionMetadata explains the fields. Each transaction has its own producer epoch. An "instance" is one producer
that has used a transactional id; `takeovers` counts them.
"""

from collections import Counter, OrderedDict
from collections.abc import Iterator
from typing import NamedTuple

from google.protobuf.message import DecodeError

from penstock.internal.v1 import transactions_pb2 as pb
from penstock.node.coordinators.transaction.states import (
    PreviousTransactionOutcome,
    TransactionMetadata,
    TransactionPhase,
)
from penstock.node.partitions.transaction_ports import Participant, TransactionGroupParticipant, TransactionKey
from penstock.protocol.prefix_quotas import prefix_of
from penstock.storage.types import PartitionKey

_STATES = {
    TransactionPhase.EMPTY: pb.STORED_TRANSACTION_STATE_EMPTY,
    TransactionPhase.OPEN: pb.STORED_TRANSACTION_STATE_OPEN,
    TransactionPhase.COMMITTING: pb.STORED_TRANSACTION_STATE_COMMITTING,
    TransactionPhase.ABORTING: pb.STORED_TRANSACTION_STATE_ABORTING,
}
_ENDS = {
    PreviousTransactionOutcome.NONE: pb.STORED_TRANSACTION_END_UNSPECIFIED,
    PreviousTransactionOutcome.COMMITTED: pb.STORED_TRANSACTION_END_COMMITTED,
    PreviousTransactionOutcome.ABORTED: pb.STORED_TRANSACTION_END_ABORTED,
    PreviousTransactionOutcome.FENCED: pb.STORED_TRANSACTION_END_FENCED,
}
_STATE_OF = {number: state for state, number in _STATES.items()}
_END_OF = {number: end for end, number in _ENDS.items()}


class InvalidTransactionRecordError(ValueError):
    """The bytes are not a record of __transactions."""


class TransactionStateRecord(NamedTuple):
    """The state of a transactional id. A state of None deletes the id."""

    transactional_id: str
    state: TransactionMetadata | None


def encode(record: TransactionStateRecord) -> tuple[bytes, bytes | None]:
    """Return key and value."""
    key = pb.TransactionKey(transactional_id=record.transactional_id).SerializeToString(deterministic=True)
    return key, None if record.state is None else _value(record.state)


def _value(state: TransactionMetadata) -> bytes:
    return pb.TransactionValue(
        producer_id=state.producer_id,
        producer_epoch=state.producer_epoch,
        state=_STATES[state.state],
        participants=[participant_message(participant) for participant in in_order(state.participants)],
        instance_id=state.instance_id,
        takeovers=state.takeovers,
        timeout_ms=state.timeout_ms,
        last=_ENDS[state.last],
        taken=state.taken,
        cause=state.cause,
        started_ms=state.started_ms,
        updated_ms=state.updated_ms,
        next_producer_id=state.next_producer_id,
        former_producer_id=state.former_producer_id,
        kept_producer_id=None if state.kept is None else state.kept.producer_id,
        kept_producer_epoch=None if state.kept is None else state.kept.producer_epoch,
        unnoticed_producer_id=None if state.unnoticed is None else state.unnoticed.producer_id,
        unnoticed_producer_epoch=None if state.unnoticed is None else state.unnoticed.producer_epoch,
    ).SerializeToString()


def decode(key: bytes, value: bytes | None) -> TransactionStateRecord | None:
    """Decode a record; None if this version does not know its kind. Raises InvalidTransactionRecordError."""
    try:
        key_message = pb.TransactionKey.FromString(key)
        if key_message.WhichOneof("kind") != "transactional_id":
            return None
        return TransactionStateRecord(key_message.transactional_id, None if value is None else _read(value))
    except (DecodeError, KeyError) as error:
        raise InvalidTransactionRecordError(f"not a record of __transactions: {error!r}") from error


def _read(value: bytes) -> TransactionMetadata:
    message = pb.TransactionValue.FromString(value)
    return TransactionMetadata(
        message.producer_id,
        message.producer_epoch,
        _STATE_OF[message.state],
        frozenset(participant_of(participant) for participant in message.participants),
        message.instance_id,
        message.takeovers,
        message.timeout_ms,
        _END_OF[message.last],
        message.taken,
        message.cause,
        message.started_ms,
        message.updated_ms,
        message.next_producer_id if message.HasField("next_producer_id") else None,
        message.former_producer_id if message.HasField("former_producer_id") else None,
        TransactionKey(message.kept_producer_id, message.kept_producer_epoch)
        if message.HasField("kept_producer_id")
        else None,
        TransactionKey(message.unnoticed_producer_id, message.unnoticed_producer_epoch)
        if message.HasField("unnoticed_producer_id")
        else None,
    )


def participant_message(participant: Participant) -> pb.Participant:
    """Return a participant as nodes send and store it."""
    if isinstance(participant, TransactionGroupParticipant):
        return pb.Participant(group_id=participant.group_id)
    return pb.Participant(topic_id=participant.topic_id, partition=participant.partition)


def participant_of(message: pb.Participant) -> Participant:
    """Return the participant that a message names."""
    if message.group_id:
        return TransactionGroupParticipant(message.group_id)
    return PartitionKey(message.topic_id, message.partition)


def in_order(participants: frozenset[Participant]) -> list[Participant]:
    """Return partitions by topic, then groups."""
    partitions = sorted(one for one in participants if isinstance(one, PartitionKey))
    groups = sorted(one for one in participants if isinstance(one, TransactionGroupParticipant))
    return [*partitions, *groups]


def is_in_use(state: TransactionMetadata | None) -> bool:
    """Return whether an id exists for its users: it is listed, and counts for its quota."""
    return state is not None and not state.is_deleted


class TransactionStateTable:
    """The transactional ids of one partition, as replayed from its log, and the owner of each producer id.

    Memory grows with the ids, not with their transactions.
    """

    def __init__(self) -> None:
        self._states: dict[str, TransactionMetadata] = {}
        self._ids: dict[int, str] = {}
        """The transactional id of each producer id that is in use, or that a decision has named as the next one."""
        self._committed_since: dict[str, int] = {}
        self._dispensable: OrderedDict[str, TransactionMetadata] = OrderedDict()
        """The ids that may be dropped early, oldest first. Finding a plain dict's first key is slow after deletes."""
        self._deleted: OrderedDict[str, None] = OrderedDict()
        """The ids that were deleted, oldest first."""
        self._prefixes: list[str] = []
        self._counts = Counter[str | None]()
        """The number of ids for each of these prefixes."""

    def __len__(self) -> int:
        return len(self._states)

    def __iter__(self) -> Iterator[tuple[str, TransactionMetadata]]:
        return iter(self._states.items())

    def records(self) -> Iterator[TransactionStateRecord]:
        """See CoordinatorStateTable."""
        return (TransactionStateRecord(name, self._states[name]) for name in list(self._states) if name in self._states)

    def get(self, transactional_id: str) -> TransactionMetadata | None:
        """Return the state of an id, or None."""
        return self._states.get(transactional_id)

    def owner(self, producer_id: int) -> str | None:
        """Return the transactional id that has this producer id now."""
        return self._ids.get(producer_id)

    def count_by(self, prefixes: list[str]) -> Counter[str]:
        """Return how many ids begin with each of these sorted prefixes, without the deleted ones.

        Only other prefixes than before cost time.
        """
        if prefixes != self._prefixes:
            names = (name for name, state in self._states.items() if is_in_use(state))
            self._prefixes, self._counts = prefixes, Counter(prefix_of(name, prefixes) for name in names)
        return Counter({prefix: count for prefix, count in self._counts.items() if prefix is not None and count})

    def dispensable(self) -> Iterator[tuple[str, TransactionMetadata]]:
        """Yield the ids that may be forgotten before they expire, least recently used first.

        They have no unfinished transaction, and have never had a second instance. The record of any other id is all
        that keeps a replaced instance from beginning again (rule 40 of docs/internals/replication-rules.md).
        """
        return iter(self._dispensable.items())

    def deleted(self) -> Iterator[str]:
        """Yield the ids that were deleted, oldest first. No quota bounds them, so they are evicted first."""
        return iter(self._deleted)

    def committed_since(self, transactional_id: str) -> int:
        """Return the epoch from which on all transactions of the present producer id are known as committed."""
        return self._committed_since.get(transactional_id, 0)

    def _follow(self, transactional_id: str, previous: TransactionMetadata | None, state: TransactionMetadata) -> None:
        """Update `committed_since`: the run of committed transactions starts anew after an abort or a skipped epoch.

        An epoch is skipped if compaction has removed its records, so that its outcome is not known.
        """
        if previous is not None and previous.transaction == state.transaction:
            return
        is_next = previous is not None and previous.following == state.transaction and state.producer_epoch > 0
        if not is_next or state.last is not PreviousTransactionOutcome.COMMITTED:
            self._committed_since[transactional_id] = state.producer_epoch

    def apply(self, record: TransactionStateRecord) -> None:
        """Apply the next record of the log."""
        transactional_id, state = record
        previous = self._states.pop(transactional_id, None)
        self._dispensable.pop(transactional_id, None)
        self._deleted.pop(transactional_id, None)
        if self._prefixes and (change := is_in_use(state) - is_in_use(previous)):
            self._counts[prefix_of(transactional_id, self._prefixes)] += change
        if state is not None and state.state is TransactionPhase.EMPTY and state.is_deleted:
            self._deleted[transactional_id] = None
        if state is not None and state.state is TransactionPhase.EMPTY and state.takeovers == 1:
            self._dispensable[transactional_id] = state
        if state is None:
            self._committed_since.pop(transactional_id, None)
        else:
            self._follow(transactional_id, previous, state)
        if previous is not None:
            self._ids.pop(previous.producer_id, None)
            self._ids.pop(-1 if previous.next_producer_id is None else previous.next_producer_id, None)
        if state is not None:
            self._states[transactional_id] = state
            self._ids[state.producer_id] = transactional_id
            if state.next_producer_id is not None:
                self._ids[state.next_producer_id] = transactional_id
