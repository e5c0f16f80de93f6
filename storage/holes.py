"""Gives parts of a file back to the file system: fallocate(2) with FALLOC_FL_PUNCH_HOLE. They then read as zeros."""

import ctypes
import errno
import os
from pathlib import Path

_KEEP_SIZE, _PUNCH_HOLE = 1, 2
_PROBE_BYTES = 4096


def punch(descriptor: int, position: int, size: int) -> None:
    """Make a hole. It is not durable. Raises OSError."""
    if _fallocate is None:
        raise OSError(errno.ENOSYS, os.strerror(errno.ENOSYS))
    while _fallocate(descriptor, _KEEP_SIZE | _PUNCH_HOLE, ctypes.c_int64(position), ctypes.c_int64(size)):
        if (number := ctypes.get_errno()) != errno.EINTR:
            raise OSError(number, os.strerror(number))


def why_no_holes(file: Path) -> str | None:
    """Return why a file cannot get holes. None: it can. Its content does not change."""
    try:
        with file.open("r+b") as opened:
            punch(opened.fileno(), file.stat().st_size, _PROBE_BYTES)
    except OSError as error:
        return None if error.errno in (errno.ENOSPC, errno.EDQUOT) else str(error)
    return None


_fallocate = getattr(ctypes.CDLL(None, use_errno=True), "fallocate", None)
