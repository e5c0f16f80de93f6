"""The interface of the object stores that hold backups, and `open_store`, which opens a folder or an S3 bucket."""

import os
from collections.abc import AsyncGenerator, Collection
from contextlib import aclosing
from pathlib import Path
from typing import Protocol

from penstock.backup.errors import BackupError, DamagedObjectError
from penstock.backup.locations.folder_store import FolderObjectStore
from penstock.backup.plans.backup_plan import StoredObjectInfo
lazy from penstock.backup.locations.s3_store import S3ObjectStore


class ObjectStore(Protocol):
    """A store of objects by name. The names have slashes. All methods raise BackupError."""

    async def list(self, prefix: str) -> dict[str, StoredObjectInfo]:
        """Return the objects directly below `prefix`, a name that ends with a slash. A bucket may add deeper ones."""
        ...

    def scan(self, start: str, end: str) -> AsyncGenerator[tuple[str, StoredObjectInfo]]:
        """Yield the objects with `start < name < end` in ascending order. Both bounds begin with the same folder.

        It lists page by page, so a caller that stops early pays only for what it has seen. Deeper objects may be among
        them. An object that is written or deleted meanwhile may be yielded or not.
        """
        ...

    async def read(self, name: str) -> bytes:
        """Return the content of an object. Raises DamagedObjectError if there is none, or it is archived."""
        ...

    async def read_range(self, name: str, position: int, length: int, *, retries: bool = False) -> bytes:
        """Return a part of an object: less if it ends within the part, and nothing if it ends before.

        It is tried once, or with `retries` as often as `read`. Raises what `read` raises.
        """
        ...

    async def is_archived(self, name: str) -> bool:
        """Return whether an object that is listed cannot be read until the store has restored it from an archive."""
        ...

    async def write(self, name: str, content: bytes) -> None:
        """Write an object durably and atomically."""
        ...

    async def create(self, name: str, content: bytes) -> bool:
        """Write an object unless it exists, and return whether it was written.

        Of concurrent callers only one succeeds, if the store has conditional writes. A request that was repeated after
        it had taken effect returns False too, so the caller reads the object to learn whose it is.
        """
        ...

    async def delete(self, names: Collection[str]) -> None:
        """Delete objects. Those that do not exist are ignored."""
        ...


class DryRunStore:
    """A view of a store that keeps all writes in memory, and deletes nothing."""

    def __init__(self, store: ObjectStore, now_ms: int) -> None:
        """`now_ms` is the modification time of what is written."""
        self._store = store
        self._now_ms = now_ms
        self._written: dict[str, bytes] = {}

    async def list(self, prefix: str) -> dict[str, StoredObjectInfo]:
        """Return the store's objects, and those that were written."""
        written = {name: content for name, content in self._written.items() if name.startswith(prefix)}
        added = {name: StoredObjectInfo(len(content), self._now_ms) for name, content in written.items()}
        return await self._store.list(prefix) | added

    async def scan(self, start: str, end: str) -> AsyncGenerator[tuple[str, StoredObjectInfo]]:
        """Yield the store's objects, and those that were written, in one order."""
        written = {name: content for name, content in self._written.items() if start < name < end}
        added = [(name, StoredObjectInfo(len(written[name]), self._now_ms)) for name in sorted(written, reverse=True)]
        async with aclosing(self._store.scan(start, end)) as stored:
            async for name, info in stored:
                while added and added[-1][0] <= name:
                    yield added.pop()
                if name not in written:
                    yield name, info
        while added:
            yield added.pop()

    async def read(self, name: str) -> bytes:
        """Return the content of an object."""
        return self._written[name] if name in self._written else await self._store.read(name)

    async def read_range(self, name: str, position: int, length: int, *, retries: bool = False) -> bytes:
        """Return a part of an object."""
        if name in self._written:
            return self._written[name][position : position + length]
        return await self._store.read_range(name, position, length, retries=retries)

    async def is_archived(self, name: str) -> bool:
        """Return whether the store has archived an object."""
        return name not in self._written and await self._store.is_archived(name)

    async def write(self, name: str, content: bytes) -> None:
        """Keep an object in memory."""
        self._written[name] = content

    async def create(self, name: str, content: bytes) -> bool:
        """Keep an object in memory, unless it is there or in the store."""
        try:
            await self.read_range(name, 0, 1, retries=True)
        except DamagedObjectError:
            if not await self._store.is_archived(name) and name not in self._written:
                self._written[name] = content
                return True
        return False

    async def delete(self, names: Collection[str]) -> None:
        """Forget what was written under these names."""
        for name in names:
            self._written.pop(name, None)


def is_same_location(address: str, other: str) -> bool:
    """Return whether two addresses are written alike, apart from slashes at the end and the working directory."""

    def normal(text: str) -> str:
        return text.rstrip("/") if "://" in text else os.path.abspath(text)

    return bool(address and other) and normal(address) == normal(other)


def open_store(address: str) -> ObjectStore:
    """Open `s3://BUCKET/PREFIX` or a folder. Connects to nothing yet. Raises BackupError."""
    scheme, separator, _ = address.partition("://")
    if scheme == "s3" and separator:
        return S3ObjectStore(address)
    if separator:
        raise BackupError(f"{address!r} is neither a folder nor s3://BUCKET/PREFIX")
    return FolderObjectStore(Path(address))
