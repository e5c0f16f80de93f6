"""How each kind of write changes one log during a group commit: append, truncate, reset, move the start, compact.

Each function takes the log's row (`LogRow`, its stored state) and returns the new one. A batch's head is its metadata,
and its undo data restores its producer's earlier state. A seed is a leader's epochs and producers at its log start,
from which a replica starts anew. A memtable has a log's changes that are only in the write-ahead journal. `local` is a
log's permanent id, and `data` the prefix of its keys, which a reset replaces. A batch's position is the size of all
batches before it. `cuts` counts the truncations of committed records, and the repairs.

Invariants: the batches cover [log start, log end) without gaps. Epochs never fall. The first offset is the base of a
batch (or the log end), so that a replica that is filled from there can append what it gets; the log start lies in that
batch. Sizes and record counts are exact. Below `rewritten_end` they are found by adding up blocks. Above it, where
compaction has not rewritten anything, they are calculated from positions and offsets.

The numbered rules are those of docs/internals/replication-rules.md.
"""

from collections.abc import Callable, Iterator, Sequence
from dataclasses import replace
from itertools import pairwise, takewhile

from penstock.protocol.batch import NO_PRODUCER
from penstock.protocol.tuples import new
from penstock.storage import layout
from penstock.storage.compaction import begin_at
from penstock.storage.errors import AppendFailedError, StaleCompactionError
from penstock.storage.layout import BatchHead, BatchRow, LogRow
from penstock.storage.memtable import Memtable
from penstock.storage.producer_rows import ProducerStateTable, state_before
from penstock.storage.producers import advance
from penstock.storage.refusals import between_batches, check_cut
from penstock.storage.repair import aborts_in
from penstock.storage.rows import ChecksummedRows
from penstock.storage.snapshots import LogBatchReader
from penstock.storage.state_transaction import StateStoreTransaction
from penstock.storage.transactions import Open, follow, forget_aborted, is_marker_of_abort, unfollow
from penstock.storage.types import NO_EPOCH, LogBatch, LogState, ReplicaSeed, StagedReplicaSeed, StagedSeeds
from penstock.storage.writes import Append, Compact, ResetLog, StageSeed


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
    """Append batches that `check_append` has accepted, and return their rows too. `added` gets epochs and aborts."""
    log_key, data, state, position, rewritten_end, cuts, transactions = row
    start, end, high_watermark, epoch, acted_epoch, size, first, record_count, cleaned, tombstones = state
    rows: list[BatchRow] = []
    for batch in batches:
        base_offset, last_offset, leader_epoch, _, header, payload, _ = batch
        key = layout.OFFSET_KEY.pack(data, base_offset)
        undo = b""
        if header.producer_id != NO_PRODUCER:
            if header.transactional:
                transactions, undo = _advance_transaction(added, producers, data, transactions, batch)
            else:
                undo = _advance_producer(added, producers, data, batch)
        rows.append((key, layout.pack_batch(key, batch, position, undo), payload))
        if leader_epoch != epoch:
            added.epochs.append((leader_epoch, base_offset, epoch))
            epoch = leader_epoch
        count, end = header.record_count, last_offset + 1
        record_count += count
        if base_offset + count < end:  # compaction on the leader has removed records from it
            rewritten_end = end
        position += layout.BATCH_ROW_BYTES + len(payload)
    size += position - row.end_position
    state = new(
        LogState, (start, end, high_watermark, epoch, acted_epoch, size, first, record_count, cleaned, tombstones)
    )
    return new(LogRow, (log_key, data, state, position, rewritten_end, cuts, transactions)), rows


def _advance_producer(added: Memtable, producers: ProducerStateTable, data: int, batch: LogBatch) -> bytes:
    """Add the batch to its producer's state. Return the undo data."""
    base_offset, last_offset, _, append_time_ms, header, _, _ = batch
    replaced = producers.get(data, header.producer_id)
    if replaced is None:
        added.new_producers += 1
    state = producers.changed[data, header.producer_id] = advance(
        replaced, header, base_offset, append_time_ms, last_offset
    )
    return layout.pack_undo(replaced, state)


