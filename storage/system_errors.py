"""Advice for errors of the system that are no fault of a file, such as a lack of space, memory or permission.

The consensus journal uses it too, so this module imports nothing from the store.
"""

import errno
import os

FREE_SPACE = "free space on the disk"
_NOT_THE_FILE = {
    (errno.ENOMEM,): "give the process more memory or address space (ulimit -v, LimitAS in systemd)",
    (errno.EMFILE, errno.ENFILE): "raise the limit of open files (ulimit -n, LimitNOFILE in systemd)",
    (errno.ENOSPC, errno.EDQUOT): FREE_SPACE,
    (errno.EACCES, errno.EPERM): "let the node's user read and write all of its data directory",
    (errno.EROFS,): "mount the file system for writing",
    (errno.ENODEV, errno.ENOLCK, errno.ENOSYS, errno.EOPNOTSUPP): "use a file system that can map and lock files",
    (errno.EAGAIN, errno.EINTR, errno.EBUSY): "try again",
}


def remedy_of(error: Exception) -> str | None:
    """Return a remedy if an LMDB or system error says nothing about a file's content, or None if it may be damage.

    lmdb gives only the text of the system's error, behind the name of a file or function.
    """
    text = (error.strerror or "") if isinstance(error, OSError) else str(error)
    for numbers, remedy in _NOT_THE_FILE.items():
        if any(text.endswith(os.strerror(number)) for number in numbers):
            return remedy
    return None
