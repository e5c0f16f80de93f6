"""What an open store keeps in memory: its logs, their rows and memtables, and the table of segments.

A log's row is its state, and its memtable has the batches that are only in the write-ahead journal so far. Its local id
never changes. Its data id prefixes the keys of its data, and changes when the log is reset (see `layout`).
The state store is the LMDB database. A group is one group commit in the journal, and a sweep is a step of background
work. A start id is a random id of one start of the node, by which the controller recognizes an old copy of the store.

The numbered rules are those of docs/internals/replication-rules.md.
"""

from collections import OrderedDict
from collections.abc import Iterable, Mapping

from penstock.storage import layout
from penstock.storage.block_index import SegmentKey, SegmentRow, SegmentTable, read_segment_rows
from penstock.storage.disk_space import DiskSpaceGuard, StoreSizes
from penstock.storage.env import StoreEnvironment
from penstock.storage.journal import JournalCursor, WriteAheadJournal
from penstock.storage.layout import START_ID_BYTES, LogRow
from penstock.storage.log import Log
from penstock.storage.memtable import ROW_WEIGHT, Memtable
from penstock.storage.producer_counts import StoredProducerCounts
from penstock.storage.producers import ProducerState
from penstock.storage.rows import ChecksummedRows
from penstock.storage.snapshots import LiveLogSnapshotSource
from penstock.storage.types import PartitionKey, StagedSeeds, StoreIdentity

LARGE_BYTES = 4 * 1024 * 1024
"""The size from which a memtable counts as large, with ROW_WEIGHT for each batch."""