def _advance_transaction(
    added: Memtable, producers: ProducerStateTable, data: int, transactions: Open, batch: LogBatch
) -> tuple[Open, bytes]:
    """Add a transactional batch or a marker. Return the open transactions and the undo data."""
    transactions, first_offset = follow(added, transactions, batch)
    if not batch.header.control:
        return transactions, _advance_producer(added, producers, data, batch)
    replaced = producers.get(data, batch.header.producer_id)
    _advance_producer(added, producers, data, batch)
    return transactions, layout.pack_marker_undo(replaced, first_offset)


def truncate(stored: StateStoreTransaction, producers: ProducerStateTable, row: LogRow, end: int) -> LogRow:
    """Drop everything from `end` on, and undo its effects (rule 13). The log's memtable must be flushed first.

    If `end` lies in a batch that compaction has merged from several, the whole batch is dropped. The follower fetches
    what is missing again. The same holds for a gap in which a lost marker was made again (rule 77).
    """
    state, data = row.state, row.data
    check_cut(row.key, state, end)
    if end == state.log_end_offset:
        return row
    batches = stored.batches(row)
    removed = list(batches.heads(end, state.log_end_offset))
    base = removed[0][0]
    if base != end and base >= row.rewritten_end:
        raise between_batches(row.key, end)
    # A replica that has fetched a gap has its last markers above `rewritten_end`.
    removed[:0] = _rest_of_gap(batches, state.first_offset, removed)
    end, head = removed[0]

    def heads_from(start: int) -> Iterator[BatchHead]:
        return (staying for _, staying in batches.heads(max(start, state.first_offset), end))

    transactions = row.open
    for base_offset, removed_head in reversed(removed):
        if removed_head.header.producer_id != NO_PRODUCER:
            _undo(producers, row, base_offset, removed_head)
            if removed_head.header.transactional:
                transactions = unfollow(transactions, base_offset, removed_head, heads_from)
            if is_marker_of_abort(removed_head.header):
                forget_aborted(stored.rows, data, removed_head.header.producer_id, base_offset)
    stored.replace(row, [(end, state.log_end_offset)], [])
    # Committed batches are cut only after an unclean election, or at a weak durability level. They were not undone,
    # and neither were batches that an operator has given up (rule 77), which lie below `rewritten_end`.
    if end < max(state.high_watermark, row.rewritten_end):
        producers.trim(data, end)
        transactions = {producer_id: one for producer_id, one in transactions.items() if one.first_offset < end}
        for producer_id, marker, _ in aborts_in(stored.rows, data, end, state.log_end_offset):
            forget_aborted(stored.rows, data, producer_id, marker)
    state = state._replace(
        log_start_offset=min(state.log_start_offset, end),
        log_end_offset=end,
        high_watermark=min(state.high_watermark, end),
        last_epoch=_cut_epochs(stored.rows, data, end),
        size_bytes=state.size_bytes - sum(removed_head.row_bytes for _, removed_head in removed),
        record_count=state.record_count - sum(removed_head.header.record_count for _, removed_head in removed),
        cleaned_offset=min(state.cleaned_offset, end),
        tombstones_below=min(state.tombstones_below, end),
    )
    cuts = row.cuts + (end < row.state.high_watermark)
    rewritten_end = min(row.rewritten_end, end)
    return LogRow(row.key, data, state, head.position, rewritten_end, cuts, transactions)


def _rest_of_gap(batches: LogBatchReader, first_offset: int, removed: Heads) -> Heads:
    """Return the placeholders right before a cut, if it removes a marker that was made in their gap.

    That marker may stand later than the lost one, which the leader may have below the cut.
    """
    base = removed[0][0]
    rest: Heads = []
    if any(head.header.control for head in takewhile(_is_placeholder, (head for _, head in removed))):
        while base > first_offset and _is_placeholder((before := batches.holding(base - 1))[1]):
            rest.insert(0, before)
            base = before[0]
    return rest


def _is_placeholder(head: BatchHead) -> bool:
    """Whether a batch may stand for records that were given up. Unlike others, those have no append time."""
    return not head.append_time_ms and (head.header.control or not head.header.record_count)


