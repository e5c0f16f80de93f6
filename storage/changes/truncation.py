"""Drops the end of a log, and restores its producers, transactions and leader epochs as they were before (rule 13).

An uncommitted batch is undone exactly, from the undo data that `appending` has stored with it.
"""

from collections.abc import Iterator
from itertools import takewhile

from penstock.protocol.batch import NO_PRODUCER
from penstock.storage import layout
from penstock.storage.layout import BatchHead, BatchHeads, LogRow
from penstock.storage.producer_rows import ProducerStateTable, state_before
from penstock.storage.refusals import between_batches, check_cut
from penstock.storage.repair import aborts_in
from penstock.storage.rows import ChecksummedRows
from penstock.storage.snapshots import LogBatchReader
from penstock.storage.state_transaction import StateStoreTransaction
from penstock.storage.transactions import Open, forget_aborted, is_marker_of_abort, unfollow
from penstock.storage.types import NO_EPOCH


def truncate(stored: StateStoreTransaction, producers: ProducerStateTable, row: LogRow, end: int) -> LogRow:
    """Drop everything from `end` on, and undo its effects. The log's memtable must be flushed first.

    If `end` lies in a batch that compaction has merged from several, the whole batch is dropped. The follower fetches
    what is missing again. The same holds for a gap in which a lost marker was made again (rule 77).
    """
    state = row.state
    check_cut(row.key, state, end)
    if end == state.log_end_offset:
        return row
    batches = stored.batches(row)
    removed = _batches_to_remove(batches, row, end)
    end, first_removed = removed[0]
    transactions = _undo_batches(stored.rows, producers, batches, row, removed)
    stored.replace(row, [(end, state.log_end_offset)], [])
    # Committed batches are cut only after an unclean election, or at a weak durability level. They were not undone,
    # and neither were batches that an operator has given up (rule 77), which lie below `rewritten_end`.
    if end < max(state.high_watermark, row.rewritten_end):
        producers.trim(row.data_id, end)
        transactions = {producer_id: one for producer_id, one in transactions.items() if one.first_offset < end}
        for producer_id, marker, _ in aborts_in(stored.rows, row.data_id, end, state.log_end_offset):
            forget_aborted(stored.rows, row.data_id, producer_id, marker)
    return row._replace(
        state=state._replace(
            log_start_offset=min(state.log_start_offset, end),
            log_end_offset=end,
            high_watermark=min(state.high_watermark, end),
            last_epoch=_cut_epochs(stored.rows, row.data_id, end),
            size_bytes=state.size_bytes - sum(head.row_bytes for _, head in removed),
            record_count=state.record_count - sum(head.header.record_count for _, head in removed),
            cleaned_offset=min(state.cleaned_offset, end),
            tombstones_below=min(state.tombstones_below, end),
        ),
        end_position=first_removed.position,
        rewritten_end=min(row.rewritten_end, end),
        cuts=row.cuts + (end < state.high_watermark),
        open=transactions,
    )


def _batches_to_remove(batches: LogBatchReader, row: LogRow, end: int) -> BatchHeads:
    """Return the batches that a truncation at `end` drops. The first one may begin below `end`."""
    removed = list(batches.heads(end, row.state.log_end_offset))
    base = removed[0][0]
    if base != end and base >= row.rewritten_end:
        raise between_batches(row.key, end)
    # A replica that has fetched a gap has its last markers above `rewritten_end`.
    return _rest_of_gap(batches, row.state.first_offset, removed) + removed


def _rest_of_gap(batches: LogBatchReader, first_offset: int, removed: BatchHeads) -> BatchHeads:
    """Return the placeholders right before a cut, if it removes a marker that was made in their gap.

    That marker may stand later than the lost one, which the leader may have below the cut.
    """
    base = removed[0][0]
    rest: BatchHeads = []
    if any(head.header.control for head in takewhile(_is_placeholder, (head for _, head in removed))):
        while base > first_offset and _is_placeholder((before := batches.holding(base - 1))[1]):
            rest.insert(0, before)
            base = before[0]
    return rest


def _is_placeholder(head: BatchHead) -> bool:
    """Whether a batch may stand for records that were given up. Unlike others, those have no append time."""
    return not head.append_time_ms and (head.header.control or not head.header.record_count)


def _undo_batches(
    rows: ChecksummedRows, producers: ProducerStateTable, batches: LogBatchReader, row: LogRow, removed: BatchHeads
) -> Open:
    """Undo what the batches did to producers and transactions, newest first. Return the transactions that are open."""
    end = removed[0][0]

    def remaining_heads_from(start: int) -> Iterator[BatchHead]:
        return (head for _, head in batches.heads(max(start, row.state.first_offset), end))

    transactions = row.open
    for base_offset, head in reversed(removed):
        if head.header.producer_id != NO_PRODUCER:
            _undo_producer(producers, row, base_offset, head)
            if head.header.transactional:
                transactions = unfollow(transactions, base_offset, head, remaining_heads_from)
            if is_marker_of_abort(head.header):
                forget_aborted(rows, row.data_id, head.header.producer_id, base_offset)
    return transactions


def _undo_producer(producers: ProducerStateTable, row: LogRow, base_offset: int, head: BatchHead) -> None:
    """Restore the producer's state before its newest batch."""
    if base_offset < row.state.high_watermark:
        # Committed batches are not undone one by one: `truncate` trims the producers' states instead.
        return
    state = producers.get(row.data_id, head.header.producer_id)
    before = state_before(row, state, base_offset, head)
    if before is not state:
        producers.set(row.data_id, head.header.producer_id, before)


def _cut_epochs(rows: ChecksummedRows, data_id: int, end: int) -> int:
    """Drop the epochs that begin at or after `end`. Return the last one that remains."""
    last_epoch = NO_EPOCH
    epoch_rows = [(key, layout.unseal(key, row)) for key, row in rows.scan("epochs", layout.LOCAL.pack(data_id))]
    for key, body in epoch_rows:
        if layout.unpack_epoch(body)[0] >= end:
            rows.delete("epochs", key)
        else:
            last_epoch = layout.EPOCH_KEY.unpack(key)[1]
    return last_epoch
