"""The open files of a store: the LMDB environment of the state store, the journal and the segments.

The state store has the index and all state, the write-ahead journal the latest appends, and the segments the older
batches. All disk access of an open store goes through a `StoreEnvironment`.

Two kinds of space are set aside: `reserve_bytes` are left free on the file system, and the ballast (see below) is
allocated in advance. The map is LMDB's memory map of the state store, and a key space is one of its named databases.

Invariants: only one process uses the store at a time. Commits of the state store are synchronous at every durability
level. Its map is never writable, because a full disk would then cause a SIGBUS. A file that is unformatted, foreign,
too new, cut short or older than its last commit is refused and not changed.
"""

import errno
import logging
import os
import time
from collections import deque
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import lmdb

from penstock import _system
from penstock.storage.directory import (
    DATA_FILE,
    JOURNAL_FILE,
    READERS_FILE,
    SEGMENTS,
    lock_directory,
)
from penstock.storage.errors import (
    CommitFailedError,
    DamagedStoreError,
    ForeignStoreError,
    NewerFormatError,
    NotFormattedError,
    OlderFormatError,
    StorageError,
)
from penstock.storage.journal_file import StoreJournalFile
from penstock.storage.layout import DATABASES, FIRST_FORMAT, FORMAT_VERSION, LOCAL, REPAIR, damaged, unseal
from penstock.storage.locks import StateReaders
from penstock.storage.meta_pages import (
    EXISTING_FILE,
    DamagedMetaPagesError,
    check_commit_number,
    note_commit,
    noted_commit,
    read_meta_page,
)
from penstock.storage.rows import unreadable
from penstock.storage.segment_files import SegmentFiles, sync_directory
from penstock.storage.system_errors import remedy_of
from penstock.storage.types import StoreIdentity

# ---- the ballast
#
# The end of the state store's file, behind the pages that LMDB has used.
#
# The file is kept longer than its pages, so that a file that was cut short is recognized. The first part behind the
# pages is the ballast: it is allocated on the file system. Appends are refused long before the ballast is used
# (`disk_space`). So checkpoints and deleting always find free blocks, whatever others do to the file system. The
# ballast is allocated, not written (ADR 18).

_log = logging.getLogger(__name__)

AHEAD_BYTES = 64 * 1024 * 1024
"""The file is longer than its pages by at least half of this. Beyond the ballast it is a hole that uses no space."""
SMALL_SHARE = 8
"""The ballast for deleting and the reserve each take at most one part in this many of the file system."""
JOURNAL_SHARE = 1.25
"""The space that the journal's batches need in the state store, relative to the journal's size."""


