"""What each store must do."""

import pytest

from penstock.client.backup.errors import DamagedObjectError
from penstock.client.backup.object_store import ObjectStore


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
