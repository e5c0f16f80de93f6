"""Pruning beside listings that are short, and beside commands that read or write. The location is a real folder."""

import asyncio
import os
import time
from contextlib import AsyncExitStack, suppress
from dataclasses import replace
from functools import partial
from itertools import count

import pytest

from penstock import _system
from penstock.backup.create import manifest_pruner
from penstock.backup.create.manifest_pruner import ManifestPruner
from penstock.backup.create.prune_job import KeptBackups, prune_all
from penstock.backup.errors import BackupError
from penstock.backup.formats.backup_format import encode_manifest, path_of
from penstock.backup.locations import pins
from penstock.backup.locations.repository import BackupRepository, damaged_objects
from penstock.backup.plans.restore_plan import logs_of, targets
from penstock.backup.restore.backup_reader import BackupReader
from penstock.backup.restore.verify_job import pinned_verify_job
from tests.backup.world import cut_of, write_backup
from tests.mutation import SourceMutant

pytestmark = pytest.mark.long

NAMES = [f"2027-01-0{day}T00-00-00.000Z" for day in (1, 2, 3, 4)]
LATER = "2027-01-05T00-00-00.000Z"


@pytest.fixture(autouse=True)
def without_syncs(monkeypatch):
    monkeypatch.setattr(_system, "sync_file", lambda _: None)  # thousands of files are written


def now_ms():
    return int(time.time() * 1000)


async def add(location, name, earlier=()):
    """Write a backup that has a segment of its own."""
    manifest = await write_backup(location, name, {"orders": [[cut_of(int(name[8:10]))]]})
    await location.store.write(path_of(name), encode_manifest(manifest := replace(manifest, earlier=tuple(earlier))))
    return manifest


async def filled(folder):
    """Return a location whose backups are some days old."""
    location = BackupRepository(str(folder))
    for at, name in enumerate(NAMES):
        before = {*folder.rglob("*")}
        await add(location, name, NAMES[:at])
        for path in {*folder.rglob("*")} - before:
            os.utime(path, (time.time() - (9 - at) * 86_400,) * 2)
    return location


async def pruned(location, keep, made="", later_ms=0):
    return await prune_all(location, None, KeptBackups(keep), now_ms() + later_ms, validate_only=False, made=made)


async def whole_backups(folder):
    location = BackupRepository(str(folder))
    manifests, damaged = await location.manifests()
    assert not damaged + await damaged_objects(location, manifests, lambda _: None)
    return [one.name for one in manifests]


def shortened(location, is_short, lacks):
    """Have some listings, by their numbers, lack some names. Return the counter of listings."""
    list_, numbers = location.store.list, count()

    async def listing(prefix):
        listed, is_due = await list_(prefix), is_short(next(numbers))
        return {path: one for path, one in listed.items() if not (is_due and lacks(path))}

    location.store.list = listing
    return numbers


LACKING = {
    "all": lambda path: True,
    "the oldest": lambda path: NAMES[0] in path,
    "one between": lambda path: NAMES[2] in path,
    "the newest": lambda path: NAMES[3] in path,
    "the hold": lambda path: path.endswith(".held"),
}


@pytest.mark.parametrize("lacks", LACKING)
async def test_rule_121_one_short_listing_changes_nothing(tmp_path, lacks):
    for turn in count():
        location = await filled(folder := tmp_path / str(turn))
        await location.hold(NAMES[0], "it is needed")
        listings = shortened(location, turn.__eq__, LACKING[lacks])
        await pruned(location, 2)
        assert await whole_backups(folder) == [NAMES[0], *NAMES[2:]]
        if next(listings) <= turn:
            break


@pytest.mark.parametrize("made", ["", NAMES[3]], ids=["prune", "create"])
@pytest.mark.parametrize("lacks", [*LACKING][:4])
async def test_rule_121_listings_that_stay_short_ruin_no_backup(tmp_path, lacks, made):
    location = await filled(tmp_path)
    shortened(location, lambda _: True, lambda path: path.startswith("backups/") and LACKING[lacks](path))
    if made or lacks in {"the oldest", "one between"}:
        with pytest.raises(BackupError, match=r"does not list backup 2027.*Nothing was deleted"):
            await pruned(location, 14, made)
    else:
        await pruned(location, 14)
    assert await whole_backups(tmp_path) == NAMES


