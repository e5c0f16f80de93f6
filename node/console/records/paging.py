"""Puts the records of several partitions on a page, in one order. Pure.

Partitions are merged by timestamp, but the records of each stay in offset order. A record whose timestamp is out of
order is sorted as if it had that of the record before it. A record is listed only when no partition can have an earlier
one, so every partition must have been read as far as its time.

A rank is a timestamp, or its negative if the newest records come first. Low ranks are listed first.
"""

import heapq
import math
from collections.abc import Iterable, Iterator, Sequence
from itertools import accumulate, islice
from typing import NamedTuple

from penstock.internal.v1 import console_records_pb2 as pb

MAX_PAGE_BYTES = 1024 * 1024
"""The maximum bytes of keys, values and headers on a page. A page has at least one record."""


class Scanned(NamedTuple):
    """The result of a partition's turn."""

    span: pb.RecordSpan
    """What was left before it."""
    found: Sequence[pb.ShownRecord]
    """In the order of the list."""
    left: range
    """The offsets that are not scanned yet."""
    reached_ms: int | None
    """The time of the last record that was scanned, or None if there was none."""


class RecordPage(NamedTuple):
    """The records that are shown now, and what is left of the partitions that have had a turn."""

    records: list[pb.ShownRecord]
    left: list[pb.RecordSpan]
    is_full: bool


class Order(NamedTuple):
    """The order of a list."""

    newest_first: bool
    waits: bool = True
    """Whether records wait for the partitions that have not been read as far."""

    def rank(self, span: pb.RecordSpan) -> float:
        """Return the lowest rank that the records of a span can have."""
        return self._signed(span.reached_ms) if span.HasField("reached_ms") else -math.inf

    def page(self, scanned: Sequence[Scanned], others: Iterable[pb.RecordSpan], limit: int) -> RecordPage:
        """Return the first page of the found records. `others` are the spans that have had no turn."""
        left = {one.span.partition: self._left(one) for one in scanned}
        unread = (*others, *(span for span in left.values() if span.start < span.end))
        highest = min(map(self.rank, unread), default=math.inf) if self.waits else math.inf
        records: list[pb.ShownRecord] = []
        left_out, size, is_full = set[int](), 0, False
        for rank, record in heapq.merge(*map(self._ranked, scanned), key=lambda item: item[0]):
            if rank <= highest and not is_full:
                records.append(record)
                size += record.ByteSize()
                is_full = len(records) >= limit or size >= MAX_PAGE_BYTES
            elif record.partition not in left_out:
                left_out.add(record.partition)
                self._put_back(left[record.partition], record.offset, rank)
        return RecordPage(records, list(left.values()), is_full)

    def _left(self, scanned: Scanned) -> pb.RecordSpan:
        times = (scanned.reached_ms, *(record.timestamp_ms for record in scanned.found))
        rank = max([self.rank(scanned.span), *(self._signed(ms) for ms in times if ms is not None)])
        reached_ms = None if rank == -math.inf else self._signed(int(rank))
        return pb.RecordSpan(
            partition=scanned.span.partition, start=scanned.left.start, end=scanned.left.stop, reached_ms=reached_ms
        )

    def _put_back(self, span: pb.RecordSpan, offset: int, rank: float) -> None:
        """Let a span begin with a record that was found, but is not on the page."""
        span.reached_ms = self._signed(int(rank))
        if self.newest_first:
            span.end = offset + 1
        else:
            span.start = offset

    def _ranked(self, scanned: Scanned) -> Iterator[tuple[float, pb.ShownRecord]]:
        """Pair each record with a rank that never decreases from one record to the next."""
        own: Iterable[float] = (self._signed(record.timestamp_ms) for record in scanned.found)
        return zip(islice(accumulate(own, max, initial=self.rank(scanned.span)), 1, None), scanned.found, strict=True)

    def _signed(self, number: int) -> int:
        return -number if self.newest_first else number
