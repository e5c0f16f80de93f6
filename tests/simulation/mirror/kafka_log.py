"""A model of one partition of Kafka: batches in Kafka's format, leader epochs, transactions, cleaning and retention.

A `KafkaLog` is one history, and forgets nothing, so that the audit can ask it. An unclean election begins another.
Epochs follow Kafka's LeaderEpochFileCache, and reads its Partition.readRecords.
"""

import copy
import gzip
import struct
from bisect import bisect_left, bisect_right
from dataclasses import dataclass, replace
from typing import NamedTuple

import google_crc32c

from tests.simulation.cluster.checks import Known

UNDEFINED = (-1, -1)
GZIP, APPEND_TIME, TRANSACTIONAL, CONTROL = 0x01, 0x08, 0x10, 0x20


class Transaction(NamedTuple):
    """Its outcome is drawn when it begins, and shows with its marker."""

    producer_id: int
    first_offset: int
    is_aborted: bool


@dataclass(frozen=True, slots=True)
class Batch:
    base: int
    last: int
    epoch: int
    records: tuple[Known, ...]
    attributes: int = 0
    transaction: Transaction | None = None
    producer_id: int = -1
    stays_empty: bool = False
    """The cleaner keeps its header, as it does for a producer's last batch."""
    magic: int = 2

    @property
    def is_marker(self):
        return bool(self.attributes & CONTROL)

    def encode(self, removed):
        """Return it as a broker sends it, without the records at these offsets."""
        first_ms, kept = self.records[0].time_ms, [one for one in self.records if one.offset not in removed]
        data = b"".join(_record(one, self.base, first_ms, self.attributes) for one in kept)
        attributes = self.attributes if kept else self.attributes & ~GZIP
        stamp = (-1, -1, -1) if self.producer_id < 0 else (self.producer_id, 0, -1 if self.is_marker else self.base)
        latest_ms = max(one.time_ms for one in kept or self.records)
        covered = struct.pack(">hiqqqhii", attributes, self.last - self.base, first_ms, latest_ms, *stamp, len(kept))
        covered += gzip.compress(data, mtime=0) if attributes & GZIP else data
        head = self.base, len(covered) + 9, self.epoch, self.magic, google_crc32c.value(covered)
        return struct.pack(">qiiBI", *head) + covered


def _number(number):
    left, data = number << 1 if number >= 0 else (-number << 1) - 1, bytearray()
    while left > 127:
        data.append(left & 127 | 128)
        left >>= 7
    return bytes((*data, left))


def _field(data):
    return _number(-1) if data is None else _number(len(data)) + data


def _record(record, base, first_ms, attributes):
    """With append times, the producer's times stay in the records, and mean nothing."""
    delta_ms = -record.offset if attributes & APPEND_TIME else record.time_ms - first_ms
    headers = b"".join(_field(name.encode()) + _field(value) for name, value in record.headers)
    body = b"\0" + _number(delta_ms) + _number(record.offset - base) + _field(record.key) + _field(record.value)
    return _field(body + _number(len(record.headers)) + headers)


