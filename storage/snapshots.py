"""What readers see of a log: its row and memtable, with a transaction of the state store that belongs to them.

A group that goes to the journal only adds: to the memtable first, then the row is replaced. Readers take the row first.

A commit of the state store becomes visible in LMDB a moment before rows and memtables follow it. A reader that has met
that moment waits for its end and begins again. It never waits for the disk there, because the commit is over.
"""

import threading
from collections.abc import Iterator
from contextlib import AbstractContextManager, contextmanager
from typing import Any, NamedTuple, Protocol

from penstock.storage import layout
from penstock.storage.batches import Batches, Files
from penstock.storage.block_rows import block_before, read_segment_row
from penstock.storage.errors import DamagedStoreError, SegmentGoneError, UnreadableBatchError
from penstock.storage.layout import LogRow
from penstock.storage.memtable import Memtable
from penstock.storage.producer_rows import read_producer
from penstock.storage.producers import ProducerState
from penstock.storage.rows import Rows
from penstock.storage.transactions import is_aborted
from penstock.storage.types import LogState


class Readable(Files, Protocol):
    """What readers need from an environment (storage.env)."""

    db: dict[str, Any]
    is_open: bool

    def begin(self) -> Any:
        """Begin a read transaction."""
        ...

    def reading(self) -> AbstractContextManager[object]:
        """Return what a thread must be in while it has a read transaction, unless it is the one that commits."""
        ...

    def report_damage(self, error: DamagedStoreError) -> None:
        """A read found damage."""
        ...


class Snapshot(NamedTuple):
    """A log at one moment, whatever the writer does meanwhile. Only its producers may be newer."""

    rows: Rows
    row: LogRow
    memtable: Memtable | None
    batches: Batches

    @property
    def data(self) -> int:
        """The data id."""
        return self.row.data

    @property
    def state(self) -> LogState:
        """The state of the log."""
        return self.row.state

    def producer(self, producer_id: int) -> ProducerState | None:
        """Return what the log knows about a producer. Raises DamagedStoreError."""
        if self.memtable is not None and producer_id in self.memtable.producers:
            return self.memtable.producers[producer_id]
        return read_producer(self.rows, self.data, producer_id)

    def is_aborted(self, producer_id: int, base_offset: int) -> bool:
        """Whether the transaction of a transactional batch was aborted. Raises DamagedStoreError."""
        is_stored = base_offset < self.batches.stored_end
        if is_stored and (stored := is_aborted(self.rows, self.data, producer_id, base_offset)) is not None:
            return stored
        aborts = () if self.memtable is None else self.memtable.aborts.get(producer_id, ())
        end = self.state.log_end_offset
        return next((first <= base_offset for marker, first in aborts if base_offset <= marker < end), False)


class Snapshots:
    """Gives snapshots of what is in the state store, without the journal. That is all that another process sees."""

    def __init__(self, environment: Readable) -> None:
        self.environment = environment

    @contextmanager
    def of(self, local: int) -> Iterator[Snapshot | None]:
        """Give the snapshot of a log. None: it was deleted."""
        with self.environment.reading():
            txn, row, memtable = self._begin(local)
            with txn:
                rows = Rows(txn, self.environment.db)
                pending = () if memtable is None else memtable.rows
                yield row and Snapshot(rows, row, memtable, Batches(rows, self.environment, row, pending))

    def _begin(self, local: int) -> tuple[Any, LogRow | None, Memtable | None]:
        txn = self.environment.begin()
        try:
            body = Rows(txn, self.environment.db).get("partitions", layout.LOCAL.pack(local))
        except BaseException:
            txn.abort()
            raise
        return txn, None if body is None else layout.unpack_log(body)[0], None

    def check_gone(self, data: int, error: SegmentGoneError) -> None:
        """Raise DamagedStoreError if the state store still names a segment or a batch that was not found."""
        with self.environment.reading(), self.environment.begin() as txn:
            rows = Rows(txn, self.environment.db)
            if isinstance(error, UnreadableBatchError):
                block = block_before(rows, data, error.offset + 1)
                if block is None or block.segment != error.segment or block.end <= error.offset:
                    return
            if read_segment_row(rows, data, error.segment) is not None:
                raise damage_of(error) from error


class LiveSnapshots(Snapshots):
    """Gives snapshots with all that is durable. Only the thread that commits changes `rows` and `memtables`."""

    def __init__(self, environment: Readable) -> None:
        super().__init__(environment)
        self.rows: dict[int, LogRow] = {}
        """By local id."""
        self.memtables: dict[int, Memtable] = {}
        """By data id. A log that has nothing in the journal has none."""
        self._published = threading.Condition()
        self._publications = 0
        self._unpublished = 0  # number of the commit of the state store that is under way

    @contextmanager
    def publishing(self, commit: int) -> Iterator[None]:
        """Enclose a commit of the state store, and the changes of `rows` and `memtables` that belong to it."""
        self._unpublished = commit
        try:
            yield
        finally:
            with self._published:
                self._publications += 1
                self._unpublished = 0
                self._published.notify_all()

    def _begin(self, local: int) -> tuple[Any, LogRow | None, Memtable | None]:
        while True:
            publications = self._publications
            row = self.rows.get(local)
            memtable = None if row is None else self.memtables.get(row.data)
            txn = self.environment.begin()
            unpublished = self._unpublished
            if (not unpublished or txn.id() < unpublished) and publications == self._publications:
                return txn, row, memtable
            txn.abort()
            with self._published:
                while publications == self._publications:
                    self._published.wait()


def damage_of(error: SegmentGoneError) -> DamagedStoreError:
    """Return the error for something that is gone although the state store names it."""
    return (
        DamagedStoreError(*error.damage.args)
        if isinstance(error, UnreadableBatchError)
        else missing_segment(error.segment)
    )


def missing_segment(segment: int) -> DamagedStoreError:
    """Return the error for a file that the state store names and that is not there."""
    return layout.damaged(f"the file of segment {segment} is missing")
