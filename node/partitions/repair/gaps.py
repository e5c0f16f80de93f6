"""Makes placeholders for damaged records that an operator has given up: empty batches, and lost markers (rule 77).

This replica knows how its transactions have ended. But a replica that copies from it learns that only from commit and
abort markers, so those must be recreated. Rule numbers refer to docs/internals/replication-rules.md.
"""

from collections.abc import Iterable, Iterator, Sequence
from functools import partial
from itertools import chain, islice

from penstock.node.partitions.repair.sources import EVERYTHING
from penstock.protocol.batch import NO_TIMESTAMP, NOT_STAMPED, BatchHeader, header_of
from penstock.protocol.markers import marker
from penstock.storage import DamagedBlockError, EpochStart, Log, LogBatch
from penstock.storage.batch_records import sealed
from penstock.storage.compaction import MAX_SPAN
from penstock.storage.layout import BatchHead, pack_marker_undo
from penstock.storage.repair import aborts_in
from penstock.storage.snapshots import LogSnapshot
from penstock.storage.transactions import next_aborted
from penstock.storage.writes import CopiedBatch

HEADS_AT_ONCE = 10_000
_EMPTY = BatchHeader(0, 0, 0, NO_TIMESTAMP, NO_TIMESTAMP, *NOT_STAMPED, transactional=False, control=False)

type Header = tuple[int, BatchHeader]
"""A batch's base offset and header."""
Transaction = tuple[int, int]
"""Producer id and epoch."""


def empty_batches(epochs: Sequence[EpochStart], start: int, end: int) -> Iterator[CopiedBatch]:
    """Yield batches without records that cover [start, end), each within a leader epoch."""
    while start < end:
        stop = min([end, start + MAX_SPAN, *(epoch.start_offset for epoch in epochs if epoch.start_offset > start)])
        yield CopiedBatch(
            sealed(LogBatch(start, stop - 1, _epoch_at(epochs, start), 0, _EMPTY, b""), start, [], _EMPTY)
        )
        start = stop


def _epoch_at(epochs: Sequence[EpochStart], offset: int) -> int:
    return max(epoch.leader_epoch for epoch in epochs if epoch.start_offset <= offset)


