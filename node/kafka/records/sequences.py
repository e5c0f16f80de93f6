"""Decides which batch of a Kafka producer is next in sequence, where the log alone cannot tell (rule 45).

A batch is *late* if it was stuck in a connection that its client has given up. One that may be late is refused once,
and accepted when its client retries it. A `TransactionKey` is a producer id with an epoch. `client_key` is the one that
the client sends, and `present` the one that the coordinator has given to the producer's current transaction.
Rule numbers refer to docs/internals/replication-rules.md.
"""

import struct
from collections import OrderedDict
from collections.abc import Awaitable, Callable
from functools import partial
from typing import NamedTuple

from penstock.node.kafka.api import HandlerDependencies, StateKey
from penstock.node.partitions import AppendRequest, AppendResult, Done, Partition
from penstock.node.partitions.transaction_ports import CurrentTransaction, TransactionKey
from penstock.protocol.batch import MAX_SEQUENCE, NO_PRODUCER, BatchHeader, advance_sequence
from penstock.protocol.errors import PenstockError
from penstock.protocol.kafka_batch import with_stamp
from penstock.protocol.reasons import Reason
from penstock.protocol.tuples import new

# ---- refused batches
#
# The log usually says which batch comes next. Sometimes it cannot: it has forgotten a producer that was idle, or a
# batch may have been stuck in an old connection for a long time. Kafka's clients send a batch again when all before it
# are answered, and in order. A late batch is never retried, as its client has closed the connection. So a batch that is
# retried on the same connection, with no earlier batch since then, is next.
#
# Invariant: each batch that is refused before it is appended is noted here, whatever the reason. Otherwise the batch
# after it could be accepted in its place. Loop thread only.

REMEMBERED = 100_000
"""For how many producer-partition pairs refusals are remembered. The oldest are forgotten, and refused once more."""
REFUSED_BATCHES = 100
"""How many refused batches are remembered for one producer in one partition. Clients have 5 in flight."""
_STAMP = struct.Struct(">qhi")
_STAMP_AT = 43
"""Where a Kafka batch has its producer's id and epoch, and its first sequence number."""


class ProducerPartition(NamedTuple):
    """A producer in a partition, as the client names them."""

    topic: str | bytes
    partition: int
    producer_id: int
    producer_epoch: int


class BatchArrival(NamedTuple):
    """One arrival of a batch: its producer, sequence and connection. Later connections have higher numbers."""

    producer: ProducerPartition
    base_sequence: int
    connection: int


def arrival_of(topic: str | bytes, partition: int, batch: bytes | memoryview, connection: int) -> BatchArrival | None:
    """Return what identifies a Kafka batch, which need not be valid, or None if it has no producer id."""
    if len(batch) < _STAMP_AT + _STAMP.size:
        return None
    producer_id, epoch, sequence = _STAMP.unpack_from(batch, _STAMP_AT)
    if producer_id <= NO_PRODUCER:
        return None
    return new(BatchArrival, (new(ProducerPartition, (topic, partition, producer_id, epoch)), sequence, connection))


def is_behind(sequence: int, other: int) -> bool:
    """Whether a sequence number comes before another one. They wrap around after 2^31-1."""
    return 0 < (other - sequence) & MAX_SEQUENCE <= MAX_SEQUENCE // 2


def come_again(why: str) -> PenstockError:
    """Return the error after which a client sends the batch again."""
    return PenstockError(Reason.UNKNOWN_PRODUCER, f"{why}; send it again")


