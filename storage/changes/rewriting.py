"""Replaces batches of a log with their compacted versions, inside the group commit's transaction.

`storage.compaction` has planned the replacement while other writes went on, from what was committed then. So everything
it relies on is checked again: the log's content, each batch that is replaced, and that the new batches cover the same
offsets in the same leader epochs. Each check raises StaleCompactionError.
"""

from collections.abc import Sequence
from dataclasses import replace
from itertools import pairwise

from penstock.storage import layout
from penstock.storage.compaction import begin_at
from penstock.storage.errors import StaleCompactionError
from penstock.storage.layout import BatchHead, BatchHeads, LogRow
from penstock.storage.state_transaction import StateStoreTransaction
from penstock.storage.transactions import forget_aborted, is_marker_of_abort
from penstock.storage.writes import Compact

type BatchExtent = tuple[int, int, int]
"""Base offset, last offset and leader epoch of a batch."""


def rewrite(stored: StateStoreTransaction, row: LogRow, write: Compact) -> LogRow:
    """Apply a compaction to a log whose memtable is flushed. Raises StaleCompactionError before any change."""
    state, steps = row.state, write.steps
    check_order(write)
    old_heads: BatchHeads = []
    new_heads: BatchHeads = []
    for step in steps:
        replaced, replacing = _check_step(stored, row, step)
        old_heads += replaced
        new_heads += replacing
    staying = dict(new_heads)
    for base, head in old_heads:
        if is_marker_of_abort(head.header) and (base not in staying or not staying[base].header.control):
            forget_aborted(stored.rows, row.data_id, head.header.producer_id, base)
    rows = [layout.split_row(layout.offset_key(row.data_id, base), packed) for base, packed in write.rows]
    stored.replace(row, [(step.start, step.end) for step in steps if step.rows], rows)
    return row._replace(
        state=state._replace(
            size_bytes=state.size_bytes + _size_bytes(new_heads) - _size_bytes(old_heads),
            record_count=state.record_count + _record_count(new_heads) - _record_count(old_heads),
            cleaned_offset=max(state.cleaned_offset, write.cleaned_offset),
            tombstones_below=max(state.tombstones_below, write.tombstones_below),
        ),
        rewritten_end=max(row.rewritten_end, write.end if write.rows else 0),
    )


def _size_bytes(batches: BatchHeads) -> int:
    return sum(head.row_bytes for _, head in batches)


def _record_count(batches: BatchHeads) -> int:
    return sum(head.header.record_count for _, head in batches)


# ---- whether the plan still fits the log


def _check_step(stored: StateStoreTransaction, row: LogRow, step: Compact) -> tuple[BatchHeads, BatchHeads]:
    """Run all checks of one step. Return the batches that it replaces, and the new ones."""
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


def check_content(row: LogRow, write: Compact) -> None:
    """Check that this is the log that was read, and that everything to be changed is committed and not trimmed."""
    state = row.state
    if (row.data_id, row.cuts) != write.content:
        raise StaleCompactionError(f"partition {row.key} was reset or truncated during the compaction")
    committed = state.high_watermark
    is_trimmed = bool(write.rows) and write.start < state.first_offset
    if is_trimmed or max(write.end, write.cleaned_offset, write.tombstones_below) > committed:
        text = (
            f"the compaction covers {write.start} to {write.end}, but {state.first_offset} to {committed} is committed"
        )
        raise StaleCompactionError(f"partition {row.key}: {text}")


def check_replaced(write: Compact, found: tuple[tuple[int, int], ...]) -> None:
    """Check that the batches to be replaced, by base offset and payload CRC, are those that were read."""
    if found != write.replaced:
        text = f"the batches from offset {write.start} on have changed since the compaction read them"
        raise StaleCompactionError(f"partition {write.log.key}: {text}")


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
    return layout.unpack_head(layout.offset_key(row.data_id, base), memoryview(packed))


def _extent(base: int, head: BatchHead) -> BatchExtent:
    return base, head.last_offset, head.leader_epoch


# ---- a plan that the log start has overtaken


def remaining_steps(steps: Sequence[Compact], first_offset: int) -> list[Compact]:
    """Return what is left to do of these steps in a log whose first batch now begins at `first_offset`. Pure.

    From there on, the log gets the records that it would have if the steps had come before the move of its start. So no
    value stays whose tombstone a later step removes. May parse one batch.
    """
    remaining = (step for step in steps if step.end > first_offset or not step.rows)
    return [_rest_of(step, first_offset) if step.rows and step.start < first_offset else step for step in remaining]


def _rest_of(step: Compact, start: int) -> Compact:
    """Return the rest of a step from `start` on. A new batch that contains `start` is merged, and has no producer."""
    data_id, rows = step.content[0], []
    for base, packed in step.rows:
        if base >= start:
            rows.append((base, packed))
            continue
        batch, head = layout.unpack_whole(layout.offset_key(data_id, base), memoryview(packed))
        if batch.last_offset >= start:
            rest, key = begin_at(batch, start), layout.offset_key(data_id, start)
            rows.append(
                (start, layout.pack_batch(key, rest, head.position, b"", head.tombstones_since_ms) + rest.payload)
            )
    return replace(
        step, start=start, replaced=tuple(each for each in step.replaced if each[0] >= start), rows=tuple(rows)
    )