class GapFiller:
    """Makes the placeholders for the lost ranges of one log, from the lowest on. Its methods read the log."""

    def __init__(self, log: Log, *, has_transactions: bool) -> None:
        """With `has_transactions`, it reads the headers of all batches before the first range."""
        self._log = log
        self._has_transactions = has_transactions
        self._read_end = 0
        self._open: dict[Transaction, int] = {}
        """The transactions without a marker below `_read_end`, with their first offsets."""

    def fill(self, batches: Sequence[CopiedBatch], start: int, end: int) -> list[CopiedBatch]:
        """Return the batches that were found of [start, end), with placeholders in the gaps between them."""
        epochs, markers = self._log.epochs(), dict[int, CopiedBatch]()
        if self._has_transactions:
            markers = self._lost_markers(epochs, batches, start, end)
        filled: list[CopiedBatch] = []
        for each in sorted([*batches, *markers.values()], key=lambda each: each.batch.base_offset):
            filled += [*empty_batches(epochs, start, each.batch.base_offset), each]
            start = each.batch.last_offset + 1
        return [*filled, *empty_batches(epochs, start, end)]

    def _lost_markers(
        self, epochs: Sequence[EpochStart], batches: Sequence[CopiedBatch], start: int, end: int
    ) -> dict[int, CopiedBatch]:
        log, markers = self._log, dict[int, CopiedBatch]()
        _follow(self._open, self._headers(self._read_end, start))
        self._read_end, opened = start, dict(self._open)
        intact_headers = [(each.batch.base_offset, each.batch.header) for each in batches]
        ends = [start, *(each.batch.last_offset + 1 for each in batches)]
        aborts = log.look(lambda snapshot: list(aborts_in(snapshot.rows, snapshot.data_id, start, end)))
        for index, gap in enumerate(map(range, ends, [*(base for base, _ in intact_headers), end], strict=False)):
            _follow(opened, intact_headers[max(0, index - 1) : index])
            later = chain(intact_headers[index:], self._headers(end, log.state.log_end_offset))
            aborted_at = {(producer_id, first): at for producer_id, at, first in aborts if at in gap}
            free_offsets = (at for at in reversed(gap) if at not in aborted_at.values())
            for transaction in self._ended(opened, later) if gap else ():
                producer_id, first = transaction[0], opened.pop(transaction)
                is_aborted = bool(log.aborted([(producer_id, first)]))
                abort_offsets = (
                    at for (other, begun), at in aborted_at.items() if other == producer_id and begun <= first
                )
                if (at := next(abort_offsets if is_aborted else free_offsets, None)) is None:
                    opened[transaction] = first  # its marker was in a later gap
                    continue
                marker_batch = marker(*transaction, committed=not is_aborted, now_ms=0)
                batch = LogBatch(
                    at, at, _epoch_at(epochs, at), 0, header_of(marker_batch), marker_batch.SerializeToString()
                )
                markers[at] = CopiedBatch(batch, pack_marker_undo(None, first))
        return markers

    def _ended(self, opened: dict[Transaction, int], later: Iterable[Header]) -> list[Transaction]:
        """Return those of the transactions that are over, although no later batch or marker belongs to them.

        They are in the order in which their producers go on. A gap may be too small for all their markers, and each
        must come before its producer's next batch.
        """
        unknown = set(opened) - {transaction[:2] for transaction in self._log.open_transactions()}
        waited_for, goes_on_at = {producer_id for producer_id, _ in unknown}, dict[int, int]()
        for base, header in later if unknown else ():
            unknown.discard((header.producer_id, header.producer_epoch))
            if header.producer_id in waited_for:
                waited_for.remove(header.producer_id)
                goes_on_at[header.producer_id] = base
            if not waited_for:
                break

        def due_at(transaction: Transaction) -> tuple[int, Transaction]:
            hidden_at = self._log.look(partial(_next_hidden, transaction[0], opened[transaction]))
            return min(goes_on_at.get(transaction[0], EVERYTHING), hidden_at), transaction

        return sorted(unknown, key=due_at)

    def _headers(self, start: int, end: int) -> Iterator[Header]:
        """Yield the headers of the log's batches in a range. Those that are damaged are left out."""
        while start < end:
            try:
                heads = self._log.look(partial(_heads, start, end))
            except DamagedBlockError as error:
                if error.start > start:
                    yield from self._headers(start, error.start)
                start = error.end
                continue
            yield from ((base, head.header) for base, head in heads)
            start = heads[-1][1].last_offset + 1 if heads else end


def _heads(start: int, end: int, snapshot: LogSnapshot) -> list[tuple[int, BatchHead]]:
    return list(islice(snapshot.batches.heads(max(start, snapshot.state.first_offset), end), HEADS_AT_ONCE))


def _next_hidden(producer_id: int, offset: int, snapshot: LogSnapshot) -> int:
    """Return where a producer's next aborted or open transaction begins. That is known even if its block is damaged."""
    firsts = [each.first_offset for each in snapshot.row.open.values() if each.producer_id == producer_id]
    firsts += [first for _, first in snapshot.memtable.aborts.get(producer_id, ())] if snapshot.memtable else []
    stored = next_aborted(snapshot.rows, snapshot.data_id, producer_id, offset)
    return min([EVERYTHING if stored is None else stored, *firsts])


def _follow(opened: dict[Transaction, int], headers: Iterable[Header]) -> None:
    for base, header in headers:
        if header.control:
            opened.pop((header.producer_id, header.producer_epoch), None)
        elif header.transactional:
            opened.setdefault((header.producer_id, header.producer_epoch), base)