async def test_rule_121_a_restore_reads_an_object_before_it_calls_it_missing(tmp_path):
    location = await filled(tmp_path)
    manifest = await location.find(None)
    shortened(location, lambda _: True, lambda path: path.startswith("segments/"))
    reader, logs = BackupReader(location, manifest, skips_damaged=False), logs_of(targets(manifest, (), {}))
    await reader.check(logs)
    (segment,) = manifest.segments
    (tmp_path / segment.path).write_bytes(b"short")
    with pytest.raises(BackupError, match="it has 5 bytes instead of"):
        await reader.check(logs)


async def test_young_segments_outlast_their_backups_only_while_they_are_small(tmp_path):
    location = BackupRepository(str(tmp_path))
    cuts = [cut_of(100), cut_of(1), cut_of(101)]
    for age_s, name, cut in zip((20, 10, 0), NAMES, cuts, strict=False):
        await write_backup(location, name, {"orders": [[cut]]})
        os.utime(tmp_path / cut.segment.path, (time.time() - age_s - 1,) * 2)
    await location.store.write(left := f"segments/{'0' * 64}", b"of an interrupted run")
    os.utime(tmp_path / left, (time.time() - 60,) * 2)
    assert (await pruned(location, 1)).backups == NAMES[:2]
    assert {*await location.objects("segments/")} == {left, *(cut.segment.path for cut in cuts[1:])}
    await pruned(location, 1, later_ms=86_400_000)
    assert [*await location.objects("segments/")] == [cuts[2].segment.path]


# ---- pins


def before_request(location, turn, action):
    """Act before one of the location's requests. Return the counter of requests."""
    numbers = count()

    def late(request):
        async def call(*arguments, **options):
            if next(numbers) == turn:
                await action()
            return await request(*arguments, **options)

        return call

    for name in ("list", "read", "read_range", "write", "delete"):
        setattr(location.store, name, late(getattr(location.store, name)))
    return numbers


async def test_rule_120_a_reader_that_has_its_backup_keeps_it_whenever_it_has_come(tmp_path):
    outcomes = set()
    for turn in count():
        location, other = await filled(folder := tmp_path / str(turn)), BackupRepository(str(folder))
        read = []
        async with AsyncExitStack() as stack:

            async def begin(other=other, read=read, stack=stack):
                with suppress(BackupError):  # it is too late
                    read.append(
                        await stack.enter_async_context(pins.reading_chosen(other, lambda: other.find(NAMES[1])))
                    )

            requests = before_request(location, turn, begin)
            await pruned(location, 1)
            assert await whole_backups(folder) == [*(one.name for one in read), NAMES[3]]
        outcomes.add(len(read))
        is_last = next(requests) <= turn
        await pruned(other, 1)
        assert [*await other.listing()] == [path_of(NAMES[3])]
        if is_last:
            break
    assert outcomes == {0, 1}


async def test_a_reader_keeps_its_backup_if_the_manifests_are_deleted_in_portions(tmp_path, monkeypatch):
    monkeypatch.setattr(manifest_pruner, "REMEMBERED_BYTES", 1)
    await test_rule_120_a_reader_that_has_its_backup_keeps_it_whenever_it_has_come(tmp_path)


async def test_a_reader_chooses_again_if_its_backup_is_pruned_before_it_has_the_pin(tmp_path):
    location, chosen = await filled(tmp_path), []

    async def choose_oldest():
        chosen.append(await location.find((await location.names())[0]))
        await pruned(location, 2)
        return chosen[-1]

    async with pins.reading_chosen(location, choose_oldest) as manifest:
        await pruned(location, 1)
        assert (manifest.name, await whole_backups(tmp_path)) == (NAMES[2], NAMES[2:])


@pytest.mark.parametrize(("keep", "other_keep"), [(1, 2), (2, 1)])
async def test_two_commands_that_prune_at_once_ruin_no_backup(tmp_path, monkeypatch, keep, other_keep):
    for name in ("REMEMBERED_BYTES", "REMEMBERED_PATHS"):  # each manifest is read again when it is needed
        monkeypatch.setattr(manifest_pruner, name, 0)
    for turn in count():
        location, other = await filled(folder := tmp_path / str(turn)), BackupRepository(str(folder))
        await location.hold(NAMES[0], "it is needed")
        requests = before_request(location, turn, partial(pruned, other, other_keep))
        await pruned(location, keep)
        if next(requests) <= turn:
            break
        assert await whole_backups(folder) == [NAMES[0], NAMES[3]]