class DiskBallast:
    """Disk space that is reserved at the end of one data file. Only the thread that commits may call `maintain`."""

    def __init__(self, file: Path, deleting_bytes: int, journal_bytes: int) -> None:
        """The ballast lets the state store take a full journal's batches. `deleting_bytes` 0 disables the ballast."""
        self.file = file
        self.size_bytes = deleting_bytes and deleting_bytes + int(journal_bytes * JOURNAL_SHARE)
        self.deleting_bytes = deleting_bytes
        self.leaves_bytes = 0
        """An allocation leaves this much free on the file system."""
        self.kept_bytes = deleting_bytes // 4
        """The part that is reserved for deleting. The rest may hold batches for a while, if that frees a segment."""
        self._least_bytes = self.size_bytes - deleting_bytes // 2  # when less than this is left, more is allocated
        self._length = file.stat().st_size
        self._allocated = 0
        """The blocks are allocated from the pages in use up to this position. 0: not known yet."""
        self._failed = False
        self.is_over_quota = False
        """A quota has refused the last allocation. The file system's free space does not show that."""

    def maintain(self, needed: int, *, retry: bool = False) -> bool:
        """Keep the ballast after the pages, which now need `needed` bytes. Return False if there is no space for it.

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
        try:
            self._allocate_to(needed, needed + self.size_bytes)
        except OSError as error:
            self.is_over_quota = error.errno == errno.EDQUOT
            if not self._failed:
                remedy = remedy_of(error) or "check the disk"
                _log.warning("cannot allocate the ballast of %s, will retry: %s; %s", self.file, error, remedy)
                with suppress(OSError):  # after a conversion there is none at all, and deleting needs some
                    self._allocate_to(needed, needed + min(self.kept_bytes, free_bytes(self.file) // 3))
            return False
        self.is_over_quota = False
        return True

    def _allocate_to(self, needed: int, end: int) -> None:
        """Check the free space first. Some file systems use up all of it before they report that it is not enough."""
        if end - self.file.stat().st_blocks * 512 > max(0, free_bytes(self.file) - self.leaves_bytes):
            raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))
        if (start := max(needed, self._allocated)) < end:
            with self.file.open("r+b", buffering=0) as file:
                _system.allocate(file.fileno(), start, end - start)
            self._allocated, self._length = end, max(self._length, end)


def free_bytes(path: Path) -> int:
    """Return the free space that this process may use on the file system of `path`."""
    stats = os.statvfs(path)
    return stats.f_bavail * stats.f_frsize


def small_share(path: Path, wanted_bytes: int) -> int:
    """Return `wanted_bytes`, or less if the file system of `path` is small."""
    stats = os.statvfs(path)
    return min(wanted_bytes, stats.f_blocks * stats.f_frsize // SMALL_SHARE)


# ---- the environment

DURABILITIES = ("commit", "interval", "os")
MAP_BYTES = 1 << 30
"""The largest initial map size of the state store. The map is doubled whenever half of it is used."""
SMALLEST_JOURNAL_BYTES = 64 * 1024
_META_BYTES = 2 * 4096
_IDENTITY = (b"format", b"cluster_id", b"node_id", b"store_id")
STATE_NOTE, _JOURNAL_NOTE = range(2)  # where the lock file notes the last commit, and the last synced group


@dataclass(frozen=True, slots=True)
class StoreOptions:
    """How a store is opened. Sizes in bytes."""

    durability: str = "commit"
    map_bytes: int = 0  # a limit like limit_bytes, under the name that it had when the store was one mapped file
    limit_bytes: int = 0  # appends are refused above this; 0: the size of the file system less reserve_bytes
    reserve_bytes: int = 256 * 1024 * 1024  # left free on the file system; less on a small one
    ballast_bytes: int = 64 * 1024 * 1024  # allocated in advance for deleting on a full disk; less on a small one
    nearly_full_share: float = 0.85  # share of the capacity from which the store counts as nearly full
    max_readers: int = 512
    producer_cache: int = 100_000  # producer states kept in memory
    journal_bytes: int = 64 * 1024 * 1024  # appends wait when it is full; less on a small file system

    def __post_init__(self) -> None:
        """Refuse an unknown level: a typing error must not lead to a weaker one."""
        if self.durability not in DURABILITIES:
            raise StorageError(f"durability {self.durability!r} is not one of {', '.join(DURABILITIES)}")


@contextmanager
def opening_errors(path: Path) -> Iterator[None]:
    """Raise what fails while a store's files are opened as a StorageError that says what to do."""
    try:
        yield
    except DamagedMetaPagesError as error:
        raise damaged(str(error)) from error
    except lmdb.Error as error:
        raise unreadable(f"{path} cannot be opened", error) from error
    except OSError as error:
        remedy = remedy_of(error) or "check the disk"
        raise StorageError(f"{path} cannot be opened: {error}; {remedy}") from error


