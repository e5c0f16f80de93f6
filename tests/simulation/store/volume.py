"""The simulated file system below a real store: what of its folder would survive a power loss, and what can fail.

The files are real, in tmpfs, and stand for the operating system's cache. While a volume is mounted, the calls of `os`
and `lmdb` that change its files go through it. So all of the store's code runs, down to its order of system calls.
The simulated system is Linux, whichever runs it.

    what                   is durable                  until then, a power loss leaves
    a written sector       after its file's sync       any content that it has had since, whatever the others have
    a file's length        after its file's sync       any length that it has had since
    a hole                 after its file's sync       each of its blocks as it was, or as zeros
    a change of a name     after the folder's sync     any subset of these changes (`names`)
    the folder's own name  after its parent's sync     all or nothing of the folder
    a commit of LMDB       when it returns             all of it; or any sectors of its pages, without its meta page

LMDB writes from C, so its own calls are not seen: that it syncs its pages before it writes the meta page, and that this
write is atomic, is taken on trust. Commits of an environment that was opened without syncs may be lost.

A sync that fails may leave sectors in the cache that are never written, as Linux does. A process that ends loses
nothing. Each of these calls is a step, before or after which something can happen (`arm`).
"""

import contextlib
import errno
import fcntl
import os
import random
import shutil
from collections import Counter
from collections.abc import Callable
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, ClassVar
from unittest import mock

import lmdb

from penstock import _system
from penstock.storage import conversion, meta_pages
from penstock.storage.directory import DATA_FILE, SEGMENTS, UNFINISHED
from penstock.storage.meta_pages import read_meta_page, renumber
from tests.simulation.store.names import Names

SECTOR = 512
SIZE_BYTES = 1 << 40
BLOCK = 4096
STEPS = (
    *("write journal", "sync journal", "grow", "commit state"),
    *("create", "commit segment", "sync segments", "unlink", "punch"),
)
"""Those of a store that is open."""
ENDS = ("crash", "power")
_HOOKED = (
    *("open", "pwrite", "fsync", "fdatasync", "posix_fallocate", "posix_fadvise", "truncate", "ftruncate"),
    *("mkdir", "rename", "replace", "unlink", "rmdir", "statvfs"),
)
_LINUX = {
    "fdatasync": os.fsync,
    "posix_fallocate": lambda file, at, size: _os["ftruncate"](file, max(os.fstat(file).st_size, at + size)),
    "posix_fadvise": lambda *_: None,
    "POSIX_FADV_DONTNEED": 4,
}
"""What `os` gets on other systems while a volume is mounted."""
_os = {name: getattr(os, name, _LINUX.get(name)) for name in _HOOKED}
_open_lmdb, _punch = lmdb.open, _system.punch_hole


class Ended(BaseException):
    """The process has ended. Nothing that it tries afterwards reaches the disk."""


@dataclass
class _Unsynced:
    """What a file may have on the disk, besides what the cache shows."""

    lengths: list[int] = field(default_factory=list)
    sectors: dict[int, list[bytes]] = field(default_factory=dict)  # by position; the durable content is first
    stale: dict[int, bytes] = field(default_factory=dict)  # what the disk has, although the cache is clean


