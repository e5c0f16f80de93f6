"""Readers of a location whose backups are replaced between any two of their requests (rule 116)."""

import itertools

import pytest

from penstock.client.backup.locations.repository import BackupRepository
from penstock.client.backup.restore.backup_reader import BackupReader
from penstock.client.backup.restore.verify_job import VerifyJob
from tests.node.partitions.tier.test_catalogs import aged, in_small, read_backup, run_with  # noqa: F401  a fixture

pytestmark = pytest.mark.long

RUNS = 16


def overtaken(world, part, reads):
    """Return a way to the location, on which backups are replaced before some reads of the names with `part`."""
    repository, numbers, count = BackupRepository(world.repository.address), itertools.count(RUNS), 0
    read = repository.store.read

    async def read_late(name):
        nonlocal count
        count += part in name
        for _ in range(7) if part in name and count in reads else ():
            await run_with(world, next(numbers))
        return await read(name)

    repository.store.read = read_late
    return repository


async def test_the_latest_backup_is_found_although_the_listed_one_is_pruned(tmp_path):
    world = await aged(tmp_path, RUNS)
    assert [(await overtaken(world, ".json", {1}).find(None)).name] == await world.repository.names()


@pytest.mark.parametrize("part", [".json", "shared.24.index"])
async def test_a_reader_goes_on_although_the_successor_of_its_backup_is_pruned_too(tmp_path, part):
    world = await aged(tmp_path, RUNS)
    manifest = await world.repository.find(None)
    await (reader := BackupReader(overtaken(world, part, {1}), manifest, skips_damaged=False)).open()
    for _ in range(8):
        await run_with(world, 100)
    assert [one async for some in read_backup(reader, manifest) for one in some] == [*range(RUNS)]


@pytest.mark.parametrize(("part", "read"), [(".json", 3), ("shared.18.index", 1)])
async def test_verify_reports_damage_although_its_backups_are_pruned_while_it_concludes(tmp_path, part, read):
    world = await aged(tmp_path, RUNS)
    damaged = (await world.segments())[0]
    (tmp_path / damaged.path(0)).write_bytes(bytes(damaged.size_bytes))
    await (job := VerifyJob(overtaken(world, part, {read}), None)).open()
    verify = job._verify

    async def verify_and_back_up(sequence):
        await verify(sequence)
        await run_with(world, 100)

    job._verify = verify_and_back_up
    assert [one.found.name for one in await job.run()] == [damaged.path(0)]


async def test_two_garbled_reads_do_not_make_a_run_delete_its_manifest(tmp_path):
    repository, garbled = BackupRepository(str(tmp_path)), [b"rigxt", b"r"]
    read = repository.store.read

    async def read_garbled(name):
        return garbled.pop() if garbled else await read(name)

    repository.store.read = read_garbled
    await repository.write_checked("backups/any", b"right")
    assert (garbled, (tmp_path / "backups/any").read_bytes()) == ([], b"right")
