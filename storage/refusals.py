"""The errors with which the store refuses a write or a read because of the log's state. Pure.

Simulated stores refuse with the same errors.

The numbered rules are those of docs/internals/replication-rules.md.
"""

from penstock.storage.errors import (
    AppendFailedError,
    LogDroppedError,
    OffsetAboveEndError,
    OffsetBelowStartError,
    StaleEpochError,
)
from penstock.storage.layout import START_ID_BYTES
from penstock.storage.types import LogState, PartitionKey


def dropped(key: PartitionKey) -> LogDroppedError:
    """Return the error for a log that is not there any more."""
    return LogDroppedError(f"the log of partition {key} was deleted")


def after_failure(key: PartitionKey) -> AppendFailedError:
    """Return the error for a write that relies on a failed one."""
    return AppendFailedError(f"partition {key}: an earlier write failed")


def check_epoch(key: PartitionKey, leader_epoch: int, acted_epoch: int) -> None:
    """Refuse a write from a leader epoch below `acted_epoch`, the highest in which this replica acted (rule 26)."""
    if leader_epoch < acted_epoch:
        text = f"the write is of leader epoch {leader_epoch}, but the log has acted in epoch {acted_epoch}"
        raise StaleEpochError(f"partition {key}: {text}")


def check_cut(key: PartitionKey, state: LogState, end: int) -> None:
    """Check that a log can be truncated at `end`."""
    if not state.first_offset <= end <= state.log_end_offset:
        text = f"cannot truncate at {end} a log from {state.first_offset} to {state.log_end_offset}"
        raise AppendFailedError(f"partition {key}: {text}")


def between_batches(key: PartitionKey, end: int) -> AppendFailedError:
    """Return the error for a truncation inside a batch that compaction has not rewritten."""
    return AppendFailedError(f"partition {key}: cannot truncate at {end}, where no batch begins")


def check_start_id(start_id: bytes) -> None:
    """Check the length of a start id, the random id that a node draws each time it starts."""
    if len(start_id) != START_ID_BYTES:
        raise AppendFailedError(f"a start id must have {START_ID_BYTES} bytes, not {len(start_id)}")


def check_read(start: int, state: LogState) -> None:
    """Check that a read starts within the log.

    Records of the first batch below the log start may be read, because a new replica copies whole batches.
    """
    if start < state.first_offset:
        text = f"offset {start} is below {state.first_offset}, where the log's first batch begins"
        raise OffsetBelowStartError(text)
    if start > state.log_end_offset:
        raise OffsetAboveEndError(f"offset {start} is above the log end {state.log_end_offset}")
