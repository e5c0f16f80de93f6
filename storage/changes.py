"""How a write changes one log, within its group: appending, truncating, resetting, moving the start.

Each function takes the log's row and returns the new one. Invariants: the batches cover [log start, log end) without
gaps. Epochs never fall. The first offset is the base of a batch (or the log end), so that a replica that is filled from
there can append what it gets; the log start lies in that batch. Sizes and record counts are exact. Below
`rewritten_end` they are found by adding up blocks. Above it, where compaction has not rewritten anything, they are
calculated from positions and offsets.
"""

from collections.abc import Iterator

from penstock.protocol.batch import NO_PRODUCER
from penstock.storage import layout
from penstock.storage.batches import Batches
from penstock.storage.errors import AppendFailedError
from penstock.storage.layout import BatchHead, BatchRow, LogRow
from penstock.storage.memtable import Memtable
from penstock.storage.producer_rows import ProducerRows, state_before
from penstock.storage.producers import advance
from penstock.storage.refusals import between_batches, check_cut
from penstock.storage.rows import Rows
from penstock.storage.state_transaction import StateTransaction
from penstock.storage.transactions import Open, follow, forget_aborted, is_marker_of_abort, unfollow
from penstock.storage.types import NO_EPOCH, LogBatch, LogState, ReplicaSeed
from penstock.storage.writes import Append, ResetLog


def check_append(write: Append, state: LogState) -> None:
    """Check that each batch begins where the one before ended, in an epoch that neither falls nor exceeds the
    write's."""
    end, epoch = state.log_end_offset, max(0, state.last_epoch)
    for batch in write.batches:
        if batch.base_offset != end:
            text = f"the log ends at {end}, but a batch begins at {batch.base_offset}"
            raise AppendFailedError(f"partition {write.log.key}: {text}")
        if batch.last_offset < batch.base_offset or not epoch <= batch.leader_epoch <= write.leader_epoch:
            batch_text = f"batch {batch.base_offset} to {batch.last_offset} of leader epoch {batch.leader_epoch}"
            text = f"{batch_text} follows epoch {epoch}, in a write of epoch {write.leader_epoch}"
            raise AppendFailedError(f"partition {write.log.key}: {text}")
        end, epoch = batch.last_offset + 1, batch.leader_epoch


def append_batches(
    added: Memtable, producers: ProducerRows, row: LogRow, batches: tuple[LogBatch, ...]
) -> tuple[LogRow, list[BatchRow]]:
    """Append batches that `check_append` has accepted, and return their rows too. `added` gets epochs and aborts."""
    data, state = row.data, row.state
    position, epoch, rewritten_end = row.end_position, state.last_epoch, row.rewritten_end
    record_count, transactions = state.record_count, row.open
    rows: list[BatchRow] = []
    for batch in batches:
        base_offset, last_offset, leader_epoch, _, header, payload, _ = batch
        key = layout.offset_key(data, base_offset)
        undo = b""
        if header.producer_id != NO_PRODUCER:
            if header.transactional:
                transactions, undo = _advance_transaction(added, producers, data, transactions, batch)
            else:
                undo = _advance_producer(producers, data, batch)
        rows.append((key, layout.pack_batch(key, batch, position, undo), payload))
        if leader_epoch != epoch:
            added.epochs.append((leader_epoch, base_offset, epoch))
            epoch = leader_epoch
        count = header.record_count
        record_count += count
        if base_offset + count <= last_offset:  # compaction on the leader has removed records from it
            rewritten_end = last_offset + 1
        position += layout.BATCH_ROW_BYTES + len(payload)
    end = batches[-1].last_offset + 1 if batches else state.log_end_offset
    size = state.size_bytes + position - row.end_position
    # This is the hot path, and _replace is slow.
    start, _, high_watermark, _, acted, _, first, _, cleaned, tombstones = state
    state = LogState(start, end, high_watermark, epoch, acted, size, first, record_count, cleaned, tombstones)
    return LogRow(row.key, data, state, position, rewritten_end, row.cuts, transactions), rows


def _advance_producer(producers: ProducerRows, data: int, batch: LogBatch) -> bytes:
    """Add the batch to its producer's state. Return the undo data."""
    producer_id = batch.header.producer_id
    replaced = producers.get(data, producer_id)
    state = advance(replaced, batch.header, batch.base_offset, batch.append_time_ms, batch.last_offset)
    producers.set(data, producer_id, state)
    return layout.pack_undo(replaced, state)


def _advance_transaction(
    added: Memtable, producers: ProducerRows, data: int, transactions: Open, batch: LogBatch
) -> tuple[Open, bytes]:
    """Add a transactional batch or a marker. Return the open transactions and the undo data."""
    transactions, first_offset = follow(added, transactions, batch)
    if not batch.header.control:
        return transactions, _advance_producer(producers, data, batch)
    replaced = producers.get(data, batch.header.producer_id)
    _advance_producer(producers, data, batch)
    return transactions, layout.pack_marker_undo(replaced, first_offset)


