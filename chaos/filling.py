"""Fills a file system to the last block, for the chaos faults that simulate a full disk.

It uses one file in the root. Blocks are reserved but not written, so a full disk image takes no space on the real disk.
"""

import errno
import os
from pathlib import Path

FILLING = "filling"
"""Name of the file."""
ATTEMPTS = 200
"""How often `fill` tries. One attempt may not be enough, since other processes write and delete at the same time."""


def fill(root: Path, leave_bytes: int) -> int:
    """Reserve all but `leave_bytes`, rounded to a block. Return the free space left. Raises OSError."""
    file = os.open(root / FILLING, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600)
    try:
        for _ in range(ATTEMPTS):
            free_bytes, block = _free_and_block_bytes(file)
            wanted = (free_bytes - leave_bytes) // block * block
            if wanted <= 0:
                break
            _grow(file, wanted, block)
        os.fsync(file)
        return _free_and_block_bytes(file)[0]
    finally:
        os.close(file)


def _free_and_block_bytes(file: int) -> tuple[int, int]:
    stats = os.fstatvfs(file)
    return stats.f_bavail * stats.f_frsize, stats.f_frsize


def _grow(file: int, wanted: int, block: int) -> None:
    """Reserve this much more, or as much as fits: a file system needs some blocks for itself."""
    step = wanted
    while step >= block:
        try:
            os.posix_fallocate(file, os.fstat(file).st_size, step)
        except OSError as error:
            if error.errno != errno.ENOSPC:
                raise
            step //= 2
        else:
            return
