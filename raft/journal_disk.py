"""Stores the journal (a node's Raft log, term, vote and snapshot) in an LMDB environment of its own.

`RaftJournalFile` owns the data file, its lock and its reserve of preallocated disk space; `LmdbJournalDisk` owns the
records in it. Both refuse a damaged journal when it is opened: a node that has lost a vote or an entry must not take
part. Each section states its invariants.
"""

import errno
import fcntl
import logging
import os
import secrets
import struct
import zlib
from collections.abc import Callable
from pathlib import Path
from typing import Any

import lmdb
from google.protobuf.message import DecodeError

from penstock import _system
from penstock.internal.v1 import raft_pb2
from penstock.raft import errors
from penstock.raft.errors import (
    JournalAlreadyFormattedError,
    JournalError,
    JournalLockedError,
    JournalNotFormattedError,
    JournalWriteError,
    damaged,
)
from penstock.raft.journal_records import (
    FIRST_INDEX,
    JournalContents,
    JournalIdentity,
    JournalWriteBatch,
    RaftHardState,
    RaftLogEntry,
    StoredSnapshot,
)
from penstock.storage.meta_pages import (
    EXISTING_FILE,
    NEW_FILE,
    DamagedMetaPagesError,
    check_commit_number,
    note_commit,
    read_meta_page,
)
from penstock.storage.system_errors import remedy_of

# ---- The journal's data file: creating, locking and opening it, and keeping it long enough.
#
# Invariants: only one process uses the journal at a time. The file gets its name when it is complete. So a file that
# exists was formatted completely, and its node may have voted. A file that was cut short, or whose two meta pages do
# not match, is refused before LMDB opens it. Otherwise a read beyond the end would cause a SIGBUS, and LMDB would
# create a new journal in an empty file. The lock file contains the number of the last commit, written after that
# commit. A data file that is older is refused too. The reserve is allocated on the file system, so that a full data
# store beside the journal cannot stop the controller.

DATA_FILE = "data.mdb"
LOCK_FILE = "penstock.lock"
UNFINISHED = "format.tmp"
"""A journal that is being formatted. If a crash leaves it behind, it is worthless: no node has used it."""
DATABASES = (b"log", b"meta")
MAP_BYTES = 64 * 1024**2
"""The initial map size, or more if the journal is larger. It is doubled whenever a commit does not fit."""
RESERVE_BYTES = 64 * 1024**2  # allocated in advance; many times the size of a journal between two snapshots
SMALL_SHARE = 8
"""The default reserve takes at most one part in this many of a file system."""
AHEAD_BYTES = 64 * 1024**2
"""The file is longer than its pages by at least half of this. Beyond the reserve it is a hole that uses no space."""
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


class RaftJournalFile:
    """An open LMDB environment, and the lock that keeps out other processes."""

    def __init__(self, path: Path, reserve: int) -> None:
        """Open the file. Raises JournalNotFormattedError, JournalLockedError, DamagedJournalError, JournalError."""
        self.file = path / DATA_FILE
        self._reserve = reserve
        self._allocated = reserve  # from the beginning of the file
        self._retry_commit = 0  # after a failure to extend the reserve: the commit at which to try again
        self._handle = _lock(path)  # the lock file's descriptor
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
            raise _not_opened(self.file, error) from error
        self._ahead = self._length()  # the file's length, which is kept ahead of its last page
        return environment

    def _check(self) -> int:
        """Check the file and return its page size. Raises DamagedJournalError if it is too short or too old."""
        try:
            meta_page = read_meta_page(self.file)
            if self._length() < meta_page.needed_bytes:
                raise damaged(f"{self.file} was cut short: it has {self._length()} of {meta_page.needed_bytes} bytes")
            check_commit_number(self.file, self._handle, meta_page.commit)
        except DamagedMetaPagesError as error:
            raise damaged(str(error)) from error
        return meta_page.page_bytes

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
        _system.flush_drive(self._handle)  # on macOS, LMDB leaves the commit's meta page in the drive's cache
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
                _system.allocate(data.fileno(), needed, self._reserve)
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


def create_data_file(path: Path, reserve: int, fill: Callable[[Any], None]) -> None:
    """Create a journal in an empty directory. `fill` writes its first records into the environment.

    The file gets its name last. After a crash there is either a complete journal, or none and this can be repeated.
    """
    unfinished, its_lock = path / UNFINISHED, path / f"{UNFINISHED}-lock"
    try:
        path.mkdir(parents=True, exist_ok=True)
        if not {entry.name for entry in path.iterdir()} <= {unfinished.name, its_lock.name}:
            raise JournalAlreadyFormattedError(
                f"{path} is not empty; a journal can only be created in an empty directory"
            )
        for leftover in (unfinished, its_lock):
            leftover.unlink(missing_ok=True)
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