class RefusedBatchTracker:
    """A record of refused batches, which tells a retry from a late batch. Every refusal must call `refuse`."""

    def __init__(self) -> None:
        self._refused: dict[ProducerPartition, dict[int, int]] = {}
        """For each producer: the sequence number and connection of its refused batches. Most recently refused last."""
        self._expected: OrderedDict[ProducerPartition, BatchArrival] = OrderedDict()
        """For each producer without KIP-890: the batch after its last acknowledged one, on that one's connection."""

    def follows_acknowledged(self, arrival: BatchArrival) -> bool:
        """Whether the batch before this one was the last to be acknowledged, and on this connection."""
        return self._expected.get(arrival.producer) == arrival

    def is_next(self, arrival: BatchArrival) -> bool:
        """Whether the batch was refused on this connection, and none before it has come since then."""
        refused = self._refused.get(arrival.producer, {})
        if refused.get(arrival.base_sequence) != arrival.connection:
            return False
        sequences = list(refused)
        refused_later = sequences[sequences.index(arrival.base_sequence) + 1 :]
        return not any(is_behind(other, arrival.base_sequence) for other in refused_later)

    def refuse(self, arrival: BatchArrival) -> None:
        """Record that the batch was refused."""
        refused = self._refused.pop(arrival.producer, {})
        refused.pop(arrival.base_sequence, None)
        refused[arrival.base_sequence] = arrival.connection
        if len(refused) > REFUSED_BATCHES:
            del refused[next(iter(refused))]
        self._refused[arrival.producer] = refused
        if len(self._refused) > REMEMBERED:
            del self._refused[next(iter(self._refused))]

    def append(self, arrival: BatchArrival, partition: Partition, request: AppendRequest, done: Done) -> None:
        """Like `Partition.append_batch`, but also accept the next batch of a producer that the log has forgotten.

        A batch that comes too early is refused with UNKNOWN_PRODUCER the first time.
        """
        if request.continues_sequence:
            following = arrival._replace(base_sequence=advance_sequence(request.header.last_sequence, 1))
            done = partial(self._answer, following, done)
        try:
            partition.append_batch(request, done)
        except PenstockError as error:
            is_next = self.is_next(arrival)
            if error.reason is Reason.UNKNOWN_PRODUCER and is_next:
                partition.append_batch(request._replace(continues_sequence=True), done)
            elif error.reason is Reason.OUT_OF_ORDER_SEQUENCE and not is_next:
                raise come_again(error.message) from error
            else:
                raise
        self._refused.pop(arrival.producer, None)

    def _answer(self, following: BatchArrival, done: Done, outcome: AppendResult | PenstockError) -> None:
        if not isinstance(outcome, PenstockError):
            _note(self._expected, following.producer, following)
        done(outcome)


_REFUSED = StateKey[RefusedBatchTracker]()


def refused_batches(services: HandlerDependencies) -> RefusedBatchTracker:
    """Return this node's tracker of refused batches."""
    return services.state.get_or_create(_REFUSED, RefusedBatchTracker)


# ---- producers without KIP-890
#
# Producers without KIP-890 keep one epoch and one sequence for all their transactions.
#
# In Penstock each transaction has an epoch of its own (rule 32), and its sequences begin with 0. So the leader asks the
# coordinator for the producer's present transaction before it appends the first batch of one, and stamps the batch with
# that. The log says whether this batch is really the next one, and not a late one of a former transaction: it knows how
# the last transaction has ended, and with which sequence. The log may not know all batches of an aborted transaction,
# so a batch that may be a late one of those is accepted only when it is retried (rule 45). It need not be retried if
# its connection has carried the abort: see late_requests.py.

REMEMBERED_PRODUCERS = 100_000
"""How many of the most recently used producers are remembered."""


class DuplicateBatchError(Exception):
    """A batch that is part of a former transaction, and was acknowledged there."""


class _ProducerConnection(NamedTuple):
    """A producer on one connection."""

    producer: TransactionKey
    connection: int


class EpochStampedBatch(NamedTuple):
    """A batch with the id and epoch of its producer's present transaction. Append it with `continues_sequence`."""

    header: BatchHeader
    payload: bytes


