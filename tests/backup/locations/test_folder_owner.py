"""Whom the files in a backup's folder belong to, when root or another user writes there."""

import errno
import os
import tempfile
from contextlib import contextmanager
from pathlib import Path

import pytest

from penstock.backup.errors import BackupError
from penstock.backup.locations.folder_store import FolderObjectStore

pytestmark = pytest.mark.skipif(os.geteuid() != 0, reason="needs root")

OWNER, OTHER = 54_321, 54_322
NAMES = ("backups/a.json", "segments/b", "tier/c", "DO-NOT-DELETE.txt")


@pytest.fixture
def top():
    """A folder that all users can reach, unlike `tmp_path`."""
    with tempfile.TemporaryDirectory(dir="/tmp") as path:
        os.chmod(path, 0o755)
        yield Path(path).resolve()


def folder(path, uid, mode=0o700):
    path.mkdir()
    os.chown(path, uid, uid)
    path.chmod(mode)
    return path


@contextmanager
def acting_as(uid):
    os.seteuid(uid)
    try:
        yield
    finally:
        os.seteuid(0)


def owners(path):
    return {one.lstat().st_uid for one in path.rglob("*")}


async def fill(place):
    store = FolderObjectStore(place)
    for name in NAMES:
        assert await store.create(name, b"old")
        await store.write(name, b"new")


@pytest.mark.parametrize("below", ["", "new/place"])
async def test_the_owner_goes_on_after_root(top, below):
    home = folder(top / "home", OWNER)
    await fill(home / below)
    made = {(one.stat().st_uid, one.stat().st_gid, one.stat().st_mode & 0o77) for one in home.rglob("*")}
    assert made == {(OWNER, OWNER, 0)}
    store = FolderObjectStore(home / below)
    with acting_as(OWNER):
        assert [await store.read(name) for name in NAMES] == [b"new"] * len(NAMES)
        await store.write("segments/d", b"")
        await store.delete(NAMES)


async def test_nothing_has_its_name_or_content_before_its_owner(top, monkeypatch):
    place, seen, fchown = folder(top / "place", OWNER), [], os.fchown

    def look(*arguments):
        seen.extend(
            (one.suffix, one.is_file() and one.stat().st_size) for one in place.rglob("*") if not one.stat().st_uid
        )
        fchown(*arguments)

    monkeypatch.setattr(os, "fchown", look)
    await fill(place)
    assert set(seen) == {(".unfinished", 0)}


@pytest.mark.parametrize("mode", [0o777, 0o1777])
async def test_a_shared_folder_belongs_to_whoever_has_backups_there(top, mode):
    place = folder(top / "place", 0, mode)
    with acting_as(OWNER):
        await FolderObjectStore(place).write("backups/first.json", b"")
    await fill(place)
    assert (owners(place), place.stat().st_uid) == ({OWNER}, 0)


async def test_a_folder_beside_roots_own_backups_gets_nobody_their_files(top):
    place = folder(top / "place", 0, 0o1777)
    await fill(place)
    folder(place / "metadata", OTHER)
    store = FolderObjectStore(place)
    for name in ("segments/new", "metadata/new"):
        await store.write(name, b"")
        assert (place / name).stat().st_uid == 0


async def test_a_file_system_that_refuses_owners_stops_nothing(top, monkeypatch):
    def refused(*_):
        raise OSError(errno.EPERM, "Operation not permitted")

    monkeypatch.setattr(os, "fchown", refused)
    place = folder(top / "place", OWNER)
    await fill(place)
    assert [(place / name).read_bytes() for name in NAMES] == [b"new"] * len(NAMES)


async def test_root_follows_the_owners_links_only_to_the_owners_folders(top):
    place, disk, private = folder(top / "place", OWNER), folder(top / "disk", OWNER), folder(top / "private", 0)
    (private / "a").write_bytes(b"root's")
    with acting_as(OWNER):
        (place / "segments").symlink_to(disk)
        (place / "backups").symlink_to(private)
        (disk / "b").symlink_to(private / "a")
    store = FolderObjectStore(place)
    await store.write("segments/b", b"new")
    for attempt in (store.write("backups/a", b""), store.delete(["backups/a"])):
        with pytest.raises(BackupError, match=f"backups is a link of user {OWNER} to a folder of root"):
            await attempt
    assert [(one.name, one.read_bytes()) for one in private.iterdir()] == [("a", b"root's")]
    assert (owners(private), owners(disk), (disk / "b").read_bytes()) == ({0}, {OWNER}, b"new")


async def test_the_error_for_what_root_has_left_names_the_remedy(top):
    place = folder(top / "place", OWNER)
    await fill(place)
    for name in ("backups/a.json", "segments"):
        os.chown(place / name, 0, 0)
    store = FolderObjectStore(place)
    with acting_as(OWNER):
        for attempt in (store.read("backups/a.json"), store.write("segments/c", b""), store.list("segments/")):
            with pytest.raises(BackupError, match=f"belongs to user root, .*: chown -R {OWNER} {place}$"):
                await attempt


async def test_another_user_is_told_whose_backups_these_are(top):
    place = folder(top / "place", OWNER)
    await fill(place)
    with acting_as(OTHER), pytest.raises(BackupError, match=f"belong to user {OWNER}, and this is {OTHER}"):
        await FolderObjectStore(place).write("backups/b.json", b"")


async def test_a_user_who_may_write_to_anothers_folder_keeps_the_files(top):
    place = folder(top / "place", OTHER, 0o777)
    with acting_as(OWNER):
        await fill(place)
    assert owners(place) == {OWNER}
