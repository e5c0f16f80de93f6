"""Reads and writes segments: LMDB files that each hold blocks (runs of batches) of one log. Any thread may use them.

A segment has two rows for each block: its heads (batch metadata) under the key 2n, and its payloads under 2n + 1 (u32,
big-endian). Rows are only appended. A file is open for one call, so the number of segments costs no descriptors and no
address space. LMDB only writes segments. They are read without mmap, so that a bad sector or pointer is an error and
not a signal.

LMDB's own locks would need a second file for each segment. Instead, a `SegmentLock` keeps an append away from the
readers of this process, and `flock` from those of another. No append or removal waits long for a read, which may hang.
"""

import contextlib
import errno
import fcntl
import os
import re
import struct
import threading
from collections.abc import Iterator, Sequence
from itertools import islice
from pathlib import Path
from typing import Any
from weakref import WeakValueDictionary

import lmdb

from penstock import _system
from penstock.storage.blocks import EncodedBlock
from penstock.storage.errors import CommitFailedError, SegmentGoneError, SegmentRefusedError
from penstock.storage.layout import damaged
from penstock.storage.lmdb_pages import LmdbPageReader
from penstock.storage.locks import SegmentLock
from penstock.storage.meta_pages import NEW_FILE, DamagedMetaPagesError, read_meta_page
from penstock.storage.rows import STRUCTURE_ERRORS, unreadable

SLACK_BYTES = 1024 * 1024
"""An upper bound on the space that an append needs for LMDB's own pages."""
READER_WAIT_S = 1.0
"""How long an append waits for the reads of its segment. After that, its batches go elsewhere."""
DENIED = "the node's user may not read the file"
"""The message for a file without read permission. That counts as damage, since a repair helps too."""
_KEY = struct.Struct(">I")
_NAME = re.compile(r"([0-9]{12}|[1-9][0-9]{12,19})\.mdb")
_LARGEST_PAGE = 64 * 1024
_DAMAGE = (*STRUCTURE_ERRORS, lmdb.VersionMismatchError, lmdb.IncompatibleError, DamagedMetaPagesError)
_SHORTAGES = (errno.ENOSPC, errno.EDQUOT, errno.EMFILE, errno.ENFILE, errno.ENOMEM, errno.ENOLCK)