class KafkaLog:
    """All that is here is on every in-sync replica."""

    def __init__(self, number=0, forked_at=0):
        self.number, self.forked_at = number, forked_at
        self.batches = []
        self.start = self.end = 0
        self.epochs = [(0, 0)]
        """Each with its first offset."""
        self.open = {}
        """Transactions by producer id."""
        self.committed = {}
        """By offset: the records that are committed, or will be."""
        self.removed = set()
        """Offsets that the cleaner has taken."""
        self._markers = {}
        """By transaction: the offset."""
        self._cleaned_at = {}

    @property
    def epoch(self):
        return self.epochs[-1][0]

    @property
    def stable_end(self):
        return self.stable_below(self.end)

    def stable_below(self, high_watermark):
        """Return the last stable offset of a leader that has this high watermark."""
        undecided = [one for one, marker in self._markers.items() if marker >= high_watermark]
        firsts = (one.first_offset for one in (*self.open.values(), *undecided))
        return max(self.start, min((high_watermark, *firsts)))

    # ---- changes

    def append(self, batch):
        self.batches.append(batch)
        self.end, transaction = batch.last + 1, batch.transaction
        if batch.is_marker:
            self._markers[self.open.pop(batch.producer_id)] = batch.base
            return
        if transaction is not None:
            self.open[batch.producer_id] = transaction
        if transaction is None or not transaction.is_aborted:
            self.committed |= {one.offset: one for one in batch.records}

    def begin_epoch(self, epoch):
        """An epoch without records leaves no entry."""
        self.epochs = [*(one for one in self.epochs if one[1] < self.end), (epoch, self.end)]

    def trim(self, offset):
        self.start = max(self.start, offset)
        older = [one for one in self.epochs if one[1] <= self.start]
        self.epochs = [(older[-1][0], self.start), *self.epochs[len(older) :]]

    def cut(self, end):
        """Return the log of a replica that has only the batches below an offset."""
        log = KafkaLog(self.number + 1, end)
        for batch in self.batches:
            if batch.last < end:
                log.append(batch)
        if log.batches:  # a replica's end is that of a batch which it has, if only as an empty one
            log.batches[-1] = replace(log.batches[-1], stays_empty=True)
        log.start, log.epochs = self.start, [one for one in self.epochs if one[1] <= end]
        log.removed, log._cleaned_at = set(self.removed), dict(self._cleaned_at)
        return log

    def frozen(self):
        """Return it as it is now, for a leader that hears of nothing any more."""
        log = KafkaLog()
        vars(log).update({name: copy.copy(value) for name, value in vars(self).items()})
        return log

    @property
    def cleaned_end(self):
        """A replica that is not in sync has at least this."""
        last = max((*self._cleaned_at, *self.removed, self.start - 1))
        return next((one.last + 1 for one in self.batches if one.last >= last), 0) if last >= 0 else 0

    def compact(self, now, retention_s, active_batches):
        """Clean all but the last batches. Tombstones and markers go when they were first cleaned long enough ago."""
        stable_end = self.stable_end
        batches = [one for one in self.batches[:-active_batches] if self.start <= one.last < stable_end]
        latest = {one.key: one.offset for batch in batches for one in batch.records if one.offset in self.committed}
        for batch in batches:
            for record in batch.records:
                if batch.is_marker:
                    may_go = not self._has_records(batch.transaction)
                elif latest.get(record.key) != record.offset:
                    self.removed.add(record.offset)
                    continue
                else:
                    may_go = record.value is None
                if may_go and now >= self._cleaned_at.setdefault(record.offset, now) + retention_s:
                    self.removed.add(record.offset)

    def _has_records(self, transaction):
        batches = (one for one in self.batches if one.transaction == transaction and not one.is_marker)
        return any(record.offset not in self.removed for batch in batches for record in batch.records)

    # ---- reads

    @property
    def size_bytes(self):
        return sum(len(batch.encode(self.removed)) for batch in self.batches if batch.last >= self.start)

    def offset_at(self, time_ms):
        """Return the offset of the first record with this timestamp or a later one, or -1."""
        kept = (one for batch in self.batches for one in batch.records if one.offset not in self.removed)
        return next((one.offset for one in kept if one.offset >= self.start and one.time_ms >= time_ms), -1)

    def end_of_epoch(self, epoch):
        """Return the highest epoch that is at most this one, and where it ends."""
        if epoch == self.epoch:
            return epoch, self.end
        place = bisect_right(self.epochs, epoch, key=lambda entry: entry[0])
        if place == len(self.epochs):
            return UNDEFINED
        return self.epochs[place - 1][0] if place else epoch, self.epochs[place][1]

    def read(self, offset, end, max_bytes, *, at_least_one):
        """Return the bytes from the batch with this offset on, cut anywhere, and the aborted transactions in them."""
        data, last = b"", offset
        for batch in self.batches[bisect_left(self.batches, offset, key=lambda one: one.last) :]:
            if batch.base >= end or (data and len(data) >= max_bytes):
                break
            if batch.stays_empty or any(one.offset not in self.removed for one in batch.records):
                encoded = batch.encode(self.removed)
                max_bytes = max(max_bytes, len(encoded)) if at_least_one and not data else max_bytes
                data, last = data + encoded, batch.last
        aborted = [
            one
            for one, marker in self._markers.items()
            if one.is_aborted and marker >= offset and one.first_offset <= last and self._has_records(one)
        ]
        return data[: max(0, max_bytes)], aborted
