"""Stores a backup's objects as files in a folder. Only the owner can read them: backups contain password verifiers."""

import asyncio
import errno
import os
import secrets
import stat
import threading
from collections.abc import AsyncGenerator, Callable, Collection, Iterable, Iterator, Sequence
from concurrent.futures import Future
from contextlib import contextmanager, suppress
from pathlib import Path

from penstock import _system
from penstock.backup.errors import MISSING, BackupError, DamagedObjectError, DiskReadError
from penstock.backup.formats.backup_format import UNFINISHED
from penstock.backup.locations.folder_owner import advice_for, give, is_root, opened_folder
from penstock.backup.plans.backup_plan import StoredObjectInfo

RANGE_READERS = 64
FIRST_PASS_NAMES, MOST_PASS_NAMES = 20_000, 100_000
"""A folder has no order, so a scan reads it in passes. Each takes twice as many names as the last, up to the limit."""
PAGE_NAMES = 1_000
"""A scan asks for the sizes of so many files at a time."""
_NO_HARD_LINKS = {errno.EPERM, errno.EACCES, errno.ENOTSUP, errno.EOPNOTSUPP, errno.ENOSYS, errno.EINVAL, errno.EMLINK}
"""The errors with which file systems such as FAT, SMB and mounted buckets refuse a hard link."""
_NOTHING_THERE = {errno.ENOENT, errno.ENOTDIR, errno.ELOOP}
"""The errors for a path that does not exist, was deleted meanwhile, or is a link that leads nowhere."""


class FolderObjectStore:
    """An `ObjectStore` in a folder, which is created with the first object."""

    def __init__(self, root: Path) -> None:
        self._root = root
        self._readers = threading.Semaphore(RANGE_READERS)

    async def list(self, prefix: str) -> dict[str, StoredObjectInfo]:
        """See ObjectStore."""
        return await asyncio.to_thread(self._list, prefix)

    def _list(self, prefix: str) -> dict[str, StoredObjectInfo]:
        objects: dict[str, StoredObjectInfo] = {}
        # `glob` would take a folder that cannot be read for an empty one, and pruning would then find nothing needed.
        with _named(self._root), _if_present(), os.scandir(self._root / prefix) as entries:
            objects |= self._files(prefix + entry.name for entry in entries)
        return objects

    async def files(self, names: Iterable[str]) -> dict[str, StoredObjectInfo]:
        """Return those of the names that are objects. Unlike a scan, it does not read all names of the folder."""
        return await asyncio.to_thread(self._files, names)

    def _files(self, names: Iterable[str]) -> dict[str, StoredObjectInfo]:
        """Return those of the names that are files."""
        objects = {}
        with _named(self._root):
            for name in names:
                with _if_present():
                    status = os.stat(f"{self._root}/{name}")
                    if stat.S_ISREG(status.st_mode):
                        objects[name] = StoredObjectInfo(status.st_size, int(status.st_mtime * 1000))
        return objects

    async def scan(self, start: str, end: str) -> AsyncGenerator[tuple[str, StoredObjectInfo]]:
        """See ObjectStore."""
        prefix, count = start[: start.rfind("/") + 1], FIRST_PASS_NAMES
        while True:
            names = await asyncio.to_thread(self._first_names, prefix, start, end, count)
            for at in range(0, len(names), PAGE_NAMES):
                for item in (await self.files(names[at : at + PAGE_NAMES])).items():
                    yield item
            if len(names) < count:
                return
            start, count, names = names[-1], min(2 * count, MOST_PASS_NAMES), ()

    def _first_names(self, prefix: str, start: str, end: str, count: int) -> Sequence[str]:
        """Return the first `count` names between the bounds, in order."""
        names = []
        with _named(self._root), _if_present(), os.scandir(self._root / prefix) as entries:
            for entry in entries:
                if start < (name := prefix + entry.name) < end:
                    names.append(name)
                    if len(names) > count + count // 2:
                        names.sort()
                        end, names[count:] = names[count], ()
        return sorted(names)[:count]

    async def read(self, name: str) -> bytes:
        """See ObjectStore."""
        return await asyncio.to_thread(self._read, name)

    async def read_range(self, name: str, position: int, length: int, *, retries: bool = False) -> bytes:
        """See ObjectStore. Without `retries` it has its own thread, so a hung mount blocks no other read or exit."""
        if retries:
            return await asyncio.to_thread(self._read, name, position, length)
        if not self._readers.acquire(blocking=False):
            raise BackupError(f"folder {self._root}: {RANGE_READERS} earlier reads have not ended")
        result: Future[bytes] = Future()

        def read() -> None:
            try:
                if result.set_running_or_notify_cancel():
                    result.set_result(self._read(name, position, length))
            except Exception as error:  # noqa: BLE001 - the caller gets it
                result.set_exception(error)
            finally:
                self._readers.release()

        try:
            threading.Thread(target=read, name="folder-read", daemon=True).start()
        except RuntimeError as error:
            self._readers.release()
            raise BackupError(f"folder {self._root}: {error}") from error
        return await asyncio.wrap_future(result)

    def _read(self, name: str, position: int = 0, length: int = -1) -> bytes:
        try:
            if length < 0:
                return (self._root / name).read_bytes()
            with (self._root / name).open("rb") as file:
                file.seek(position)
                return file.read(length)
        except FileNotFoundError as error:
            raise DamagedObjectError(name, MISSING) from error
        except OSError as error:
            if error.errno == errno.EIO:
                raise DiskReadError(name) from error
            raise _named_error(self._root, error) from error

    async def is_archived(self, name: str) -> bool:
        """See ObjectStore. A folder has no archive."""
        del name
        return False

    async def write(self, name: str, content: bytes) -> None:
        """See ObjectStore."""
        await asyncio.to_thread(self._write, name, content, _replace)

    async def create(self, name: str, content: bytes) -> bool:
        """See ObjectStore."""
        return await asyncio.to_thread(self._write, name, content, _link)

    def _write(self, name: str, content: bytes, publish: Callable[[int, str, str], bool]) -> bool:
        """Write a file under another name, and return whether `publish` has given it its own."""
        path = Path(name)
        unfinished = f"{path.name}-{secrets.token_hex(4)}{UNFINISHED}"
        with _named(self._root, name), opened_folder(self._root, path.parent, makes=True) as (folder, owner):
            descriptor = os.open(unfinished, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600, dir_fd=folder)
            try:
                with os.fdopen(descriptor, "wb") as file:
                    give(descriptor, owner)
                    file.write(content)
                    file.flush()
                    _system.sync_file(descriptor)
                is_written = publish(folder, unfinished, path.name)
            except BaseException:
                with suppress(FileNotFoundError):
                    os.unlink(unfinished, dir_fd=folder)
                raise
            _system.sync_file(folder)
        return is_written

    async def delete(self, names: Collection[str]) -> None:
        """See ObjectStore."""
        await asyncio.to_thread(self._delete, names)

    def _delete(self, names: Collection[str]) -> None:
        for name in names:
            with _named(self._root, name), suppress(FileNotFoundError):
                if is_root():  # the owner's links must not lead root to other files
                    with opened_folder(self._root, Path(name).parent, makes=False) as folder:
                        os.unlink(Path(name).name, dir_fd=folder.descriptor)
                else:
                    (self._root / name).unlink()


