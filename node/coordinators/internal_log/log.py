"""The log of a coordinator: appends to one partition of an internal topic, and loads it.

One batch is written at a time; what arrives meanwhile goes into the next.

Owns the order of all writes to the partition in one leadership, and the table that they change. Invariants:

- The table applies a whole batch at once, when the high watermark has passed it. So it always matches the log.
- The content of a batch is decided when the batch is built, on a table that includes everything before it.
- If the outcome of a batch is unknown, nothing more is written in this leadership, since nothing later may be decided
  without that outcome (rule 31 of docs/internals/replication-rules.md).

Loop thread only.
"""

import asyncio
from abc import ABC, abstractmethod
from collections import deque
from collections.abc import Callable, Iterable, Iterator, Sequence
from functools import partial
from typing import Any, Protocol

from penstock.node.partitions import AppendRequest, AppendResult, Done, Partition, PartitionReadRequest
from penstock.node.partitions.requests import NEVER_MS
from penstock.node.process.clock import wait_with_timeout, wall_ms
from penstock.node.process.threads import Work, in_thread
from penstock.protocol.batch import NOT_STAMPED, BatchHeader, header_of, parse, seal
from penstock.protocol.batch import read as read_records
from penstock.protocol.errors import PenstockError
from penstock.protocol.reasons import Reason
from penstock.protocol.record_set import encode_record_set
from penstock.storage import LogBatch
from penstock.v1 import common_pb2, record_pb2

BATCH_BYTES = 1024 * 1024
"""No more writes are added to a batch of this size."""
BATCH_RECORDS = 1_000
"""No more writes are added to a batch with this many records, so that the event loop is not blocked for long."""
WAITING_WRITES = 10_000
"""The maximum number of writes that wait for their batch. Further ones are refused."""
LOG_LOST = {Reason.OUTCOME_UNKNOWN, Reason.NOT_LEADER, Reason.STALE_LEADER_EPOCH}
"""After these errors nothing more can be appended in this leadership, or the outcome of an append is unknown."""


class CoordinatorStateTable[Record](Protocol):
    """The state that results from replaying the log of a partition."""

    def apply(self, record: Record) -> None:
        """Apply the next record of the log."""
        ...

    def records(self) -> Iterator[Record]:
        """Yield the records that restore this table. It may change meanwhile: each is current when it is yielded."""
        ...


class CoordinatorLogWrite[Record](Protocol):
    """One write; a batch consists of several."""

    starts_batch: bool
    """Whether the write must be the first of its batch, because its records depend on the table alone."""

    def build(self, view: Any) -> Sequence[Record]:
        """Return the records, based on the table as it will be by then. An empty result means nothing is written.

        `view` is the batch that is being built.
        """
        ...

    def on_result(self, error: PenstockError | None) -> bool:
        """Take the outcome: None if the records are committed, or there were none. OUTCOME_UNKNOWN: they may be.

        Return True to have the write retried before all writes that came later.
        """
        ...


class CoordinatorBatchBuilder[Record](ABC):
    """A batch that is being built. A subclass may answer questions about the table as it will be after the batch."""

    def __init__(self) -> None:
        self.writes: list[CoordinatorLogWrite[Record]] = []
        self.records: list[Record] = []
        self.keys: list[bytes | None] = []
        self.values: list[bytes | None] = []
        self.size = 0

    @abstractmethod
    def encode_record(self, record: Record) -> tuple[bytes, bytes | None]:
        """Return key and value; None is a tombstone."""

    def on_record(self, record: Record) -> None:
        """Called with each record of the batch, in order."""

    def has_capacity(self) -> bool:
        """Return whether another write may be added."""
        return self.size < BATCH_BYTES and len(self.keys) < BATCH_RECORDS

    def add_write(self, write: CoordinatorLogWrite[Record]) -> None:
        """Add the records of a write."""
        self.writes.append(write)
        for record in write.build(self):
            self.add_to_log(record)
            self.records.append(record)
            self.on_record(record)

    def add_to_log(self, record: Record) -> None:
        """Add a record that the log gets, and the table does not."""
        key, value = self.encode_record(record)
        self.keys.append(key)
        self.values.append(value)
        self.size += len(key) + len(value or b"")


