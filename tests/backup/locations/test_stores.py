"""A folder as a store, and what a damaged or full one does to the commands."""

import errno
import os
import resource
from pathlib import Path

import pytest

from penstock.backup.errors import BackupError, DamagedObjectError
from penstock.backup.formats.backup_format import name_of
from penstock.backup.locations.folder_store import FolderObjectStore
from penstock.backup.locations.object_store import DryRunStore, open_store
from penstock.backup.locations.repository import BackupRepository
from penstock.cli import run
from tests.backup.locations.steps import creates, keeps_objects, reads_ranges, scanned, scans


async def test_a_folder_keeps_objects(tmp_path: Path) -> None:
    folder = tmp_path / "new" / "place"
    await keeps_objects(FolderObjectStore(folder))
    modes = {path.stat().st_mode & 0o777 for path in folder.rglob("*") if path.is_file()}
    assert modes == {0o600}
    assert folder.stat().st_mode & 0o777 == 0o700


@pytest.mark.parametrize("step", [scans, creates, reads_ranges])
async def test_a_folder_and_a_dry_run_scan_create_and_read_ranges(step, tmp_path: Path) -> None:
    await step(DryRunStore(FolderObjectStore(tmp_path), 0))
    assert os.listdir(tmp_path) == []
    await step(FolderObjectStore(tmp_path))
    assert not any(name.endswith(".unfinished") for _, _, names in os.walk(tmp_path) for name in names)


async def test_a_folder_is_scanned_in_passes(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    for name, value in {"FIRST_PASS_NAMES": 2, "MOST_PASS_NAMES": 5, "PAGE_NAMES": 2}.items():
        monkeypatch.setattr(f"penstock.backup.locations.folder_store.{name}", value)
    await scans(FolderObjectStore(tmp_path))


async def test_a_folder_without_hard_links_looks_first(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    def refused(*_: object, **__: object) -> None:
        raise OSError(errno.EPERM, "Operation not permitted")

    monkeypatch.setattr(os, "link", refused)
    await creates(FolderObjectStore(tmp_path), rivals=1)
    assert os.listdir(tmp_path / "tier") == ["owner"]


async def test_a_dry_run_sees_the_store_and_its_own_writes(tmp_path: Path) -> None:
    store = FolderObjectStore(tmp_path)
    dry = DryRunStore(store, 0)
    for target, names, content in ((store, "bdf", b"1"), (dry, "acdgz", b"22")):
        for name in names:
            await target.write(f"t/{name}", content)
    sizes = [(name[2:], info.size) async for name, info in dry.scan("t/", "t/z")]
    assert sizes == [("a", 2), ("b", 1), ("c", 2), ("d", 2), ("f", 1), ("g", 2)]
    assert not await dry.create("t/b", b"")
    assert await scanned(store, "t/", "t/z") == ["t/b", "t/d", "t/f"]


async def test_a_file_that_cannot_be_written_leaves_nothing_behind(tmp_path: Path) -> None:
    (tmp_path / "segments").write_bytes(b"")
    with pytest.raises(BackupError, match=f"folder {tmp_path}: .*exists"):
        await FolderObjectStore(tmp_path).write("segments/a", b"x")
    limit = resource.getrlimit(resource.RLIMIT_FSIZE)
    store = FolderObjectStore(tmp_path / "small")
    await store.write("segments/a", b"x")
    resource.setrlimit(resource.RLIMIT_FSIZE, (1000, limit[1]))
    try:
        with pytest.raises(BackupError, match="File too large"):
            await store.write("segments/b", bytes(2000))
    finally:
        resource.setrlimit(resource.RLIMIT_FSIZE, limit)
    assert os.listdir(tmp_path / "small" / "segments") == ["a"]


async def test_an_object_without_its_content_is_named(tmp_path: Path) -> None:
    place = BackupRepository(str(tmp_path))
    path = f"segments/{name_of(b'whole')}"
    await place.store.write(path, b"whole")
    assert await place.read(path) == b"whole"
    await place.store.write(path, b"wh0le")
    with pytest.raises(DamagedObjectError, match=f"{path}: its content is damaged"):
        await place.read(path)


def test_other_addresses_are_refused() -> None:
    for address in ("gs://bucket", "http://host/bucket"):
        with pytest.raises(BackupError, match="neither a folder nor s3://"):
            open_store(address)


@pytest.mark.parametrize(
    ("arguments", "text", "code"),
    [
        (["verify", "{place}"], "has no backup", 1),
        (["restore", "{place}", "--rename", "a"], "is not KEY=VALUE", 2),
        (["create", "{place}", "--rate", "fast"], "is not a number of bytes, as 50M", 2),
        (["prune", "{place}", "--keep", "0"], "--keep", 2),
    ],
)
def test_mistakes_are_explained(
    arguments: list[str], text: str, code: int, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    assert run(["backup", *(one.format(place=tmp_path) for one in arguments)]) == code
    assert text in capsys.readouterr().err
