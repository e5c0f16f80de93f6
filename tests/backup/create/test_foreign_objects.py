"""A location may have other locations and other programs' objects in it. Backups neither read nor delete them."""

import errno
import os
from pathlib import Path

import pytest

from penstock.backup.create.prune_job import KeptBackups, prune
from penstock.backup.errors import BackupError
from penstock.backup.formats.backup_format import name_of, path_of
from penstock.backup.formats.tier_format import TierObjectName
from penstock.backup.locations.repository import NOTICE, BackupRepository
from penstock.backup.plans.backup_plan import KEPT_MS, StoredObjectInfo, pruning, unneeded_in_tiers
from penstock.v1.backup_service_pb2 import ListTiersResponse
from tests.backup.bucket import serving
from tests.backup.restore.test_restoring import FIRST, NEW, OLD, SECOND
from tests.backup.world import write_backup

pytestmark = pytest.mark.long

SHA, TOPIC_ID = name_of(b"any"), "ab" * 16
SEGMENT, INDEX = (TierObjectName(bytes.fromhex(TOPIC_ID), 0, 10, is_index).path(SHA) for is_index in (False, True))
UNUSED = [f"segments/{SHA}", f"metadata/{SHA}"]
UNFINISHED = [f"{name}-0123abcd.unfinished" for name in (*UNUSED, SEGMENT, INDEX)]
FOREIGN = [
    "metadata/v1.metadata.json",
    "segments/2026/customers.csv",
    f"segments/2026/{SHA}",
    f"segments/{SHA.upper()[::-1]}",
    f"segments/{SHA[1:]}",
    f"segments/{SHA}0",
    f"segments/{SHA} ",
    f"segments/{SHA}.bak",
    f"segments/{SHA}.unfinished",
    f"segments/{SHA}-0123abcd.unfinished.txt",
    "segments/notes-0123abcd.unfinished",
    f"segments2/{SHA}",
    f"tier/{SHA}",
    f"tier/{NOTICE}-0123abcd.unfinished",
    f"tier/{TOPIC_ID}.00.10.{SHA}",
    f"tier/{TOPIC_ID}.0.010.{SHA}",
    f"tier/{TOPIC_ID}.0.1\N{ARABIC-INDIC DIGIT ZERO}.{SHA}",
    f"tier/{TOPIC_ID}.0.10.table.{SHA}",
    "backups/report.json",
    "backups/2027-01-01.json",
    f"backups/{NEW} copy.json",
    f"backups/copies/{NEW}.json",
    "backups/2027-01-01T00-00-00.00\N{ARABIC-INDIC DIGIT ZERO}Z.json",
]
MUCH_LATER_MS = 10**14


class Files:
    """All that is in a folder, seen without the code under test."""

    def __init__(self, root):
        self.address, self._root = str(root), root

    def names(self):
        return {path.relative_to(self._root).as_posix() for path in self._root.rglob("*") if path.is_file()}

    def put(self, name):
        (self._root / name).parent.mkdir(parents=True, exist_ok=True)
        (self._root / name).write_bytes(b"any")


class Keys:
    """The same for a bucket."""

    address = "s3://b"

    def __init__(self, bucket):
        self._objects = bucket.objects

    def names(self):
        return set(self._objects)

    def put(self, name):
        self._objects[name] = b"any"


class ClusterWithoutTopics:
    """It needs no object of any tier."""

    async def list_tiers(self, is_latest=False):
        return ListTiersResponse(cluster_uuid="owner")


@pytest.fixture
def keys(monkeypatch):
    for name in [name for name in os.environ if name.startswith("AWS_") or "proxy" in name.lower()]:
        monkeypatch.delenv(name)
    with serving() as bucket:
        for name, value in {"ENDPOINT_URL": bucket.address, "ACCESS_KEY_ID": "k", "SECRET_ACCESS_KEY": "s"}.items():
            monkeypatch.setenv(f"AWS_{name}", value)
        yield Keys(bucket)


@pytest.fixture
def files(tmp_path):
    return Files(tmp_path)


@pytest.fixture(params=["files", "keys"])
def storage(request):
    return request.getfixturevalue(request.param)


async def filled(storage, prefix):
    """Return a location with two backups and a tier, and the names that pruning must delete from it."""
    location = BackupRepository(f"{storage.address}/{prefix}")
    await location.claim("owner")
    await write_backup(location, OLD, {"orders": [[FIRST]]})
    unused = [*UNUSED, *UNFINISHED, SEGMENT, INDEX]
    for name in unused:
        storage.put(f"{prefix}/{name}")
    await write_backup(location, NEW, {"orders": [[SECOND]]})
    return location, {f"{prefix}/{name}" for name in (*unused, path_of(OLD), FIRST.segment.path)}


