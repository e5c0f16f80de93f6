"""The store's directory: its files, its lock, and how a store is created or migrated from an older format.

    data.mdb, lock.mdb   the state store (an LMDB database with the index and all state), and LMDB's table of readers
    journal              see `journal`
    segments/            see `segment_files`
    legacy.mdb           after a migration, the former data.mdb (`legacy`)
    penstock.lock        held by the process that uses the store. Notes the last commits (`meta_pages`)

The state store is renamed to data.mdb last. So a crash leaves a complete store, or what was there before.
"""

import contextlib
import errno
import fcntl
import logging
import os
import secrets
import time
from collections.abc import Callable
from itertools import islice
from pathlib import Path
from typing import Any

import lmdb

from penstock import _system
from penstock.storage.errors import DamagedStoreError, NotFormattedError, StorageError, StoreLockedError
from penstock.storage.journal import SALT_BYTES, JournalCursor
from penstock.storage.layout import DATABASES, FORMAT_VERSION, LOCAL, damaged
from penstock.storage.legacy import LEGACY_FILE, STEP_RUNS, OldFormatStore, punch_runs
from penstock.storage.meta_pages import NEW_FILE, renumber
from penstock.storage.rows import STRUCTURE_ERRORS, ChecksummedRows
from penstock.storage.segment_files import sync_directory
from penstock.storage.types import StoreIdentity

_log = logging.getLogger("penstock.storage.directory")

DATA_FILE = "data.mdb"
READERS_FILE = "lock.mdb"
JOURNAL_FILE = "journal"
SEGMENTS = "segments"
LOCK_FILE = "penstock.lock"
UNFINISHED = "format.tmp"
"""A state store that is being made. If a crash leaves it behind, it is worthless."""
COPY = "copy.tmp"
"""Directory of a copy that will replace the state store (`copying`). If a crash leaves it behind, it can be deleted."""
_NOT_OURS = (errno.EACCES, errno.EPERM, errno.EROFS, errno.EINVAL, errno.ENOTSUP)
"""Errors from syncing a parent folder that is unreadable or cannot be synced. Formatting did not create that one."""
_FIRST_MAP_BYTES = 64 * 1024 * 1024
_STATE_GROWTH = 3
"""A migrated state store is at most about this many times as large as the same rows were in the old store."""


def lock_directory(path: Path) -> int:
    """Return the descriptor of the lock file, and undo what a crash has left unfinished.

    Raises NotFormattedError, StoreLockedError, DamagedStoreError.
    """
    if not any((path / name).exists() for name in (DATA_FILE, LEGACY_FILE)):
        if not all(_is_unused(path / name) for name in (JOURNAL_FILE, SEGMENTS) if (path / name).exists()):
            raise damaged(f"{path / DATA_FILE} is missing")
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
    try:
        remove_copy(path)
        _undo_migration(path)
    except BaseException:
        os.close(descriptor)
        raise
    return descriptor


def remove_copy(path: Path) -> None:
    """Remove an unfinished copy of the state store in `path`, if there is one."""
    copy = path / COPY
    if copy.is_dir():
        for file in copy.iterdir():
            file.unlink()
        copy.rmdir()


def format_directory(path: Path, cluster_id: str, node_id: int) -> StoreIdentity:
    """Create a new, empty store in an empty directory and return its identity. After a crash this can be repeated."""
    if not cluster_id or not 1 <= node_id < 2**32:
        raise StorageError("a store needs a cluster id and a node id of 1 or more")
    path.mkdir(parents=True, exist_ok=True)
    file_names = sorted(entry.name for entry in path.iterdir() if not _is_unused(entry))
    if DATA_FILE in file_names or LEGACY_FILE in file_names:
        raise StorageError(f"{path} is formatted already; to give up its data, move the directory away first")
    if file_names:
        raise StorageError(f"{path} is not empty: it holds {', '.join(file_names[:5])}")
    identity = StoreIdentity(cluster_id, node_id, secrets.token_bytes(16))

    def fill(rows: ChecksummedRows) -> None:
        rows.put("store", b"cluster_id", cluster_id.encode())
        rows.put("store", b"node_id", LOCAL.pack(node_id))
        rows.put("store", b"store_id", identity.store_id)

    _prepare(path, fill)
    sync_directory(path.parent)  # first, because a start takes the folder for durable when it finds DATA_FILE
    for above in path.absolute().parent.parents:  # they may be new too
        try:
            sync_directory(above)
        except OSError as error:
            if error.errno not in _NOT_OURS:
                raise
    (path / UNFINISHED).rename(path / DATA_FILE)
    sync_directory(path)
    return identity


def _is_unused(entry: Path) -> bool:
    """Whether this is left from formatting that was interrupted."""
    if entry.name in (JOURNAL_FILE, LOCK_FILE):  # the lock file is from a start that ended before it synced the format
        return entry.stat().st_size == 0
    if entry.name == SEGMENTS:
        return entry.is_dir() and not any(entry.iterdir())
    return entry.name in (UNFINISHED, f"{UNFINISHED}-lock")


