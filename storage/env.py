"""The LMDB environment of a data directory: formatting, locking, opening, key spaces, and the length of the file.

Invariants: only one process uses the store at a time. Commits are synchronous unless the operator chose a weaker level.
The map is never writable, because a full disk would then cause a SIGBUS. A file that is unformatted, foreign, too new
or cut short is refused and not changed. If every commit is durable, so is a file that is older than the last commit.
"""

import fcntl
import os
import secrets
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import lmdb

from penstock.storage.ballast import SMALL_SHARE, Ballast, small_share
from penstock.storage.errors import (
    DamagedStoreError,
    ForeignStoreError,
    NewerFormatError,
    NotFormattedError,
    OlderFormatError,
    StorageError,
    StoreLockedError,
)
from penstock.storage.layout import (
    DATABASES,
    FIRST_FORMAT,
    FORMAT_VERSION,
    LOCAL,
    REPAIR,
    TRANSACTION_DATABASES,
    damaged,
    seal,
    unseal,
)
from penstock.storage.meta_pages import (
    EXISTING_FILE,
    NEW_FILE,
    DamagedMetaPagesError,
    check_commit_number,
    note_commit,
    read_meta_page,
)
from penstock.storage.types import StoreIdentity

DATA_FILE = "data.mdb"
LOCK_FILE = "penstock.lock"
UNFINISHED = "format.tmp"
"""A store that is being formatted. If a crash leaves it behind, it is worthless."""
COPY = "copy.tmp"
"""Directory of a copy that will replace the store (see `copying`). If a crash leaves it behind, it is worthless."""
DURABILITIES = ("commit", "interval", "os")
READERS_FILE = "lock.mdb"
"""LMDB's table of readers, which is mapped into memory."""
_META_BYTES = 2 * 4096
_IDENTITY = (b"format", b"cluster_id", b"node_id", b"store_id")


@dataclass(frozen=True, slots=True)
class StoreOptions:
    """How a store is opened. Sizes in bytes."""

    durability: str = "commit"
    map_bytes: int = 1 << 40  # address space, not disk
    limit_bytes: int = 0  # appends are refused above this; 0: the size of the file system less reserve_bytes
    reserve_bytes: int = 256 * 1024 * 1024  # left free on the file system; less on a small one
    ballast_bytes: int = 64 * 1024 * 1024  # allocated in advance for deleting on a full disk; less on a small one
    nearly_full_share: float = 0.85  # share of the capacity from which the store counts as nearly full
    max_readers: int = 512
    producer_cache: int = 100_000  # producer states kept in memory

    def __post_init__(self) -> None:
        """Refuse an unknown level: a typing error must not lead to a weaker one."""
        if self.durability not in DURABILITIES:
            raise StorageError(f"durability {self.durability!r} is not one of {', '.join(DURABILITIES)}")