class SegmentFiles:
    """The folder of segments."""

    def __init__(self, path: Path) -> None:
        self.path = path
        self._turns: WeakValueDictionary[int, SegmentLock] = WeakValueDictionary()  # a lock for each segment in use
        self._turns_lock = threading.Lock()

    def file(self, segment: int) -> Path:
        """Return the path of a segment."""
        return self.path / segment_name(segment)

    def lengths(self) -> dict[int, int]:
        """Return the length of each segment, by its id. Raises DamagedStoreError if the folder is missing."""
        try:
            with os.scandir(self.path) as entries:
                return {int(name[1]): each.stat().st_size for each in entries if (name := _NAME.fullmatch(each.name))}
        except FileNotFoundError as error:
            raise damaged(f"{self.path} is missing") from error

    def read(self, segment: int, length: int, number: int, *, payloads: bool) -> tuple[bytes, bytes]:
        """Return the heads of a block, and its payloads if they are wanted. `length`: the file's recorded size.

        Raises SegmentGoneError, DamagedStoreError, StorageError.
        """
        keys = [_KEY.pack(2 * number + part) for part in range(1 + payloads)]
        try:
            with self._turn(segment).reading(), self._locked(segment, os.O_RDONLY, fcntl.LOCK_SH, 0) as descriptor:
                pages = LmdbPageReader(self.file(segment), descriptor)
                nodes = list(islice(pages.nodes(pages.main, keys[0]), len(keys)))
                if [node.key for node in nodes] != keys or any(node.size > length for node in nodes):
                    raise damaged(f"{self.file(segment)} lacks its block {number}")
                return pages.value(nodes[0]), pages.value(nodes[1]) if payloads else b""
        except PermissionError as error:
            raise damaged(DENIED) from error
        except OSError as error:
            raise unreadable(f"cannot read {self.file(segment)}", error) from error

    def append(self, segment: int, length: int, blocks: Sequence[EncodedBlock], *, is_cached: bool = True) -> int:
        """Add blocks under their numbers, durably, and return the file's length. `length` 0: create the file.

        Raises SegmentRefusedError, SegmentGoneError, DamagedStoreError, CommitFailedError. Nothing may be appended to
        the segment after an error. Without `is_cached`, the blocks leave the page cache.
        """
        size = sum(each.block.weight for each in blocks) + SLACK_BYTES
        try:
            if self._free_bytes() < size:
                raise SegmentRefusedError(f"the file system of {self.path} is full")
            # The last argument is the size of LMDB's map, with a margin for each block's partly filled pages.
            self._append(segment, length, blocks, length + size + 4 * _LARGEST_PAGE * len(blocks))
            if not length:
                sync_directory(self.path)
            if not is_cached:
                self._uncache(segment, max(length, _LARGEST_PAGE))  # the next append needs the first pages
            return self.file(segment).stat().st_size
        except (BlockingIOError, FileNotFoundError) as error:
            raise SegmentGoneError(
                segment
            ) from error  # another process reads it, a read hangs, or it has just been removed
        except (*_DAMAGE, lmdb.KeyExistsError) as error:
            raise damaged(f"{self.file(segment)}: {error}") from error
        except (OSError, lmdb.Error) as error:
            if length and isinstance(error, PermissionError):  # nothing was written
                raise damaged(DENIED) from error
            # LMDB reports a short write, as on a full disk, as EIO.
            if is_shortage(error) or self._free_bytes() < SLACK_BYTES:
                raise SegmentRefusedError(f"cannot write {self.file(segment)}: {error}") from error
            raise CommitFailedError(f"the disk failed a write to {self.file(segment)}: {error}") from error

    def _append(self, segment: int, length: int, blocks: Sequence[EncodedBlock], map_bytes: int) -> None:
        flags = os.O_RDWR if length else os.O_RDWR | os.O_CREAT | os.O_EXCL
        with (
            self._turn(segment).appending(READER_WAIT_S),
            self._locked(segment, flags, fcntl.LOCK_EX | fcntl.LOCK_NB, length) as descriptor,
            self._open(segment, map_bytes, readahead=False) as environment,
        ):
            if length:
                LmdbPageReader(self.file(segment), descriptor).check_end()
            with environment.begin(write=True) as txn:
                for block, *parts in blocks:
                    for key, part in enumerate(parts, 2 * block.number):
                        if not txn.put(_KEY.pack(key), part, append=True):
                            raise damaged(f"{self.file(segment)} has blocks that this store did not write")
            if os.fstat(descriptor).st_size < _needed(environment):  # LMDB does not write last pages that are free
                os.ftruncate(descriptor, _needed(environment))
                _system.sync_data(descriptor)
            pages, first = LmdbPageReader(self.file(segment), descriptor), 2 * blocks[0].block.number
            keys = [_KEY.pack(first + each) for each in range(2 * len(blocks))]
            # Read the keys back now, while the batches can still be had from where they came.
            if [node.key for node in pages.nodes(pages.main, keys[0])] != keys:
                raise damaged(f"{self.file(segment)} does not have the blocks that were added")

    def _uncache(self, segment: int, position: int) -> None:
        """Drop a segment's blocks from the page cache. They are durable already, so a failure does no harm."""
        with contextlib.suppress(OSError), self.file(segment).open("rb", buffering=0) as file:
            _system.drop_cached(file.fileno(), position)

    def remove(self, segment: int) -> None:
        """Remove a segment, if it is there. A power loss may bring it back."""
        turn = self._turn(segment)  # it exists only while it is referred to
        with turn.changing:
            self.file(segment).unlink(missing_ok=True)

    def _turn(self, segment: int) -> SegmentLock:
        with self._turns_lock:
            return self._turns.setdefault(segment, SegmentLock())

    @contextlib.contextmanager
    def _locked(self, segment: int, flags: int, operation: int, length: int) -> Iterator[int]:
        try:
            descriptor = os.open(self.file(segment), flags | os.O_CLOEXEC, 0o600)
        except FileNotFoundError as error:
            raise SegmentGoneError(segment) from error
        try:
            fcntl.flock(descriptor, operation)
            if length:
                self._check(segment, os.fstat(descriptor).st_size, length)
            yield descriptor
        finally:
            os.close(descriptor)

    def _open(self, segment: int, map_bytes: int, **options: Any) -> Any:
        """Open LMDB, which maps at least the pages in use."""
        options |= {"subdir": False, "lock": False, "create": False, "lib_version": NEW_FILE}
        try:
            return lmdb.open(str(self.file(segment)), map_size=max(1, map_bytes), **options)
        except lmdb.Error as error:
            if not self.file(segment).exists():  # another process has removed it since it was locked
                raise SegmentGoneError(segment) from error
            raise

    def _check(self, segment: int, file_bytes: int, length: int) -> None:
        """Check what LMDB relies on. It would read beyond the end, or call a damaged size a lack of memory.

        After a crash, the file's last commit may be one that the store never recorded, and the file may lack that
        commit's last free pages. So it may be up to SLACK_BYTES shorter than its pages.
        """
        file = self.file(segment)
        if file_bytes < length:
            raise damaged(f"{file} was cut short: it has {file_bytes} of {length} bytes")
        try:
            needed = read_meta_page(file).needed_bytes
        except FileNotFoundError as error:
            raise SegmentGoneError(segment) from error
        if needed > file_bytes + SLACK_BYTES:
            raise damaged(f"{file} is shorter than its pages")

    def _free_bytes(self) -> int:
        stats = os.statvfs(self.path)
        return stats.f_bavail * stats.f_frsize


def segment_name(segment: int) -> str:
    """Return the name of a segment's file."""
    return f"{segment:012}.mdb"


def is_shortage(error: Exception) -> bool:
    """Whether space, descriptors or memory are lacking, and no file is to blame. lmdb gives only the error's text."""
    return any(os.strerror(number) in str(error) for number in _SHORTAGES)


def _needed(environment: Any) -> int:
    """Return the length that the file needs to hold LMDB's last page."""
    return int((environment.info()["last_pgno"] + 1) * environment.stat()["psize"])


def sync_directory(path: Path) -> None:
    """Make the names in a directory durable."""
    descriptor = os.open(path, os.O_RDONLY | os.O_CLOEXEC)
    try:
        _system.sync_file(descriptor)
    finally:
        os.close(descriptor)