def _undo(producers: ProducerStateTable, row: LogRow, base_offset: int, head: BatchHead) -> None:
    """Restore the producer's state before its newest batch."""
    if base_offset < row.state.high_watermark:
        # Committed batches are not undone one by one: `truncate` trims the producers' states instead.
        return
    state = producers.get(row.data, head.header.producer_id)
    before = state_before(row, state, base_offset, head)
    if before is not state:
        producers.set(row.data, head.header.producer_id, before)


def _cut_epochs(rows: ChecksummedRows, data: int, end: int) -> int:
    """Drop the epochs that begin at or after `end`. Return the last one that remains."""
    last_epoch = NO_EPOCH
    epoch_rows = [(key, layout.unseal(key, row)) for key, row in rows.scan("epochs", layout.LOCAL.pack(data))]
    for key, body in epoch_rows:
        if layout.unpack_epoch(body)[0] >= end:
            rows.delete("epochs", key)
        else:
            last_epoch = layout.EPOCH_KEY.unpack(key)[1]
    return last_epoch


def check_seed(write: ResetLog) -> None:
    """Check that epochs and their start offsets rise, and lie below the seed's start."""
    seed, previous_epoch, lowest = write.seed, NO_EPOCH, 0
    for epoch in seed.epochs:
        if epoch.leader_epoch <= previous_epoch or not lowest <= epoch.start_offset < seed.start_offset:
            text = f"epoch {epoch.leader_epoch} follows epoch {previous_epoch}"
            raise AppendFailedError(f"partition {write.log.key}: the leader sent an invalid seed: {text}")
        previous_epoch, lowest = epoch.leader_epoch, epoch.start_offset + 1
    if seed.start_offset < 0 or previous_epoch > write.leader_epoch:
        text = f"offset {seed.start_offset}, epoch {previous_epoch}, in leader epoch {write.leader_epoch}"
        raise AppendFailedError(f"partition {write.log.key}: the leader sent an invalid seed: {text}")


def reset(rows: ChecksummedRows, producers: ProducerStateTable, row: LogRow, data: int, seed: ReplicaSeed) -> LogRow:
    """Start the log again under a new data id, with what the seed says about earlier records (rule 14)."""
    previous_epoch = NO_EPOCH
    for epoch in seed.epochs:
        body = layout.pack_epoch(epoch.start_offset, previous_epoch)
        rows.put("epochs", layout.EPOCH_KEY.pack(data, epoch.leader_epoch), body)
        previous_epoch = epoch.leader_epoch
    for producer_id, producer_state in seed.producers:
        producers.set(data, producer_id, producer_state)
    start = seed.start_offset
    state = LogState(
        log_start_offset=start,
        log_end_offset=start,
        high_watermark=start,
        last_epoch=previous_epoch,
        acted_epoch=row.state.acted_epoch,
        first_offset=start,
        cleaned_offset=start,
        tombstones_below=seed.tombstones_below,
    )
    return LogRow(row.key, data, state, 0, start)


def move_start(batches: LogBatchReader, row: LogRow, asked: int) -> LogRow:
    """Move the log start to `asked`, but at most to the log end. Batches that are wholly below it are deleted later."""
    state = row.state
    start = min(asked, state.log_end_offset)
    if start <= state.log_start_offset:
        return row
    first_offset, position = state.log_end_offset, row.end_position
    if start < first_offset:
        first_offset, head = batches.holding(start)
        position = head.position
    if first_offset >= row.rewritten_end:
        size, count = row.end_position - position, state.log_end_offset - first_offset
    else:
        size, count = state.size_bytes, state.record_count
        for summary in batches.summaries(state.first_offset, first_offset, merged_below=first_offset):
            size, count = size - summary.size_bytes, count - summary.record_count
    state = state._replace(
        log_start_offset=start,
        high_watermark=max(state.high_watermark, start),
        size_bytes=size,
        first_offset=first_offset,
        record_count=count,
        cleaned_offset=max(state.cleaned_offset, first_offset),
    )
    return row._replace(state=state)


def checkpoint(row: LogRow, asked: int) -> LogRow:
    """Raise the stored high watermark to `asked`, but at most to the log end."""
    high_watermark = min(asked, row.state.log_end_offset)
    if high_watermark <= row.state.high_watermark:
        return row
    return row._replace(state=row.state._replace(high_watermark=high_watermark))