class Volume:
    """The folder of one store."""

    mounted: ClassVar[list[Volume]] = []
    _hooks: ClassVar[contextlib.ExitStack] = contextlib.ExitStack()

    def __init__(self, path: Path, rng: random.Random) -> None:
        self.path = path.resolve()
        self.rng = rng
        self.is_full = False
        """Nothing can be allocated. The state store has its ballast."""
        self.is_exhausted = False
        """It has used that up too."""
        self.ended: str | None = None
        """One of ENDS, once the process has ended."""
        self.failed: str | None = None
        """The step that the disk has failed, since the volume was mounted."""
        self.failed_when_full = False
        """Then the store cannot tell a failure from a lack of space."""
        self.can_punch = True
        self.is_named = True
        """The folder's own name is durable. If not, a power loss takes all of it."""
        self.skips_last_page = False
        """Commits to segments end with a free page, which LMDB does not write. By itself it seldom does that."""
        self.unwritten: set[str] = set()
        """What a former version has not synced. A power loss spares these files until they are renamed or get holes."""
        self.facts: Counter[str] = Counter()
        self.on_step: Callable[[str], None] = lambda _: None
        self._prefix = f"{self.path}/"
        self._armed: tuple[str, str | None, int] | None = None
        self._unsynced: dict[str, _Unsynced] = {}
        self._names = Names(self.path)
        self._uncommitted: dict[str, list[bytes]] = {}  # what else a file may hold: before commits without a sync

    def mount(self) -> None:
        """A process begins."""
        self.ended = self.failed = None
        if not Volume.mounted:
            for name in _LINUX.keys() - vars(os).keys():
                Volume._hooks.enter_context(mock.patch.object(os, name, _LINUX[name], create=True))
            Volume._hooks.enter_context(mock.patch.object(_system, "flush_drive", _no_flush))
            hooked = [(os, name, f"_{name}") for name in _HOOKED]
            hooked += [(lmdb, "open", "_open_lmdb"), (_system, "punch_hole", "_punch")]
            hooked += [(conversion, "renumber", "_renumber")]
            for module, name, method in hooked:
                Volume._hooks.enter_context(mock.patch.object(module, name, _hook(getattr(module, name), method)))
        Volume.mounted.append(self)

    def unmount(self) -> None:
        """Its process has closed all files."""
        self.disarm()
        if self in Volume.mounted:
            Volume.mounted.remove(self)
            if not Volume.mounted:
                Volume._hooks.close()

    def arm(self, event: str, step: str | None, after: int) -> None:
        """Let something happen after so many steps of a sort, or of any: one of ENDS, `fail`, `fill` or `exhaust`."""
        self._armed = event, step, after

    def disarm(self) -> None:
        self._armed = None

    # ---- power

    def lose_power(self) -> None:
        """Make of the files what a power loss may leave. The volume is not mounted."""
        for name, unsynced in self._unsynced.items():
            if unsynced != _Unsynced():
                self._tear(self.path / name, unsynced)
        for name, former in self._uncommitted.items():
            if self.rng.random() < 0.7:
                (self.path / name).write_bytes(self.rng.choice(former))
        self._names.lose_power(self.rng, self.facts)
        if not self.is_named:
            shutil.rmtree(self.path)
        self.settle()

    def settle(self) -> None:
        """All that the cache shows is durable."""
        self._unsynced, self._uncommitted = {}, {}
        self._names.settle()

    def _tear(self, file: Path, unsynced: _Unsynced) -> None:
        lost = self.rng.choice((0, 0.02, 0.2, 0.5, 1))
        with file.open("r+b") as data:
            length = data.seek(0, os.SEEK_END)
            sectors = {at: self.rng.choice(old) for at, old in unsynced.sectors.items() if self.rng.random() < lost}
            for at, content in (unsynced.stale | sectors).items():
                data.seek(at)
                data.write(content)
            is_shorter = unsynced.lengths and self.rng.random() < lost
            data.truncate(self.rng.choice(unsynced.lengths) if is_shorter else length)
        self.facts[f"torn {'unlinked files' if file.name.isdigit() else file.name}"] += bool(sectors)

    # ---- steps

    def step(
        self,
        step: str,
        act: Callable[[], Any],
        *,
        fails: Callable[[], Exception] | None = None,
        half: Callable[[], Any] | None = None,
    ) -> Any:
        """Do something to the disk, unless what is armed comes between.

        `fails`: gives the error of a failure. `half`: does the part of it in which the process may end too.
        """
        if self.ended:
            raise Ended
        self.on_step(step)
        event = self._event(step)
        if event in ENDS:
            if done := self.rng.choice((None, act, half) if half else (None, act)):
                with contextlib.suppress(OSError, lmdb.Error):
                    done()
            self.ended = event
            raise Ended
        if event == "fail" and fails is not None:
            self.failed, self.failed_when_full = step, self.is_full
            raise fails()
        self.is_full |= event in ("fill", "exhaust")
        self.is_exhausted |= event == "exhaust"
        return act()

    def _event(self, step: str) -> str | None:
        if self._armed is None or self._armed[1] not in (None, step):
            return None
        event, sort, left = self._armed
        self._armed = (event, sort, left - 1) if left else None
        if not left:
            self.facts[f"{event} at {step}"] += 1
        return None if left else event

    def _note(self, name: str, position: int, end: int, *, writes: bool) -> None:
        """Remember what a file has before it changes."""
        unsynced = self._unsynced.setdefault(name, _Unsynced())
        with (self.path / name).open("rb", buffering=0) as file:
            length = file.seek(0, os.SEEK_END)
            if length < end:
                unsynced.lengths.append(length)
            for at in range(position - position % SECTOR, end, SECTOR) if writes else ():
                old = unsynced.stale.pop(at, None) or os.pread(file.fileno(), SECTOR, at).ljust(SECTOR, b"\0")
                unsynced.sectors.setdefault(at, []).append(old)

    def _allocate(self) -> None:
        if self.is_full:
            raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))

    # ---- in the place of the functions of `os`; `name` is the file's within the folder

    def _open(self, name: str, path: Any, flags: int, *arguments: Any, **options: Any) -> int:
        def create() -> None:
            if name.endswith((".mdb", UNFINISHED)):
                self._allocate()
            os.close(_os["open"](path, flags, *arguments, **options))
            self._names.created(name)

        if flags & os.O_CREAT and not os.path.exists(path):
            self.step("create", create, fails=_io_error)
            flags &= ~os.O_EXCL
        return _os["open"](path, flags & ~_system.direct_flag(), *arguments, **options)

    def _mkdir(self, name: str, path: Any, *arguments: Any, **options: Any) -> None:
        def create() -> None:
            _os["mkdir"](path, *arguments, **options)
            self._names.created(name)

        self.step("create", create, fails=_io_error) if not os.path.exists(path) else create()

    def _rename(self, name: str, _: Any, path: Any) -> None:
        def rename() -> None:
            self._rely_on(name)
            target = os.fsdecode(path).removeprefix(self._prefix)
            self._names.rename(name, target)
            self._follow(name, target)

        self.step("rename", rename, fails=_io_error)

    _replace = _rename

    def _rely_on(self, name: str) -> None:
        if name in self.unwritten:
            self.unwritten.remove(name)
            self._uncommitted[name] = [b""]

    def _renumber(self, name: str, file: Path, after: int) -> int:
        """Its writes do not go through `os`."""

        def write() -> int:
            self._note(name, 0, 2 * read_meta_page(file).page_bytes, writes=True)
            return renumber(file, after)

        return self.step("renumber", write)

    def _follow(self, name: str, target: str) -> None:
        """What is not durable of a file goes with it."""
        for known in (self._unsynced, self._uncommitted):
            known.pop(target, None)
            if name in known:
                known[target] = known.pop(name)

    def _truncate(self, name: str, file: Any, length: int) -> None:
        def resize() -> None:
            self._unsynced.setdefault(name, _Unsynced()).lengths.append(os.stat(file).st_size)
            _os["truncate"](file, length)

        self.facts["resized segments"] += name.startswith(SEGMENTS)
        self.step("resize", resize)

    _ftruncate = _truncate

    def _punch(self, name: str, descriptor: int, position: int, size: int) -> None:
        def punch() -> None:
            self._rely_on(name)
            sectors = self._unsynced.setdefault(name, _Unsynced()).sectors
            for at in range(position, position + size, BLOCK):
                sectors.setdefault(at, []).append(os.pread(descriptor, BLOCK, at))
            _punch(descriptor, position, size)

        if not self.can_punch:
            raise OSError(errno.EOPNOTSUPP, os.strerror(errno.EOPNOTSUPP))
        if position < os.fstat(descriptor).st_size:
            self.step("punch", punch, fails=_io_error)

    def _pwrite(self, name: str, descriptor: int, data: Any, position: int) -> int:
        def write(size: int = len(data)) -> int:
            self._note(name, position, position + size, writes=True)
            return _os["pwrite"](descriptor, data[:size], position)

        def fails() -> Exception:
            write(self.rng.randrange(0, len(data) + 1, SECTOR))
            return _io_error()

        return self.step(f"write {name}", write, fails=fails if len(data) >= SECTOR else None)

    def _posix_fallocate(self, name: str, descriptor: int, position: int, size: int) -> None:
        def grow() -> None:
            self._allocate()
            self._note(name, position, position + size, writes=False)
            _os["posix_fallocate"](descriptor, position, size)

        if position + size > os.fstat(descriptor).st_size:
            self.step("grow", grow, fails=_io_error)

    def _fsync(self, name: str, _: int) -> None:
        if name in ("", SEGMENTS):
            self.step(f"sync {name or 'folder'}", lambda: self._names.sync(name), fails=_io_error)
        else:
            step = "sync segment" if name.startswith(SEGMENTS) else f"sync {name}"
            self.step(step, lambda: self.synced(name), fails=lambda: self._fail_sync(name))

    _fdatasync = _fsync

    def synced(self, name: str) -> None:
        self._uncommitted.pop(name, None)
        self.unwritten.discard(name)
        if name in self._unsynced:
            self._unsynced[name] = _Unsynced(stale=self._unsynced[name].stale)

    def _fail_sync(self, name: str) -> Exception:
        unsynced, lost = self._unsynced.setdefault(name, _Unsynced()), self.rng.choice((0, 0.3, 1))
        unsynced.stale |= {at: self.rng.choice(old) for at, old in unsynced.sectors.items() if self.rng.random() < lost}
        unsynced.sectors = {}
        return _io_error()

    def _posix_fadvise(self, name: str, _: int, position: int, size: int, advice: int) -> None:
        if advice == os.POSIX_FADV_DONTNEED and (position, size) == (0, 0) and name in self._unsynced:
            stale = self._unsynced[name].stale
            with (self.path / name).open("r+b") as file:
                while stale:
                    at, content = stale.popitem()
                    file.seek(at)
                    file.write(content)

    def _unlink(self, name: str, path: Any, **options: Any) -> None:
        if not os.path.exists(path):
            _os["unlink"](path, **options)
        self.step("unlink", lambda: self._follow(name, self._names.unlink(name)))

    _rmdir = _unlink

    def _statvfs(self, *_: object) -> os.statvfs_result:
        blocks = SIZE_BYTES // 4096
        free = 0 if self.is_full else blocks // 2
        return os.statvfs_result((4096, 4096, blocks, free, free, 0, 0, 0, 0, 255))

    def _open_lmdb(self, name: str, path: str, **options: Any) -> Any:
        if name == UNFINISHED:
            os.close(os.open(path, os.O_RDWR | os.O_CREAT, 0o600))
        environment = _open_lmdb(path, **options | {"sync": False})
        if options.get("readonly"):
            return environment
        is_synced = options.get("sync", True) and options.get("metasync", True)
        return _Environment(self, name or DATA_FILE, environment, is_synced=is_synced)

    def commit(self, name: str, txn: Any, *, is_synced: bool) -> None:
        """Commit a transaction of LMDB."""
        if self.is_exhausted if name == DATA_FILE else self.is_full:
            raise lmdb.DiskError(f"mdb_txn_commit: {os.strerror(errno.ENOSPC)}")
        if is_synced:
            self.synced(name)
        else:
            self._uncommitted.setdefault(name, []).append(content_of(self.path / name))
        txn.commit()
        if self.skips_last_page and name.startswith(SEGMENTS):
            _add_unwritten_page(self.path / name)

    def copy(self, environment: Any, descriptor: int, **options: Any) -> None:
        """Let LMDB write a copy. It does not sync it."""
        name = _path_of(descriptor).removeprefix(self._prefix)
        environment.copyfd(descriptor, **options)
        content = content_of(self.path / name)
        self._uncommitted[name] = [content[: self.rng.randrange(0, len(content), BLOCK)]]

    def begin_commit(self, name: str, txn: Any) -> None:
        """Write the pages of a transaction of LMDB, and neither sync them nor write its meta page."""
        file = self.path / name
        before, length = content_of(file), file.stat().st_size
        txn.commit()
        after, meta_bytes = content_of(file), 2 * read_meta_page(file).page_bytes
        with file.open("r+b") as data:
            data.write(before[:meta_bytes])
        unsynced = self._unsynced.setdefault(name, _Unsynced())
        unsynced.lengths.append(length)
        for at in range(meta_bytes, len(after), SECTOR):
            if (old := before[at : at + SECTOR].ljust(SECTOR, b"\0")) != after[at : at + SECTOR]:
                unsynced.sectors.setdefault(at, []).append(old)


