"""Keeps what root writes to a backup's folder readable for the folder's owner, and explains a refusal.

Root gives away only what it has just made, through a descriptor, and before that has content or its final name. The
owner may change the folder at any moment, so no path below it is trusted twice. Other users cannot give files away.
"""

import errno
import os
import secrets
import shlex
import stat
import threading
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from typing import NamedTuple
lazy import pwd  # Windows lacks it

from penstock.backup.errors import BackupError
from penstock.backup.formats.backup_format import FOLDER, UNFINISHED

ROOT = 0
_MAKING = threading.Lock()
"""A rename replaces an empty folder, which another thread may just have opened."""


class OpenFolder(NamedTuple):
    """A folder of a location."""

    descriptor: int
    owner: os.stat_result | None
    """It has the user and the group that new files get. None: they stay with their writer."""


def is_root() -> bool:
    """Return whether this process runs as root."""
    return hasattr(os, "geteuid") and os.geteuid() == ROOT


def give(descriptor: int, owner: os.stat_result | None) -> None:
    """Give a new file away. A file system that refuses, as NFS with root_squash does, must not stop a backup."""
    if owner is not None:
        with suppress(OSError):
            os.fchown(descriptor, owner.st_uid, owner.st_gid)


@contextmanager
def opened_folder(root: Path, below: Path, *, makes: bool) -> Iterator[OpenFolder]:
    """Open a folder of the location `root`. With `makes`, create what is missing. Raises OSError and BackupError."""
    with ExitStack() as stack:
        if makes:
            _make_location(root)
        descriptor = stack.enter_context(_opened(root))
        owner = _owner_of(root) if is_root() else None
        for name in below.parts:
            if makes:
                _make(descriptor, name, owner)
            descriptor = stack.enter_context(_opened_below(descriptor, name, root))
        yield OpenFolder(descriptor, owner)


def _owner_of(root: Path) -> os.stat_result | None:
    """Return the status of the folder that tells whose backups these are, or None if they are root's.

    Others may have the right to write to a folder of root's, as to a pod's volume. Then the manifests' folder tells.
    """
    if (status := root.stat()).st_uid != ROOT:
        return status
    with suppress(OSError):
        status = (root / FOLDER).lstat()
    return None if status.st_uid == ROOT else status


@contextmanager
def _opened(path: Path | str, parent: int | None = None, flags: int = 0) -> Iterator[int]:
    descriptor = os.open(path, os.O_RDONLY | os.O_DIRECTORY | flags, dir_fd=parent)
    try:
        yield descriptor
    finally:
        os.close(descriptor)


@contextmanager
def _opened_below(parent: int, name: str, root: Path) -> Iterator[int]:
    """Open a folder in a folder. Root follows a user's link only to where that user could write too."""
    entry = os.lstat(name, dir_fd=parent)
    is_link = stat.S_ISLNK(entry.st_mode)
    with _opened(name, parent, 0 if is_link else os.O_NOFOLLOW) as descriptor:
        target = os.fstat(descriptor)
        is_theirs = entry.st_uid in {ROOT, target.st_uid} or target.st_mode & stat.S_IWOTH
        if is_link and is_root() and not is_theirs:
            user = _user(entry.st_uid)
            text = f"folder {root}: {name} is a link of user {user} to a folder of {_user(target.st_uid)}"
            raise BackupError(f"{text}, so root does not write there. Run the command as {user}")
        yield descriptor


def _make_location(root: Path) -> None:
    """Create a location. Those that root makes belong to the owner of the nearest folder that exists."""
    if root.is_dir():
        return
    nearest = next((one for one in root.parents if one.exists()), root)
    if not is_root() or (owner := nearest.stat()).st_uid == ROOT:
        root.mkdir(mode=0o700, parents=True, exist_ok=True)
        return
    with ExitStack() as stack:
        descriptor = stack.enter_context(_opened(nearest))
        owner = os.fstat(descriptor)
        for name in root.relative_to(nearest).parts:
            _make(descriptor, name, owner)
            descriptor = stack.enter_context(_opened_below(descriptor, name, root))


def _make(parent: int, name: str, owner: os.stat_result | None) -> None:
    """Create a folder unless it exists."""
    if owner is not None:
        with _MAKING, suppress(OSError):  # some mounted buckets cannot rename a folder
            if not os.access(name, os.F_OK, dir_fd=parent):
                _make_for(parent, name, owner)
    try:
        os.mkdir(name, 0o700, dir_fd=parent)
    except OSError:
        with suppress(OSError):
            if stat.S_ISDIR(os.stat(name, dir_fd=parent).st_mode):
                return
        raise


def _make_for(parent: int, name: str, owner: os.stat_result) -> None:
    """Create a folder that never has its name without its owner, whenever the process is killed."""
    unfinished = f"{name}-{secrets.token_hex(4)}{UNFINISHED}"
    os.mkdir(unfinished, 0o700, dir_fd=parent)
    try:
        with _opened(unfinished, parent, os.O_NOFOLLOW) as descriptor:
            if not os.listdir(descriptor):  # or else the owner has put another in its place
                give(descriptor, owner)
        os.rename(unfinished, name, src_dir_fd=parent, dst_dir_fd=parent)
    except OSError:
        os.rmdir(unfinished, dir_fd=parent)
        raise


def advice_for(root: Path, error: OSError) -> str:
    """Return what mends an error that comes from another user's file in a location, or else ""."""
    if error.errno != errno.EACCES or not hasattr(os, "geteuid") or is_root():
        return ""
    with suppress(OSError):
        path, user = Path(error.filename or root), _user(os.geteuid())
        found = next((one for one in (path, *path.parents) if os.path.exists(one)), root)
        if not found.is_relative_to(root) or (other := found.stat().st_uid) == os.geteuid():
            return ""
        owner = _owner_of(root)
        if owner is not None and owner.st_uid != os.geteuid():
            return f"The backups belong to user {_user(owner.st_uid)}, and this is {user}: run the command as that user"
        command = f"chown -R {shlex.quote(user)} {shlex.quote(str(root.resolve()))}"
        return f"It belongs to user {_user(other)}, and this is {user}. To mend that, run as root: {command}"
    return ""


def _user(uid: int) -> str:
    try:
        return pwd.getpwuid(uid).pw_name
    except KeyError:
        return str(uid)
