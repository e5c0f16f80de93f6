"""Appends that continue a log in its epoch, by known producers: nearly all writes. Compiled code makes their rows.

It declines all others, and all where nothing is compiled (setup.py). `changes` does the same for every append, and is
what counts: tests/storage/test_usual_appends.py compares the stores that both leave.
"""

from typing import Any

import google_crc32c

from penstock.protocol.compiled import check_wanted
from penstock.storage import layout
from penstock.storage.layout import LogRow
from penstock.storage.producer_rows import ProducerRows
from penstock.storage.producers import ProducerBatch, ProducerState
from penstock.storage.rows import Rows
from penstock.storage.types import LogState
from penstock.storage.writes import Append


def decline(row: object, leader_epoch: int, batches: object, changed: object, cache: object, tools: object, /) -> Any:
    """Return the log's new row, keys and rows of `batches` and of `times`, and the producers that change. Or None."""
    del row, leader_epoch, batches, changed, cache, tools


try:
    check_wanted()
    from penstock.storage.compiled_appends import prepare_append
except ImportError:
    prepare_append = decline


class UsualAppends:
    """Of one transaction."""

    def __init__(self, rows: Rows, producers: ProducerRows) -> None:
        self._put = rows.txn.put
        self._databases = rows.databases
        self._changed, self._cache = producers.changed, producers.cache
        self._tools = (LogRow, LogState, ProducerState, ProducerBatch, google_crc32c.extend, layout.INDEX_BYTES)

    def perform(self, row: LogRow, write: Append) -> LogRow | None:
        """Return the log's new row. None: the append is not usual, and nothing has changed."""
        prepared = prepare_append(row, write.leader_epoch, write.batches, self._changed, self._cache, self._tools)
        if prepared is None:
            return None
        row, batches, times, producers = prepared
        for key, value in batches:
            self._put(key, value, db=self._databases["batches"])
        for key, value in times:
            self._put(key, value, db=self._databases["times"])
        self._changed |= producers
        return row
