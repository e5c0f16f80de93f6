"""Appends that continue a log in its epoch, by known producers: nearly all writes. Compiled code makes their rows.

It declines all others, and all where nothing is compiled (setup.py). `changes` does the same for every append, and is
what counts: tests/storage/test_usual_appends.py compares the stores that both leave.
"""

from typing import Any

import google_crc32c

from penstock.protocol.compiled import check_wanted
from penstock.storage.layout import BatchRow, LogRow
from penstock.storage.producer_rows import ProducerRows
from penstock.storage.producers import ProducerBatch, ProducerState
from penstock.storage.types import LogState
from penstock.storage.writes import Append

_TOOLS = (LogRow, LogState, ProducerState, ProducerBatch, google_crc32c.extend)


def decline(row: object, leader_epoch: int, batches: object, changed: object, cache: object, tools: object, /) -> Any:
    """Return the log's new row, keys and rows of the batches, and the producers that change. Or None."""
    del row, leader_epoch, batches, changed, cache, tools


try:
    check_wanted()
    from penstock.storage.compiled_appends import prepare_append
except ImportError:
    prepare_append = decline


def perform_usual(row: LogRow, write: Append, producers: ProducerRows) -> tuple[LogRow, list[BatchRow]] | None:
    """Return the log's new row and the rows of the batches. None: the append is not usual, and nothing has changed."""
    prepared = prepare_append(row, write.leader_epoch, write.batches, producers.changed, producers.cache, _TOOLS)
    if prepared is None:
        return None
    producers.changed |= prepared[2]
    return prepared[0], prepared[1]