class _Environment:
    """An environment of LMDB whose commits are steps."""

    def __init__(self, volume: Volume, name: str, real: Any, *, is_synced: bool) -> None:
        self._volume, self._name, self._real, self._is_synced = volume, name, real, is_synced
        self._has_panicked = False

    def __getattr__(self, name: str) -> Any:
        return getattr(self._real, name)

    def __enter__(self) -> _Environment:
        return self

    def __exit__(self, *_: object) -> None:
        self._real.close()

    def begin(self, *, write: bool = False, **options: Any) -> Any:
        if write and self._has_panicked:
            raise lmdb.PanicError("mdb_txn_begin: MDB_PANIC: Update of meta page failed or environment had fatal error")
        txn = self._real.begin(write=write, **options)
        return _Transaction(txn, self._commit) if write else txn

    def open_db(self, name: bytes, txn: _Transaction | None = None, **options: Any) -> Any:
        return self._real.open_db(name, txn=txn and txn._real, **options)

    def copyfd(self, descriptor: int, **options: Any) -> None:
        self._volume.step("copy", lambda: self._volume.copy(self._real, descriptor, **options), fails=_lmdb_error)

    def sync(self, *_: object) -> None:
        self._volume.step("sync LMDB", lambda: self._volume.synced(self._name), fails=_lmdb_error)

    def _commit(self, txn: Any) -> None:
        def commit() -> None:
            self._volume.commit(self._name, txn, is_synced=self._is_synced)

        def fails() -> Exception:
            if self._volume.rng.random() < 0.5:  # in the write of the meta page
                commit()
                self._has_panicked = True
            return _lmdb_error()

        step = {DATA_FILE: "commit state", UNFINISHED: "commit new state"}.get(self._name, "commit segment")
        try:
            self._volume.step(step, commit, fails=fails, half=lambda: self._volume.begin_commit(self._name, txn))
        finally:
            txn.abort()


