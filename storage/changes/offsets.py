"""Moves a log's start offset and its stored high watermark forward. Only the log's row changes."""

from penstock.storage.layout import LogRow
from penstock.storage.snapshots import LogBatchReader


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
    if first_offset >= row.rewritten_end:  # nothing that remains is compacted, so positions and offsets tell its size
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


def raise_high_watermark(row: LogRow, asked: int) -> LogRow:
    """Raise the stored high watermark to `asked`, but at most to the log end."""
    high_watermark = min(asked, row.state.log_end_offset)
    if high_watermark <= row.state.high_watermark:
        return row
    return row._replace(state=row.state._replace(high_watermark=high_watermark))
