"""What each store must do."""

import asyncio

import pytest

from penstock.backup.errors import DamagedObjectError
from penstock.backup.locations.object_store import ObjectStore


async def keeps_objects(store: ObjectStore) -> None:
    """Write, replace, list and delete."""
    assert await store.list("segments/") == {}
    with pytest.raises(DamagedObjectError, match="segments/a: it is missing"):
        await store.read("segments/a")
    await store.write("segments/a", b"first")
    await store.write("segments/a", b"second")
    await store.write("segments/b", bytes(6 * 1024 * 1024))
    await store.write("backups/c.json", b"")
    found = await store.list("segments/")
    assert {name: one.size for name, one in found.items()} == {"segments/a": 6, "segments/b": 6 * 1024 * 1024}
    assert found["segments/a"].modified_ms > 1_600_000_000_000
    assert await store.read("segments/a") == b"second"
    await store.delete(["segments/a", "segments/gone"])
    assert [*await store.list("segments/")] == ["segments/b"]
    assert await store.read("backups/c.json") == b""


async def scanned(store: ObjectStore, start: str, end: str) -> list[str]:
    return [name async for name, _ in store.scan(start, end)]


async def scans(store: ObjectStore, count: int = 30) -> None:
    """Scan between bounds that are names, parts of names, and the folder itself, among deeper and other objects."""
    assert await scanned(store, "tier/", "tier/g") == []
    names = sorted(f"tier/{number % 3}a.{number}.x" for number in range(count))
    others = ["tier/1a/deeper", "tier/1a.1/deeper", "tier/g", "tier/notice", "tier2/1", "tie/1", "tier.1/1"]
    for at in range(0, count, 20):
        await asyncio.gather(*(store.write(name, name.encode()) for name in names[at : at + 20]))
    for name in others:
        await store.write(name, b"")
    bounds = [("tier/", "tier/g"), (names[3], names[-3]), ("tier/1a.", "tier/1b"), ("tier/1a.1.", "tier/g")]
    for start, end in (*bounds, ("tier/1a", "tier/2"), ("tier/0a.~", "tier/g"), ("tier/f", "tier/g")):
        found = [(name, info.size) async for name, info in store.scan(start, end) if "deeper" not in name]
        assert found == [(name, len(name)) for name in names if start < name < end], (start, end)


async def creates(store: ObjectStore, rivals: int = 8) -> None:
    """Only one of the rivals creates an object, and an empty object exists too."""
    results = await asyncio.gather(*(store.create("tier/owner", b"%d" % number) for number in range(rivals)))
    assert sum(results) == 1
    assert not await store.create("tier/owner", b"late")
    assert await store.read("tier/owner") == b"%d" % results.index(True)
    assert [await store.create("tier/empty", content) for content in (b"", b"x")] == [True, False]
    await store.delete(["tier/owner", "tier/empty"])
    assert await store.create("tier/owner", b"again")


async def reads_ranges(store: ObjectStore) -> None:
    """Read within an object, across its end, and beyond it."""
    await store.write("segments/r", b"0123456789")
    await store.write("segments/empty", b"")
    for retries in (False, True):
        parts = [await store.read_range("segments/r", position, 4, retries=retries) for position in (2, 8, 10, 99)]
        assert parts == [b"2345", b"89", b"", b""]
        assert [await store.read_range("segments/empty", at, 4, retries=retries) for at in (0, 5)] == [b"", b""]
        with pytest.raises(DamagedObjectError, match="it is missing"):
            await store.read_range("segments/gone", 0, 4, retries=retries)