def migrate(path: Path, old: OldFormatStore, commit: int) -> None:
    """Make a state store from the store of format 3 to 5 in DATA_FILE, which becomes the legacy file.

    Its commit numbers continue from `commit`, the old store's last one. Former versions compare that number with the
    lock file before they look at the format, and must not mistake the state store for an old copy.

    Raises DamagedStoreError, StorageError. The old store is then as good as before.
    """
    new_format_files = (path / name for name in (JOURNAL_FILE, SEGMENTS, LEGACY_FILE))
    if not all(_is_unused(entry) for entry in new_format_files if entry.exists()):
        raise damaged(f"{path / DATA_FILE} is older than the files beside it")
    text = "migrating the store at %s from format %s to %d; older versions cannot open it afterwards"
    _log.info(text, path, old.format, FORMAT_VERSION)
    began = time.monotonic()
    try:
        _prepare_migration(path, old)
        renumber(path / UNFINISHED, commit)
        with (path / UNFINISHED).open("r+b") as file:
            _system.sync_file(file.fileno())
        _finish_writing(old)
        (path / DATA_FILE).rename(path / LEGACY_FILE)
        sync_directory(path)
        (path / UNFINISHED).rename(path / DATA_FILE)
        sync_directory(path)
    except OSError as error:
        raise StorageError(f"{path}: the store could not be migrated: {error}") from error
    _log.info("migrated the store at %s in %.1f s", path, time.monotonic() - began)


def _prepare_migration(path: Path, old: OldFormatStore) -> None:
    """If the disk has no room for the state store, release the old store's reserved space and free pages."""
    try:
        _copy_state(path, old)
    except DamagedStoreError:
        raise
    except StorageError:
        _finish_writing(old)  # the commit before the last one may need the free pages
        with contextlib.suppress(OSError, DamagedStoreError):
            runs, bytes_to_free = old.pages.free_runs(), _FIRST_MAP_BYTES + _STATE_GROWTH * old.state_bytes()
            while bytes_to_free > 0 and (free_runs := [(0, run) for run in islice(runs, STEP_RUNS)]):
                punch_runs(old.pages, free_runs)
                bytes_to_free -= sum(count for _, (_, count) in free_runs) * old.pages.page_bytes
        _copy_state(path, old)


def _finish_writing(old: OldFormatStore) -> None:
    """Cut the reserved space off the old store's file, and sync it: at a weak durability level it may be unsynced."""
    with old.pages.open_for_writing() as file:
        file.truncate(old.pages.length)
        _system.sync_file(file.fileno())


def _copy_state(path: Path, old: OldFormatStore) -> None:
    try:
        _prepare(path, old.copy_state, _FIRST_MAP_BYTES + _STATE_GROWTH * old.state_bytes())
    except BaseException:
        (path / UNFINISHED).unlink(missing_ok=True)
        raise


def _undo_migration(path: Path) -> None:
    if not (path / DATA_FILE).exists():
        if not (path / UNFINISHED).exists():
            raise damaged(f"{path / DATA_FILE} is missing")
        (path / LEGACY_FILE).rename(path / DATA_FILE)
    sync_directory(path)  # always: the process that named DATA_FILE may have ended before its sync


def _prepare(path: Path, fill: Callable[[ChecksummedRows], None], map_bytes: int = _FIRST_MAP_BYTES) -> None:
    """Create all files of a store, durably. The state store still has the temporary name UNFINISHED."""
    try:
        (path / f"{UNFINISHED}-lock").unlink(missing_ok=True)
        while not _write_state(path / UNFINISHED, fill, map_bytes):
            map_bytes *= 2
        (path / SEGMENTS).mkdir(mode=0o700, exist_ok=True)
        (path / JOURNAL_FILE).touch(mode=0o600)
        sync_directory(path)
    except (*STRUCTURE_ERRORS, lmdb.NotFoundError) as error:
        raise damaged(str(error)) from error
    except (OSError, lmdb.Error) as error:
        raise StorageError(f"{path}: the store could not be created: {error}") from error


def _write_state(file: Path, fill: Callable[[ChecksummedRows], None], map_bytes: int) -> bool:
    """Create the state store's file, and let `fill` add rows. Return False if LMDB's map is too small."""
    file.unlink(missing_ok=True)
    options: dict[str, Any] = {"max_dbs": len(DATABASES), "subdir": False, "lock": False, "mode": 0o600}
    try:
        with lmdb.open(str(file), map_size=map_bytes, lib_version=NEW_FILE, **options) as environment:
            with environment.begin(write=True, buffers=True) as txn:
                rows = ChecksummedRows(txn, {name: environment.open_db(name.encode(), txn=txn) for name in DATABASES})
                rows.put("store", b"format", LOCAL.pack(FORMAT_VERSION))
                rows.put("store", b"salt", secrets.token_bytes(SALT_BYTES))
                rows.put("store", b"journal", JournalCursor().pack())
                fill(rows)
            os.truncate(file, (environment.info()["last_pgno"] + 1) * environment.stat()["psize"])
            environment.sync(True)  # noqa: FBT003  lmdb's own parameter, by position only
    except lmdb.MapFullError:
        return False
    return True
