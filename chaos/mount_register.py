"""Records the mounts of a chaos run in a file, so that a later run can clean up after a program that was killed.

Each program has a file and holds a lock on it, which ends with the program. Only mounts that are in a file are removed,
and only if its program has ended.
"""

import fcntl
import os
import secrets
import tempfile
from contextlib import suppress
from pathlib import Path

from penstock.chaos.mounts import MountError, is_mounted, unmount_lazily

ENDING = ".mounts"


class MountRegister:
    """The mounts of this program."""

    def __init__(self, folder: Path | None = None) -> None:
        """`folder` has the files of all programs. Raises MountError if it does not belong to this user alone."""
        name = f"{os.getpid()}-{secrets.token_hex(4)}"
        self._path = _checked(folder) / (name + ENDING)
        unlocked = self._path.with_suffix(".new")
        self._file = unlocked.open("x")
        fcntl.flock(self._file, fcntl.LOCK_EX)
        unlocked.rename(self._path)  # not earlier: without a lock it looks abandoned

    def add_mount(self, at: Path) -> None:
        """Record a mount before it is made."""
        self._append_line("+", at)

    def remove(self, at: Path) -> None:
        """Remove the record of a mount that no longer exists."""
        self._append_line("-", at)

    def _append_line(self, sign: str, at: Path) -> None:
        self._file.write(f"{sign}{at}\n")
        self._file.flush()

    def close(self) -> None:
        """Remove the file: nothing is mounted any more."""
        self._path.unlink(missing_ok=True)
        self._file.close()


def sweep(folder: Path | None = None) -> list[Path]:
    """Remove the mounts of ended programs and return them. A mount still in use disappears when it is released."""
    swept: list[Path] = []
    for path in _checked(folder).glob("*" + ENDING):
        with suppress(FileNotFoundError, BlockingIOError), path.open() as file:  # another program cleans up too
            fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
            for at in _still_mounted(file.read()):
                unmount_lazily(at)
                swept.append(at)
            path.unlink()
    return swept


def _still_mounted(notes: str) -> list[Path]:
    mounts: dict[str, None] = {}
    for note in notes.splitlines():
        if note.startswith("+"):
            mounts[note[1:]] = None
        else:
            mounts.pop(note[1:], None)
    return [Path(name) for name in mounts if is_mounted(Path(name))]


def _checked(folder: Path | None) -> Path:
    """Check that only this user can write to the folder: others could make us unmount anything."""
    folder = folder or Path(tempfile.gettempdir()) / f"penstock-chaos-{os.getuid()}"
    folder.mkdir(mode=0o700, exist_ok=True)
    stat = folder.lstat()
    if folder.is_symlink() or stat.st_uid != os.getuid() or stat.st_mode & 0o022:
        raise MountError(f"{folder} does not belong to this user alone; remove it")
    return folder