class _Restatement[Record]:
    """A write that appends the whole table again, a batch at a time. Its records are not applied to the table."""

    starts_batch = True

    def __init__(self, records: Iterator[Record], log: CoordinatorLogWriter[Record], partition: Partition) -> None:
        self._records, self._log, self._partition = records, log, partition
        self._has_more = True

    def build(self, view: CoordinatorBatchBuilder[Record]) -> Sequence[Record]:
        while view.has_capacity() and (record := next(self._records, None)) is not None:
            view.add_to_log(record)
        self._has_more = not view.has_capacity()
        return []

    def on_result(self, error: PenstockError | None) -> bool:
        if error is not None:  # the next tick begins again
            self._partition.has_new_gap = True
        elif self._has_more:
            self._log.submit_internal(self)
        return False


class CoordinatorLogWriter[Record]:
    """The writer of one partition of an internal topic, in one leadership.

    `append` writes to the partition, in this leadership only. `lost` is called once, when appending is over.
    """

    def __init__(
        self,
        table: CoordinatorStateTable[Record],
        new_batch: Callable[[], CoordinatorBatchBuilder[Record]],
        append: Callable[[AppendRequest, Done], None],
        lost: Callable[[PenstockError], None],
    ) -> None:
        self._table = table
        self._new_batch = new_batch
        self._append = append
        self._lost = lost
        self._queue: deque[CoordinatorLogWrite[Record]] = deque()
        self._to_retry: list[CoordinatorLogWrite[Record]] = []
        """Failed writes that must be written before anything else, in order."""
        self._busy = False
        self._halted = False
        """Whether an append has failed with an error of LOG_LOST."""
        self._closed_by: PenstockError | None = None

    def submit(self, write: CoordinatorLogWrite[Record]) -> None:
        """Write as soon as possible. Raises OVERLOADED, or the error that closed the log."""
        if self._closed_by is not None:
            raise self._closed_by
        if len(self._queue) >= WAITING_WRITES:
            raise PenstockError(
                Reason.OVERLOADED, f"{WAITING_WRITES} writes are already waiting for this coordinator; try again later"
            )
        self._enqueue(write)

    def submit_internal(self, write: CoordinatorLogWrite[Record]) -> None:
        """Write something for the coordinator itself. There are few such writes, so no limit applies."""
        if self._closed_by is not None:
            write.on_result(self._closed_by)
        else:
            self._enqueue(write)

    def restate_after_gap(self, partition: Partition) -> None:
        """Write the table again if records of the log were lost, so that the next coordinator lacks none (rule 77)."""
        if partition.has_new_gap:
            partition.has_new_gap = False
            self.submit_internal(_Restatement(self._table.records(), self, partition))

    def _enqueue(self, write: CoordinatorLogWrite[Record]) -> None:
        self._queue.append(write)
        if not self._busy and not self._to_retry:
            self._busy = True
            asyncio.get_running_loop().call_soon(self._write_next_batch)

    def retry(self) -> None:
        """Retry the failed writes, and then write what waits behind them. Called from time to time."""
        if self._to_retry and not self._busy and self._closed_by is None:
            self._busy = True
            self._write_next_batch()

    def close(self, error: PenstockError) -> None:
        """The leadership has ended: refuse all waiting writes.

        The partition reports the outcome of the batch in flight.
        """
        if self._closed_by is None:
            self._closed_by = error
        self._append, self._lost = partial(_refuse, error), lambda _: None  # they would keep the coordinator in memory
        waiting, self._queue, self._to_retry = [*self._to_retry, *self._queue], deque(), []
        for write in waiting:
            write.on_result(error)

    def _write_next_batch(self) -> None:
        """Build and append the next batch. Writes without records are finished at once."""
        self._queue.extendleft(reversed(self._to_retry))
        self._to_retry.clear()
        batch = self._new_batch()
        while self._queue and batch.has_capacity() and not (batch.keys and self._queue[0].starts_batch):
            batch.add_write(self._queue.popleft())
        if not batch.keys:
            self._busy = False
            self._report(batch.writes, None)
            return
        try:
            self._append(append_request(batch.keys, batch.values, wall_ms()), partial(self._finished, batch))
        except PenstockError as error:
            self._finished(batch, error)

    def _finished(self, batch: CoordinatorBatchBuilder[Record], outcome: AppendResult | PenstockError) -> None:
        error = outcome if isinstance(outcome, PenstockError) else None
        if error is None:
            for record in batch.records:
                self._table.apply(record)
        self._halted = error is not None and error.reason in LOG_LOST
        asyncio.get_running_loop().call_soon(self._continue)
        self._report(batch.writes, error)
        if error is not None and self._halted and self._closed_by is None:
            self._lost(error)
        elif error is not None and self._to_retry:  # nothing else can be written before the retry succeeds
            waiting, self._queue = self._queue, deque()
            self._report(waiting, error)

    def _report(self, done: Iterable[CoordinatorLogWrite[Record]], error: PenstockError | None) -> None:
        self._to_retry += [write for write in done if write.on_result(error)]

    def _continue(self) -> None:
        if self._halted:  # `close` answers the waiting writes
            return
        if self._queue and not self._to_retry:
            self._write_next_batch()
        else:
            self._busy = False