class Environment:
    """An open LMDB environment with the store's key spaces. `db[name]` is the handle of a key space."""

    def __init__(self, path: Path, options: StoreOptions) -> None:
        """Raises NotFormattedError, StoreLockedError, NewerFormatError, DamagedStoreError."""
        self.path = path
        self.options = options
        self.db: dict[str, Any] = {}
        self.format = 0
        """Format version of the store."""
        self.on_damage: Callable[[DamagedStoreError], None] = lambda _: None
        self.is_open = True
        """False from the beginning of `close` on."""
        self._readers: int | None = None
        self._lock = _lock(path)
        try:
            remove_copy(path)
            self._check_length(_META_BYTES)  # LMDB would create a new store in an empty file
            self._check_meta_pages()
            self.lmdb = _open(path, options)
            try:
                self._open_spaces()
            except BaseException:
                self._close()
                raise
        except lmdb.Error as error:
            os.close(self._lock)
            raise damaged(f"{path / DATA_FILE} cannot be opened: {error}") from error
        except BaseException:
            os.close(self._lock)
            raise

    def _open_spaces(self) -> None:
        self._page_bytes = int(self.lmdb.stat()["psize"])
        self._check_length(self._needed())  # reading beyond the end would cause a SIGBUS
        try:
            self.db["store"] = self.lmdb.open_db(b"store", create=False)
        except lmdb.NotFoundError as error:
            raise no_store(self.path) from error
        version = check_format(self)  # before opening the others: a newer format may have other key spaces
        spaces = DATABASES if version == FIRST_FORMAT else DATABASES + TRANSACTION_DATABASES
        self.format = version
        self.db = {name: self.lmdb.open_db(name.encode(), create=False) for name in spaces}
        self._allocate_readers()
        self.reserve_bytes = small_share(self.path, self.options.reserve_bytes)
        self.ballast = Ballast(self.path / DATA_FILE, self._ballast_bytes())
        self.has_ballast = self.ballast.maintain(self._needed())

    def _ballast_bytes(self) -> int:
        size = small_share(self.path, self.options.ballast_bytes)
        return min(size, self.options.limit_bytes // SMALL_SHARE) if self.options.limit_bytes else size

    def _allocate_readers(self) -> None:
        """Allocate the file of LMDB's reader table. Otherwise, on a full disk, a thread's first read could cause a
        SIGBUS.

        The file stays open until the environment is closed. When a process closes any descriptor of a file, it loses
        all its POSIX locks on it, including LMDB's, which says that the table is in use. Then the next process that
        reads the store, such as a compaction, would create the table anew during a commit. That commit would build on
        an old page and damage the store.
        """
        file = self.path / READERS_FILE
        self._readers = os.open(file, os.O_RDWR | os.O_CLOEXEC)
        try:
            os.posix_fallocate(self._readers, 0, file.stat().st_size)
        except OSError as error:
            raise StorageError(f"cannot allocate {file}: {error}; free space on the disk") from error

    def begin(self, *, write: bool = False) -> Any:
        """Begin a transaction. Reads return memoryviews that are valid until it ends."""
        return self.lmdb.begin(write=write, buffers=True)

    def raise_format(self, txn: Any, version: int) -> dict[str, Any]:
        """Raise the format. Return its key spaces: `db` after the commit.

        Whoever reads meanwhile must take `db` before beginning the transaction, because new key spaces are unknown to
        an older one.
        """
        txn.put(b"format", seal(b"format", LOCAL.pack(version)), db=self.db["store"])
        return self.db | {name: self.lmdb.open_db(name.encode(), txn=txn) for name in TRANSACTION_DATABASES}

    def sync(self) -> None:
        """Make all commits durable, at a level where they are not durable by themselves."""
        self.lmdb.sync(True)  # noqa: FBT003  lmdb's own parameter, by position only

    def report_damage(self, error: DamagedStoreError) -> None:
        """Call `on_damage` on this thread, because a read found damage.

        After `close`, reads may fail without damage.
        """
        if self.is_open:
            self.on_damage(error)

    def close(self) -> None:
        """Close the environment and release the lock."""
        self.is_open = False
        self._close()
        os.close(self._lock)

    def _close(self) -> None:
        self.lmdb.close()
        if self._readers is not None:
            os.close(self._readers)

    def commit_number(self) -> int:
        """Return the number of the last commit."""
        return int(self.lmdb.info()["last_txnid"])

    def after_commit(self) -> None:
        """Record the commit's number and maintain the ballast. Called after each commit."""
        info = self.lmdb.info()
        if (
            self.options.durability == "commit"
        ):  # otherwise the number could survive a power loss that the commit did not
            note_commit(self._lock, info["last_txnid"])
        self.has_ballast = self.ballast.maintain((info["last_pgno"] + 1) * self._page_bytes)

    def forget_dead_readers(self) -> None:
        """Release the pages of readers whose process was killed, such as a compaction. They would never be reused."""
        self.lmdb.reader_check()

    def retry_ballast(self) -> None:
        """Try again to allocate the ballast, if there was no space for it before. Called by the thread that commits."""
        self.has_ballast = self.ballast.maintain(self._needed(), retry=True)

    def replace_data_file(self, file: Path, commit: int) -> None:
        """Replace this environment's data file with a complete and synced one of a later commit.

        After a crash, one of the two is there. The environment still has the old file open, and may only be closed. The
        number of the later commit is recorded only after the new file is certain to have its name. If it were recorded
        sooner, a power loss could leave the old file beside it, which would then be refused.
        """
        file.replace(self.path / DATA_FILE)
        _sync_directory(self.path)
        note_commit(self._lock, commit)

    def used_bytes(self, txn: Any, databases: dict[str, Any] | None = None) -> int:
        """Return the size of the pages that hold rows, including rows that wait to be deleted.

        `databases`: `db` as of before the transaction. Required on any thread but the one that commits.
        """
        pages: int = 0
        for database in (databases or self.db).values():
            stat = txn.stat(database)
            pages += stat["branch_pages"] + stat["leaf_pages"] + stat["overflow_pages"]
        return pages * self._page_bytes

    def disk_bytes(self) -> int:
        """Return the size of the data file on disk."""
        return (self.path / DATA_FILE).stat().st_blocks * 512

    def paged_bytes(self) -> int:
        """Return the length of the file up to its last page."""
        return self._needed()

    def free_bytes(self) -> int:
        """Return the free space on the file system that this process may use."""
        stats = os.statvfs(self.path)
        return stats.f_bavail * stats.f_frsize

    def _check_meta_pages(self) -> None:
        """Check LMDB's meta pages.

        Below level `commit` a power loss may leave mismatching ones; the data is lost anyway.
        """
        if self.options.durability == "commit":
            file = self.path / DATA_FILE
            try:
                check_commit_number(file, self._lock, read_meta_page(file).commit)
            except DamagedMetaPagesError as error:
                raise damaged(str(error)) from error

    def _check_length(self, needed: int) -> None:
        if self._length() < needed:
            raise damaged(f"{self.path / DATA_FILE} was cut short: it has {self._length()} of {needed} bytes")

    def _length(self) -> int:
        return (self.path / DATA_FILE).stat().st_size

    def _needed(self) -> int:
        return int((self.lmdb.info()["last_pgno"] + 1) * self._page_bytes)


def remove_copy(path: Path) -> None:
    """Remove an unfinished copy of the store in `path`, if there is one."""
    copy = path / COPY
    if copy.is_dir():
        for file in copy.iterdir():
            file.unlink()
        copy.rmdir()


def _lock(path: Path) -> int:
    if not (path / DATA_FILE).exists():
        raise NotFormattedError(
            f"{path} holds no store; format it with `penstockd format` (if this node had data before, its disk is "
            "lost or not mounted: mount it, or use --join)"
        )
    descriptor = os.open(path / LOCK_FILE, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600)
    try:
        fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except OSError as error:
        os.close(descriptor)
        raise StoreLockedError(f"{path} is in use by another process; stop that one first") from error
    return descriptor


def _open(path: Path, options: StoreOptions, *, create: bool = False) -> Any:
    """Open the LMDB file in a directory. With `create`, create the file `path` itself, which must not exist."""
    durable = options.durability == "commit"
    return lmdb.open(
        str(path),
        map_size=options.map_bytes,
        max_dbs=len(DATABASES + TRANSACTION_DATABASES),
        max_readers=options.max_readers,
        sync=durable,
        metasync=durable,
        writemap=False,
        readahead=True,
        subdir=not create,
        create=create,
        mode=0o600,
        lib_version=NEW_FILE if create else EXISTING_FILE,
    )


def format_directory(path: Path, cluster_id: str, node_id: int) -> StoreIdentity:
    """Create a new, empty store in an empty directory and return its identity.

    The data file gets its name last. After a crash there is either a complete store, or none and this can be repeated.
    """
    if not cluster_id or not 1 <= node_id < 2**32:
        raise StorageError("a store needs a cluster id and a node id of 1 or more")
    unfinished = [UNFINISHED, f"{UNFINISHED}-lock"]
    path.mkdir(parents=True, exist_ok=True)
    found = sorted(entry.name for entry in path.iterdir() if entry.name not in unfinished)
    if DATA_FILE in found:
        raise StorageError(f"{path} is formatted already; to give up its data, move the directory away first")
    if found:
        raise StorageError(f"{path} is not empty: it holds {', '.join(found[:5])}")
    for name in unfinished:
        (path / name).unlink(missing_ok=True)
    identity = StoreIdentity(cluster_id, node_id, secrets.token_bytes(16))
    try:
        _write_identity(path / UNFINISHED, identity)
    except lmdb.Error as error:
        raise StorageError(f"{path}: the store could not be created: {error}") from error
    (path / unfinished[1]).unlink()
    (path / UNFINISHED).rename(path / DATA_FILE)
    _sync_directory(path)
    _sync_directory(path.parent)
    return identity


def _write_identity(file: Path, identity: StoreIdentity) -> None:
    values = (LOCAL.pack(FIRST_FORMAT), identity.cluster_id.encode(), LOCAL.pack(identity.node_id), identity.store_id)
    environment = _open(file, StoreOptions(map_bytes=1 << 24), create=True)
    try:
        spaces = {name: environment.open_db(name.encode()) for name in DATABASES}
        with environment.begin(write=True) as txn:
            for name, value in zip(_IDENTITY, values, strict=True):
                txn.put(name, seal(name, value), db=spaces["store"])
    finally:
        environment.close()


def _sync_directory(path: Path) -> None:
    descriptor = os.open(path, os.O_RDONLY)
    try:
        os.fsync(descriptor)
    finally:
        os.close(descriptor)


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
