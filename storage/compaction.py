"""Log compaction: which records are removed, and which batches remain (KIP-58; tombstones as in KIP-534). Pure.

The committed part of a log is read twice, from its first offset to `end`. First, `Survey` finds the latest offset of
each key, beginning where the last compaction ended. Then `Rewriter` takes every batch in order and returns what
replaces it. A record stays if it is the latest of its key or has no key. Records keep their offsets, and the batches
still cover the log without gaps. Batches that lost records are merged into fewer and fuller ones. Batches that lost all
records are merged into their neighbours.

Memory: the survey's keys are limited by `max_bytes`. If there are more, the log is compacted only as far as the keys
reach, and the next compaction continues there. A few batches are in memory as well.

A tombstone that is the latest record of its key is removed when a compaction found it so at least `delete_retention_ms`
ago, and every replica has passed it (rule 19). A replica may have been filled from elsewhere meanwhile and not have
passed it. `Step.tombstones_below` provides for that; see docs/adr/0015.

Transactions: only what lies below the last stable offset is read, so each of them has ended. Records of aborted ones
count for no key and are removed at once. Committed batches are rewritten once and are not transactional afterwards, so
that nothing depends on their marker. A marker is removed like a tombstone: a replica that has the batches and misses
the marker would keep the transaction open. The markers of a producer go in order, and after its transactional batches.
So a replica that is filled from this log ends with the producer's latest epoch.

Batches of different leader epochs are never merged, so epochs keep their bounds. Nor are Kafka batches merged with
others. A batch that the log remembers for an idempotent producer keeps its offsets and its producer fields. So a
replica that is filled from this log knows the producer too.
"""

from collections.abc import Iterator
from dataclasses import dataclass, field
from operator import gt, le
from typing import NamedTuple

import google_crc32c

from penstock.protocol.batch import NOT_STAMPED
from penstock.storage import layout
from penstock.storage.batch_records import Contents, KafkaRecord, Survivor, contents_of, sealed
from penstock.storage.layout import NO_TIME
from penstock.storage.offset_map import ENTRY_BYTES, OffsetMap
from penstock.storage.types import APPEND_TIME, LogBatch

MERGED_BYTES = 256 * 1024
"""Batches are merged up to this size, uncompressed."""
SMALL_BYTES = 16 * 1024
"""A batch that lost no records is merged only if it is smaller than this and follows batches that are being merged."""
MERGED_BATCHES = 512
"""The most batches that are merged into one."""
MAX_SPAN = 2**31 - 1
"""The most offsets in a merged batch."""
RETENTION_PERIODS = 8
"""Time is divided into periods, so many to a retention time. Only batches of one period are merged, because
retention goes by a batch's latest record."""
JOINED_BYTES = 512 * 1024
"""Neighbouring steps are joined until they have this size."""


@dataclass(frozen=True, slots=True)
class CompactionPolicy:
    """The topic's settings. Times in ms; `now_ms`: wall time."""

    now_ms: int
    delete_retention_ms: int
    passed_offset: int
    """Every replica has the records below this offset."""
    retention_ms: int = 0
    """0: no record is deleted because of its age."""


class StoredRow(NamedTuple):
    """A batch as it was read from the store."""

    batch: LogBatch
    position: int
    tombstones_since_ms: int
    pinned: bool
    """Whether the log remembers the batch for its producer."""
    aborted: bool = False
    """Whether the batch is part of an aborted transaction."""
    undo: bytes = b""
    """Only of a marker: what undoes it."""


class Step(NamedTuple):
    """New rows that replace the batches of [start, end). Made from neighbouring batches that change."""

    start: int
    end: int
    replaced: tuple[tuple[int, int], ...]  # base offset and payload CRC
    rows: tuple[tuple[int, bytes], ...]  # base offset and row
    tombstones_below: int

    @property
    def size(self) -> int:
        """Size of the rows in bytes."""
        return sum(len(row) for _, row in self.rows)

    def joined(self, after: "Step") -> "Step | None":
        """Return one step that does this one and the next. None: they are no neighbours, or too much for one.

        The store rewrites the rest of the block in which a step ends, so fewer steps write less.
        """
        replaced = self.replaced + after.replaced
        if self.end != after.start or self.size >= JOINED_BYTES or len(replaced) > MERGED_BATCHES:
            return None
        tombstones_below = max(self.tombstones_below, after.tombstones_below)
        return Step(self.start, after.end, replaced, self.rows + after.rows, tombstones_below)