def _refuse(error: PenstockError, _: AppendRequest, done: Done) -> None:
    done(error)


def append_request(keys: Sequence[bytes | None], values: Sequence[bytes | None], now_ms: int) -> AppendRequest:
    """Return an append of these records, for all in-sync replicas.

    It has no deadline, because its outcome must become known.
    """
    # The records have no headers, and all have the timestamp `now_ms`.
    record_set = encode_record_set(values, keys, {}, [(0, now_ms)])
    header = BatchHeader(
        record_pb2.COMPRESSION_NONE, len(keys), 0, now_ms, now_ms, *NOT_STAMPED, transactional=False, control=False
    )
    batch = seal(record_set, header)
    payload = batch.SerializeToString()
    return AppendRequest(header_of(batch), payload, common_pb2.ACKS_ALL, now_ms, NEVER_MS)


# ---- Loading: a new coordinator reads the partition from the log start to the end at election.
#
# Only the last value of each key is kept, since most records of a busy log were replaced by later ones. Parsing runs
# in a thread, in portions, so that the event loop is not blocked.

READ_BYTES = 512 * 1024
"""Size of one portion: about 10,000 commits of offsets."""
LOOK_S = 0.2
"""How often a new leader's log end is checked when no progress is reported."""
UNCOMMITTED = common_pb2.ISOLATION_READ_UNCOMMITTED

type Latest = dict[bytes, bytes | None]
"""The last value of each key; None is a tombstone."""


async def load_latest(partition: Partition, leader_epoch: int) -> Latest:
    """Read all committed records. Raises NOT_LEADER or STALE_LEADER_EPOCH if the leadership ends."""
    end = await known_end(partition, leader_epoch)
    latest: Latest = {}
    offset = partition.log_start_offset
    while offset < end:
        batches = await partition.read(PartitionReadRequest(offset, READ_BYTES, UNCOMMITTED, leader_epoch))
        if not batches:
            raise PenstockError(
                Reason.NOT_LEADER, f"the log of {partition.key} ends before the offset that was its end at election"
            )
        await in_thread(Work.LOAD, collect_latest, latest, batches)
        offset = batches[-1].last_offset + 1
    return latest


async def known_end(partition: Partition, leader_epoch: int) -> int:
    """Wait until the log end is known to be committed (rule 12), and return it."""
    progress = asyncio.Event()
    unsubscribe = partition.on_progress(progress.set)
    try:
        while True:
            progress.clear()
            try:
                return partition.latest(leader_epoch, UNCOMMITTED).offset
            except PenstockError as error:
                if error.reason is not Reason.LEADER_NOT_AVAILABLE:
                    raise
            await wait_with_timeout(progress, LOOK_S)
    finally:
        unsubscribe()


def collect_latest(latest: Latest, batches: Sequence[LogBatch]) -> None:
    """Add the records of these batches, in order."""
    for batch in batches:
        if not batch.header.record_count:  # compaction left no record
            continue
        _, message = parse(batch.payload)
        for record in read_records(message):
            latest[record.key] = record.value if record.HasField("value") else None
