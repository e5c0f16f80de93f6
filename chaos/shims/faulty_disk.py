"""Makes the syncs of a node fail or slow, or its reads hang, and counts them, through a preloaded C library.

Owns the control file, which faulty_disk.c maps too; its fields are listed there. A sync is fsync, fdatasync, msync, or
a write to a file opened with O_DSYNC.
"""

import mmap
import os
from dataclasses import dataclass
from pathlib import Path

VARIABLE = "PENSTOCK_FAULTY_DISK"
SOURCE = Path(__file__).with_name("faulty_disk.c")
FOREVER = 1 << 62
_PASS, _FAIL, _DELAY_US, _CALLS, _FAILED, _DELAYED, _CACHE, _HANG, _HUNG = range(9)
_BYTES = 72


@dataclass(frozen=True, slots=True)
class SyncCounts:
    """Counts of syncs since the control file was created, of all processes that use it."""

    calls: int
    failed: int
    delayed: int


class FaultyDisk:
    """Controls one node's disk, whether the node runs or not. Settings also apply to its next process."""

    def __init__(self, path: Path) -> None:
        """Create the control file at `path`. At first nothing fails."""
        path.write_bytes(bytes(_BYTES))
        with path.open("r+b") as file:
            self._map = mmap.mmap(file.fileno(), _BYTES)
        self._fields = memoryview(self._map).cast("q")  # each assignment writes 8 bytes at once, as in C
        self.path = path

    def fail(self, syncs: int = FOREVER, after: int = 0) -> None:
        """Let `after` more syncs succeed, then `syncs` fail."""
        self._fields[_PASS] = after
        self._fields[_FAIL] = syncs

    def delay(self, milliseconds: float) -> None:
        """Delay each sync."""
        self._fields[_DELAY_US] = int(milliseconds * 1000)

    def hang_reads(self) -> None:
        """Let no read of a segment return until `heal`, but those that are part of an append."""
        self._fields[_HANG] = 1

    def hung_reads(self) -> int:
        """Return how many reads have hung so far."""
        return int(self._fields[_HUNG])

    def use_cache(self) -> None:
        """Simulate a volatile disk cache: a power loss drops unsynced direct writes to files opened from now on."""
        self._fields[_CACHE] = 1

    def heal(self) -> None:
        """Let all syncs and reads succeed again, without delay."""
        for field in (_FAIL, _PASS, _DELAY_US, _HANG):
            self._fields[field] = 0

    def counts(self) -> SyncCounts:
        """Return the counts so far."""
        return SyncCounts(*(int(self._fields[field]) for field in (_CALLS, _FAILED, _DELAYED)))


def environment(control: FaultyDisk) -> dict[str, str]:
    """Return the environment variables that the process needs in addition to LD_PRELOAD."""
    return {VARIABLE: os.fspath(control.path)}
