"""The file IO of the store's write-ahead log. `journal` defines the content, and the interface `JournalDevice`.

If every group commit is synced, writes bypass the page cache if the file system allows it: nothing reads them again,
and the kernel would write back a whole folio (several pages) for one changed page. Otherwise they go to the cache, so
that a commit waits for no disk.
"""

import errno
import mmap
import os
from pathlib import Path

from penstock import _system
from penstock.storage.errors import CommitFailedError
from penstock.storage.journal import ALIGN
from penstock.storage.layout import damaged

BUFFER_BYTES = 2 * 1024 * 1024
_ZEROS = bytes(ALIGN)
_NO_SPACE = (errno.ENOSPC, errno.EDQUOT, errno.EFBIG)


class StoreJournalFile:
    """The `JournalDevice` on a real disk. Only the thread that commits may use it."""

    def __init__(self, path: Path, *, direct: bool) -> None:
        """Open the file. Raises DamagedStoreError if it does not exist."""
        self._path = path
        self._buffer = mmap.mmap(-1, BUFFER_BYTES, flags=mmap.MAP_PRIVATE)  # aligned, as direct writes need it
        _system.prefer_huge_pages(self._buffer)  # the disk takes a large write from one huge page a quarter faster
        self._is_direct = direct and bool(_system.direct_flag())
        try:
            self._plain = os.open(path, os.O_RDWR | os.O_CLOEXEC)
        except FileNotFoundError as error:
            raise damaged(f"{path} is missing") from error
        try:
            self._descriptor = self._open()
        except OSError:
            os.close(self._plain)
            raise

    def _open(self) -> int:
        try:
            return os.open(self._path, os.O_RDWR | os.O_CLOEXEC | (_system.direct_flag() if self._is_direct else 0))
        except OSError as error:
            if not self._is_direct or error.errno != errno.EINVAL:
                raise
        self._is_direct = False
        return self._open()

    def read(self) -> bytes:
        """See JournalDevice."""
        with self._path.open("rb", buffering=0) as file:
            # After a failed sync, Linux keeps pages in its cache that it will never write. They must not be built upon.
            _system.drop_cached(file.fileno())
            content = file.readall()
            _system.drop_cached(file.fileno())
        return content

    def grow(self, length: int, zeros_from: int) -> bool:
        """See JournalDevice."""
        try:
            begin = min(os.fstat(self._descriptor).st_size, zeros_from)
            # Without O_DIRECT, because `allocate` writes small pieces where the file system cannot preallocate.
            _system.allocate(self._plain, begin, length - begin)
            if self._is_direct:
                self._write(zeros_from, bytes(length - zeros_from))
        except OSError as error:
            if error.errno in _NO_SPACE:
                return False
            raise CommitFailedError(f"the disk failed a write to {self._path}: {error}") from error
        return True

    def write(self, position: int, *parts: bytes) -> None:
        """See JournalDevice."""
        try:
            self._write(position, *parts)
        except OSError as error:
            raise CommitFailedError(f"the disk failed a write to {self._path}: {error}") from error

    def _write(self, position: int, *parts: bytes) -> None:
        buffer = self._buffer
        buffer.seek(0)
        for part in parts:
            rest = memoryview(part)
            while len(rest) > (free := BUFFER_BYTES - buffer.tell()):
                buffer.write(rest[:free])
                self._write_buffer(position, BUFFER_BYTES)
                position, rest = position + BUFFER_BYTES, rest[free:]
                buffer.seek(0)
            buffer.write(rest)
        buffer.write(_ZEROS[: -buffer.tell() % ALIGN])
        self._write_buffer(position, buffer.tell())

    def _write_buffer(self, position: int, size: int) -> None:
        done = 0
        while done < size:
            try:
                done += os.pwrite(self._descriptor, memoryview(self._buffer)[done:size], position + done)
            except OSError as error:
                if not self._is_direct or error.errno != errno.EINVAL:
                    raise
                self._is_direct = False  # the device has larger blocks than ALIGN
                old_descriptor, self._descriptor = self._descriptor, self._open()
                os.close(old_descriptor)

    def sync(self) -> None:
        """See JournalDevice."""
        try:
            _system.sync_data(self._descriptor)
        except OSError as error:
            raise CommitFailedError(f"the disk failed a sync of {self._path}: {error}") from error

    def close(self) -> None:
        """Close the file."""
        os.close(self._descriptor)
        os.close(self._plain)
