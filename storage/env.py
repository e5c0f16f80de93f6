"""The open files of a store: the LMDB environment of the state store, the journal, the segments and the legacy file.

All that the store does with its disk goes through an `Environment`.

Invariants: only one process uses the store at a time. Commits of the state store are synchronous at every durability
level. Its map is never writable, because a full disk would then cause a SIGBUS. A file that is unformatted, foreign,
too new, cut short or older than its last commit is refused and not changed.
"""

import os
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import lmdb

from penstock.storage.ballast import SMALL_SHARE, Ballast, small_share
from penstock.storage.blocks import LEGACY
from penstock.storage.directory import (
    DATA_FILE,
    JOURNAL_FILE,
    READERS_FILE,
    SEGMENTS,
    lock_directory,
    migrate,
)
from penstock.storage.errors import (
    DamagedStoreError,
    ForeignStoreError,
    NewerFormatError,
    NotFormattedError,
    OlderFormatError,
    SegmentGoneError,
    StorageError,
)
from penstock.storage.journal_file import JournalFile
from penstock.storage.layout import DATABASES, FIRST_FORMAT, FORMAT_VERSION, LOCAL, REPAIR, U64, damaged, unseal
from penstock.storage.legacy import LEGACY_FILE, LegacyFile
from penstock.storage.legacy_space import LegacySpace
from penstock.storage.meta_pages import (
    EXISTING_FILE,
    DamagedMetaPagesError,
    check_commit_number,
    note_commit,
    noted_commit,
    read_meta_page,
)
from penstock.storage.migration import FORMATS, OldStore
from penstock.storage.segment_files import SegmentFiles, is_shortage, sync_directory
from penstock.storage.types import StoreIdentity

DURABILITIES = ("commit", "interval", "os")
MAP_BYTES = 1 << 30
"""Address space for the state store at first. It is doubled whenever half of it is used."""
SMALLEST_JOURNAL_BYTES = 64 * 1024
_META_BYTES = 2 * 4096
_IDENTITY = (b"format", b"cluster_id", b"node_id", b"store_id")
_STATE_NOTE, _JOURNAL_NOTE = range(2)  # slots in the lock file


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


