"""Reads a complete store, to check every row and batch, and that none is missing. Takes as long as reading it."""

import lmdb

from penstock.storage import layout
from penstock.storage.errors import SegmentGoneError
from penstock.storage.integrity import check_state
from penstock.storage.layout import MARKER_KEY, damaged
from penstock.storage.rows import unreadable
from penstock.storage.snapshots import LogSnapshot, damage_of
from penstock.storage.store import Store
from penstock.storage.transactions import is_marker_of_abort


def check_integrity(store: Store) -> None:
    """Raise DamagedStoreError if anything is damaged or missing. Nothing may be written meanwhile."""
    check_state(store)
    try:
        for log in store.logs():
            with store.snapshots.of(log.local) as snapshot:
                if snapshot is not None:
                    _check_batches(snapshot)
    except SegmentGoneError as error:
        raise damage_of(error) from error
    except lmdb.Error as error:
        raise unreadable(f"{store.environment.path} cannot be read", error) from error


def _check_batches(snapshot: LogSnapshot) -> None:
    """Read all batches. Check the log's sums, and that exactly the stored markers of aborts are listed."""
    state, data, stored_end = snapshot.state, snapshot.data_id, snapshot.batches.stored_end
    expected, size, markers = state.first_offset, 0, []
    for batch, head in snapshot.batches.whole(state.first_offset, state.log_end_offset):
        if batch.base_offset != expected:
            break
        expected, size = batch.last_offset + 1, size + head.row_bytes
        if is_marker_of_abort(batch.header) and batch.base_offset < stored_end:
            markers.append(layout.marker_key(data, batch.header.producer_id, batch.base_offset))
    if (expected, size) != (state.log_end_offset, state.size_bytes):
        text = (
            f"has {size} bytes up to offset {expected}, but its row says {state.size_bytes} to {state.log_end_offset}"
        )
        raise damaged(f"partition {snapshot.row.key} {text}")
    for space in layout.TRANSACTION_DATABASES:
        keys = (key for key, _ in snapshot.rows.scan(space, layout.LOCAL.pack(data)))
        if [key for key in keys if MARKER_KEY.unpack(key)[2] >= state.first_offset] != sorted(markers):
            raise damaged(f"the aborted transactions of partition {snapshot.row.key} do not match its markers")


def row_counts(store: Store) -> dict[str, int]:
    """Return the number of rows in each key space."""
    with store.environment.begin() as txn:
        return {name: txn.stat(database)["entries"] for name, database in store.environment.db.items()}