async def test_rule_120_a_backup_that_is_being_made_keeps_what_it_reuses(tmp_path):
    location = await filled(tmp_path)
    await location.store.write(reused := f"segments/{'0' * 64}", b"of an interrupted run")
    os.utime(tmp_path / reused, (0,) * 2)
    async with pins.writing(location, await location.find(NAMES[2])):
        await add(location, LATER)
        await pruned(location, 1)
        assert (await whole_backups(tmp_path), (tmp_path / reused).exists()) == ([*NAMES[2:], LATER], True)
    await pruned(location, 1)
    assert (await whole_backups(tmp_path), (tmp_path / reused).exists()) == ([LATER], False)


async def test_rule_120_a_backup_that_appears_while_pruning_runs_keeps_its_objects(tmp_path):
    location = await filled(tmp_path)
    reusing, delete = replace(await location.find(NAMES[0]), name=LATER), location.store.delete

    async def delete_late(names):
        await location.store.write(path_of(LATER), encode_manifest(reusing))
        await delete(names)

    location.store.delete = delete_late
    await pruned(location, 1)
    assert await whole_backups(tmp_path) == [NAMES[3], LATER]


async def test_the_pin_of_a_killed_command_ends_and_that_of_a_running_one_is_renewed(tmp_path, monkeypatch):
    monkeypatch.setattr(pins, "RENEW_S", 0)
    location, writes = await filled(tmp_path), asyncio.Queue()
    write = location.store.write

    async def noted(name, content):
        await write(name, content)
        writes.put_nowait(name)

    location.store.write = noted
    async with pins.reading(location, NAMES[0], NAMES[1]):
        pin = await writes.get()
        assert await writes.get() == pin
    await write(pin, b"")
    assert (await pruned(location, 1, later_ms=pins.PIN_MS - 60_000)).backups == [NAMES[2]]
    assert (await pruned(location, 1, later_ms=pins.PIN_MS + 60_000)).backups == NAMES[:2]
    assert not (tmp_path / pin).exists()


@pytest.mark.parametrize(("name", "read"), [(None, NAMES), (NAMES[1][:10], NAMES[1:2])])
async def test_verify_protects_what_it_reads(tmp_path, name, read):
    location = await filled(tmp_path)
    async with pinned_verify_job(location, name) as job:
        await job.open()
        await add(location, LATER)
        await pruned(location, 1)
        assert (await job.run(), [*job.backups], job.notes) == ([], read, [])


async def test_verify_needs_no_right_to_write_and_creates_no_folder(tmp_path):
    location = await filled(tmp_path / "main")

    async def refuse(*_):
        raise BackupError("AccessDenied")

    location.store.write = refuse
    async with pinned_verify_job(location, None) as job:
        await job.open()
        assert (await job.run(), [*job.backups]) == ([], NAMES)
    with pytest.raises(BackupError, match="has no backup"):
        async with pinned_verify_job(BackupRepository(str(tmp_path / "typo")), None) as job:
            await job.open()
    assert not (tmp_path / "typo").exists()


# ---- deliberate bugs


def run(test, *arguments):
    def call(folder):
        try:
            asyncio.run(test(folder, *arguments))
        except (pytest.fail.Exception, BackupError) as error:
            raise AssertionError from error

    return call


STAYS_SHORT = test_rule_121_listings_that_stay_short_ruin_no_backup
MUTANTS = {
    "one listing is enough": SourceMutant(
        run(test_rule_121_one_short_listing_changes_nothing, "the oldest"),
        BackupRepository,
        "listing",
        " | await self.store.list(folder)",
        "",
    ),
    "earlier backups are not looked for": SourceMutant(
        run(STAYS_SHORT, "one between", ""), ManifestPruner, "read", "newest.earlier if", "() if"
    ),
    "objects after the newest backup are pruned": SourceMutant(
        run(STAYS_SHORT, "the newest", ""), ManifestPruner, "unneeded", " if one.modified_ms <= newest_ms", ""
    ),
    "a late pin is not seen": SourceMutant(
        run(test_rule_120_a_reader_that_has_its_backup_keeps_it_whenever_it_has_come),
        ManifestPruner,
        "_delete",
        "self._protected(contents)",
        "set()",
    ),
    "a late backup is not seen": SourceMutant(
        run(test_rule_120_a_backup_that_appears_while_pruning_runs_keeps_its_objects),
        ManifestPruner,
        "_delete",
        ", *names_in(new)",
        "",
    ),
    "a running backup has no pin": SourceMutant(
        run(test_rule_120_a_backup_that_is_being_made_keeps_what_it_reuses),
        ManifestPruner,
        "unneeded",
        "one.is_of_writer",
        "False",
    ),
}


@pytest.mark.parametrize("name", MUTANTS)
def test_a_deliberate_bug_is_found(name, tmp_path):
    MUTANTS[name].check(tmp_path)
