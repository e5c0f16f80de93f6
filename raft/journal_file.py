"""The journal's data file: creating, locking and opening it, and keeping it long enough.

Invariants: only one process uses the journal at a time. The file gets its name when it is complete. So a file that
exists was formatted completely, and its node may have voted. A file that was cut short, or whose two meta pages do not
match, is refused before LMDB opens it. Otherwise a read beyond the end would cause a SIGBUS, and LMDB would create a
new journal in an empty file. The lock file contains the number of the last commit, written after that commit. A data
file that is older is refused too. The reserve is allocated on the file system, so that a full data store beside the
journal cannot stop the controller.
"""

import errno
import fcntl
import logging
import os
from collections.abc import Callable
from pathlib import Path
from typing import Any

import lmdb

from penstock.raft.errors import (
    AlreadyFormattedError,
    JournalError,
    JournalLockedError,
    JournalWriteError,
    NotFormattedError,
    damaged,
)
from penstock.storage.meta_pages import (
    EXISTING_FILE,
    NEW_FILE,
    DamagedMetaPagesError,
    check_commit_number,
    note_commit,
    read_meta_page,
)

DATA_FILE = "data.mdb"
LOCK_FILE = "penstock.lock"
UNFINISHED = "format.tmp"
"""A journal that is being formatted. If a crash leaves it behind, it is worthless: no node has used it."""
DATABASES = (b"log", b"meta")
MAP_BYTES = 64 * 1024**2
"""Address space at first, or more if the journal is larger. It is doubled whenever a commit does not fit."""
RESERVE_BYTES = 64 * 1024**2  # allocated in advance; many times the size of a journal between two snapshots
SMALL_SHARE = 8
"""The default reserve takes at most one part in this many of a file system."""
AHEAD_BYTES = 64 * 1024**2
"""The file is longer than its pages by at least half of this. Behind the reserve it is a hole that uses no space."""
RETRY_COMMITS = 1_000
"""If there was no space to extend the reserve, that is tried again after this many commits."""
STRUCTURE_ERRORS = (
    lmdb.BadDbiError,
    lmdb.BadTxnError,
    lmdb.BadValsizeError,
    lmdb.CorruptedError,
    lmdb.CursorFullError,
    lmdb.IncompatibleError,
    lmdb.InvalidError,
    lmdb.KeyExistsError,
    lmdb.NotFoundError,
    lmdb.PageFullError,
    lmdb.PageNotFoundError,
    lmdb.VersionMismatchError,
)
"""LMDB's errors for pages that are not what it wrote. BadTxnError is one of them: an unreported error made the
transaction invalid. All other errors come from the disk or from limits of this process."""

log = logging.getLogger(__name__)


class JournalFile:
    """An open LMDB environment, and the lock that keeps out other processes."""

    def __init__(self, path: Path, reserve: int) -> None:
        """Raises NotFormattedError, JournalLockedError, DamagedJournalError, JournalError."""
        self.file = path / DATA_FILE
        self._reserve = reserve
        self._allocated = reserve  # from the beginning of the file
        self._retry_commit = 0
        self._handle = _lock(path)
        try:
            self.lmdb = self._open(reserve)
        except BaseException:
            os.close(self._handle)
            raise
        self._is_open = True

    def _open(self, reserve: int) -> Any:
        try:
            self._page_bytes = self._check()
            if self._length() < reserve:
                log.warning("%s is shorter than when it was created; allocating its reserve again", self.file)
                _reserve(self.file, reserve)
            elif _disk_bytes(self.file) < reserve:  # the file system was small when the journal was created
                self._allocated = 0
            environment = _environment(self.file.parent, create=False)
        except STRUCTURE_ERRORS as error:
            raise damaged(f"{self.file} cannot be opened: {error}") from error
        except (lmdb.Error, OSError) as error:
            raise JournalError(f"{self.file} cannot be opened: {error}") from error
        self._ahead = self._length()
        return environment

    def _check(self) -> int:
        """Check the file and return its page size. Raises DamagedJournalError if it is too short or too old."""
        try:
            head = read_meta_page(self.file)
            if self._length() < head.needed_bytes:
                raise damaged(f"{self.file} was cut short: it has {self._length()} of {head.needed_bytes} bytes")
            check_commit_number(self.file, self._handle, head.commit)
        except DamagedMetaPagesError as error:
            raise damaged(str(error)) from error
        return head.page_bytes

    @property
    def commit_number(self) -> int:
        """The number of committed transactions, as LMDB counts them."""
        return int(self.lmdb.info()["last_txnid"])

    def commit(self, write: Callable[[Any], None]) -> None:
        """Let `write` fill a transaction, perhaps more than once, and commit it. No other transaction may be open."""
        while True:
            try:
                with self.lmdb.begin(write=True) as transaction:
                    write(transaction)
            except lmdb.MapFullError:
                self.lmdb.set_mapsize(2 * self.lmdb.info()["map_size"])
            else:
                return

    def after_commit(self) -> None:
        """Record the number of a commit, and keep the file longer than its pages.

        LMDB does not write pages at the end of the file that one transaction allocates and frees. So an intact file
        could be shorter than its last page, and would look like one that was cut short.
        """
        info = self.lmdb.info()
        note_commit(self._handle, info["last_txnid"])
        needed = int((info["last_pgno"] + 1) * self._page_bytes)
        if self._ahead - needed < AHEAD_BYTES // 2:
            self._ahead = max(self._length(), needed + AHEAD_BYTES)
            os.truncate(self.file, self._ahead)
        if self._reserve and self._allocated - needed < self._reserve // 2:
            self._allocate(needed, info["last_txnid"])

    def _allocate(self, needed: int, commit: int) -> None:
        """Allocate a new reserve behind the pages, because half of the old one is used."""
        if commit < self._retry_commit:
            return
        try:
            _check_room(self.file, needed + self._reserve)
            with self.file.open("r+b") as data:
                os.posix_fallocate(data.fileno(), needed, self._reserve)
        except OSError as error:
            if not self._retry_commit:
                text = (
                    "%s has used half of its reserve, and it cannot be extended, will retry: %s; free space on the disk"
                )
                log.warning(text, self.file, error)
            self._retry_commit = commit + RETRY_COMMITS
            return
        self._allocated, self._retry_commit = needed + self._reserve, 0
        self._ahead = max(self._ahead, self._allocated)

    def _length(self) -> int:
        return self.file.stat().st_size

    def close(self) -> None:
        """Close the environment and release the lock."""
        if self._is_open:
            self._is_open = False
            self.lmdb.close()
            os.close(self._handle)