async def pruned(storage, location):
    """Keep one backup. Return the names that are gone, anywhere."""
    before = storage.names()
    await prune(location, ClusterWithoutTopics(), KeptBackups(1), MUCH_LATER_MS, validate_only=False)
    return before - storage.names()


async def test_pruning_deletes_all_of_its_own_and_nothing_else(storage):
    location, unneeded = await filled(storage, "main")
    for name in FOREIGN:
        storage.put(f"main/{name}")
    assert await pruned(storage, location) == unneeded


async def test_a_manifest_under_another_name_is_found_and_keeps_its_objects(storage):
    location, unneeded = await filled(storage, "main")
    await location.store.write(path_of("before-upgrade"), await location.store.read(path_of(OLD)))
    assert await pruned(storage, location) == unneeded - {f"main/{FIRST.segment.path}"}
    assert (await location.find("before-upgrade")).name == OLD
    assert (await location.find(None)).name == NEW


async def test_nothing_is_pruned_beside_a_manifest_under_another_name_that_cannot_be_read(storage):
    location, _ = await filled(storage, "main")
    await location.store.write(path_of("keep"), b'{"format": 99}')
    before = storage.names()
    with pytest.raises(BackupError, match="its format is 99"):
        await pruned(storage, location)
    assert storage.names() == before


async def test_foreign_objects_are_neither_backups_nor_damage(storage):
    location, _ = await filled(storage, "main")
    own = await location.objects()
    for name in FOREIGN:
        storage.put(f"main/{name}")
    manifests, damaged = await location.manifests()
    assert ([one.name for one in manifests], damaged) == ([OLD, NEW], [])
    assert (await location.find(None)).name == NEW
    assert await location.objects() == own


async def test_nested_locations_leave_each_other_alone(storage):
    inner = ["tier", "segments", "metadata", "backups", f"tier/{TOPIC_ID}", f"segments/{'0' * 64}"]
    inner += [f"tier/{TOPIC_ID}.1.1.{SHA}", path_of("2027-01-01T00-00-00.000Z")]
    locations = [await filled(storage, prefix) for prefix in ("main", "main2", *(f"main/{one}" for one in inner))]
    for location, unneeded in (*locations[1::2], *locations[::2]):  # some before the outer one, and some after it
        assert await location.names() == [OLD, NEW]
        assert await pruned(storage, location) == unneeded


def test_the_plans_name_no_foreign_object():
    foreign = [*FOREIGN, *(f"{name}\n" for name in (*UNUSED, *UNFINISHED, SEGMENT)), f"tier/{SEGMENT}"]
    stored = dict.fromkeys([*foreign, *UNUSED, *UNFINISHED, SEGMENT], StoredObjectInfo(1, 0))
    assert {*pruning([], 1, stored, KEPT_MS).objects} == {*UNUSED, *UNFINISHED}
    assert unneeded_in_tiers(stored, (), ListTiersResponse()) == [SEGMENT]


async def test_what_an_interrupted_write_leaves_in_a_folder_is_pruned(files, monkeypatch):
    location, unneeded = await filled(files, "main")
    before = files.names()
    with monkeypatch.context() as patch:
        patch.setattr(os, "replace", lambda *_, **__: None)
        await location.store.write(SEGMENT, b"half")
    (left,) = files.names() - before
    await write_backup(location, NEW, {"orders": [[SECOND]]})
    assert await pruned(files, location) == {*unneeded, left}


async def test_links_that_lead_nowhere_are_passed_over(files, tmp_path):
    location, unneeded = await filled(files, "main")
    (tmp_path / "main/segments/loop").symlink_to("loop")
    (tmp_path / "main/backups/latest.json").symlink_to("gone")
    assert await pruned(files, location) == unneeded


async def test_manifests_that_cannot_be_listed_are_not_taken_for_none(files, monkeypatch):
    location, _ = await filled(files, "main")
    scandir = os.scandir

    def denied(path):  # file modes do not stop root
        if Path(path).name == "backups":
            raise PermissionError(errno.EACCES, "Permission denied", str(path))
        return scandir(path)

    monkeypatch.setattr(os, "scandir", denied)
    with pytest.raises(BackupError, match="Permission denied"):
        await prune(location, None, KeptBackups(1), MUCH_LATER_MS, validate_only=False)


@pytest.mark.parametrize("name", ["tier/other//a", "segments/2026/a\tb", "backups/other/../a"])
async def test_deeper_keys_that_the_library_cannot_list_are_passed_over(keys, name):
    location, unneeded = await filled(keys, "main")
    keys.put(f"main/{name}")
    assert await pruned(keys, location) == unneeded


async def test_such_a_key_beside_the_objects_is_named_and_nothing_is_deleted(keys):
    location, _ = await filled(keys, "main")
    keys.put("main/segments//a")
    before = keys.names()
    with pytest.raises(BackupError, match=r"main/segments//.*rename it"):
        await pruned(keys, location)
    assert keys.names() == before