class Environment:
    """The files of an open store. `db[name]` is the handle of a key space of the state store."""

    def __init__(
        self, path: Path, options: StoreOptions, cluster_id: str | None = None, node_id: int | None = None
    ) -> None:
        """Migrates a store of an older format, unless it belongs to another cluster or node than the given ones.

        Raises NotFormattedError, StoreLockedError, NewerFormatError, OlderFormatError, ForeignStoreError,
        DamagedStoreError, StorageError.
        """
        self.path = path
        self.options = options
        self.format = FORMAT_VERSION
        self.on_damage: Callable[[DamagedStoreError], None] = lambda _: None
        self.is_open = True
        """False from the beginning of `close` on."""
        self.segments = SegmentFiles(path / SEGMENTS)
        self.legacy_space: LegacySpace | None = None
        self._unneeded_bytes = 0  # of a legacy file in which no log ever had batches
        self._legacy: LegacyFile | None = None
        self._readers = _Readers()
        with ExitStack() as closing:
            self._lock = lock_directory(path)
            closing.callback(os.close, self._lock)
            try:
                self._open(closing, cluster_id, node_id)
            except DamagedMetaPagesError as error:
                raise damaged(str(error)) from error
            except lmdb.Error as error:
                if is_shortage(error) and not isinstance(error, lmdb.MemoryError):  # that may be a damaged size
                    raise StorageError(f"{path} cannot be opened: {error}") from error
                raise damaged(f"{path} cannot be opened: {error}") from error
            self._closing = closing.pop_all()

    def _open(self, closing: ExitStack, cluster_id: str | None, node_id: int | None) -> None:
        self._check_length(_META_BYTES)  # LMDB would create a new store in an empty file
        self._migrate(cluster_id, node_id)
        self._open_state(closing, cluster_id, node_id)
        self.db = {name: self.lmdb.open_db(name.encode(), create=False) for name in DATABASES}
        self._fit_map()
        self._open_legacy()
        self.journal_file = JournalFile(self.path / JOURNAL_FILE, direct=self.options.durability == "commit")
        closing.callback(self.journal_file.close)
        self.reserve_bytes = small_share(self.path, self.options.reserve_bytes)
        grown = (self.path / JOURNAL_FILE).stat().st_size  # under other settings; it never shrinks
        self.journal_bytes = max(self._share(2 * self.options.journal_bytes) // 2, SMALLEST_JOURNAL_BYTES, grown)
        self.ballast = Ballast(self.path / DATA_FILE, self._share(self.options.ballast_bytes), self.journal_bytes)
        self.has_ballast = self.ballast.maintain(self.paged_bytes())

    def _migrate(self, cluster_id: str | None, node_id: int | None) -> None:
        """Migrate the store if it has format 3 to 5."""
        file = self.path / DATA_FILE
        # Below level `commit`, a power loss may have left an older format with any meta pages; its data is lost anyway.
        commit = read_meta_page(file).commit if self.options.durability == "commit" else None
        try:
            old = OldStore(file)
        except DamagedStoreError:
            if (self.path / JOURNAL_FILE).exists():  # a later format, which may be one of LMDB too
                return
            raise
        if old.format in FORMATS:
            if commit is not None:
                check_commit_number(file, self._lock, commit, _STATE_NOTE)
            check_identity(self, old.identity(), cluster_id, node_id)
            migrate(self.path, old, max(old.pages.commit, noted_commit(self._lock, _STATE_NOTE)))

    def _open_state(self, closing: ExitStack, cluster_id: str | None, node_id: int | None) -> None:
        """Open and check DATA_FILE."""
        file = self.path / DATA_FILE
        commit = read_meta_page(file).commit
        readers = closing.enter_context(ExitStack())  # closed after LMDB
        self.lmdb = closing.enter_context(_open(self.path, self.options))
        self._page_bytes = int(self.lmdb.stat()["psize"])
        self._check_length(self.paged_bytes())  # reading beyond the end would cause a SIGBUS
        try:
            self.db = {"store": self.lmdb.open_db(b"store", create=False)}
        except lmdb.NotFoundError as error:
            raise no_store(self.path) from error
        if check_format(self) in FORMATS:  # before opening other key spaces: a newer format may not have them
            raise damaged(f"{file} has an older format and cannot be read")
        check_commit_number(file, self._lock, commit, _STATE_NOTE)
        self.identity = read_identity(self)
        check_identity(self, self.identity, cluster_id, node_id)
        self._allocate_readers(readers)

    def _open_legacy(self) -> None:
        """Open the legacy file if the state store has named it. Whether a log still needs it, the store finds out."""
        file = self.path / LEGACY_FILE
        if not file.exists():
            return
        with self.begin() as txn:
            row = txn.get(b"legacy", db=self.db["store"])
            length = None if row is None else U64.unpack(unseal(b"legacy", row))[0]
        if length is None:
            self._unneeded_bytes = max(1, file.stat().st_blocks * 512)
            return
        self._legacy = LegacyFile(file)
        if self._legacy.pages.length != length:
            raise damaged(f"{file} is not the file that was migrated")
        self.legacy_space = LegacySpace(self._legacy.pages)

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
        try:
            os.posix_fallocate(descriptor, 0, file.stat().st_size)
        except OSError as error:
            raise StorageError(f"cannot allocate {file}: {error}; free space on the disk") from error

    def close(self) -> None:
        """Close all files and release the lock."""
        self.is_open = False
        self._legacy = self.legacy_space = None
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

    def reading(self) -> "_Readers":
        """Return what a thread must be in while it has a read transaction, unless it is the one that commits."""
        return self._readers

    def commit_number(self) -> int:
        """Return the number of the last commit."""
        return int(self.lmdb.info()["last_txnid"])

    def after_commit(self) -> None:
        """Record the commit's number, and maintain ballast and map. Called after each commit."""
        note_commit(self._lock, self.commit_number(), _STATE_NOTE)
        self.has_ballast = self.ballast.maintain(self.paged_bytes())
        self._fit_map()

    def _fit_map(self) -> None:
        while 2 * self.paged_bytes() > self.lmdb.info()["map_size"]:
            self.grow_map()

    def grow_map(self) -> None:
        """Double the address space of the state store. Called by the thread that commits, between transactions."""
        with self._readers.excluded():
            self.lmdb.set_mapsize(2 * self.lmdb.info()["map_size"])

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
        note_commit(self._lock, commit, _STATE_NOTE)

    # ---- the other files

    def note_synced(self, group: int) -> None:
        """Record that the journal is durable up to a group. The record may not survive a power loss."""
        note_commit(self._lock, group, _JOURNAL_NOTE)

    def noted_synced(self) -> int:
        """Return what `note_synced` has recorded, or less."""
        return noted_commit(self._lock, _JOURNAL_NOTE)

    def legacy(self) -> LegacyFile:
        """Return the legacy file. Raises SegmentGoneError."""
        legacy = self._legacy
        if legacy is None:
            raise SegmentGoneError(LEGACY)
        return legacy

    @property
    def legacy_bytes(self) -> int:
        """What is in use of the legacy file. 0: there is none."""
        space = self.legacy_space
        return self._unneeded_bytes if space is None else max(1, space.sizes[0])

    @property
    def legacy_spare_bytes(self) -> int:
        """What the legacy file takes on the disk beyond that, and is about to give back."""
        space = self.legacy_space
        return 0 if space is None else space.sizes[1]

    def drop_legacy(self) -> Callable[[], None]:
        """Give up the legacy file. Return what removes it, which takes long. Readers that have it finish."""
        held = [self._legacy]
        self._legacy, self.legacy_space, self._unneeded_bytes = None, None, 0

        def remove() -> None:
            (self.path / LEGACY_FILE).unlink(missing_ok=True)
            held.clear()

        return remove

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
        stats = os.statvfs(self.path)
        return stats.f_bavail * stats.f_frsize

    def _check_length(self, needed: int) -> None:
        length = (self.path / DATA_FILE).stat().st_size
        if length < needed:
            raise damaged(f"{self.path / DATA_FILE} was cut short: it has {length} of {needed} bytes")


class _Readers:
    """Counts the threads that read, because the map can only be replaced while there is no transaction."""

    def __init__(self) -> None:
        self._changed = threading.Condition(threading.Lock())
        self._count = 0
        self._is_excluded = False

    def __enter__(self) -> None:
        with self._changed:
            while self._is_excluded:
                self._changed.wait()
            self._count += 1

    def __exit__(self, *_: object) -> None:
        with self._changed:
            self._count -= 1
            if self._is_excluded:
                self._changed.notify_all()

    @contextmanager
    def excluded(self) -> Iterator[None]:
        with self._changed:
            self._is_excluded = True
            try:
                self._changed.wait_for(lambda: not self._count)
                yield
            finally:
                self._is_excluded = False
                self._changed.notify_all()


def _open(path: Path, options: StoreOptions) -> Any:
    """Open the state store. LMDB maps at least the pages in use. Nothing is read ahead: rows are looked up singly."""
    return lmdb.open(
        str(path),
        map_size=MAP_BYTES,
        max_dbs=len(DATABASES),
        max_readers=options.max_readers,
        writemap=False,
        readahead=False,
        create=False,
        mode=0o600,
        lib_version=EXISTING_FILE,
    )


def no_store(path: Path) -> NotFormattedError:
    """The file may belong to any program, or be a damaged store."""
    text = f"{path} holds an LMDB file that is not a Penstock store; correct data_dir"
    return NotFormattedError(f"{text}, or if this was the node's store, it is damaged: {REPAIR}")


def format_of(txn: Any, database: Any) -> int | None:
    """Return the format version that is in the key space `store`. Raises DamagedStoreError."""
    row = txn.get(b"format", db=database)
    return None if row is None else int(LOCAL.unpack(unseal(b"format", row))[0])


def check_format(environment: Environment) -> int:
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


def read_identity(environment: Environment) -> StoreIdentity:
    """Read the store's identity. Raises DamagedStoreError."""
    values = []
    with environment.begin() as txn:
        for name in _IDENTITY:
            row = txn.get(name, db=environment.db["store"])
            if row is None:
                raise damaged("its identity is incomplete")
            values.append(unseal(name, row))
    return StoreIdentity(values[1].decode(), LOCAL.unpack(values[2])[0], values[3])


def check_identity(environment: Environment, found: StoreIdentity, cluster_id: str | None, node_id: int | None) -> None:
    """Refuse the store of another cluster or node. Raises ForeignStoreError."""
    if cluster_id is not None and found.cluster_id != cluster_id:
        text = f"{environment.path} belongs to cluster {found.cluster_id!r}, not {cluster_id!r}"
        raise ForeignStoreError(f"{text}; correct data_dir")
    if node_id is not None and found.node_id != node_id:
        text = f"{environment.path} belongs to node {found.node_id}, not {node_id}"
        raise ForeignStoreError(f"{text}; correct data_dir or node_id")
