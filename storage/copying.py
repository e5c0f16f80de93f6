"""Shrinks a stopped node's store: frees deleted records in segments, and free pages of the state store (LMDB).

The store is offline and locked meanwhile. Segments are rewritten by checkpoints, as in a running node. The state store
is replaced with a compact copy. The copy is opened and read completely before it replaces the state store, in one
step. So a crash at any time leaves either the old store or the copy, and no damage is copied. The copy continues the
commit numbers (`meta_pages.renumber`). So once the copy's number is recorded, the old file would be refused, and before
that neither file is.
"""

import logging
import os
from itertools import zip_longest
from pathlib import Path
from typing import NamedTuple

import lmdb

from penstock import _system
from penstock.storage import layout
from penstock.storage.block_index import SegmentTable, read_segment_rows
from penstock.storage.commit import Committer
from penstock.storage.directory import COPY, DATA_FILE, JOURNAL_FILE, remove_copy
from penstock.storage.env import StoreEnvironment, StoreOptions
from penstock.storage.errors import DamagedStoreError, StorageError, StoreFullError
from penstock.storage.integrity import check_state
from penstock.storage.meta_pages import DamagedMetaPagesError, renumber
from penstock.storage.rows import STRUCTURE_ERRORS, ChecksummedRows
from penstock.storage.store import Store

_log = logging.getLogger("penstock.storage.copying")

MARGIN = 1.05
"""A copy needs this much more space than the pages in use. It has a few pages of its own, and so has the file system.
"""
MARGIN_BYTES = 1024 * 1024


class StoreFootprint(NamedTuple):
    """The disk space that a store uses, in bytes."""

    used_bytes: int
    """The approximate size of the store's files after `compact`, without the preallocated space (ballast)."""
    disk_bytes: int
    """The size of the store's files now."""
    free_bytes: int
    """Free space on the file system."""
    state_bytes: int | None = None
    """The part of `used_bytes` that is copied (the state store's pages in use), or None for all of it."""

    @property
    def needed_bytes(self) -> int:
        """Free space that a copy needs."""
        return int((self.used_bytes if self.state_bytes is None else self.state_bytes) * MARGIN) + MARGIN_BYTES


def footprint(environment: StoreEnvironment, segments: SegmentTable | None = None) -> StoreFootprint:
    """Measure an open store. Any thread may do it. With the store's table of `segments`, it does not take long."""
    with environment.reading(), environment.begin() as txn:
        state_bytes = environment.used_bytes(txn)
        if segments is None:
            segments = SegmentTable()
            segments.update(read_segment_rows(ChecksummedRows(txn, environment.db)))
    other_files_bytes = segments.file_bytes + (environment.path / JOURNAL_FILE).stat().st_size
    disk = min(environment.disk_bytes(), environment.paged_bytes()) + other_files_bytes
    return StoreFootprint(
        state_bytes + max(0, other_files_bytes - segments.deleted_bytes), disk, environment.free_bytes(), state_bytes
    )


def check_room(found: StoreFootprint, path: Path) -> None:
    """Raise StoreFullError if there is no space for a copy beside the store."""
    if found.free_bytes < found.needed_bytes:
        text = f"a copy of the store at {path} needs {found.needed_bytes} bytes, but its file system has"
        raise StoreFullError(f"{text} {found.free_bytes}; free space, or delete or trim topics first")


def compact(path: Path, options: StoreOptions, *, node_id: int | None = None) -> tuple[StoreFootprint, StoreFootprint]:
    """Shrink a closed store as far as possible. Return its footprint before and after.

    Raises the errors of `Store.open`, StoreFullError if there is no space, DamagedStoreError, CommitFailedError, and
    StorageError if the disk failed the copy. The store then has the same content as before.
    """
    store = Store.open(path, options, node_id=node_id)
    environment = store.environment
    try:
        before = footprint(store.environment, store.segments)
        check_room(before, path)
        _tidy(store)
        tidied = footprint(store.environment, store.segments)
        check_room(tidied, path)
        try:
            _log.info("copying the %d bytes in use of the state store at %s", tidied.state_bytes, path)
            commit = _copy(store)
            _log.info("the copy is written; checking it")
            _check(store)
            environment.replace_data_file(path / COPY / DATA_FILE, commit)
        finally:
            remove_copy(path)
    except STRUCTURE_ERRORS as error:
        raise layout.damaged(str(error)) from error
    except (OSError, lmdb.Error) as error:
        raise StorageError(f"the store at {path} could not be replaced by its copy: {error}") from error
    finally:
        store.close()
    return before, _measure(path, options, node_id)