class StoreEnvironment:
    """The files of an open store. `db[name]` is the handle of a key space of the state store."""

    def __init__(
        self, path: Path, options: StoreOptions, cluster_id: str | None = None, node_id: int | None = None
    ) -> None:
        """Open a store of the current format. If `cluster_id` or `node_id` is given, it must belong to it.

        Raises NotFormattedError, StoreLockedError, NewerFormatError, OlderFormatError, ForeignStoreError,
        DamagedStoreError, StorageError.
        """
        self.path = path
        self.options = options
        self.format = FORMAT_VERSION
        self.early_damage: deque[DamagedStoreError] = deque(maxlen=1_000_000)
        """The damage that is found before a listener is set."""
        self.on_damage: Callable[[DamagedStoreError], None] = self.early_damage.append
        self.is_open = True
        """False from the beginning of `close` on, and when the state store has lost its map."""
        self.segments = SegmentFiles(path / SEGMENTS)
        self._readers = StateReaders()
        with ExitStack() as closing, opening_errors(path):
            self._lock = lock_directory(path)
            closing.callback(os.close, self._lock)
            self._open(closing, cluster_id, node_id)
            self._closing = closing.pop_all()

    def _open(self, closing: ExitStack, cluster_id: str | None, node_id: int | None) -> None:
        self._check_length(_META_BYTES)  # LMDB would create a new store in an empty file
        self._open_state(closing, cluster_id, node_id)
        self.db = {name: self.lmdb.open_db(name.encode(), create=False) for name in DATABASES}
        self._fit_map()
        self.journal_file = StoreJournalFile(self.path / JOURNAL_FILE, direct=self.options.durability == "commit")
        closing.callback(self.journal_file.close)
        self.reserve_bytes = small_share(self.path, self.options.reserve_bytes)
        journal_file_bytes = (self.path / JOURNAL_FILE).stat().st_size  # it may have grown under a higher limit
        # The journal takes at most a sixteenth of the file system or of the limit, but its file never shrinks.
        self.journal_bytes = max(
            self._share(2 * self.options.journal_bytes) // 2, SMALLEST_JOURNAL_BYTES, journal_file_bytes
        )
        self.ballast = DiskBallast(self.path / DATA_FILE, self._share(self.options.ballast_bytes), self.journal_bytes)
        self.has_ballast = self.ballast.maintain(self.paged_bytes())

    def _open_state(self, closing: ExitStack, cluster_id: str | None, node_id: int | None) -> None:
        """Open and check DATA_FILE."""
        file = self.path / DATA_FILE
        meta = read_meta_page(file)
        # Reading beyond the end would cause a SIGBUS, and LMDB would call a damaged size a lack of memory.
        self._check_length(meta.needed_bytes)
        readers = closing.enter_context(ExitStack())  # closed after LMDB
        self.lmdb = closing.enter_context(_open(self.path, self.options))
        self._page_bytes = int(self.lmdb.stat()["psize"])
        try:
            self.db = {"store": self.lmdb.open_db(b"store", create=False)}
        except lmdb.NotFoundError as error:
            raise no_store(self.path) from error
        if check_format(self) < FORMAT_VERSION:  # before opening other key spaces: a newer format may not have them
            raise damaged(f"{file} has an older format and cannot be read")
        check_commit_number(file, self._lock, meta.commit, STATE_NOTE)
        self.identity = read_identity(self)
        check_identity(self.path, self.identity, cluster_id, node_id)
        self._allocate_readers(readers)

    def _share(self, wanted_bytes: int) -> int:
        size = small_share(self.path, wanted_bytes)
        return min(size, self.options.limit_bytes // SMALL_SHARE) if self.options.limit_bytes else size

    def _allocate_readers(self, closing: ExitStack) -> None:
        """Allocate the file of LMDB's reader table. Otherwise, on a full disk, a thread's first read could cause a
        SIGBUS.

        The file stays open until the environment is closed. When a process closes any descriptor of a file, it loses
        all its POSIX locks on it, including LMDB's, which says that the table is in use. Then the next process that
        reads the store, such as a compaction, would create the table anew during a commit. That commit would build on
        an old page and damage the store.
        """
        file = self.path / READERS_FILE
        descriptor = os.open(file, os.O_RDWR | os.O_CLOEXEC)
        closing.callback(os.close, descriptor)
        _system.allocate(descriptor, 0, file.stat().st_size)

    def close(self) -> None:
        """Close all files and release the lock."""
        self.is_open = False
        self._closing.close()

    def now_ms(self) -> int:
        """Return the wall time. Only the time at which segments are rewritten depends on it."""
        return time.time_ns() // 1_000_000

    def report_damage(self, error: DamagedStoreError) -> None:
        """Call `on_damage` on this thread, because a read found damage.

        After `close`, reads may fail without damage.
        """
        if self.is_open:
            self.on_damage(error)

    # ---- the state store

    def begin(self, *, write: bool = False) -> Any:
        """Begin a transaction. Reads return memoryviews that are valid until it ends."""
        return self.lmdb.begin(write=write, buffers=True)

    def reading(self) -> StateReaders:
        """Return the context that a thread must enter for a read transaction, unless it is the one that commits."""
        return self._readers

    def away[Found](self, txn: Any, read: Callable[[], Found]) -> Found:
        """Read a segment within `reading`. Raises SnapshotRevokedError."""
        try:
            return self._readers.away(txn, read)
        finally:
            del txn  # a traceback would otherwise hold its slot in LMDB's reader table

    def commit_number(self) -> int:
        """Return the number of the last commit."""
        return int(self.lmdb.info()["last_txnid"])

    def after_commit(self) -> None:
        """Record the commit's number, and maintain ballast and map. Called after each commit."""
        _system.flush_drive(self._lock)  # on macOS, LMDB leaves the commit's meta page in the drive's cache
        note_commit(self._lock, self.commit_number(), STATE_NOTE)
        self.has_ballast = self.ballast.maintain(self.paged_bytes())
        self._fit_map()

    def _fit_map(self) -> None:
        self._readers.note_size(paged_bytes := self.paged_bytes())
        while 2 * paged_bytes > self.lmdb.info()["map_size"]:
            self.grow_map()

    def grow_map(self) -> None:
        """Double the address space of the state store. Called by the thread that commits, between transactions.

        Raises CommitFailedError: LMDB has given up the former map by then.
        """
        size = 2 * self.lmdb.info()["map_size"]
        with self._readers.excluded():
            try:
                self.lmdb.set_mapsize(size)
            except lmdb.Error as error:
                self.is_open = False
                text = f"cannot map {size} bytes for the state store at {self.path}: {error}"
                raise CommitFailedError(f"{text}; {remedy_of(error) or 'start the node again'}") from error

    def forget_dead_readers(self) -> None:
        """Release the pages of readers whose process was killed, such as a compaction. They would never be reused."""
        self.lmdb.reader_check()

    def retry_ballast(self) -> None:
        """Try again to allocate the ballast, if there was no space for it before. Called by the thread that commits."""
        self.has_ballast = self.ballast.maintain(self.paged_bytes(), retry=True)

    def replace_data_file(self, file: Path, commit: int) -> None:
        """Replace the state store's file with a complete and synced one of a later commit.

        After a crash, one of the two is there. The environment still has the old file open, and may only be closed. The
        number of the later commit is recorded only after the new file is certain to have its name. If it were recorded
        sooner, a power loss could leave the old file beside it, which would then be refused.
        """
        file.replace(self.path / DATA_FILE)
        sync_directory(self.path)
        note_commit(self._lock, commit, STATE_NOTE)

    # ---- the other files

    def note_synced(self, group: int) -> None:
        """Record that the journal is durable up to a group. The record may not survive a power loss."""
        note_commit(self._lock, group, _JOURNAL_NOTE)

    def noted_synced(self) -> int:
        """Return what `note_synced` has recorded, or less."""
        return noted_commit(self._lock, _JOURNAL_NOTE)

    # ---- space

    def used_bytes(self, txn: Any) -> int:
        """Return the size of the state store's pages that hold rows, including rows that wait to be deleted.

        Raises DamagedStoreError if LMDB's counts are impossible. The store would otherwise count as full for good.
        """
        pages: int = 0
        for database in self.db.values():
            stat = txn.stat(database)
            pages += stat["branch_pages"] + stat["leaf_pages"] + stat["overflow_pages"]
        if pages * self._page_bytes > self.paged_bytes():
            raise damaged(f"{self.path / DATA_FILE} counts {pages} pages in use, which is more than it has")
        return pages * self._page_bytes

    def disk_bytes(self) -> int:
        """Return the size of the state store's file on disk."""
        return (self.path / DATA_FILE).stat().st_blocks * 512

    def paged_bytes(self) -> int:
        """Return the length of the state store's file up to its last page."""
        return int((self.lmdb.info()["last_pgno"] + 1) * self._page_bytes)

    def free_bytes(self) -> int:
        """Return the free space on the file system that this process may use."""
        return 0 if self.ballast.is_over_quota else free_bytes(self.path)

    def lacks_inodes(self) -> bool:
        """Whether the file system can take no further file. Some have no limit, and count none."""
        stats = os.statvfs(self.path)
        return stats.f_files > 0 and stats.f_favail == 0

    def _check_length(self, needed: int) -> None:
        length = (self.path / DATA_FILE).stat().st_size
        if length < needed:
            raise damaged(f"{self.path / DATA_FILE} was cut short: it has {length} of {needed} bytes")


def _open(path: Path, options: StoreOptions) -> Any:
    """Open the state store. LMDB maps at least the pages in use. Nothing is read ahead: rows are looked up singly."""
    return lmdb.open(
        str(path),
        map_size=_system.address_space_share(MAP_BYTES),
        max_dbs=len(DATABASES),
        max_readers=options.max_readers,
        writemap=False,
        readahead=False,
        create=False,
        mode=0o600,
        lib_version=EXISTING_FILE,
    )


def no_store(path: Path) -> NotFormattedError:
    """Return the error for a file that is not a store. It may belong to another program, or be damaged."""
    text = f"{path} holds an LMDB file that is not a Penstock store; correct data_dir"
    return NotFormattedError(f"{text}, or if this was the node's store, it is damaged: {REPAIR}")


def format_of(txn: Any, database: Any) -> int | None:
    """Return the format version that is in the key space `store`. Raises DamagedStoreError."""
    row = txn.get(b"format", db=database)
    return None if row is None else int(LOCAL.unpack(unseal(b"format", row))[0])


def check_format(environment: StoreEnvironment) -> int:
    """Return the format version. Raises NotFormattedError, NewerFormatError, OlderFormatError."""
    with environment.begin() as txn:
        version = format_of(txn, environment.db["store"])
    if version is None:
        raise no_store(environment.path)
    if version > FORMAT_VERSION:
        raise NewerFormatError(
            f"{environment.path} has format {version}, but this version of Penstock reads only up to {FORMAT_VERSION}; "
            "start it with the version that wrote it, or a newer one"
        )
    if version < FIRST_FORMAT:
        raise OlderFormatError(
            f"{environment.path} has format {version}, but this version of Penstock reads only {FIRST_FORMAT} and "
            f"newer; nothing was changed: start it with the version that wrote it, or {REPAIR}"
        )
    return version


def read_identity(environment: StoreEnvironment) -> StoreIdentity:
    """Read the store's identity. Raises DamagedStoreError."""
    values = []
    with environment.begin() as txn:
        for name in _IDENTITY:
            row = txn.get(name, db=environment.db["store"])
            if row is None:
                raise damaged("its identity is incomplete")
            values.append(unseal(name, row))
    return StoreIdentity(values[1].decode(), LOCAL.unpack(values[2])[0], values[3])


def check_identity(path: Path, found: StoreIdentity, cluster_id: str | None, node_id: int | None) -> None:
    """Refuse the store of another cluster or node. Raises ForeignStoreError."""
    if cluster_id is not None and found.cluster_id != cluster_id:
        text = f"{path} belongs to cluster {found.cluster_id!r}, not {cluster_id!r}"
        raise ForeignStoreError(f"{text}; correct data_dir")
    if node_id is not None and found.node_id != node_id:
        text = f"{path} belongs to node {found.node_id}, not {node_id}"
        raise ForeignStoreError(f"{text}; correct data_dir or node_id")
