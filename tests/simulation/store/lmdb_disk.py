"""A disk with the real store on a simulated volume, for worlds of whole clusters.

Its steps are those of every Disk: commits and syncs. A power loss takes what the volume says it may.
"""

import contextlib
import os
import random
import shutil
from collections.abc import Callable
from pathlib import Path
from typing import Any
from unittest import mock

from penstock.storage import Committer, Log, PartitionKey, Store, StoreFullError, StoreIdentity, StoreOptions, directory
from penstock.storage.directory import DATA_FILE, READERS_FILE, SEGMENTS
from penstock.storage.disk_space import DiskSpaceGuard, DiskSpaceState
from penstock.storage.env import AHEAD_BYTES
from penstock.storage.producer_rows import scan_producers
from tests.simulation.store.disk import Disk, FaultyCommitter, check_format, check_open
from tests.simulation.store.memory import Row, Undo
from tests.simulation.store.volume import Volume, content_of

TMPFS = Path("/dev/shm") if os.access("/dev/shm", os.W_OK) else None
"""Where there is one: real stores are much faster there."""
JOURNAL_BYTES = 64 * 1024
LmdbCopy = dict[Path, bytes]
"""The content of each file."""


class _Store(Store):
    """May be closed again: by the world as a crash, by the process in its last breath."""

    is_closed = False

    def close(self) -> None:
        if not self.is_closed:
            self.is_closed = True
            super().close()


def format_store(path: Path, cluster_id: str, node_id: int, store_id: bytes) -> StoreIdentity:
    """As Store.format, without chance."""
    with mock.patch.object(directory.secrets, "token_bytes", return_value=store_id):
        return Store.format(path, cluster_id=cluster_id, node_id=node_id)


def open_store(path: Path, options: StoreOptions, now_ms: Callable[[], int], **owner: Any) -> Store:
    """As Store.open, without the machine's clock, and without what its file system counts for a file."""
    store = _Store.open(path, options, **owner)
    environment: Any = store.environment
    environment.now_ms, environment.disk_bytes = now_ms, environment.paged_bytes
    return store


def copy_of(path: Path) -> LmdbCopy:
    """Return all that the folder of a store has."""
    files = (file for file in path.rglob("*") if file.is_file() and file.name != READERS_FILE)
    return {file.relative_to(path): content_of(file) for file in files}


def put_back(path: Path, copy: LmdbCopy | None) -> None:
    """Let the folder of a store have a copy, or be gone."""
    shutil.rmtree(path, ignore_errors=True)
    if copy is not None:
        (path / SEGMENTS).mkdir(parents=True)
        for name, content in copy.items():
            (path / name).write_bytes(content)
        os.truncate(path / DATA_FILE, len(copy[Path(DATA_FILE)]) + AHEAD_BYTES)


class _Room(DiskSpaceGuard):
    """Full when the disk says so."""

    def __init__(self, store: Store, is_full: Callable[[], bool]) -> None:
        self._is_full = is_full
        super().__init__(store.environment, store.usage)

    @property
    def state(self) -> DiskSpaceState:
        return DiskSpaceState.FULL if self._is_full() else self._state

    @state.setter
    def state(self, state: DiskSpaceState) -> None:
        self._state = state

    def check(self, appended: int) -> None:
        if self._is_full():
            raise StoreFullError("the simulated disk is full")
        super().check(appended)


class LmdbDisk(Disk[LmdbCopy | None]):
    """See Disk. Its directory is its own; the caller takes it away in the end, after `crash`."""

    def __init__(self, path: Path, durability: str = "commit", now_ms: Callable[[], int] = lambda: 0) -> None:
        super().__init__(durability)
        self._volume = Volume(path, random.Random(0))
        self._path = self._volume.path
        self._now_ms = now_ms
        self._store: Store | None = None
        self._rows: dict[PartitionKey, Row] | None = None  # what the disk holds while no process runs

    def format(self, cluster_id: str, node_id: int, unique: Callable[[], bytes]) -> StoreIdentity:
        """See Disk."""
        check_format(cluster_id, node_id, is_formatted=self._is_formatted)
        return format_store(self._path, cluster_id, node_id, unique())

    @property
    def _is_formatted(self) -> bool:
        return (self._path / DATA_FILE).exists()

    @property
    def _running(self) -> Store | None:
        return self._store if self._store is not None and self._store.environment.is_open else None

    def open(self, cluster_id: str | None = None, node_id: int | None = None) -> tuple[Store, Committer]:
        """See Disk."""
        check_open(is_formatted=self._is_formatted, is_open=self._running is not None)
        self._rows = None
        self._volume.unmount()
        self._volume.mount()
        store = self._store = self._open(self._path, cluster_id=cluster_id, node_id=node_id)
        store.room = _Room(store, lambda: self.full)
        return store, FaultyCommitter(self, Committer(store))

    def _open(self, path: Path, **owner: Any) -> Store:
        options = StoreOptions(self.durability, reserve_bytes=0, ballast_bytes=0, journal_bytes=JOURNAL_BYTES)
        return open_store(path, options, self._now_ms, **owner)

    def crash(self) -> None:
        """See Disk."""
        self.disarm()
        if self._store is not None:
            self._store.close()
            self._store = None
        self._volume.unmount()

    def power_loss(self, rng: random.Random) -> None:
        """See Disk."""
        self.crash()
        self._rows = None
        if self.durability != "commit":  # there, MemoryDisk draws nothing, and traces are to be the same
            self._volume.rng = rng
        self._volume.lose_power()

    def row(self, key: PartitionKey) -> Row | None:
        """See Disk. Reads all of it: slow."""
        store = self._running
        if store is not None:
            log = store.log(key)
            return None if log is None else _row(store, log)
        if self._rows is None and self._is_formatted:
            self._rows = self._rows_of_copy()
        return (self._rows or {}).get(key)

    def _rows_of_copy(self) -> dict[PartitionKey, Row]:
        """A recovery of the disk itself would sync it."""
        path = self._path.with_name(f"{self._path.name}-copy")
        put_back(path, self.copy())
        with contextlib.closing(self._open(path)) as store:
            return {log.key: _row(store, log) for log in store.logs()}

    def copy(self) -> LmdbCopy | None:
        """See Disk."""
        return copy_of(self._path) if self._is_formatted else None

    def restore(self, copy: LmdbCopy | None) -> None:
        """See Disk."""
        self.crash()
        self._rows = None
        put_back(self._path, copy)
        self._volume.settle()

    def wipe(self) -> None:
        """See Disk."""
        self.restore(None)


def _row(store: Store, log: Log) -> Row:
    """All that the store holds of a log, but for what undoes its batches and what is below its start."""
    state, found = log.state, store.row(log.local)
    data = 0 if found is None else found.data_id
    batches = log.read(state.log_start_offset, state.log_end_offset, 2**62)
    with store.snapshots.of(log.local) as snapshot:
        known = dict(scan_producers(snapshot.rows, data)) | (snapshot.memtable.producers if snapshot.memtable else {})
    producers = {producer_id: state for producer_id, state in sorted(known.items()) if state is not None}
    undo: list[Undo | None] = [None] * len(batches)
    epochs = tuple(log.epochs())
    row = Row(log.key, log.local, data, state, batches, undo, 0, len(batches), epochs, producers, state.log_end_offset)
    return row._replace(open={found.producer_id: found for found in log.open_transactions()})
