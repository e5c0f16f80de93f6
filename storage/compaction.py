"""Log compaction: which records are removed, and which batches remain (KIP-58; tombstones as in KIP-534). Pure.

The committed part of a log is read twice, from its first offset to `end`. First, `OffsetMapBuilder` finds the latest
offset of each key, beginning where the last compaction ended. Then `BatchRewriter` takes every batch in order and
returns what replaces it. A record stays if it is the latest of its key or has no key. Records keep their offsets, and
the batches still cover the log without gaps. Batches that lost records are merged into fewer and fuller ones. Batches
that lost all records are merged into their neighbours.

Memory: the map's keys are limited by `max_bytes`. If there are more, the log is compacted only as far as the keys
reach, and the next compaction continues there. A few batches are in memory as well.

A tombstone that is the latest record of its key is removed when a compaction first saw it as the latest at least
`delete_retention_ms` ago, and every replica has passed it (rule 19). A replica may have been filled from elsewhere
meanwhile and not have passed it. `CompactionStep.tombstones_below` handles that case; see docs/internals/adr/0015.
If groups have yet to read it (`unread_offset`), it is *held* until GROUP_WAIT_MS have passed (rule 133).
Programs for Kafka read until they get the log's last offset. So a marker there stays until more is appended, and so
does a tombstone that a Kafka client wrote (docs/internals/adr/0024).

Transactions: only what lies below the last stable offset is read, so each of them has ended. Records of aborted ones
count for no key and are removed at once. Committed batches are rewritten once and are not transactional afterwards, so
that nothing depends on their marker. A marker is removed like a tombstone: a replica that has the batches and misses
the marker would keep the transaction open. The markers of a producer go in order, and after its transactional batches.
So a replica that is filled from this log ends with the producer's latest epoch.

Batches of different leader epochs are never merged, so epochs keep their bounds. Nor are Kafka batches merged with
others. A batch that the log remembers for an idempotent producer keeps its offsets and its producer fields. So a
replica that is filled from this log knows the producer too. Such a batch is called remembered.

A row is a batch as it is stored. A step replaces a range of batches. A log's data id (`data`) prefixes its keys.

The numbered rules are those of docs/internals/replication-rules.md.
"""

from array import array
from collections.abc import Iterable, Iterator
from dataclasses import dataclass, field
from hashlib import blake2b
from operator import gt, le
from typing import NamedTuple, Protocol

import google_crc32c

from penstock.protocol.batch import NOT_STAMPED
from penstock.protocol.kafka_batch import is_kafka
from penstock.protocol.tombstones import GROUP_WAIT_MS
from penstock.storage import layout
from penstock.storage.batch_records import BatchRecords, KafkaRecordContent, RetainedRecord, contents_of, sealed
from penstock.storage.errors import StaleCompactionError
from penstock.storage.layout import NO_TIME
from penstock.storage.types import APPEND_TIME, LogBatch, LogState

# ---- the offset map
#
# The latest offset of each key, in a table of fixed size (Kafka's OffsetMap).
#
# Keys are known only by a digest of 128 bits. With a secret salt, nobody can make two keys that count as one, or that
# crowd one bucket of the table. Among a thousand million keys, two have the same digest with a chance of 10^-21.
#
# The table has no Python object for each entry: the digests are in one buffer, in buckets, and the offsets in another
# one. An entry is in the first bucket with a free slot, from the one that its digest selects. Entries are never
# removed.

SALT_BYTES = blake2b.SALT_SIZE
DIGEST_BYTES = 16
BUCKET_SLOTS = 16
BUCKET_KEYS = 13
"""The number of keys per bucket in a full map. With more, searches would go through many buckets."""
ENTRY_BYTES = 30
"""Memory for a key: its share of a bucket's digests, offsets and count."""
_BUCKET_BYTES = BUCKET_SLOTS * DIGEST_BYTES


