"""Checks every row of the state store, and that none is missing. It does not read the batches."""

from collections import Counter
from typing import TYPE_CHECKING

import lmdb

from penstock.storage.block_index import SegmentRow
from penstock.storage.blocks import unpack_block
from penstock.storage.layout import GARBAGE_ALL, OFFSET_KEY, damaged
from penstock.storage.rows import ChecksummedRows, unreadable

if TYPE_CHECKING:
    from penstock.storage.store import Store


def check_state(store: "Store") -> None:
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
    """Check that the row of each segment counts the blocks that are in it. Else its file could go too early."""
    weights: Counter[tuple[int, int]] = Counter()
    for key, body in rows.all("blocks"):
        block = unpack_block(key, body)
        weights[OFFSET_KEY.unpack(key)[0], block.segment] += block.weight
    for key, body in rows.all("segments"):
        weights[OFFSET_KEY.unpack(key)] -= SegmentRow.unpack(body).live
    for (data, segment), difference in weights.items():
        if difference and data not in dropped:
            raise damaged(f"the row of segment {segment} of local partition {data} does not match its blocks")