class Survey:
    """The latest offset of each key. `most_keys`: no more can come, so no more memory is taken. See OffsetMap."""

    def __init__(self, max_bytes: int, most_keys: int = MAX_SPAN, salt: bytes = b"") -> None:
        self._salt = salt
        self._latest = OffsetMap(min(max_bytes // ENTRY_BYTES, most_keys), salt)
        self.is_full = False
        """Whether a batch was refused."""

    def __len__(self) -> int:
        return len(self._latest)

    def add_batch(self, batch: LogBatch) -> bool:
        """Add the batch's keys.

        False: there is no memory for them, and they were not added. The first batch always fits.
        """
        keys, offsets = _keys_of(batch)
        if not self._latest and len(keys) > self._latest.capacity:
            self._latest = OffsetMap(len(set(keys)), self._salt)
        is_added = self._latest.put_all(keys, offsets)
        self.is_full |= not is_added
        return is_added

    def latest(self, keys: list[bytes]) -> list[int]:
        """Return the latest offset of each key, or -1."""
        return self._latest.get_all(keys)


@dataclass(slots=True)
class _Merge:
    """Neighbouring batches that are being merged into one."""

    rows: list[StoredRow] = field(default_factory=list)
    survivors: list[Survivor] = field(default_factory=list)
    size: int = 0
    latest_ms: int | None = None  # timestamp of the last batch that has survivors
    tombstones_since_ms: int = NO_TIME
    tombstones_below: int = 0


class _Verdict(NamedTuple):
    """What happens to a batch's records."""

    kept: list[Survivor] | None  # None: all of them
    dropped_below: int  # offset after the last tombstone that is removed because of its age; 0: none
    tombstones: int  # number of tombstones that are kept


class Rewriter:
    """Takes all batches below the survey's end in order, from the log's first one on, and returns the steps."""

    def __init__(self, data: int, log_start_offset: int, survey: Survey, policy: CompactionPolicy) -> None:
        self._data = data
        self._log_start = log_start_offset
        self._survey = survey
        self._policy = policy
        self._merge = _Merge()
        self._transactional: dict[int, bool] = {}
        """The producers of which a transactional batch or a marker was found. True: one of the batches stays as it is.
        """
        self.due_ms: int | None = None
        """Wall time at which the first of the remaining tombstones and markers may be removed. None: none of them waits
        for its time."""

    def take(self, row: StoredRow) -> Iterator[Step]:
        """Take the next batch."""
        batch = row.batch
        if batch.header.control:
            yield from self._take_marker(row)
            return
        if batch.header.transactional:
            self._transactional.setdefault(batch.header.producer_id, False)
        if batch.header.record_count == 0 or row.aborted:
            if self._merge.rows or row.pinned:
                yield from self._join(row, [], 0)
            else:
                self._merge = _Merge([row])
            return
        contents = contents_of(batch)
        if contents is None:
            self._transactional[batch.header.producer_id] = True
            yield from self.finish()
            return
        kept, dropped_below, tombstones = self._judge(row, contents)
        since = NO_TIME
        if tombstones:
            since = self._wait(row)
        is_final = kept is None and since in {NO_TIME, row.tombstones_since_ms} and not batch.header.transactional
        if is_final and not self._absorbs(row):
            yield from self.finish()
            return
        row = row._replace(tombstones_since_ms=since)
        yield from self._join(row, contents.survivors() if kept is None else kept, dropped_below)

    def _take_marker(self, row: StoredRow) -> Iterator[Step]:
        """Remove a marker when its time has come. It is never merged with others before.

        Steps may get lost, so batches that this pass rewrites still keep the marker.
        """
        producer_id, end = row.batch.header.producer_id, row.batch.last_offset + 1
        stays = self._transactional.get(producer_id)
        if stays is None and self._is_aged(row) and end <= self._policy.passed_offset:
            yield from self._join(row._replace(tombstones_since_ms=NO_TIME), [], end)
            return
        yield from self.finish()
        if stays:
            return
        self._transactional[producer_id] = False
        since = self._wait(row)
        if since != row.tombstones_since_ms:
            yield self._replacement([row], row.batch, since, 0)

    def _wait(self, row: StoredRow) -> int:
        """Return since when the batch's tombstones, or the marker, wait to be removed, and note when they may go."""
        since = self._policy.now_ms if row.tombstones_since_ms == NO_TIME else row.tombstones_since_ms
        due_ms = since + self._policy.delete_retention_ms
        self.due_ms = due_ms if self.due_ms is None else min(self.due_ms, due_ms)
        return since

    def _is_aged(self, row: StoredRow) -> bool:
        policy, since = self._policy, row.tombstones_since_ms
        return since != NO_TIME and policy.now_ms - since >= policy.delete_retention_ms

    def finish(self) -> Iterator[Step]:
        """Return the last step. Called when there are no more batches, or when the next one remains as it is."""
        merge, self._merge = self._merge, _Merge()
        if len(merge.rows) > 1 or merge.survivors or merge.tombstones_below or self._is_new(merge):
            yield self._step(merge)

    def _is_new(self, merge: _Merge) -> bool:
        """A single empty batch remains as it is."""
        if not merge.rows:
            return False
        header = merge.rows[0].batch.header
        return header.record_count > 0 or header.transactional

    # ---- which records are kept

    def _judge(self, row: StoredRow, contents: Contents) -> _Verdict:
        batch = row.batch
        if contents.keys is None:
            keys = [record.key for record in contents.survivors() if record.key is not None]
            return self._judge_each(row, contents.survivors(), iter(self._survey.latest(keys)))
        latest, offsets = self._survey.latest(contents.keys), range(batch.base_offset, batch.last_offset + 1)
        if batch.base_offset >= self._log_start and all(map(le, latest, offsets)):  # it has no tombstones
            return _Verdict(None, 0, 0)
        if latest and all(map(gt, latest, offsets)):
            return _Verdict([], 0, 0)
        return self._judge_each(row, contents.survivors(), iter(latest))

    def _judge_each(self, row: StoredRow, records: list[Survivor], latest: Iterator[int]) -> _Verdict:
        """`latest`: the latest offset for each record that has a key."""
        aged = self._is_aged(row)
        kept: list[Survivor] = []
        dropped_below = tombstones = 0
        for record in records:
            offset = record.offset
            if (record.key is not None and next(latest) > offset) or offset < self._log_start:
                continue
            if record.is_tombstone:
                if aged and offset < self._policy.passed_offset:
                    dropped_below = max(dropped_below, offset + 1)
                    continue
                tombstones += 1
            kept.append(record)
        return _Verdict(None if len(kept) == len(records) else kept, dropped_below, tombstones)

    # ---- what replaces the batches

    def _absorbs(self, row: StoredRow) -> bool:
        """Whether a batch that loses no records is merged with the changed batches before it."""
        merge = self._merge
        return bool(merge.rows) and not row.pinned and len(row.batch.payload) < SMALL_BYTES and self._fits(row)

    def _fits(self, row: StoredRow) -> bool:
        """Whether the batch can be merged with those before it."""
        merge = self._merge
        if not merge.rows:
            return True
        first, last = merge.rows[0].batch, row.batch
        return (
            first.leader_epoch == last.leader_epoch
            and self._is_of_same_period(last)
            and len(merge.rows) < MERGED_BATCHES
            and last.last_offset - first.base_offset < MAX_SPAN
        )

    def _is_of_same_period(self, batch: LogBatch) -> bool:
        """Whether a batch is, like those being merged: by its append time, and by the time of its records."""
        period_ms, merge = -(-self._policy.retention_ms // RETENTION_PERIODS), self._merge
        if not period_ms:
            return True
        times = [(merge.rows[0].batch.append_time_ms, batch.append_time_ms)]
        if merge.latest_ms is not None and batch.header.record_count:
            times.append((merge.latest_ms, batch.header.max_timestamp_ms))
        is_by_append = batch.timestamp_type == APPEND_TIME
        return all(one // period_ms == other // period_ms for one, other in times[: 1 if is_by_append else 2])

    def _join(self, row: StoredRow, survivors: list[Survivor], dropped_below: int) -> Iterator[Step]:
        size = sum(survivor.size for survivor in survivors)
        merge = self._merge
        is_full = bool(merge.survivors) and (
            merge.size + size > MERGED_BYTES or not _are_alike(merge.survivors, survivors)
        )
        if row.pinned or not self._fits(row) or is_full:
            yield from self.finish()
            merge = self._merge
        merge.rows.append(row)
        merge.survivors += survivors
        merge.size += size
        if survivors:
            merge.latest_ms = row.batch.header.max_timestamp_ms
        merge.tombstones_since_ms = max(merge.tombstones_since_ms, row.tombstones_since_ms)
        merge.tombstones_below = max(merge.tombstones_below, dropped_below)
        if row.pinned:
            yield from self.finish()

    def _step(self, merge: _Merge) -> Step:
        made = _merged(merge.rows, merge.survivors)
        return self._replacement(merge.rows, made, merge.tombstones_since_ms, merge.tombstones_below)

    def _replacement(self, rows: list[StoredRow], made: LogBatch, since_ms: int, tombstones_below: int) -> Step:
        base, end = made.base_offset, made.last_offset + 1
        undo = rows[0].undo if made.header.control else b""
        head = layout.pack_batch(layout.offset_key(self._data, base), made, rows[0].position, undo, since_ms)
        replaced = tuple((row.batch.base_offset, google_crc32c.value(row.batch.payload)) for row in rows)
        return Step(base, end, replaced, ((base, head + made.payload),), tombstones_below)


def begin_at(batch: LogBatch, offset: int) -> LogBatch:
    """Return the batch without the records below `offset`, which lies inside it, and without its producer.

    For a replica whose log ends there. Raises ValueError if the records cannot be read.
    """
    contents = contents_of(batch)
    if contents is None or batch.header.transactional:
        raise ValueError(
            f"cannot split the batch at offset {batch.base_offset}: it is part of a transaction, or not readable"
        )
    kept = [survivor for survivor in contents.survivors() if survivor.offset >= offset]
    return sealed(batch, offset, kept, batch.header._replace(**NOT_STAMPED._asdict()))


def _merged(rows: list[StoredRow], survivors: list[Survivor]) -> LogBatch:
    """Merge several batches into one. A single batch that is pinned keeps its producer fields."""
    first, last = rows[0].batch, rows[-1].batch
    headers = [row.batch.header for row in rows]
    filled = next((header for header in headers if header.record_count and not header.control), headers[0])
    header = filled._replace(transactional=False, control=False)
    if not rows[0].pinned:
        header = header._replace(**NOT_STAMPED._asdict())
    appended = max(row.batch.append_time_ms for row in rows)
    return sealed(
        first._replace(last_offset=last.last_offset, append_time_ms=appended), first.base_offset, survivors, header
    )


def _are_alike(some: list[Survivor], others: list[Survivor]) -> bool:
    """Whether the records are of one form, as those of a batch must be."""
    return (
        not some or not others or isinstance(some[0].record, KafkaRecord) is isinstance(others[0].record, KafkaRecord)
    )


def _keys_of(batch: LogBatch) -> tuple[list[bytes], "range | list[int]"]:
    """Return the batch's keys and their offsets."""
    contents = contents_of(batch) if batch.header.record_count else None
    if contents is None:
        return [], []
    if contents.keys is not None:
        return contents.keys, range(batch.base_offset, batch.last_offset + 1) if contents.keys else []
    keyed = [(record.key, record.offset) for record in contents.survivors() if record.key is not None]
    return [key for key, _ in keyed], [offset for _, offset in keyed]