def _environment(path: Path, *, create: bool) -> Any:
    """Open LMDB in a directory. With `create`, create the file `path` itself, which must not exist."""
    return lmdb.open(
        str(path),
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
            _system.allocate(data.fileno(), 0, size)
            _system.sync_file(data.fileno())


def _not_opened(path: Path, error: Exception) -> JournalError:
    return JournalError(f"{path} cannot be opened: {error}; {remedy_of(error) or 'check the disk'}")


def unreadable(file: Path, error: Exception) -> JournalError:
    """Return the error for a failed read. It counts as damage, unless a resource or permission is lacking."""
    text, remedy = f"{file} cannot be read: {error}", remedy_of(error)
    return damaged(text) if remedy is None else JournalError(f"{text}; {remedy}")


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
        _system.sync_file(descriptor)
    finally:
        os.close(descriptor)


def _lock(path: Path) -> int:
    if not (path / DATA_FILE).is_file():
        raise JournalNotFormattedError(
            f"there is no journal at {path}; create one with `penstockd format` (if this node has run before, its disk "
            "is lost or not mounted: mount it, or use --join, because the node may have voted)"
        )
    try:
        handle = os.open(path / LOCK_FILE, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600)
    except OSError as error:
        raise _not_opened(path, error) from error
    try:
        fcntl.flock(handle, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except OSError as error:
        os.close(handle)
        raise JournalLockedError(f"{path} is in use by another process; stop that one first") from error
    return handle


# ---- The journal's records: encoding, checking and writing them.
#
# Invariants: each commit is one fsynced transaction, and contains its own number. Every record has a CRC over its key
# and content, which is checked when the journal is opened. LMDB has no page checksums. A damaged page can hide
# records, or lead to pages of an earlier commit, which are intact. So the number of records must be the one that LMDB
# counts, and the commit number in the records must be that of the commit that LMDB opened.

FORMAT = 1

_RECORDS = (b"identity", b"state", b"commit", b"membership", b"snapshot")
_KEY = struct.Struct(">Q")
_ENTRY = struct.Struct(">QI")  # term, CRC; followed by the command
_CRC = struct.Struct(">I")
_STATE = struct.Struct(">QQQ?")  # term, vote (0 for none), commit index, may vote
_SNAPSHOT = struct.Struct(">QQ")  # index, term; followed by the snapshot's content


def _crc(key: bytes, *parts: bytes) -> int:
    crc = zlib.crc32(key)
    for part in parts:
        crc = zlib.crc32(part, crc)
    return crc


# A record is "sealed" by putting the CRC of its key and content in front of it.
def _sealed(key: bytes, content: bytes) -> bytes:
    return _CRC.pack(_crc(key, content)) + content


def _unsealed(key: bytes, value: bytes) -> bytes:
    content = value[_CRC.size :]
    if len(value) < _CRC.size or _CRC.unpack_from(value)[0] != _crc(key, content):
        raise damaged(f"record {key[:16]!r} does not match its CRC")
    return content


def _packed(state: RaftHardState) -> bytes:
    return _STATE.pack(state.term, state.voted_for or 0, state.commit_index, state.may_vote)


def _identity_record(identity: JournalIdentity, cluster_uuid: str | None) -> bytes:
    record = raft_pb2.JournalIdentity(format=FORMAT, cluster_uuid=cluster_uuid, **identity._asdict())
    return record.SerializeToString(deterministic=True)


class LmdbJournalDisk:
    """A JournalDisk in LMDB. `log`: index -> entry. `meta`: identity, state, membership, snapshot, commit."""

    def __init__(self, file: RaftJournalFile) -> None:
        self._file = file
        self._environment = file.lmdb
        try:
            self._log, self._meta = (self._environment.open_db(name, create=False) for name in DATABASES)
            self._records, count = self._load_meta()
            self._identity, self._cluster_uuid = self._load_identity()  # first: a newer format may have other records
        except lmdb.Error as error:
            raise unreadable(file.file, error) from error
        if len(self._records) != count:
            raise damaged(f"it has {len(self._records)} records instead of {count}")

    @classmethod
    def format(
        cls, path: Path, cluster_id: str, node_id: int, *, founding: bool, reserve: int | None = None
    ) -> JournalIdentity:
        """Create an empty journal in a new or empty directory. After a crash it is complete, or not there at all."""
        identity = JournalIdentity(cluster_id, node_id, secrets.token_bytes(16))
        records = {
            b"state": _packed(RaftHardState(may_vote=founding)),
            b"identity": _identity_record(identity, None),
        }

        def fill(environment: Any) -> None:
            with environment.begin(write=True, db=environment.open_db(b"meta", create=False)) as transaction:
                for key, content in {**records, b"commit": _KEY.pack(transaction.id())}.items():
                    transaction.put(key, _sealed(key, content))

        create_data_file(path, default_reserve(path) if reserve is None else reserve, fill)
        return identity

    @classmethod
    def open(
        cls, path: Path, node_id: int | None, cluster_id: str | None, *, reserve: int | None = None
    ) -> LmdbJournalDisk:
        """Open a formatted journal and check its owner.

        Raises a JournalError that says what is wrong and what to do.
        """
        file = RaftJournalFile(path, default_reserve(path) if reserve is None else reserve)
        try:
            disk = cls(file)
            disk._check_identity(path, node_id, cluster_id)
        except BaseException:
            file.close()
            raise
        return disk

    def _check_identity(self, path: Path, node_id: int | None, cluster_id: str | None) -> None:
        cluster, node, _ = self._identity
        if cluster_id is not None and cluster != cluster_id:
            raise errors.ForeignJournalError(f"{path} belongs to cluster {cluster!r}, not to {cluster_id!r}")
        if node_id is not None and node != node_id:
            raise errors.ForeignJournalError(f"{path} belongs to node {node}, not to node {node_id}")

    # --- reading -----------------------------------------------------------------------------------------------------

    def _load_meta(self) -> tuple[dict[bytes, bytes], int]:
        """Return the records, and how many there must be."""
        with self._environment.begin(db=self._meta) as transaction:
            values = {key: transaction.get(key) for key in _RECORDS}
            records = {key: _unsealed(key, value) for key, value in values.items() if value is not None}
            return records, int(transaction.stat(self._meta)["entries"])

    def _load_identity(self) -> tuple[JournalIdentity, str | None]:
        if b"identity" not in self._records:
            raise damaged("the record of its cluster and node is missing")
        record = raft_pb2.JournalIdentity()
        try:
            record.ParseFromString(self._records[b"identity"])
        except (DecodeError, ValueError) as error:
            raise damaged("the record of its cluster and node cannot be read") from error
        if record.format > FORMAT:
            message = (
                f"{self._file.file} has format {record.format}, but this version of Penstock reads only up to {FORMAT}"
            )
            raise errors.NewerJournalFormatError(f"{message}; start it with the version that wrote it, or a newer one")
        cluster_uuid = record.cluster_uuid if record.HasField("cluster_uuid") else None
        return JournalIdentity(record.cluster_id, record.node_id, record.journal_id), cluster_uuid

    def load(self) -> JournalContents:
        """Read everything, checking each record."""
        records, snapshot = self._records, None
        state = records.get(b"state", b"")
        if len(state) != _STATE.size:
            raise damaged("term and vote are missing")
        self._check_commit(records.get(b"commit"))
        if b"snapshot" in records:
            stored = records[b"snapshot"]
            index, at_term = _SNAPSHOT.unpack_from(stored)
            snapshot = StoredSnapshot(index, at_term, stored[_SNAPSHOT.size :])
        term, vote, commit_index, may_vote = _STATE.unpack(state)
        hard_state = RaftHardState(term, vote or None, commit_index, may_vote)
        membership, entries = records.get(b"membership"), self._load_entries()
        return JournalContents(self._identity, hard_state, membership, snapshot, entries, self._cluster_uuid)

    def _check_commit(self, record: bytes | None) -> None:
        """Compare the commit numbers. Journals written by old versions do not have this record."""
        in_records, in_file = None if record is None else _KEY.unpack(record)[0], self._file.commit_number
        if in_records not in {None, in_file}:
            raise damaged(f"its records are of commit {in_records}, but its file is of commit {in_file}")

    def _load_entries(self) -> list[RaftLogEntry]:
        """Read each entry by a separate search.

        LMDB aborts the process if a cursor steps to a page that is not a leaf.
        """
        try:
            with self._environment.begin(db=self._log) as transaction:
                return [self._entry(key, transaction.get(key)) for key in self._keys(transaction)]
        except lmdb.Error as error:
            raise unreadable(self._file.file, error) from error

    def _keys(self, transaction: Any) -> list[bytes]:
        """Return the keys of all entries. They must be consecutive and as many as LMDB counts."""
        count = transaction.stat(self._log)["entries"]
        cursor = transaction.cursor()
        first = _index(cursor) if cursor.first() else FIRST_INDEX
        end = _index(cursor) + 1 if cursor.last() else first
        if end - first != count:
            raise damaged(f"it has {count} entries, from {first} to {end - 1}")
        return [_KEY.pack(index) for index in range(first, end)]

    @staticmethod
    def _entry(key: bytes, value: bytes | None) -> RaftLogEntry:
        index = _KEY.unpack(key)[0]
        if value is None or len(value) < _ENTRY.size:
            raise damaged(f"entry {index} is missing or cut short")
        term, crc = _ENTRY.unpack_from(value)
        command = value[_ENTRY.size :]
        if _crc(key, value[:8], command) != crc:
            raise damaged(f"entry {index} does not match its CRC")
        return RaftLogEntry(command, index, term)

    # --- writing -----------------------------------------------------------------------------------------------------

    def commit(self, batch: JournalWriteBatch) -> None:
        """Perform one write transaction with fsync. Raises DamagedJournalError, JournalWriteError."""
        try:
            self._file.commit(lambda transaction: self._write(transaction, batch))
            self._cluster_uuid = batch.cluster_uuid
            self._file.after_commit()
        except STRUCTURE_ERRORS as error:
            raise damaged(f"{self._file.file} could not be written: {error}") from error
        except (lmdb.Error, OSError) as error:
            message = f"{self._file.file}: the journal could not be written: {error}"
            remedy = "Give the process more memory or address space" if isinstance(error, lmdb.MemoryError) else None
            raise errors.JournalWriteError(
                f"{message}. {remedy or 'Free space or replace the disk'}, then restart the node"
            ) from error

    def _write(self, transaction: Any, batch: JournalWriteBatch) -> None:
        self._delete(transaction, batch)
        self._append(transaction, batch)
        self._put(transaction, b"state", _packed(batch.state))
        self._put(transaction, b"commit", _KEY.pack(transaction.id()))
        if batch.cluster_uuid != self._cluster_uuid:
            self._put(transaction, b"identity", _identity_record(self._identity, batch.cluster_uuid))
        if batch.membership is not None:
            self._put(transaction, b"membership", batch.membership)
        if batch.snapshot is not None:
            header = _SNAPSHOT.pack(batch.snapshot.index, batch.snapshot.term)
            self._put(transaction, b"snapshot", header + batch.snapshot.frame)

    def _put(self, transaction: Any, key: bytes, content: bytes) -> None:
        transaction.put(key, _sealed(key, content), db=self._meta)

    def _append(self, transaction: Any, batch: JournalWriteBatch) -> None:
        records = [self._record(entry) for entry in batch.entries]
        added = transaction.cursor(db=self._log).putmulti(records, append=True)[1] if records else 0
        if added != len(records):
            raise damaged(f"only {added} of {len(records)} entries could be appended")

    @staticmethod
    def _record(entry: RaftLogEntry) -> tuple[bytes, bytes]:
        key, term = _KEY.pack(entry.index), _KEY.pack(entry.term)
        return key, term + _CRC.pack(_crc(key, term, entry.command)) + entry.command

    def _delete(self, transaction: Any, batch: JournalWriteBatch) -> None:
        """Delete the entries from `delete_from` on, and those below `delete_below`.

        The remaining ones must end where the batch continues; otherwise acknowledged entries are missing.
        """
        cursor = transaction.cursor(db=self._log)
        has_entry = cursor.last()
        while has_entry and _index(cursor) >= batch.delete_from:
            has_entry = cursor.delete() and cursor.last()
        has_entry = cursor.first()
        while has_entry and _index(cursor) < batch.delete_below:
            has_entry = cursor.delete() and cursor.first()
        end = _index(cursor) + 1 if cursor.last() else batch.delete_below
        if end != batch.delete_from:
            raise damaged(f"its entries end before {end} instead of before {batch.delete_from}")

    def close(self) -> None:
        """Close the environment and release the lock."""
        self._file.close()


def _index(cursor: Any) -> int:
    key = cursor.key()
    if len(key) != _KEY.size:
        raise damaged(f"the key of an entry has {len(key)} bytes")
    return int(_KEY.unpack(key)[0])
