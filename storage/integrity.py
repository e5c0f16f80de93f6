"""Checks the state store, the LMDB database with the index and state of a node's logs, for damaged or missing rows.

It does not read the batches in segment files; `check` does that.
"""

from collections import Counter

import lmdb

from penstock.storage.block_index import SegmentRow
from penstock.storage.blocks import unpack_block
from penstock.storage.layout import GARBAGE_ALL, OFFSET_KEY, damaged
from penstock.storage.rows import ChecksummedRows, unreadable
lazy from penstock.storage.store import Store


def check_state(store: Store) -> None:
    """Raise DamagedStoreError if a row is damaged or missing. Nothing may be written meanwhile."""
    environment = store.environment
    try:
        with environment.begin() as txn:
            rows = ChecksummedRows(txn, environment.db)
            for space in environment.db:
                for _ in rows.all(space):
                    pass
            _check_segments(rows, {data for data, below in store.garbage.items() if below == GARBAGE_ALL})
        for log in store.logs():
            log.epochs()  # each epoch names the one before it
            log.replica_seed()  # producers are listed in two places
    except lmdb.Error as error:
        raise unreadable(f"{store.environment.path} cannot be read", error) from error


def _check_segments(rows: ChecksummedRows, dropped: set[int]) -> None:
    """Check that each segment's row counts exactly its indexed blocks. Else its file could be deleted too early."""
    weights: Counter[tuple[int, int]] = Counter()
    for key, body in rows.all("blocks"):
        block = unpack_block(key, body)
        weights[OFFSET_KEY.unpack(key)[0], block.segment] += block.weight
    for key, body in rows.all("segments"):
        weights[OFFSET_KEY.unpack(key)] -= SegmentRow.unpack(body).live
    for (data, segment), difference in weights.items():
        if difference and data not in dropped:
            raise damaged(f"the row of segment {segment} of local partition {data} does not match its blocks")
