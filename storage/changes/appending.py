"""Appends batches to a log, and updates the states of their producers and transactions. Every append runs this.

Each batch is stored with *undo data*, from which a truncation restores its producer's earlier state (rule 13).
"""

from penstock.protocol.batch import NO_PRODUCER
from penstock.protocol.tuples import new
from penstock.storage import layout
from penstock.storage.errors import AppendFailedError
from penstock.storage.layout import BatchRow, LogRow
from penstock.storage.memtable import Memtable
from penstock.storage.producer_rows import ProducerStateTable
from penstock.storage.producers import advance
from penstock.storage.transactions import Open, follow
from penstock.storage.types import LogBatch, LogState
from penstock.storage.writes import Append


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
    added: Memtable, producers: ProducerStateTable, row: LogRow, batches: tuple[LogBatch, ...]
) -> tuple[LogRow, list[BatchRow]]:
    """Append batches that `check_append` has accepted. Return the log's new row, and a row for each batch.

    `added` collects the leader epochs that begin, the transactions that abort, and the number of new producers.
    """
    # Unpacking the named tuples, and making them again with `new`, is faster than attributes and `_replace`.
    partition_key, data_id, state, end_position, rewritten_end, cuts, transactions = row
    (
        log_start_offset, log_end_offset, high_watermark, last_epoch, acted_epoch,
        size_bytes, first_offset, record_count, cleaned_offset, tombstones_below,
    ) = state  # fmt: skip
    batch_rows: list[BatchRow] = []
    for batch in batches:
        base_offset, last_offset, leader_epoch, _, header, payload, _ = batch
        key = layout.OFFSET_KEY.pack(data_id, base_offset)
        undo = b""
        if header.producer_id != NO_PRODUCER:
            if header.transactional:
                transactions, undo = _advance_transaction(added, producers, data_id, transactions, batch)
            else:
                undo = _advance_producer(added, producers, data_id, batch)
        batch_rows.append((key, layout.pack_batch(key, batch, end_position, undo), payload))
        if leader_epoch != last_epoch:
            added.epochs.append((leader_epoch, base_offset, last_epoch))
            last_epoch = leader_epoch
        records_in_batch, log_end_offset = header.record_count, last_offset + 1
        record_count += records_in_batch
        if base_offset + records_in_batch < log_end_offset:  # compaction on the leader has removed records from it
            rewritten_end = log_end_offset
        end_position += layout.BATCH_ROW_BYTES + len(payload)
    size_bytes += end_position - row.end_position
    state = new(LogState, (
        log_start_offset, log_end_offset, high_watermark, last_epoch, acted_epoch,
        size_bytes, first_offset, record_count, cleaned_offset, tombstones_below,
    ))  # fmt: skip
    return new(LogRow, (partition_key, data_id, state, end_position, rewritten_end, cuts, transactions)), batch_rows


def _advance_producer(added: Memtable, producers: ProducerStateTable, data_id: int, batch: LogBatch) -> bytes:
    """Add the batch to its producer's state. Return the undo data."""
    base_offset, last_offset, _, append_time_ms, header, _, _ = batch
    replaced = producers.get(data_id, header.producer_id)
    if replaced is None:
        added.new_producers += 1
    state = producers.changed[data_id, header.producer_id] = advance(
        replaced, header, base_offset, append_time_ms, last_offset
    )
    return layout.pack_undo(replaced, state)


def _advance_transaction(
    added: Memtable, producers: ProducerStateTable, data_id: int, transactions: Open, batch: LogBatch
) -> tuple[Open, bytes]:
    """Add a transactional batch or a marker. Return the open transactions and the undo data."""
    transactions, first_offset = follow(added, transactions, batch)
    if not batch.header.control:
        return transactions, _advance_producer(added, producers, data_id, batch)
    replaced = producers.get(data_id, batch.header.producer_id)
    _advance_producer(added, producers, data_id, batch)
    return transactions, layout.pack_marker_undo(replaced, first_offset)
