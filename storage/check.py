"""Scrubbing: reads all stored batches in small portions, to find damage early. The store may be written meanwhile."""

import time
from collections.abc import Iterable, Iterator
from contextlib import suppress

from penstock import _system
from penstock.storage import DamagedBlockError, Log, LogDroppedError, Store
from penstock.storage.layout import BATCH_ROW_BYTES
from penstock.storage.memtable import ROW_WEIGHT
from penstock.storage.repair import read_range

BATCHES = 128
"""A portion has at most about this many batches, all of one block. Other threads wait for the GIL meanwhile."""
HOT_S = 600
"""A leader's segment stays in the page cache if it was written within this time."""
type Portion = tuple[str, int, DamagedBlockError | None]
"""One step of the check: the position to resume from ("LOG OFFSET END"), the bytes read, and any damage found."""


def portions(store: Store, logs: Iterable[Log], position: str = "") -> Iterator[Portion]:
    """Read the logs from `position` on, and report damage. Any thread may advance this. Raises StorageError."""
    resume_key, *offsets = position.split(" ")
    for log in logs_from(logs, position):
        with suppress(LogDroppedError):
            yield from _of_log(
                store, log, *(map(int, offsets) if str(log.key) == resume_key else (0, log.state.log_end_offset))
            )


def logs_from(logs: Iterable[Log], position: str) -> list[Log]:
    """Return the logs with batches that a check has yet to finish at `position`, in its order."""
    resume_key = position.partition(" ")[0]
    left = (log for log in logs if str(log.key) >= resume_key and log.state.first_offset < log.state.log_end_offset)
    return sorted(left, key=lambda log: str(log.key))


def _of_log(store: Store, log: Log, offset: int, end: int) -> Iterator[Portion]:
    segment = 0
    while block := log.look(lambda it: next(it.batches.blocks(max(offset, it.state.first_offset), end), None)):  # noqa: B023  called at once
        if block.segment != segment:
            # Drop both the segment that is finished and the next one from the page cache.
            _uncache(store, log, segment, segment := block.segment)
        batch_count = (block.size_bytes - block.payload_bytes) // BATCH_ROW_BYTES  # 0 if it has no totals
        log_range = read_range(
            log, offset, block.end, (block.payload_bytes // max(1, batch_count) + ROW_WEIGHT) * BATCHES
        )
        offset = max(offset + 1, log_range.damage.end if log_range.damage else log_range.end)
        size = sum(BATCH_ROW_BYTES + len(each.batch.payload) for each in log_range.batches)
        yield f"{log.key} {offset} {end}", size, log_range.damage
    _uncache(store, log, segment)


def _uncache(store: Store, log: Log, *segments: int) -> None:
    for path in map(store.environment.segments.file, segments):
        with suppress(OSError), path.open("rb", buffering=0) as file:  # blocks outside of segments have no such file
            if not (log.is_cached and 0 <= time.time() - path.stat().st_mtime < HOT_S):
                _system.drop_cached(file.fileno())