class TransactionEpochStamper:
    """A stamper that gives batches of producers without KIP-890 the epoch of their present transaction.

    `find` asks the coordinator for that transaction. Loop thread only.
    """

    def __init__(
        self, find: Callable[[str, TransactionKey], Awaitable[CurrentTransaction]], refused: RefusedBatchTracker
    ) -> None:
        self._find = find
        self._refused_batches = refused
        # The coordinator's last answer for each producer.
        self._present: OrderedDict[tuple[str, TransactionKey], CurrentTransaction] = OrderedDict()
        self._taken: OrderedDict[_ProducerConnection, TransactionKey] = OrderedDict()
        """For each producer and connection, the transaction of its last batch."""
        self._refused: OrderedDict[_ProducerConnection, tuple[TransactionKey, frozenset[BatchArrival]]] = OrderedDict()
        """For each producer and connection, the refused batch that must be retried, with its transaction."""

    async def stamp(
        self,
        transactional_id: str,
        partition: Partition,
        header: BatchHeader,
        payload: bytes,
        arrival: BatchArrival,
        begun: TransactionKey,
    ) -> EpochStampedBatch:
        """Make the batch a part of the producer's present transaction. `begun`: see `ProducerProgress.begun`.

        Raises the coordinator's errors, UNKNOWN_PRODUCER if the batch must come again, and DuplicateBatchError.
        """
        client_key = TransactionKey(header.producer_id, header.producer_epoch)
        current = self._present.get((transactional_id, client_key))
        if current is None or partition.registered_transaction(current.transaction.producer_id) != current.transaction:
            current = await self._find(transactional_id, client_key)
            _note(self._present, (transactional_id, client_key), current)
        present = current.transaction
        if partition.open_transaction(present.producer_id) is None:
            for producer_id in (client_key.producer_id, present.producer_id):
                await partition.recall_producer(producer_id, with_end=True)
        sender = _ProducerConnection(client_key, arrival.connection)
        if begun != present:
            self._check_connection(sender, current, arrival)
        _note(self._taken, sender, present)
        if partition.open_transaction(present.producer_id) is None:
            self._check_first(partition, header, present, arrival, begun)
        stamped = header._replace(producer_id=present.producer_id, producer_epoch=present.producer_epoch)
        return EpochStampedBatch(stamped, with_stamp(payload, *present))

    def _check_connection(
        self, sender: _ProducerConnection, current: CurrentTransaction, arrival: BatchArrival
    ) -> None:
        """Refuse a batch that may have been stuck in a connection since before an abort.

        A connection keeps the order. Once a batch of a later transaction has come on it, no batch of the aborted one
        can follow.
        """
        present, last_on_connection = current.transaction, self._taken.get(sender, sender.producer)
        # All transactions from epoch `committed_since` on were committed. So an older epoch may have been aborted.
        if (
            last_on_connection.producer_id != present.producer_id
            or last_on_connection.producer_epoch < current.committed_since
        ):
            transaction, refused = self._refused.get(sender, (None, frozenset[BatchArrival]()))
            if transaction != present or len(refused) >= REFUSED_BATCHES:
                refused = frozenset()
            if arrival not in refused:
                _note(self._refused, sender, (present, refused | {arrival}))
                raise come_again("the batch may be part of an aborted transaction")

    def _check_first(
        self,
        partition: Partition,
        header: BatchHeader,
        present: TransactionKey,
        arrival: BatchArrival,
        begun: TransactionKey,
    ) -> None:
        """Check the first batch of a transaction. It goes on with the sequence of the former one."""
        if (partition.producer_epoch(present.producer_id) or 0) > present.producer_epoch:
            text = f"epoch {present.producer_epoch} of producer {present.producer_id} is over here; try again"
            raise PenstockError(Reason.TRANSACTION_ENDING, text)  # a replaced coordinator has answered
        client_key = TransactionKey(header.producer_id, header.producer_epoch)
        sequence, expected = arrival.base_sequence, _next_sequence(partition, client_key, present)
        if sequence == expected:
            return
        if expected and is_behind(sequence, expected):
            if is_behind(header.last_sequence, expected):
                raise DuplicateBatchError
            text = f"the batch has the sequences {sequence} to {header.last_sequence}, but {expected} follows"
            raise PenstockError(Reason.OUT_OF_ORDER_SEQUENCE, text)
        if expected is None and begun == present and self._refused_batches.follows_acknowledged(arrival):
            return  # the client has read that acknowledgement before the answer to its EndTxn
        if not self._refused_batches.is_next(arrival):
            follows = "what follows is not known" if expected is None else f"{expected} follows"
            raise come_again(f"the batch begins with sequence {sequence}, but {follows}")


_STAMPER = StateKey[TransactionEpochStamper]()


def epoch_stamper(services: HandlerDependencies) -> TransactionEpochStamper:
    """Return this node's stamper for producers that keep one epoch for all their transactions."""
    return services.state.get_or_create(
        _STAMPER, lambda: TransactionEpochStamper(services.transactions.find_present, refused_batches(services))
    )


def _next_sequence(partition: Partition, client_key: TransactionKey, present: TransactionKey) -> int | None:
    """Return the producer's next sequence in this partition, or None if the log does not show it.

    After a commit, the producer continues after its last batch. After an abort, it may not know that this batch was
    written, and may use its sequence again.
    """
    for producer_id in (present.producer_id, client_key.producer_id):  # they differ once an id has run out of epochs
        # A marker ends its epoch. So under the client's id, a higher epoch shows that this client ended a transaction.
        logged_epoch = partition.producer_epoch(producer_id)
        if logged_epoch is not None and (
            producer_id != client_key.producer_id or logged_epoch > client_key.producer_epoch
        ):
            end = partition.last_end(producer_id)
            return None if end is None or not end.committed else advance_sequence(end.last_sequence, 1)
    return 0


def _note[Key, Value](entries: OrderedDict[Key, Value], key: Key, value: Value) -> None:
    entries[key] = value
    entries.move_to_end(key)
    if len(entries) > REMEMBERED_PRODUCERS:
        entries.popitem(last=False)
