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
Portion = tuple[str, int, DamagedBlockError | None]
"""One step of the check: the position to resume from ("LOG OFFSET END"), the bytes read, and any damage found."""


def portions(store: Store, logs: Iterable[Log], position: str = "") -> Iterator[Portion]:
    """Read the logs from `position` on, and report damage. Any thread may advance this. Raises StorageError."""
    first, *offsets = position.split(" ")
    for name, log in sorted({str(log.key): log for log in logs if str(log.key) >= first}.items()):
        with suppress(LogDroppedError):
            yield from _of_log(store, log, *(map(int, offsets) if name == first else (0, log.state.log_end_offset)))


def _of_log(store: Store, log: Log, at: int, end: int) -> Iterator[Portion]:
    segment = 0
    while block := log.look(lambda it: next(it.batches.blocks(max(at, it.state.first_offset), end), None)):  # noqa: B023  called at once
        if block.segment != segment:
            _uncache(store, log, segment, segment := block.segment)
        count = (block.size_bytes - block.payload_bytes) // BATCH_ROW_BYTES  # 0 in the legacy file
        found = read_range(log, at, block.end, (block.payload_bytes // max(1, count) + ROW_WEIGHT) * BATCHES)
        at = max(at + 1, found.damage.end if found.damage else found.end)
        size = sum(BATCH_ROW_BYTES + len(each.batch.payload) for each in found.batches)
        yield f"{log.key} {at} {end}", size, found.damage
    _uncache(store, log, segment)


def _uncache(store: Store, log: Log, *segments: int) -> None:
    for path in map(store.environment.segments.file, segments):
        with suppress(OSError), path.open("rb", buffering=0) as file:  # blocks outside of segments have no such file
            if not (log.is_cached and 0 <= time.time() - path.stat().st_mtime < HOT_S):
                _system.drop_cached(file.fileno())
