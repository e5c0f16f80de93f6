"""Replaces batches with compacted ones, inside the group's transaction.

The replacement was planned while other writes went on, from what was committed then. So everything it relies on is
checked again: the log's content, each batch that is replaced, and that the new batches cover the same offsets in the
same leader epochs.
"""

from collections.abc import Sequence
from dataclasses import replace
from itertools import pairwise

from penstock.storage import layout
from penstock.storage.compaction import begin_at
from penstock.storage.errors import StaleCompactionError
from penstock.storage.layout import BatchHead, LogRow
from penstock.storage.state_transaction import StateTransaction
from penstock.storage.transactions import forget_aborted, is_marker_of_abort
from penstock.storage.writes import Compact

Heads = list[tuple[int, BatchHead]]


def rewrite(stored: StateTransaction, row: LogRow, write: Compact) -> LogRow:
    """Perform the write on a log whose memtable is stored. Raises StaleCompactionError before anything is changed."""
    state, steps = row.state, write.steps
    check_order(write)
    found: Heads = []
    new: Heads = []
    for step in steps:
        replaced, replacing = _checked(stored, row, step)
        found += replaced
        new += replacing
    staying = dict(new)
    for base, head in found:
        if is_marker_of_abort(head.header) and (base not in staying or not staying[base].header.control):
            forget_aborted(stored.rows, row.data, head.header.producer_id, base)
    rows = [layout.split_row(layout.offset_key(row.data, base), packed) for base, packed in write.rows]
    stored.replace(row, [(step.start, step.end) for step in steps if step.rows], rows)
    return row._replace(
        state=state._replace(
            size_bytes=state.size_bytes + _sizes(new) - _sizes(found),
            record_count=state.record_count + _counts(new) - _counts(found),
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
    left = (step for step in steps if step.end > first_offset or not step.rows)
    return [_rest_of(step, first_offset) if step.rows and step.start < first_offset else step for step in left]


def _rest_of(step: Compact, start: int) -> Compact:
    """`start` lies inside the step. If it lies inside a new batch, that is merged of several, and has no producer."""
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


def _checked(stored: StateTransaction, row: LogRow, step: Compact) -> tuple[Heads, Heads]:
    """Return the batches that a step replaces, and the new ones."""
    check_content(row, step)
    found = [each for each in stored.batches(row).heads(step.start, step.end) if each[0] >= step.start]
    check_replaced(step, tuple((base, head.payload_crc) for base, head in found))
    new = [(base, _head_of(row, base, packed)) for base, packed in step.rows]
    check_tiling(step, [_place(base, head) for base, head in found], [_place(base, head) for base, head in new])
    return found, new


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


Place = tuple[int, int, int]
"""Base offset, last offset and leader epoch of a batch."""


def check_tiling(write: Compact, found: list[Place], new: list[Place]) -> None:
    """Check that each new batch begins and ends where old ones do, and that the leader epochs are the same."""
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


def _place(base: int, head: BatchHead) -> Place:
    return base, head.last_offset, head.leader_epoch


def _sizes(batches: Heads) -> int:
    return sum(head.row_bytes for _, head in batches)


def _counts(batches: Heads) -> int:
    return sum(head.header.record_count for _, head in batches)