class _Transaction:
    def __init__(self, real: Any, commit: Callable[[Any], None]) -> None:
        self._real = real
        self._commit = commit
        self.get, self.put, self.cursor = real.get, real.put, real.cursor

    def __getattr__(self, name: str) -> Any:
        return getattr(self._real, name)

    def __enter__(self) -> _Transaction:
        return self

    def __exit__(self, kind: object, *_: object) -> None:
        if kind is None:
            self.commit()
        else:
            self._real.abort()

    def commit(self) -> None:
        self._commit(self._real)


def _hook(real: Callable[..., Any], method: str) -> Callable[..., Any]:
    """Return a function that gives calls for files of a mounted volume to its method, and all others to `real`."""

    def hooked(file: Any, *arguments: Any, **options: Any) -> Any:
        path = _path_of(file) if isinstance(file, int) else os.fsdecode(file)
        for volume in Volume.mounted:
            volume.is_named |= method == "_fsync" and path == str(volume.path.parent)
            if f"{path}/".startswith(volume._prefix):
                return getattr(volume, method)(path[len(volume._prefix) :], file, *arguments, **options)
        return real(file, *arguments, **options)

    return hooked


def _no_flush(_: int) -> bool:
    return False


def _path_of(descriptor: int) -> str:
    if hasattr(fcntl, "F_GETPATH"):  # macOS
        return os.fsdecode(fcntl.fcntl(descriptor, fcntl.F_GETPATH, bytes(1024)).partition(b"\0")[0])
    return os.readlink(f"/proc/self/fd/{descriptor}")


def _add_unwritten_page(file: Path) -> None:
    """Let the last commit count one more page than the file has."""
    meta = read_meta_page(file)
    with file.open("r+b") as data:
        position = data.seek(meta.commit % 2 * meta.page_bytes)
        fields = list(meta_pages._META_PAGE.unpack(data.read(meta_pages._META_PAGE.size)))
        fields[meta_pages._LAST_PAGE] += 1
        data.seek(position)
        data.write(meta_pages._META_PAGE.pack(*fields))


def _io_error() -> Exception:
    return OSError(errno.EIO, os.strerror(errno.EIO))


def _lmdb_error() -> Exception:
    return lmdb.Error(f"mdb_txn_commit: {os.strerror(errno.EIO)}")


def content_of(path: Path) -> bytes:
    """Return what a file has. Of the state store: without the hole at its end."""
    with path.open("rb", buffering=0) as file:
        end = length = file.seek(0, os.SEEK_END)
        if path.name == DATA_FILE:
            end = 0
            with contextlib.suppress(OSError):  # there is no data after the last extent
                while end < length:
                    end = file.seek(file.seek(end, os.SEEK_DATA), os.SEEK_HOLE)
        return os.pread(file.fileno(), end, 0)
