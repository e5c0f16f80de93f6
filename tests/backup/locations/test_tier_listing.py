"""Finding the objects of one partition does not cost more for those of the others."""

import os
from pathlib import Path

import pytest

from penstock.backup.formats.tier_format import TierObjectName
from penstock.backup.locations.folder_store import FolderObjectStore
from penstock.backup.locations.object_store import DryRunStore
from penstock.backup.locations.tier_listing import list_named


def path_of(topic: bytes, sequence: int) -> str:
    return TierObjectName(topic * 16, 0, sequence).path("0" * 64)


async def test_a_folder_finds_named_objects_without_reading_all_names(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    folder, sizes = FolderObjectStore(tmp_path), {path_of(b"a", 1): 3, path_of(b"b", 2): 5}
    for path, size in {**sizes, path_of(b"a", 4): 1}.items():
        await folder.write(path, bytes(size))
    wanted = [*sizes, path_of(b"a", 3)]
    listed = await list_named(DryRunStore(folder, 0), wanted)  # it lists as a bucket does
    assert {path: one.size for path, one in listed.items()} == sizes
    with monkeypatch.context() as patch:
        patch.delattr(os, "scandir")
        assert await list_named(folder, wanted) == listed
