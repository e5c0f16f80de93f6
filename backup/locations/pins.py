"""Keeps backups from being pruned while a command reads or continues them (rule 120).

A *pin* is an empty object whose name has the first and the last backup that it protects, and ends in ".lease". Unlike a
hold, it ends by itself if its command is killed. The command writes the pin and then looks at the backups. Pruning
deletes manifests and then looks at the pins, so one of the two sees the other.
"""

import asyncio
import re
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from typing import NamedTuple

from penstock.backup.errors import BackupError
from penstock.backup.formats.backup_format import FOLDER, NAME_PATTERN, BackupManifest, name_at
from penstock.backup.locations.repository import BackupRepository
from penstock.backup.plans.backup_plan import StoredObjectInfo
from penstock.client.tasks import cancelled_afterwards, end_tasks

PIN_MS = 15 * 60_000
"""A pin ends this long after it was last written. S3 refuses a client whose clock is wrong by more."""
RENEW_S = 60.0
RELEASE_S = 5.0
"""A command that ends waits at most this long for the deletion of its pin."""
CHOICES = 5
"""The most times that a reader chooses a backup which is pruned before it has its pin."""
_LATER = "later"
_PIN_PATH = re.compile(rf"{FOLDER}({NAME_PATTERN})_({NAME_PATTERN}|{_LATER})_[0-9a-f]{{16}}\.lease", re.ASCII)


class BackupPin(NamedTuple):
    """A pin in a location."""

    path: str
    first: str
    last: str
    modified_ms: int

    @property
    def is_of_writer(self) -> bool:
        """Whether a backup is being made, which may have objects that no manifest names yet."""
        return self.last == _LATER

    def covers(self, name: str) -> bool:
        """Return whether it protects a backup."""
        return self.first <= name and (self.is_of_writer or name <= self.last)

    def has_ended(self, now_ms: int) -> bool:
        """Return whether its command has failed to renew it."""
        return now_ms - self.modified_ms > PIN_MS


def pins_in(listed: Mapping[str, StoredObjectInfo]) -> list[BackupPin]:
    """Return the pins in a listing of the manifests' folder."""
    matches = filter(None, map(_PIN_PATH.fullmatch, listed))
    return [BackupPin(one[0], one[1], one[2], listed[one[0]].modified_ms) for one in matches]


@asynccontextmanager
async def _pinned(repository: BackupRepository, first: str, last: str) -> AsyncIterator[None]:
    path = f"{FOLDER}{first}_{last}_{repository.unique_id()}.lease"

    async def renew() -> None:
        while True:
            await asyncio.sleep(RENEW_S)
            with suppress(BackupError, OSError):  # the command itself reports a location that fails
                await repository.store.write(path, b"")

    await repository.store.write(path, b"")
    renewing = asyncio.create_task(renew())
    try:
        yield
    finally:
        with cancelled_afterwards():
            await end_tasks([renewing])
            with suppress(BackupError, OSError):  # it then ends by itself
                async with asyncio.timeout(RELEASE_S):
                    await repository.store.delete([path])


@asynccontextmanager
async def writing(repository: BackupRepository, former: BackupManifest | None) -> AsyncIterator[None]:
    """Protect what a new backup may reuse: the one that it continues, and all later ones. Raises BackupError."""
    async with _pinned(repository, name_at(0) if former is None else former.name, _LATER):
        yield


@asynccontextmanager
async def reading(repository: BackupRepository, first: str, last: str) -> AsyncIterator[None]:
    """Protect the backups from `first` to `last`, if the location can be written. A reader needs no right to that."""
    async with AsyncExitStack() as stack:
        with suppress(BackupError, OSError):
            await stack.enter_async_context(_pinned(repository, first, last))
        yield


@asynccontextmanager
async def reading_chosen(
    repository: BackupRepository, choose: Callable[[], Awaitable[BackupManifest]]
) -> AsyncIterator[BackupManifest]:
    """Choose a backup, and protect it. Raises BackupError."""
    for _ in range(CHOICES):
        manifest = await choose()
        async with reading(repository, manifest.name, manifest.name):
            if await repository.has_backup(manifest.name):
                yield manifest
                return
    raise BackupError("backups are pruned faster than they can be opened: name one that stays")
