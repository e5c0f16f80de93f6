"""Producers that keep one epoch and one sequence for all their transactions, as Kafka's clients without KIP-890 do.

In Penstock each transaction has an epoch of its own (rule 32), and its sequences begin with 0. So the leader asks the
coordinator for the producer's present transaction before it appends the first batch of one, and stamps the batch with
that. Whether this batch is really the next one, and not a late one of a former transaction, the log says: it knows how
the last transaction has ended, and with which sequence. Late batches of aborted transactions may be missing in the log,
so what may be one must come again (rule 45).
"""

from collections import OrderedDict
from collections.abc import Awaitable, Callable
from typing import NamedTuple, TypeVar

from penstock.node.listeners.kafka.arrivals import REFUSED_BATCHES, Arrival, Arrivals, come_again, is_behind
from penstock.node.partitions import Partition
from penstock.node.partitions.transaction_ports import Present, Transaction
from penstock.protocol.batch import BatchHeader, advance_sequence
from penstock.protocol.errors import PenstockError
from penstock.protocol.kafka_batch import with_stamp
from penstock.protocol.reasons import Reason

REMEMBERED = 100_000
"""Producers: those that were used last."""

Key = TypeVar("Key")
Value = TypeVar("Value")


class DuplicateBatchError(Exception):
    """The batch is part of a former transaction, and was acknowledged there."""


class _Line(NamedTuple):
    """A producer on one connection."""

    producer: Transaction
    connection: int


class Stamped(NamedTuple):
    """A batch to append, with `continues_sequence`."""

    header: BatchHeader
    payload: bytes


class KeptEpochs:
    """`find` asks the coordinator for the present transaction of a producer. Loop thread only."""

    def __init__(self, find: Callable[[str, Transaction], Awaitable[Present]], arrivals: Arrivals) -> None:
        self._find = find
        self._arrivals = arrivals
        self._present: OrderedDict[tuple[str, Transaction], Present] = OrderedDict()
        self._taken: OrderedDict[_Line, Transaction] = OrderedDict()
        """In which transaction a batch has come last."""
        self._refused: OrderedDict[_Line, tuple[Transaction, frozenset[Arrival]]] = OrderedDict()
        """What must come again in this transaction."""

    async def stamp(
        self, transactional_id: str, partition: Partition, header: BatchHeader, payload: bytes, arrival: Arrival
    ) -> Stamped:
        """Make the batch a part of the producer's present transaction.

        Raises the coordinator's errors, UNKNOWN_PRODUCER if the batch must come again, and DuplicateBatchError.
        """
        kept = Transaction(header.producer_id, header.producer_epoch)
        known = self._present.get((transactional_id, kept))
        if known is None or partition.registered_transaction(known.transaction.producer_id) != known.transaction:
            known = await self._find(transactional_id, kept)
            _note(self._present, (transactional_id, kept), known)
        present = known.transaction
        if partition.open_transaction(present.producer_id) is None:
            for producer_id in (kept.producer_id, present.producer_id):
                await partition.recall_producer(producer_id, with_end=True)
        self._check_line(_Line(kept, arrival.connection), known, arrival)
        if partition.open_transaction(present.producer_id) is None:
            self._check_first(partition, kept, present, arrival)
        stamped = header._replace(producer_id=present.producer_id, producer_epoch=present.producer_epoch)
        return Stamped(stamped, with_stamp(payload, *present))

    def _check_line(self, line: _Line, known: Present, arrival: Arrival) -> None:
        """Refuse what may have been stuck in a connection since before an abort.

        A connection keeps the order. Once a batch of a later transaction has come on it, nothing is left of that one.
        """
        present, latest = known.transaction, self._taken.get(line, line.producer)
        if latest.producer_id != present.producer_id or latest.producer_epoch < known.committed_since:
            transaction, refused = self._refused.get(line, (None, frozenset[Arrival]()))
            if transaction != present or len(refused) >= REFUSED_BATCHES:
                refused = frozenset()
            if arrival not in refused:
                _note(self._refused, line, (present, refused | {arrival}))
                raise come_again("the batch may be part of an aborted transaction")
        _note(self._taken, line, present)

    def _check_first(self, partition: Partition, kept: Transaction, present: Transaction, arrival: Arrival) -> None:
        """Check the first batch of a transaction. It goes on with the sequence of the former one."""
        if (partition.producer_epoch(present.producer_id) or 0) > present.producer_epoch:
            text = f"epoch {present.producer_epoch} of producer {present.producer_id} is over here; try again"
            raise PenstockError(Reason.TRANSACTION_ENDING, text)  # a replaced coordinator has answered
        sequence, expected = arrival.base_sequence, _next_sequence(partition, kept, present)
        if sequence == expected:
            return
        if expected and is_behind(sequence, expected):
            raise DuplicateBatchError
        if not self._arrivals.is_next(arrival):
            follows = "what follows is not known" if expected is None else f"{expected} follows"
            raise come_again(f"the batch begins with sequence {sequence}, but {follows}")


def _next_sequence(partition: Partition, kept: Transaction, present: Transaction) -> int | None:
    """Return the sequence with which the producer goes on in this partition. None: the log does not say it.

    After a commit, it goes on behind the last batch. After an abort, it may not know that this was written, and use its
    sequence again.
    """
    for producer_id in (present.producer_id, kept.producer_id):  # its epochs may have run out
        over = partition.producer_epoch(producer_id)
        if over is not None and (producer_id != kept.producer_id or over > kept.producer_epoch):
            end = partition.last_end(producer_id)
            return None if end is None or not end.committed else advance_sequence(end.last_sequence, 1)
    return 0


def _note(known: OrderedDict[Key, Value], key: Key, value: Value) -> None:
    known[key] = value
    known.move_to_end(key)
    if len(known) > REMEMBERED:
        known.popitem(last=False)
