"""The position of a consumer in one partition, and the checks of what the leader sends. Pure.

`position` is the offset of the next record for the application. `fetch_offset` is the next offset expected from the
leader. Invariants: accepted batches follow each other without a gap, beginning at the fetch offset. Their leader epochs
never go down. Their CRCs are correct, unless `check_crc` is off.

A batch uses up flow-control *credit* of `source`, the gRPC call that brought it, until it is opened, given or dropped.
"""

from collections import deque
from collections.abc import Iterator
from itertools import islice
from operator import length_hint

from penstock.client.consumer.fetched import FetchedBatch, OpenRecords, fetched, open_records
from penstock.client.consumer.finished import Finished
from penstock.client.consumer.hidden import HiddenOffsets
from penstock.client.errors import LogDamagedError
from penstock.client.records import Record, TopicPartition
from penstock.protocol.errors import PenstockError
from penstock.protocol.tombstones import ReadingStart
from penstock.v1 import consumer_service_pb2

NO_EPOCH = -1
FAULT_MEMORY_MS = 60_000
"""Two server faults that are further apart than this do not count as consecutive."""


class PartitionCursor:
    """A consumer's position in one partition, with the batches that were fetched beyond it."""

    def __init__(self, topic_id: bytes, partition: TopicPartition, position: int) -> None:
        self.topic_id = topic_id
        self.partition = partition
        self.fetch_offset = position
        self.last_epoch = NO_EPOCH
        """Leader epoch of the batch before `fetch_offset`; NO_EPOCH if none was read."""
        self._given_epoch = NO_EPOCH
        """Leader epoch of the batch before `position`; NO_EPOCH if none was read."""
        self.leader_epoch = NO_EPOCH
        """The highest epoch of a leader that was seen."""
        self.high_watermark = -1
        self.last_stable_offset = -1
        self.log_start_offset = -1
        self.paused = False
        self.stopped = False
        """Reading has stopped at an error. A seek starts it again."""
        self.error: PenstockError | None = None
        """The error that the application gets."""
        self.finished: Finished = ()
        """Records after the position that a run of process() has finished. Only process() leaves them out."""
        self.note = ""
        """The metadata of the commit that lists them, if there is one."""
        self.reading_start: ReadingStart | None = None
        """In a group: since when it has only moved forward here. None: from the leader's next answer on."""
        self.hidden = HiddenOffsets()
        self.above_end = 0
        """How many times in a row the leader said that its log ends before `fetch_offset`."""
        self._faults = 0
        """How many times in a row the server failed at this partition, without a batch in between."""
        self._last_fault_ms = 0
        self._fetched: deque[FetchedBatch] = deque()
        self._current: FetchedBatch | None = None
        """The open batch: its records are given out one by one."""
        self.left: Iterator[Record]
        """The records of the open batch that were not given out yet. The caller may hold this iterator: a record
        that it takes counts as given out."""
        self.left, self._offsets, self._unread = OpenRecords.of([])
        self._begin = self._end = position
        """The position before the first of `_offsets`, and the position after all of them."""
        self._gaps: dict[int, int] = {}
        """Ranges of deleted records that follow fetched ones: the end of each, by its first offset."""

    @property
    def position(self) -> int:
        """The offset of the next record for the application."""
        remaining_count = length_hint(self._unread)
        if not remaining_count:
            return self._gaps.get(self._end, self._end)
        given_count = len(self._offsets) - remaining_count
        return self._offsets[given_count - 1] + 1 if given_count else self._begin

    @property
    def given_epoch(self) -> int | None:
        """Leader epoch of the record before `position`, if it is known."""
        is_after_gap = self._end in self._gaps and not length_hint(self._unread)
        return None if is_after_gap or self._given_epoch == NO_EPOCH else self._given_epoch

    def expect_after(self, epoch: int) -> None:
        """Note the leader epoch of the record before the position. Call this only before anything was read."""
        self.last_epoch = self._given_epoch = epoch

    def again(self, position: int) -> PartitionCursor:
        """Return a new cursor at `position` that replaces this one. It is paused or stopped if this one is."""
        cursor = self._new(position)
        if position == self.position and self.given_epoch is not None:
            cursor.expect_after(self._given_epoch)
        cursor.leader_epoch, cursor.paused, cursor.stopped = self.leader_epoch, self.paused, self.stopped
        cursor.finished, cursor.note, cursor.reading_start = self.finished, self.note, self.reading_start
        return cursor

    def _new(self, position: int) -> PartitionCursor:
        return PartitionCursor(self.topic_id, self.partition, position)

    @property
    def has_data(self) -> bool:
        """Whether there are records or batches to give out."""
        return bool(self._fetched) or length_hint(self._unread) > 0

    def is_stale(self, consumed: consumer_service_pb2.ConsumedPartition) -> bool:
        """Return whether this response comes from a leader with a lower epoch than one already seen.

        See rule 12 of docs/internals/replication-rules.md.
        """
        return consumed.leader_epoch < self.leader_epoch

    def accept(
        self,
        consumed: consumer_service_pb2.ConsumedPartition,
        source: object,
        *,
        check_crc: bool,
        record_class: type[Record] = Record,
    ) -> None:
        """Take the batches that a leader sent. If they break an invariant, raise LogDamagedError and take none."""
        batches = []
        expected_offset, epoch = self.fetch_offset, self.last_epoch
        for index, stored in enumerate(consumed.batches):
            batch = fetched(self.partition, stored, expected_offset, source)
            batch.record_class = record_class
            is_contiguous = batch.base_offset == expected_offset or (index == 0 and batch.base_offset < expected_offset)
            if not is_contiguous or batch.last_offset < max(expected_offset, batch.base_offset):
                raise batch.damaged(f"offset {expected_offset} was expected")
            if batch.leader_epoch < epoch:
                raise batch.damaged(f"leader epoch {batch.leader_epoch} after {epoch}")
            if check_crc:
                batch.check_crc()
            expected_offset, epoch = batch.last_offset + 1, batch.leader_epoch
            batches.append(batch)
        self._fetched.extend(batches)
        self.fetch_offset, self.last_epoch = expected_offset, epoch
        self.leader_epoch = consumed.leader_epoch
        self.high_watermark = consumed.high_watermark
        self.last_stable_offset = consumed.last_stable_offset
        self.log_start_offset = consumed.log_start_offset
        self.above_end = 0
        if batches:
            self._faults = 0

    def count_fault(self, now_ms: int) -> int:
        """Count a fault of the server. Return how many there were in a row."""
        if now_ms - self._last_fault_ms > FAULT_MEMORY_MS:
            self._faults = 0
        self._last_fault_ms = now_ms
        self._faults += 1
        return self._faults

    def take_batch(self) -> tuple[FetchedBatch | None, FetchedBatch | None]:
        """Give out the next batch, or the rest of the open batch. Also return the batch whose credit can go back."""
        next_record = next(self.left, None)
        if next_record is not None and self._current is not None:
            rest_of_batch = self._current.from_offset(next_record.offset)
            self._stand_at(rest_of_batch.last_offset + 1)
            return rest_of_batch, None
        if not self._fetched:
            return None, None
        batch = self._fetched.popleft()
        self._stand_at(batch.last_offset + 1)
        self._given_epoch = batch.leader_epoch
        # An open batch gave its credit back when it was opened. This one was never opened, so it does so now.
        return batch, batch

    def take(self, count: int) -> tuple[list[Record], list[FetchedBatch]]:
        """Give out up to `count` records. Also return the batches that were opened: their credit can go back.

        Raises LogDamagedError if the next batch cannot be read. The position is then before that batch.
        """
        records = list(islice(self.left, count))
        opened: list[FetchedBatch] = []
        while len(records) < count and self._fetched:
            try:
                opened.append(self._open_next())
            except LogDamagedError:
                if records:
                    break  # the next call raises it
                raise
            records += islice(self.left, count - len(records))
        return records, opened

    def _open_next(self) -> FetchedBatch:
        """Open the next batch. All records of the previous one have been given out."""
        batch = self._fetched[0]
        records = open_records(batch)
        self._fetched.popleft()
        self._begin, self._end = self.position, batch.last_offset + 1
        self._current = batch
        self.left, self._offsets, self._unread = records
        self._given_epoch = batch.leader_epoch
        return batch

    def _give(self, records: list[Record]) -> None:
        """Give these records out next, in place of those that are left."""
        self.left, self._offsets, self._unread = OpenRecords.of(records)

    def _stand_at(self, position: int) -> None:
        """Drop the open batch and set the position. This exhausts its iterator, which others may hold."""
        deque(self._unread, maxlen=0)  # consumes the iterator
        self._give([])
        self._current = None
        self._begin = self._end = position

    def move(self, offset: int) -> list[FetchedBatch]:
        """Read from `offset` on. Return the fetched batches that this drops."""
        dropped = list(self._fetched)
        self._fetched.clear()
        self._gaps, self.hidden = {}, HiddenOffsets()
        self._stand_at(offset)
        self.fetch_offset = offset
        self.last_epoch = self._given_epoch = NO_EPOCH
        self.stopped, self.error = False, None
        self.above_end = 0
        self._faults = 0
        return dropped

    def rewind(self) -> list[FetchedBatch]:
        """Fetch again from the position. Return the fetched batches that this drops.

        The leader still checks that its log holds the record before the position.
        """
        stopped, error, given_epoch = self.stopped, self.error, self.given_epoch
        dropped = self.move(self.position)
        self.stopped, self.error = stopped, error
        self.last_epoch = self._given_epoch = NO_EPOCH if given_epoch is None else given_epoch
        return dropped

    def skip_to(self, offset: int) -> None:
        """Fetch from `offset` on: the records between what was fetched and `offset` were deleted."""
        ahead = {first: end for first, end in self._gaps.items() if first >= self._end}
        first = next((first for first, end in ahead.items() if end == self.fetch_offset), self.fetch_offset)
        self._gaps = ahead | {first: offset}
        self.fetch_offset = offset
        self.last_epoch = NO_EPOCH
        if not self.has_data:
            self._stand_at(offset)
            self._given_epoch = NO_EPOCH