# ---- staged seeds
#
# A large seed's producers arrive in portions. These are stored apart from the log until a reset adopts all (rule 14).
#
# Invariant: until then, their data id is marked as garbage on disk, but not in memory. So no sweep (the background
# deletion) touches them, nothing reads them, and the next start deletes them. A reset takes them only if each portion
# of this very seed was stored.


def check_staged(found: StagedReplicaSeed | None, write: StageSeed | ResetLog) -> None:
    """Raise AppendFailedError unless what is staged, `found`, is exactly the seed's earlier portions."""
    if write.portions and (found is None or (found.seed_id, found.portions) != (write.seed_id, write.portions)):
        raise AppendFailedError(f"partition {write.log.key}: an earlier portion of the seed is missing")


def stage_seed(
    state: StateStoreTransaction, staged: StagedSeeds, write: StageSeed, new_id: Callable[[], int]
) -> StagedSeeds:
    """Store one portion of a seed's producers. Return the updated staged seeds."""
    local = write.log.local
    check_staged(staged.get(local), write)
    if write.portions:
        data = staged[local].data
    else:
        staged, data = discard_seed(state, staged, local), new_id()
        state.rows.put("garbage", layout.LOCAL.pack(data), layout.U64.pack(layout.GARBAGE_ALL))
    for producer_id, producer in write.producers:
        state.put_producer(data, producer_id, producer)
    return {**staged, local: StagedReplicaSeed(write.seed_id, write.portions + 1, data)}


def adopt_seed(state: StateStoreTransaction, staged: StagedSeeds, local: int) -> tuple[StagedSeeds, int]:
    """Keep what was staged for a log. Return its data id too, which the log must get in this transaction."""
    data = staged[local].data
    state.rows.delete("garbage", layout.LOCAL.pack(data))
    return _without(staged, local), data


def discard_seed(state: StateStoreTransaction, staged: StagedSeeds, local: int) -> StagedSeeds:
    """Let sweeps delete what was staged for a log, if anything was."""
    if local not in staged:
        return staged
    state.put_garbage(staged[local].data, layout.GARBAGE_ALL)
    return _without(staged, local)


def _without(staged: StagedSeeds, local: int) -> StagedSeeds:
    return {other: seed for other, seed in staged.items() if other != local}


# ---- compaction
#
# Replaces batches with compacted ones, inside the group's transaction.
#
# The replacement was planned while other writes went on, from what was committed then. So everything it relies on is
# checked again: the log's content, each batch that is replaced, and that the new batches cover the same offsets in
# the same leader epochs.

Heads = list[tuple[int, BatchHead]]


def rewrite(stored: StateStoreTransaction, row: LogRow, write: Compact) -> LogRow:
    """Apply a compaction to a log whose memtable is flushed. Raises StaleCompactionError before any change."""
    state, steps = row.state, write.steps
    check_order(write)
    old_heads: Heads = []
    new_heads: Heads = []
    for step in steps:
        replaced, replacing = _checked(stored, row, step)
        old_heads += replaced
        new_heads += replacing
    staying = dict(new_heads)
    for base, head in old_heads:
        if is_marker_of_abort(head.header) and (base not in staying or not staying[base].header.control):
            forget_aborted(stored.rows, row.data, head.header.producer_id, base)
    rows = [layout.split_row(layout.offset_key(row.data, base), packed) for base, packed in write.rows]
    stored.replace(row, [(step.start, step.end) for step in steps if step.rows], rows)
    return row._replace(
        state=state._replace(
            size_bytes=state.size_bytes + _sizes(new_heads) - _sizes(old_heads),
            record_count=state.record_count + _counts(new_heads) - _counts(old_heads),
            cleaned_offset=max(state.cleaned_offset, write.cleaned_offset),
            tombstones_below=max(state.tombstones_below, write.tombstones_below),
        ),
        rewritten_end=max(row.rewritten_end, write.end if write.rows else 0),
    )


def from_offset(steps: Sequence[Compact], first_offset: int) -> list[Compact]:
    """Return what is left to do of these steps in a log whose first batch now begins at `first_offset`. Pure.

    From there on, the log gets the records that it would have if the steps had come before the move of its start. So no
    value stays whose tombstone a later step removes. May parse one batch.
    """
    remaining = (step for step in steps if step.end > first_offset or not step.rows)
    return [_rest_of(step, first_offset) if step.rows and step.start < first_offset else step for step in remaining]