def truncate(stored: StateTransaction, producers: ProducerRows, row: LogRow, end: int) -> LogRow:
    """Drop everything from `end` on, and undo its effects (rule 13). The log's memtable must be stored.

    If `end` lies in a batch that compaction has merged from several, the whole batch is dropped. The follower fetches
    what is missing again.
    """
    state, data = row.state, row.data
    check_cut(row.key, state, end)
    if end == state.log_end_offset:
        return row
    batches = stored.batches(row)
    cut = list(batches.heads(end, state.log_end_offset))
    base, head = cut[0]
    if base != end and base >= row.rewritten_end:
        raise between_batches(row.key, end)
    end = base

    def heads_from(start: int) -> Iterator[BatchHead]:
        return (staying for _, staying in batches.heads(max(start, state.first_offset), end))

    transactions = row.open
    for base_offset, gone in reversed(cut):
        if gone.header.producer_id != NO_PRODUCER:
            _undo(producers, row, base_offset, gone)
            if gone.header.transactional:
                transactions = unfollow(transactions, base_offset, gone, heads_from)
            if is_marker_of_abort(gone.header):
                forget_aborted(stored.rows, data, gone.header.producer_id, base_offset)
    stored.replace(row, [(end, state.log_end_offset)], [])
    if end < state.high_watermark:  # happens only after an unclean election, or at a weak durability level
        producers.trim(data, end)
    state = state._replace(
        log_start_offset=min(state.log_start_offset, end),
        log_end_offset=end,
        high_watermark=min(state.high_watermark, end),
        last_epoch=_cut_epochs(stored.rows, data, end),
        size_bytes=state.size_bytes - sum(gone.row_bytes for _, gone in cut),
        record_count=state.record_count - sum(gone.header.record_count for _, gone in cut),
        cleaned_offset=min(state.cleaned_offset, end),
        tombstones_below=min(state.tombstones_below, end),
    )
    cuts = row.cuts + (end < row.state.high_watermark)
    rewritten_end = min(row.rewritten_end, end)
    return LogRow(row.key, data, state, head.position, rewritten_end, cuts, transactions)


def _undo(producers: ProducerRows, row: LogRow, base_offset: int, head: BatchHead) -> None:
    """Restore the producer's state before its newest batch."""
    if base_offset < row.state.high_watermark:
        return
    state = producers.get(row.data, head.header.producer_id)
    before = state_before(row.key, state, base_offset, head)
    if before is not state:
        producers.set(row.data, head.header.producer_id, before)


def _cut_epochs(rows: Rows, data: int, end: int) -> int:
    """Drop the epochs that begin at or after `end`. Return the last one that remains."""
    last = NO_EPOCH
    found = [(key, layout.unseal(key, row)) for key, row in rows.scan("epochs", layout.LOCAL.pack(data))]
    for key, body in found:
        if layout.unpack_epoch(body)[0] >= end:
            rows.delete("epochs", key)
        else:
            last = layout.EPOCH_KEY.unpack(key)[1]
    return last


def check_seed(write: ResetLog) -> None:
    """Check that epochs and their start offsets rise, and lie below the seed's start."""
    seed, former, lowest = write.seed, NO_EPOCH, 0
    for epoch in seed.epochs:
        if epoch.leader_epoch <= former or not lowest <= epoch.start_offset < seed.start_offset:
            text = f"epoch {epoch.leader_epoch} follows epoch {former}"
            raise AppendFailedError(f"partition {write.log.key}: the leader sent an invalid seed: {text}")
        former, lowest = epoch.leader_epoch, epoch.start_offset + 1
    if seed.start_offset < 0 or former > write.leader_epoch:
        text = f"offset {seed.start_offset}, epoch {former}, in leader epoch {write.leader_epoch}"
        raise AppendFailedError(f"partition {write.log.key}: the leader sent an invalid seed: {text}")


def reset(rows: Rows, producers: ProducerRows, row: LogRow, data: int, seed: ReplicaSeed) -> LogRow:
    """Start the log again under a new data id, with what the seed says about earlier records (rule 14)."""
    former = NO_EPOCH
    for epoch in seed.epochs:
        body = layout.pack_epoch(epoch.start_offset, former)
        rows.put("epochs", layout.EPOCH_KEY.pack(data, epoch.leader_epoch), body)
        former = epoch.leader_epoch
    for producer_id, known in seed.producers:
        producers.set(data, producer_id, known)
    start = seed.start_offset
    state = LogState(
        log_start_offset=start,
        log_end_offset=start,
        high_watermark=start,
        last_epoch=former,
        acted_epoch=row.state.acted_epoch,
        first_offset=start,
        cleaned_offset=start,
        tombstones_below=seed.tombstones_below,
    )
    return LogRow(row.key, data, state, 0, start)


def move_start(batches: Batches, row: LogRow, asked: int) -> LogRow:
    """Move the log start to `asked`, but at most to the log end. Batches that are wholly below it are deleted later."""
    state = row.state
    start = min(asked, state.log_end_offset)
    if start <= state.log_start_offset:
        return row
    first, position = state.log_end_offset, row.end_position
    if start < first:
        first, head = batches.holding(start)
        position = head.position
    if first >= row.rewritten_end:
        size, count = row.end_position - position, state.log_end_offset - first
    else:
        size, count = state.size_bytes, state.record_count
        for gone in batches.summaries(state.first_offset, first, merged_below=first):
            size, count = size - gone.size_bytes, count - gone.record_count
    state = state._replace(
        log_start_offset=start,
        high_watermark=max(state.high_watermark, start),
        size_bytes=size,
        first_offset=first,
        record_count=count,
        cleaned_offset=max(state.cleaned_offset, first),
    )
    return row._replace(state=state)


def checkpoint(row: LogRow, asked: int) -> LogRow:
    """Store the high watermark."""
    high_watermark = min(asked, row.state.log_end_offset)
    if high_watermark <= row.state.high_watermark:
        return row
    return row._replace(state=row.state._replace(high_watermark=high_watermark))