def _replace(folder: int, unfinished: str, name: str) -> bool:
    os.replace(unfinished, name, src_dir_fd=folder, dst_dir_fd=folder)
    return True


def _link(folder: int, unfinished: str, name: str) -> bool:
    """Rename a file unless the new name is taken. That is atomic if the file system has hard links."""
    is_free = False
    try:
        os.link(unfinished, name, src_dir_fd=folder, dst_dir_fd=folder, follow_symlinks=False)
        is_free = True
    except FileExistsError:
        pass
    except OSError as error:
        if error.errno not in _NO_HARD_LINKS:
            raise
        try:
            os.lstat(name, dir_fd=folder)
        except FileNotFoundError:
            return _replace(folder, unfinished, name)
    os.unlink(unfinished, dir_fd=folder)
    return is_free


@contextmanager
def _if_present() -> Iterator[None]:
    """Skip the rest of the block if its file or folder is not there."""
    try:
        yield
    except OSError as error:
        if error.errno not in _NOTHING_THERE:
            raise


@contextmanager
def _named(root: Path, name: str = "") -> Iterator[None]:
    """Turn an OSError into a BackupError that names the folder and the object. FileNotFoundError stays unchanged."""
    try:
        yield
    except FileNotFoundError:
        raise
    except OSError as error:
        if name:
            error.filename = root / name
        raise _named_error(root, error) from error


def _named_error(root: Path, error: OSError) -> BackupError:
    text = f"folder {root}: {error.strerror or error}: {error.filename or ''}".rstrip(": ")
    return BackupError(f"{text}. {advice}" if (advice := advice_for(root, error)) else text)
