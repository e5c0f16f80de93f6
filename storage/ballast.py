"""The end of the state store's file, behind the pages that LMDB has used.

The file is kept longer than its pages, so that a file that was cut short is recognized. The first part behind the pages
is the ballast: it is allocated on the file system. Appends are refused long before the ballast is used (`room`). So
checkpoints and deleting always find free blocks, whatever others do to the file system. The ballast is allocated, not
written (ADR 18).
"""

import errno
import logging
import os
from pathlib import Path

_log = logging.getLogger(__name__)

AHEAD_BYTES = 64 * 1024 * 1024
"""The file is longer than its pages by at least half of this. Beyond the ballast it is a hole that uses no space."""
SMALL_SHARE = 8
"""The ballast for deleting and the reserve each take at most one part in this many of the file system."""
JOURNAL_SHARE = 1.25
"""What the batches of the journal take in the state store, relative to the journal."""


class Ballast:
    """The ballast of one data file. Only the thread that commits may call `maintain`."""

    def __init__(self, file: Path, deleting_bytes: int, journal_bytes: int) -> None:
        """It covers a full journal, whose batches go inline on a full disk. `deleting_bytes` 0: there is no ballast."""
        self.file = file
        self.size_bytes = deleting_bytes and deleting_bytes + int(journal_bytes * JOURNAL_SHARE)
        self.kept_bytes = deleting_bytes // 4
        """So much is for deleting alone. The rest may hold batches for a while, if that frees a segment."""
        self._least_bytes = self.size_bytes - deleting_bytes // 2
        self._length = file.stat().st_size
        self._allocated = 0
        """The blocks are allocated from the pages in use up to this position. 0: not known yet."""
        self._failed = False

    def maintain(self, needed: int, *, retry: bool = False) -> bool:
        """Keep the ballast behind the pages, which now need `needed` bytes. False: there is no space for it.

        After a failure, allocation is tried again only with `retry`.
        """
        if self._length - needed < AHEAD_BYTES // 2:
            self._length = max(self.file.stat().st_size, needed + AHEAD_BYTES)
            os.truncate(self.file, self._length)
        if self._allocated - needed < self._least_bytes and (retry or not self._failed):
            self._failed = not self._allocate(needed)
        return not self._failed

    def _allocate(self, needed: int) -> bool:
        if not self.size_bytes:
            return True
        start = max(needed, self._allocated)
        try:
            self._check_room(needed + self.size_bytes)
            with self.file.open("r+b", buffering=0) as file:
                os.posix_fallocate(file.fileno(), start, needed + self.size_bytes - start)
        except OSError as error:
            if not self._failed:
                _log.warning(
                    "cannot allocate the ballast of %s, will retry: %s; free space on the disk", self.file, error
                )
            return False
        self._allocated = needed + self.size_bytes
        self._length = max(self._length, self._allocated)
        return True

    def _check_room(self, wanted: int) -> None:
        """Check the free space first. Some file systems use up all of it before they report that it is not enough."""
        stats = os.statvfs(self.file)
        missing = wanted - self.file.stat().st_blocks * 512
        if missing > stats.f_bavail * stats.f_frsize:
            raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))


def small_share(path: Path, wanted_bytes: int) -> int:
    """Return `wanted_bytes`, or less if the file system of `path` is small."""
    stats = os.statvfs(path)
    return min(wanted_bytes, stats.f_blocks * stats.f_frsize // SMALL_SHARE)