class OffsetMap:
    """A hash table from key to offset, which holds `capacity` keys. `salt`: at most SALT_BYTES."""

    def __init__(self, capacity: int, salt: bytes) -> None:
        self.capacity = capacity
        self._buckets = capacity // BUCKET_KEYS + 1  # so there is always one with a free slot
        self._digests = bytearray(self._buckets * _BUCKET_BYTES)
        self._offsets = array("q", [-1]) * (self._buckets * BUCKET_SLOTS)
        """The offset in each slot, or -1 if the slot is free."""
        self._counts = bytearray(self._buckets)
        self._size = 0
        self._salted = blake2b(digest_size=DIGEST_BYTES, salt=salt)

    def __len__(self) -> int:
        return self._size

    def put_all(self, keys: list[bytes], offsets: Iterable[int]) -> bool:
        """Store each key's offset, in order. Return False, and store nothing, if the new keys do not fit."""
        digests, free_slots = self._digests_of(keys), self.capacity - self._size
        if len(digests) > free_slots and sum(self._offsets[self._slot(each)] < 0 for each in set(digests)) > free_slots:
            return False
        stored, slot_of = self._offsets, self._slot
        for digest, offset in zip(digests, offsets, strict=True):
            slot = slot_of(digest)
            if stored[slot] < 0:
                self._digests[slot * DIGEST_BYTES : (slot + 1) * DIGEST_BYTES] = digest
                self._counts[slot // BUCKET_SLOTS] += 1
                self._size += 1
            stored[slot] = offset
        return True

    def get_all(self, keys: list[bytes]) -> list[int]:
        """Return the offset of each key, or -1."""
        return list(map(self._offsets.__getitem__, map(self._slot, self._digests_of(keys))))

    def _digests_of(self, keys: list[bytes]) -> list[bytes]:
        digests, salted = [], self._salted.copy  # faster than a new one
        for key in keys:
            hashed = salted()
            hashed.update(key)
            digests.append(hashed.digest())
        return digests

    def _slot(self, digest: bytes) -> int:
        """Return the slot that has the digest, or else the free one that would get it.

        A false match that spans two slots is as unlikely as two keys with the same digest.
        """
        bucket = hash(digest) % self._buckets
        while True:
            start = bucket * _BUCKET_BYTES
            at = self._digests.find(digest, start, start + _BUCKET_BYTES)
            if at >= 0:
                return at // DIGEST_BYTES
            count = self._counts[bucket]
            if count < BUCKET_SLOTS:
                return bucket * BUCKET_SLOTS + count
            bucket = (bucket + 1) % self._buckets


# ---- the two passes

MERGED_BYTES = 256 * 1024
"""Batches are merged up to this size, uncompressed."""
SMALL_BYTES = 16 * 1024
"""A batch that lost no records is merged only if it is smaller than this and follows batches that are being merged."""
MERGED_BATCHES = 512
"""The most batches that are merged into one."""
MAX_SPAN = 2**31 - 1
"""The most offsets in a merged batch."""
RETENTION_PERIODS = 8
"""The retention time is divided into this many periods. Only batches of one period are merged, because
retention goes by a batch's latest record.
"""
HELD_PERIOD_MS = 86_400_000
"""Tombstones that wait for groups are merged only with those of the same period."""
HELD_MARKER_OFFSETS = 1_000_000
"""A marker among a log's last so many offsets waits for groups without a limit of time."""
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
    """The retention time, or 0 if no record is deleted because of its age."""
    last_offset: int = -1
    """The last offset that readers can reach. A marker there stays, and so does a tombstone in a Kafka batch."""
    unread_offset: int | None = None
    """A group or queue has yet to read the records from this offset on. None: the topic waits for none of them."""


class StoredBatchRow(NamedTuple):
    """A batch as it was read from the store."""

    batch: LogBatch
    position: int  # the size of the log's earlier batches
    tombstones_since_ms: int  # when a compaction first found its tombstones to be the latest, or NO_TIME
    remembered: bool
    """Whether the batch is among its producer's latest, which the log remembers to detect duplicates."""
    aborted: bool = False
    """Whether the batch is part of an aborted transaction."""
    undo: bytes = b""
    """For a transaction marker: the data that restores its producer's state after a truncation."""


class CompactionStep(NamedTuple):
    """New rows that replace the batches of [start, end). Made from neighbouring batches that change."""

    start: int
    end: int
    replaced: tuple[tuple[int, int], ...]  # base offset and payload CRC
    rows: tuple[tuple[int, bytes], ...]  # base offset and row
    tombstones_below: int  # the tombstones and markers that this step removes are below this offset

    @property
    def size(self) -> int:
        """Size of the rows in bytes."""
        return sum(len(row) for _, row in self.rows)

    def joined(self, after: CompactionStep) -> CompactionStep | None:
        """Return one step that does this one and the next, or None if they are not adjacent or are too large.

        The store rewrites the rest of the block in which a step ends, so fewer steps write less.
        """
        replaced = self.replaced + after.replaced
        if self.end != after.start or self.size >= JOINED_BYTES or len(replaced) > MERGED_BATCHES:
            return None
        tombstones_below = max(self.tombstones_below, after.tombstones_below)
        return CompactionStep(self.start, after.end, replaced, self.rows + after.rows, tombstones_below)


class OffsetMapBuilder:
    """The first pass, which finds the latest offset of each key.

    `most_keys` is an upper bound on the keys to come, and so limits the memory. See OffsetMap.
    """

    def __init__(self, max_bytes: int, most_keys: int = MAX_SPAN, salt: bytes = b"") -> None:
        self._salt = salt
        self._latest = OffsetMap(min(max_bytes // ENTRY_BYTES, most_keys), salt)
        self.is_full = False
        """Whether a batch was refused."""

    def __len__(self) -> int:
        return len(self._latest)

    def add_batch(self, batch: LogBatch) -> bool:
        """Add the batch's keys.

        Return False, and add nothing, if there is no memory for them. The first batch always fits.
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
class _BatchMerge:
    """Neighbouring batches that are being merged into one."""

    rows: list[StoredBatchRow] = field(default_factory=list)
    survivors: list[RetainedRecord] = field(default_factory=list)
    size: int = 0
    latest_ms: int | None = None  # timestamp of the last batch that has survivors
    tombstones_since_ms: int = NO_TIME
    tombstones_below: int = 0


class _FilterResult(NamedTuple):
    """The records of a batch that stay, and the tombstones among them."""

    kept: list[RetainedRecord] | None  # None if all are kept
    dropped_below: int  # offset after the last tombstone that is removed because of its age; 0: none
    tombstones: list[int]  # the offsets of the tombstones that are kept


class BatchRewriter:
    """The second pass. Takes all batches below the first pass's end in order, from the log's first; returns steps."""

    def __init__(self, data: int, log_start_offset: int, key_map: OffsetMapBuilder, policy: CompactionPolicy) -> None:
        self._data = data
        self._log_start = log_start_offset
        self._key_map = key_map
        self._policy = policy
        self._merge = _BatchMerge()
        self._transactional: dict[int, bool] = {}
        """The producers of which this pass has seen a transactional batch or a marker. Their next marker must stay. The
        value is True if a batch is unreadable and so is never rewritten: then the marker does not even begin to age.
        """
        self.due_ms: int | None = None
        """Wall time at which the first of the remaining tombstones and markers may be removed. None if none of them is
        waiting for its time.
        """
        self.held_offset: int | None = None
        """The offset of the first tombstone or marker that would have gone if all groups had read it."""

    def take(self, row: StoredBatchRow) -> Iterator[CompactionStep]:
        """Take the next batch."""
        batch = row.batch
        if batch.header.control:
            yield from self._take_marker(row)
            return
        if batch.header.transactional:
            self._transactional.setdefault(batch.header.producer_id, False)
        if batch.header.record_count == 0 or row.aborted:
            if self._merge.rows or row.remembered:
                yield from self._join(row, [], 0)
            else:
                self._merge = _BatchMerge([row])
            return
        contents = contents_of(batch)
        if contents is None:
            self._transactional[batch.header.producer_id] = True
            yield from self.finish()
            return
        kept, dropped_below, tombstones = self._judge(row, contents)
        since = NO_TIME
        if tombstones:
            since = self._wait(row, tombstones[0])
        is_final = kept is None and since in {NO_TIME, row.tombstones_since_ms} and not batch.header.transactional
        if is_final and not self._absorbs(row):
            yield from self.finish()
            return
        row = row._replace(tombstones_since_ms=since)
        yield from self._join(row, contents.survivors() if kept is None else kept, dropped_below)

    def _take_marker(self, row: StoredBatchRow) -> Iterator[CompactionStep]:
        """Remove a marker when its time has come. It is never merged with others before.

        A step may fail to be written. So the marker stays even if this pass rewrites its transaction's batches.
        """
        producer_id, end = row.batch.header.producer_id, row.batch.last_offset + 1
        has_unchanged_batch = self._transactional.get(producer_id)
        if has_unchanged_batch is None and self._is_aged(row) and self._may_go(row, end - 1):
            yield from self._join(row._replace(tombstones_since_ms=NO_TIME), [], end)
            return
        yield from self.finish()
        if has_unchanged_batch:
            return
        self._transactional[producer_id] = False
        since = self._wait(row, end - 1)
        if since != row.tombstones_since_ms:
            yield self._replacement([row], row.batch, since, 0)

    def _wait(self, row: StoredBatchRow, offset: int) -> int:
        """Return since when the batch's tombstones, or the marker, wait to be removed, and note when they may go.

        `offset` is that of the first one.
        """
        since = self._policy.now_ms if row.tombstones_since_ms == NO_TIME else row.tombstones_since_ms
        due_ms = since + self._policy.delete_retention_ms
        if self._is_aged(row) and self._is_held(row, offset):
            due_ms = since + GROUP_WAIT_MS
            self.held_offset = offset if self.held_offset is None else self.held_offset
            if due_ms <= self._policy.now_ms:  # a marker that no time frees
                return since
        self.due_ms = due_ms if self.due_ms is None else min(self.due_ms, due_ms)
        return since

    def _may_go(self, row: StoredBatchRow, offset: int) -> bool:
        """Return whether no replica needs the tombstone or marker at this offset, and no reader looks for it."""
        is_spared = offset == self._policy.last_offset and (row.batch.header.control or is_kafka(row.batch.payload))
        return offset < self._policy.passed_offset and not is_spared and not self._is_held(row, offset)

    def _is_held(self, row: StoredBatchRow, offset: int) -> bool:
        """Return whether the tombstone or marker at this offset, whose own time is over, waits for a group.

        Markers wait too, because a consumer cannot tell afterwards which of the two it has missed. They have no key
        that must go, so the last ones stay, and a group that comes once a month is not stopped for nothing.
        """
        policy = self._policy
        if policy.unread_offset is None or offset < policy.unread_offset:
            return False
        is_late_marker = row.batch.header.control and policy.last_offset - offset < HELD_MARKER_OFFSETS
        return is_late_marker or policy.now_ms - row.tombstones_since_ms < GROUP_WAIT_MS

    def _is_aged(self, row: StoredBatchRow) -> bool:
        policy, since = self._policy, row.tombstones_since_ms
        return since != NO_TIME and policy.now_ms - since >= policy.delete_retention_ms

    def finish(self) -> Iterator[CompactionStep]:
        """Return the last step. Called when there are no more batches, or when the next one remains as it is."""
        merge, self._merge = self._merge, _BatchMerge()
        if len(merge.rows) > 1 or merge.survivors or merge.tombstones_below or self._is_new(merge):
            yield self._step(merge)

    def _is_new(self, merge: _BatchMerge) -> bool:
        """Return whether a merge changes anything. A single empty batch remains as it is."""
        if not merge.rows:
            return False
        header = merge.rows[0].batch.header
        return header.record_count > 0 or header.transactional

    # ---- which records are kept

    def _judge(self, row: StoredBatchRow, contents: BatchRecords) -> _FilterResult:
        """Decide which records stay. If all keys are known, a batch that stays or goes as a whole is not decoded."""
        batch = row.batch
        if contents.keys is None:
            keys = [record.key for record in contents.survivors() if record.key is not None]
            return self._judge_each(row, contents.survivors(), iter(self._key_map.latest(keys)))
        latest, offsets = self._key_map.latest(contents.keys), range(batch.base_offset, batch.last_offset + 1)
        if batch.base_offset >= self._log_start and all(map(le, latest, offsets, strict=False)):  # it has no tombstones
            return _FilterResult(None, 0, [])
        if latest and all(map(gt, latest, offsets, strict=False)):
            return _FilterResult([], 0, [])
        return self._judge_each(row, contents.survivors(), iter(latest))

    def _judge_each(self, row: StoredBatchRow, records: list[RetainedRecord], latest: Iterator[int]) -> _FilterResult:
        """Decide which records stay. `latest` has the latest offset for each record that has a key."""
        aged = self._is_aged(row)
        kept: list[RetainedRecord] = []
        dropped_below, tombstones = 0, list[int]()
        for record in records:
            offset = record.offset
            if (record.key is not None and next(latest) > offset) or offset < self._log_start:
                continue
            if record.is_tombstone:
                if aged and self._may_go(row, offset):
                    dropped_below = max(dropped_below, offset + 1)
                    continue
                tombstones.append(offset)
            kept.append(record)
        return _FilterResult(None if len(kept) == len(records) else kept, dropped_below, tombstones)

    # ---- what replaces the batches

    def _absorbs(self, row: StoredBatchRow) -> bool:
        """Whether a batch that loses no records is merged with the changed batches before it."""
        merge = self._merge
        return bool(merge.rows) and not row.remembered and len(row.batch.payload) < SMALL_BYTES and self._fits(row)

    def _fits(self, row: StoredBatchRow) -> bool:
        """Whether the batch can be merged with those before it."""
        merge = self._merge
        if not merge.rows:
            return True
        first, last = merge.rows[0].batch, row.batch
        return (
            first.leader_epoch == last.leader_epoch
            and self._is_of_same_period(last)
            and self._waits_as_long(row)
            and len(merge.rows) < MERGED_BATCHES
            and last.last_offset - first.base_offset < MAX_SPAN
        )

    def _waits_as_long(self, row: StoredBatchRow) -> bool:
        """Whether a batch's tombstones began to wait on the same day as those being merged, if they can be held.

        A merged batch has the latest of these times. So tombstones that new ones keep joining would never go.
        """
        times = self._merge.tombstones_since_ms, row.tombstones_since_ms
        if self._policy.unread_offset is None or NO_TIME in times:
            return True
        return times[0] // HELD_PERIOD_MS == times[1] // HELD_PERIOD_MS

    def _is_of_same_period(self, batch: LogBatch) -> bool:
        """Whether a batch is in the same period as those being merged, by its append time and by its records' time."""
        period_ms, merge = -(-self._policy.retention_ms // RETENTION_PERIODS), self._merge
        if not period_ms:
            return True
        times = [(merge.rows[0].batch.append_time_ms, batch.append_time_ms)]
        if merge.latest_ms is not None and batch.header.record_count:
            times.append((merge.latest_ms, batch.header.max_timestamp_ms))
        is_by_append = batch.timestamp_type == APPEND_TIME
        # With the timestamp type "append time", the records' own times do not count.
        return all(one // period_ms == other // period_ms for one, other in times[: 1 if is_by_append else 2])

    def _join(
        self, row: StoredBatchRow, survivors: list[RetainedRecord], dropped_below: int
    ) -> Iterator[CompactionStep]:
        """Add a batch to the current merge. Yield the merge first if the batch does not fit into it."""
        size = sum(survivor.size for survivor in survivors)
        merge = self._merge
        is_full = bool(merge.survivors) and (
            merge.size + size > MERGED_BYTES or not _are_alike(merge.survivors, survivors)
        )
        if row.remembered or not self._fits(row) or is_full:
            yield from self.finish()
            merge = self._merge
        merge.rows.append(row)
        merge.survivors += survivors
        merge.size += size
        if survivors:
            merge.latest_ms = row.batch.header.max_timestamp_ms
        merge.tombstones_since_ms = max(merge.tombstones_since_ms, row.tombstones_since_ms)
        merge.tombstones_below = max(merge.tombstones_below, dropped_below)
        if row.remembered:
            yield from self.finish()

    def _step(self, merge: _BatchMerge) -> CompactionStep:
        merged_batch = _merged(merge.rows, merge.survivors)
        return self._replacement(merge.rows, merged_batch, merge.tombstones_since_ms, merge.tombstones_below)

    def _replacement(
        self, rows: list[StoredBatchRow], new_batch: LogBatch, since_ms: int, tombstones_below: int
    ) -> CompactionStep:
        base, end = new_batch.base_offset, new_batch.last_offset + 1
        undo = rows[0].undo if new_batch.header.control else b""
        head = layout.pack_batch(layout.offset_key(self._data, base), new_batch, rows[0].position, undo, since_ms)
        replaced = tuple((row.batch.base_offset, google_crc32c.value(row.batch.payload)) for row in rows)
        return CompactionStep(base, end, replaced, ((base, head + new_batch.payload),), tombstones_below)


def begin_at(batch: LogBatch, offset: int) -> LogBatch:
    """Return the batch without the records below `offset`, which lies inside it, and without its producer.

    For a replica whose log ends there. Raises ValueError if the records cannot be read.
    """
    return _cut(batch, offset, batch.last_offset + 1)


def part_of(batch: LogBatch, start: int, end: int) -> LogBatch:
    """Return the batch if it lies in [start, end). Otherwise return the part that does, as `begin_at` would."""
    start, end = max(start, batch.base_offset), min(end, batch.last_offset + 1)
    return batch if (start, end - 1) == batch[:2] else _cut(batch, start, end)


def _cut(batch: LogBatch, start: int, end: int) -> LogBatch:
    contents = contents_of(batch)
    if contents is None or batch.header.transactional:
        raise ValueError(
            f"cannot split the batch at offset {batch.base_offset}: it is part of a transaction, or not readable"
        )
    kept = [survivor for survivor in contents.survivors() if start <= survivor.offset < end]
    return sealed(batch._replace(last_offset=end - 1), start, kept, batch.header._replace(**NOT_STAMPED._asdict()))


def _merged(rows: list[StoredBatchRow], survivors: list[RetainedRecord]) -> LogBatch:
    """Merge several batches into one. A single batch that is remembered keeps its producer fields."""
    first, last = rows[0].batch, rows[-1].batch
    headers = [row.batch.header for row in rows]
    data_header = next((header for header in headers if header.record_count and not header.control), headers[0])
    header = data_header._replace(transactional=False, control=False)
    if not rows[0].remembered:
        header = header._replace(**NOT_STAMPED._asdict())
    appended = max(row.batch.append_time_ms for row in rows)
    return sealed(
        first._replace(last_offset=last.last_offset, append_time_ms=appended), first.base_offset, survivors, header
    )


def _are_alike(records: list[RetainedRecord], other_records: list[RetainedRecord]) -> bool:
    """Whether the records are all in Kafka's format or all in Penstock's, as those of one batch must be."""
    return (
        not records
        or not other_records
        or isinstance(records[0].record, KafkaRecordContent) is isinstance(other_records[0].record, KafkaRecordContent)
    )


def _keys_of(batch: LogBatch) -> tuple[list[bytes], range | list[int]]:
    """Return the batch's keys and their offsets."""
    contents = contents_of(batch) if batch.header.record_count else None
    if contents is None:
        return [], []
    if contents.keys is not None:
        return contents.keys, range(batch.base_offset, batch.last_offset + 1) if contents.keys else []
    keyed = [(record.key, record.offset) for record in contents.survivors() if record.key is not None]
    return [key for key, _ in keyed], [offset for _, offset in keyed]


# ---- a run
#
# One compaction of one log, from reading it to the writes for the store. Pure, except for its source.
#
# Runs in a process of its own (storage.compactor) or in a simulator. It reads in small portions, so that LMDB can
# reuse pages. If the log changes meanwhile, that is noticed with the next portion or when a write is performed
# (storage.changes). It may be interrupted at any time: finished writes remain valid, and the next compaction
# starts from the beginning.

READ_BYTES = 4 * 1024 * 1024
"""Size of one portion."""


class LogChunk(NamedTuple):
    """Some batches of a log, and its state. `content` (data id, cuts) changes if the log is reset or truncated."""

    content: tuple[int, int]
    state: LogState
    rows: list[StoredBatchRow]


class CompactionSource(Protocol):
    """The log that a compaction reads (storage.Log)."""

    def stored_rows(self, start: int, end: int, max_bytes: int) -> LogChunk:
        """Return batches that begin before `end`, from the one that contains `start` or from the log's first one."""
        ...

    def stable_offset(self) -> int:
        """Return the offset below which every transaction has ended, as far as the stored high watermark shows."""
        ...


class CompactionParameters(NamedTuple):
    """The parameters of a compaction. Times in ms; `now_ms`: wall time."""

    now_ms: int
    delete_retention_ms: int
    min_lag_ms: int  # younger batches are not compacted
    passed_offset: int  # every replica has the records below this offset
    max_key_bytes: int
    salt: bytes = b""
    """The salt for the digests of keys. Clients must not know it."""
    retention_ms: int = 0
    """See CompactionPolicy."""
    end_offset: int | None = None
    """No record at or after this offset makes the compaction remove another one (rule 110). Readers end here too."""
    unread_offset: int | None = None
    """See CompactionPolicy."""


class CompactionSummary(NamedTuple):
    """The end of the steps. Once they are written, the log is compacted up to `cleaned_offset`."""

    cleaned_offset: int
    records: int  # the number of records that were read
    keys: int  # the number of keys in the offset map
    due_ms: int | None
    """Wall time at which the next tombstone may be removed."""
    is_partial: bool = False
    """The memory for keys was used up, so more could be compacted at once."""
    held_offset: int | None = None
    """The offset of the first tombstone that only waits for groups."""


class CompactionRun:
    """One compaction. `content` identifies the content of the log that is being read."""

    def __init__(self, source: CompactionSource, task: CompactionParameters) -> None:
        self._source = source
        self._task = task
        empty_chunk = source.stored_rows(0, 0, 0)
        self.content = empty_chunk.content
        self._state = empty_chunk.state
        self._committed = min(empty_chunk.state.high_watermark, source.stable_offset())
        """Only what is below this offset is compacted."""
        if task.end_offset is not None:
            self._committed = min(self._committed, task.end_offset)

    def steps(self) -> Iterator[CompactionStep | CompactionSummary]:
        """Yield the steps in order, then the summary. Raises StaleCompactionError, and the source's errors."""
        task, state = self._task, self._state
        dirty_offsets = max(0, self._committed - max(state.cleaned_offset, state.first_offset))
        key_map = OffsetMapBuilder(task.max_key_bytes, min(dirty_offsets, state.record_count), task.salt)
        end = self._fill_key_map(key_map)
        last_offset = -1 if task.end_offset is None else task.end_offset - 1
        policy = CompactionPolicy(
            task.now_ms,
            task.delete_retention_ms,
            task.passed_offset,
            task.retention_ms,
            last_offset,
            task.unread_offset,
        )
        rewriter = BatchRewriter(self.content[0], state.log_start_offset, key_map, policy)
        records = 0
        for row in self._rows(state.first_offset, end):
            records += row.batch.header.record_count
            yield from rewriter.take(row)
        yield from rewriter.finish()
        yield CompactionSummary(end, records, len(key_map), rewriter.due_ms, key_map.is_full, rewriter.held_offset)

    def _fill_key_map(self, key_map: OffsetMapBuilder) -> int:
        """Collect the keys of records that are not compacted yet. Return where that ends.

        It ends at the first batch that is too young, not committed, or part of an open transaction, or when the memory
        for keys is used up.
        """
        task, state = self._task, self._state
        end = max(state.cleaned_offset, state.first_offset)
        for row in self._rows(end, self._committed):
            batch = row.batch
            young = task.min_lag_ms and batch.max_time_ms > task.now_ms - task.min_lag_ms
            if young or batch.last_offset >= self._committed:
                break
            if not row.aborted and not key_map.add_batch(batch):
                break
            end = batch.last_offset + 1
        return end

    def _rows(self, start: int, end: int) -> Iterator[StoredBatchRow]:
        position = start
        while position < end:
            portion = self._source.stored_rows(position, end, READ_BYTES)
            if portion.content != self.content:
                raise StaleCompactionError("the log was reset or truncated during the compaction")
            if not portion.rows:
                return  # the log start has moved
            yield from portion.rows
            position = portion.rows[-1].batch.last_offset + 1
