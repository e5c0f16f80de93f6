"""Keeps a log's latest batches in memory, until a checkpoint moves them out of the write-ahead journal. Pure.

The thread that commits only adds to a memtable, and only what is durable. So other threads read it without a lock, and
ignore what lies beyond the log end that they know. A checkpoint puts another memtable in its place.
"""

from penstock.storage.layout import BatchRow, LogRow
from penstock.storage.producers import ProducerState

ROW_WEIGHT = 1024
"""Each batch counts for this many extra bytes, because the work also grows with the number of batches."""

type Epoch = tuple[int, int, int]
"""A leader epoch, its start offset, and the epoch before it."""
type Abort = tuple[int, int]
"""The offset of an aborted transaction's marker, and the transaction's first offset."""


class Memtable:
    """The changes of one log since its row (its state) was last written to the LMDB database."""

    __slots__ = ("aborts", "epochs", "local", "new_producers", "producers", "rows", "since", "size", "stored")

    def __init__(self, local: int, stored: LogRow, since: int = 0) -> None:
        self.local = local
        self.stored = stored
        """The log's row before these changes."""
        self.since = since
        """The number of the oldest journal group that may contribute to this memtable."""
        self.size = 0
        """The size of the batches, as the log's size counts them."""
        self.rows: list[BatchRow] = []
        self.epochs: list[Epoch] = []
        self.producers: dict[int, ProducerState | None] = {}
        self.new_producers = 0
        """How many of the producers the log did not know before."""
        self.aborts: dict[int, list[Abort]] = {}
        """The aborted transactions by producer id, in order."""

    def extend(self, later: Memtable) -> None:
        """Add changes that follow these."""
        self.size += later.size
        self.rows += later.rows
        self.epochs += later.epochs
        self.producers.update(later.producers)
        self.new_producers += later.new_producers
        for producer_id, aborts in later.aborts.items():
            self.aborts.setdefault(producer_id, []).extend(aborts)

    def copy(self) -> Memtable:
        """Return the changes so far."""
        copy = Memtable(self.local, self.stored, self.since)
        copy.extend(self)
        return copy

    def after(self, copy: Memtable, stored: LogRow, since: int) -> Memtable:
        """Return what was added since `copy` was taken, when the log's row was `stored`."""
        rest, end = Memtable(self.local, stored, since), stored.state.log_end_offset
        rest.size = self.size - copy.size
        rest.rows = self.rows[len(copy.rows) :]
        rest.epochs = self.epochs[len(copy.epochs) :]
        rest.new_producers = self.new_producers - copy.new_producers
        copied_producers = copy.producers
        rest.producers = {
            key: state for key, state in self.producers.items() if copied_producers.get(key, ()) is not state
        }
        for producer_id, aborts in self.aborts.items():
            if aborts[-1][0] >= end:
                rest.aborts[producer_id] = [abort for abort in aborts if abort[0] >= end]
        return rest