def _rest_of(step: Compact, start: int) -> Compact:
    """Return the rest of a step from `start` on. A new batch that contains `start` is merged, and has no producer."""
    data, rows = step.content[0], []
    for base, packed in step.rows:
        if base >= start:
            rows.append((base, packed))
            continue
        batch, head = layout.unpack_whole(layout.offset_key(data, base), memoryview(packed))
        if batch.last_offset >= start:
            rest, key = begin_at(batch, start), layout.offset_key(data, start)
            rows.append(
                (start, layout.pack_batch(key, rest, head.position, b"", head.tombstones_since_ms) + rest.payload)
            )
    return replace(
        step, start=start, replaced=tuple(each for each in step.replaced if each[0] >= start), rows=tuple(rows)
    )


def _checked(stored: StateStoreTransaction, row: LogRow, step: Compact) -> tuple[Heads, Heads]:
    """Return the batches that a step replaces, and the new ones."""
    check_content(row, step)
    old_heads = [each for each in stored.batches(row).heads(step.start, step.end) if each[0] >= step.start]
    check_replaced(step, tuple((base, head.payload_crc) for base, head in old_heads))
    new_heads = [(base, _head_of(row, base, packed)) for base, packed in step.rows]
    check_tiling(
        step, [_extent(base, head) for base, head in old_heads], [_extent(base, head) for base, head in new_heads]
    )
    return old_heads, new_heads


def check_order(write: Compact) -> None:
    """Check that no two steps replace the same batch."""
    if any(one.end > other.start for one, other in pairwise(step for step in write.steps if step.rows)):
        raise StaleCompactionError(f"partition {write.log.key}: the steps of a compaction are not in order")


def check_replaced(write: Compact, found: tuple[tuple[int, int], ...]) -> None:
    """Check that the batches to be replaced, by base offset and payload CRC, are those that were read."""
    if found != write.replaced:
        text = f"the batches from offset {write.start} on have changed since the compaction read them"
        raise StaleCompactionError(f"partition {write.log.key}: {text}")


def check_content(row: LogRow, write: Compact) -> None:
    """Check that this is the log that was read, and that everything to be changed is committed and not trimmed."""
    state = row.state
    if (row.data, row.cuts) != write.content:
        raise StaleCompactionError(f"partition {row.key} was reset or truncated during the compaction")
    committed = state.high_watermark
    if (write.rows and write.start < state.first_offset) or max(
        write.end, write.cleaned_offset, write.tombstones_below
    ) > committed:
        text = (
            f"the compaction covers {write.start} to {write.end}, but {state.first_offset} to {committed} is committed"
        )
        raise StaleCompactionError(f"partition {row.key}: {text}")


BatchExtent = tuple[int, int, int]
"""Base offset, last offset and leader epoch of a batch."""


def check_tiling(write: Compact, found: list[BatchExtent], new: list[BatchExtent]) -> None:
    """Check that each new batch begins and ends where old ones (`found`) do, and has the same leader epoch."""
    epochs = {base: epoch for base, _, epoch in found}
    ends = {last + 1 for _, last, _ in found}
    expected = write.start
    for base, last, epoch in new:
        if base != expected or last < base or base not in epochs or last + 1 not in ends:
            raise StaleCompactionError(f"compacted batch {base} to {last} does not fit at offset {expected}")
        if any(epochs[other] != epoch for other in epochs if base <= other <= last):
            raise StaleCompactionError(f"compacted batch {base} to {last} covers several leader epochs")
        expected = last + 1
    if expected != write.end:
        raise StaleCompactionError(f"the compacted batches end at {expected} instead of {write.end}")


def _head_of(row: LogRow, base: int, packed: bytes) -> BatchHead:
    return layout.unpack_head(layout.offset_key(row.data, base), memoryview(packed))


def _extent(base: int, head: BatchHead) -> BatchExtent:
    return base, head.last_offset, head.leader_epoch


def _sizes(batches: Heads) -> int:
    return sum(head.row_bytes for _, head in batches)


def _counts(batches: Heads) -> int:
    return sum(head.header.record_count for _, head in batches)