class InMemoryStoreState:
    """The state on which write groups, checkpoints and sweeps work. Its subclass `Store` adds the recovery.

    Any thread may read its logs. Everything else belongs to the thread that commits.
    """

    index_bytes = 0
    """The size of all indexes of keys. The event loop sets it."""

    def __init__(self, environment: StoreEnvironment, identity: StoreIdentity) -> None:
        self.environment = environment
        self.identity = identity
        self.snapshots = LiveLogSnapshotSource(environment)
        self.memtables = self.snapshots.memtables
        self.pending_bytes = self.pending_batches = 0  # in all memtables
        self.appended = 0  # bytes added to memtables since the start, with ROW_WEIGHT for each batch
        self.oldest_pending_ms = layout.GARBAGE_ALL  # at most the earliest last write of a producer in a memtable
        self.segments = SegmentTable()
        self.locals: dict[int, int] = {}  # data id -> local id
        self.garbage: dict[int, int] = {}  # data id -> offset below which its blocks are to be deleted
        self.staged: StagedSeeds = {}  # local id -> producers that a leader has sent for a coming reset of the log
        # By data id and producer id, the most recently changed last.
        self.producer_cache: OrderedDict[tuple[int, int], ProducerState | None] = OrderedDict()
        self.expiring_ms: int | None = None  # if set, sweeps still have producers to expire that are idle since then
        self.expiring_after = b""  # the last key of `expiry` that they have checked
        self._logs: dict[PartitionKey, Log] = {}
        self._rows = self.snapshots.rows
        self.room = DiskSpaceGuard(environment, self.usage)
        self.large: dict[int, None] = {}  # data ids whose memtable has reached LARGE_BYTES
        self.trimmed: dict[int, None] = {}  # data ids whose first batch has moved since their row was stored

    @property
    def durability(self) -> str:
        """Durability level of every commit: commit, interval or os."""
        return self.environment.options.durability

    def start_ids(self) -> tuple[bytes, ...]:
        """Return the start ids since the last accepted registration, the current one last (rule 27)."""
        return self.recorded_starts

    def log(self, key: PartitionKey) -> Log | None:
        """Return the log of a partition, if there is one."""
        return self._logs.get(key)

    def logs(self) -> list[Log]:
        """Return all logs, including those that belong to no known topic."""
        return list(self._logs.values())

    # ---- for the committer

    def _load(self) -> tuple[JournalCursor, dict[int, int]]:
        """Read what is kept in memory. The time depends on the number of logs and of segments.

        Return the journal's cursor, and by local id the last group that each log's row includes.
        """
        included: dict[int, int] = {}
        with self.environment.begin() as txn:
            rows = ChecksummedRows(txn, self.environment.db)
            next_id, starts = rows.get("store", b"next_id"), rows.get("store", b"start_ids") or b""
            self.next_id: int = layout.LOCAL.unpack(next_id)[0] if next_id is not None else 1
            self.recorded_starts: tuple[bytes, ...] = tuple(
                starts[at : at + START_ID_BYTES] for at in range(0, len(starts), START_ID_BYTES)
            )
            for key, body in rows.all("partitions"):
                local = layout.LOCAL.unpack(key)[0]
                row, included[local] = layout.unpack_log(body)
                self.add_log(Log(self.snapshots, row.key, local, row.state))
                self.replace_stored({local: row})
            for key, body in rows.all("garbage"):
                self.garbage[layout.LOCAL.unpack(key)[0]] = layout.U64.unpack(body)[0]
            self.segments.update(read_segment_rows(rows))
            self.producer_counts = StoredProducerCounts(rows)
            self.show_producer_counts(self.locals)
            salt, cursor = rows.get("store", b"salt"), rows.get("store", b"journal")
        if salt is None or cursor is None:
            raise layout.damaged("its identity is incomplete")
        self.journal = WriteAheadJournal(self.environment.journal_file, salt, self.environment.journal_bytes)
        return JournalCursor.unpack(cursor), included

    def usage(self) -> StoreSizes:
        """Measure what the store holds. Any thread may do it."""
        environment = self.environment
        with environment.reading(), environment.begin() as txn:
            state_bytes = environment.used_bytes(txn)
        files = self.segments.file_bytes + self.index_bytes
        return StoreSizes(state_bytes, files, self.pending_bytes, self.journal.file_bytes)

    def row(self, local: int) -> LogRow | None:
        """Return the row of a log."""
        return self._rows.get(local)

    def rows(self) -> Mapping[int, LogRow]:
        """Return the rows of all logs, by local id."""
        return self._rows

    def add_log(self, log: Log) -> None:
        """Add a log that was created."""
        self._logs[log.key] = log

    def replace(self, rows: Mapping[int, LogRow]) -> None:
        """Replace the rows of logs, by local id, after they were committed. Their data ids stay."""
        self._rows.update(rows)
        for row in rows.values():
            self._logs[row.key].state = row.state

    def replace_stored(self, rows: Mapping[int, LogRow]) -> None:
        """Like `replace`, for logs that may be new or reset."""
        for local, row in rows.items():
            if local in self._rows:
                del self.locals[self._rows[local].data_id]
            self.locals[row.data_id] = local
        self.replace(rows)

    def apply(
        self,
        memtables: Mapping[int, Memtable | None],
        garbage: Mapping[int, int | None],
        segments: Mapping[SegmentKey, SegmentRow],
    ) -> None:
        """Apply in memory what a commit of the state store has changed. See StateStoreTransaction."""
        for data, memtable in memtables.items():
            if (old_memtable := self.memtables.pop(data, None)) is not None:
                self.pending_bytes -= old_memtable.size
                self.pending_batches -= len(old_memtable.rows)
            if memtable is not None:
                self.memtables[data] = memtable
                self.pending_bytes += memtable.size
                self.pending_batches += len(memtable.rows)
        for data, below in garbage.items():
            if below is None:
                del self.garbage[data]
            else:
                self.garbage[data] = below
        self.segments.update(segments)

    def show_producer_counts(self, data_ids: Iterable[int]) -> None:
        """Update `Log.producer_count` of the logs that have these data ids."""
        for data in data_ids:
            if (local := self.locals.get(data)) is not None:
                memtable, log = self.memtables.get(data), self._logs[self._rows[local].key]
                log.producer_count = self.producer_counts.by_data[data] + (memtable.new_producers if memtable else 0)

    def note_growth(self, memtable: Memtable) -> None:
        """Note that a memtable has grown. If it is large now, it is listed for a checkpoint."""
        if memtable.size + ROW_WEIGHT * len(memtable.rows) >= LARGE_BYTES:
            self.large[memtable.stored.data_id] = None

    def remove(self, log: Log) -> None:
        """Remove a log that was deleted."""
        if (row := self._rows.pop(log.local, None)) is not None:
            del self.locals[row.data_id]
        if self._logs.get(log.key) is log:
            del self._logs[log.key]

    def remember_producers(self, changed: Mapping[tuple[int, int], ProducerState | None]) -> None:
        """Keep the latest producers in memory, up to the cache's limit."""
        cache = self.producer_cache
        for key, state in changed.items():
            cache[key] = state
            cache.move_to_end(key)
        while len(cache) > self.environment.options.producer_cache:
            cache.popitem(last=False)