def _tidy(store: Store) -> None:
    """Finish pending deletions. Take deleted records out of segments and the journal, as far as there is room."""
    _log.info("rewriting the segments that have %d deleted bytes", store.segments.deleted_bytes)
    committer = Committer(store)
    store.checkpoints.rewrites_all = True
    _sweep(store, committer)
    sizes = footprint(store.environment, store.segments)
    if sizes.free_bytes < sizes.needed_bytes + 2 * store.pending_bytes:  # for the journal's batches, twice
        _log.warning("there is no room to empty the journal, so it may still have deleted records")
        return
    store.checkpoints.empty_journal()
    _sweep(store, committer)
    store.journal.erase()


def _sweep(store: Store, committer: Committer) -> None:
    store.room.update()
    while committer.sweep():
        store.room.update()


def _measure(path: Path, options: StoreOptions, node_id: int | None) -> StoreFootprint:
    store = Store.open(path, options, node_id=node_id)
    try:
        return footprint(store.environment, store.segments)
    finally:
        store.close()


def _copy(store: Store) -> int:
    """Write the copy and sync it. Return the number of its commit."""
    environment = store.environment
    directory = environment.path / COPY
    directory.mkdir(mode=0o700)
    file = directory / DATA_FILE
    descriptor = os.open(file, os.O_RDWR | os.O_CREAT | os.O_EXCL | os.O_CLOEXEC, 0o600)
    try:
        _write(store, descriptor)
        commit = renumber(file, environment.commit_number())
        _system.sync_file(descriptor)
    except DamagedMetaPagesError as error:
        raise layout.damaged(str(error)) from error
    finally:
        os.close(descriptor)
    return commit


def _write(store: Store, descriptor: int) -> None:
    try:
        store.environment.lmdb.copyfd(descriptor, compact=True)
    except (*STRUCTURE_ERRORS, lmdb.IncompatibleError) as error:  # the latter means a wrong number of pages
        raise layout.damaged(f"LMDB cannot copy it: {error}") from error
    except lmdb.Error as error:
        text = f"the store at {store.environment.path} could not be copied: {error}"
        if isinstance(error, lmdb.DiskError) or store.room.is_exhausted():
            raise StoreFullError(text) from error
        check_state(store)  # a damaged page can cause any error
        raise StorageError(text) from error


def _check(store: Store) -> None:
    """Read the state store and its copy completely. Raises DamagedStoreError; StorageError: the copy is bad."""
    environment = store.environment
    check_state(store)
    text = f"the copy of the store at {environment.path} is not what was written to it"
    try:
        is_same = _is_same(environment)
    except (DamagedStoreError, lmdb.Error) as error:
        raise StorageError(f"{text}: {error}") from error
    if not is_same:
        raise StorageError(f"{text}: it has different rows")


def _is_same(environment: StoreEnvironment) -> bool:
    path, names = str(environment.path / COPY), environment.db
    with lmdb.open(path, map_size=1, max_dbs=len(names), readonly=True, lock=False) as copy:
        spaces = {name: copy.open_db(name.encode(), create=False) for name in names}
        with environment.begin() as own, copy.begin(buffers=True) as copied:
            pairs = (
                zip_longest(ChecksummedRows(own, names).all(name), ChecksummedRows(copied, spaces).all(name))
                for name in names
            )
            return all(row == other for space in pairs for row, other in space)