def make(path: Path, reserve: int, fill: Callable[[Any], None]) -> None:
    """Create a journal in an empty directory. `fill` writes its first records into the environment.

    The file gets its name last. After a crash there is either a complete journal, or none and this can be repeated.
    """
    unfinished, its_lock = path / UNFINISHED, path / f"{UNFINISHED}-lock"
    try:
        path.mkdir(parents=True, exist_ok=True)
        if not {entry.name for entry in path.iterdir()} <= {unfinished.name, its_lock.name}:
            raise AlreadyFormattedError(f"{path} is not empty; a journal can only be created in an empty directory")
        for left in (unfinished, its_lock):
            left.unlink(missing_ok=True)
        _fill(unfinished, reserve, fill)
        its_lock.unlink()
        unfinished.rename(path / DATA_FILE)
        _sync_directory(path)
        _sync_directory(path.parent)
    except (lmdb.Error, OSError) as error:
        raise JournalWriteError(f"{path}: the journal could not be created: {error}") from error


def _fill(file: Path, reserve: int, fill: Callable[[Any], None]) -> None:
    environment = _environment(file, create=True)
    try:
        for name in DATABASES:
            environment.open_db(name)
        _reserve(file, reserve)
        fill(environment)
    finally:
        environment.close()


def _environment(place: Path, *, create: bool) -> Any:
    """Open LMDB in a directory. With `create`, create the file `place` itself, which must not exist."""
    return lmdb.open(
        str(place),
        map_size=MAP_BYTES,
        max_dbs=len(DATABASES),
        subdir=not create,
        create=create,
        max_readers=8,
        mode=0o600,
        lib_version=NEW_FILE if create else EXISTING_FILE,
    )


def _reserve(file: Path, size: int) -> None:
    with file.open("r+b") as data:
        if os.fstat(data.fileno()).st_size < size:
            os.posix_fallocate(data.fileno(), 0, size)
            os.fsync(data.fileno())


def default_reserve(path: Path) -> int:
    """Return the size of the reserve for a journal in this directory. Looks at the nearest parent that exists."""
    while not path.exists():
        path = path.parent
    stats = os.statvfs(path)
    return min(RESERVE_BYTES, stats.f_blocks * stats.f_frsize // SMALL_SHARE)


def _disk_bytes(file: Path) -> int:
    return file.stat().st_blocks * 512


def _check_room(file: Path, wanted: int) -> None:
    """Check the free space first. Some file systems use up all of it before they report that it is not enough."""
    stats = os.statvfs(file)
    if wanted - _disk_bytes(file) > stats.f_bavail * stats.f_frsize:
        raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))


def _sync_directory(path: Path) -> None:
    descriptor = os.open(path, os.O_RDONLY)
    try:
        os.fsync(descriptor)
    finally:
        os.close(descriptor)


def _lock(path: Path) -> int:
    if not (path / DATA_FILE).is_file():
        raise NotFormattedError(
            f"there is no journal at {path}; create one with `penstockd format` (if this node has run before, its disk "
            "is lost or not mounted: mount it, or use --join, because the node may have voted)"
        )
    handle = os.open(path / LOCK_FILE, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600)
    try:
        fcntl.flock(handle, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except OSError as error:
        os.close(handle)
        raise JournalLockedError(f"{path} is in use by another process; stop that one first") from error
    return handle
