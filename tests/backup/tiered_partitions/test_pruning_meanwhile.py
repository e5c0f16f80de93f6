"""Readers of a location whose backups are replaced between any two of their requests (rule 116)."""

import itertools
from dataclasses import replace
from unittest import mock

import pytest

from penstock.backup.errors import BackupError
from penstock.backup.locations.repository import BackupRepository
from penstock.backup.plans.restore_plan import logs_of, targets
from penstock.backup.restore.backup_reader import BackupReader
from penstock.backup.restore.verify_job import VerifyJob
from tests.backup.restore.test_restoring import MemoryCluster, restored
from tests.backup.tiered_partitions.test_catalogs import aged, in_small, read_backup, run_with  # noqa: F401  a fixture
from tests.backup.world import cut_of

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


async def saved_with_tail(world, records):
    """Return a backup that has so many records behind an open transaction, in a segment of its own (rule 109)."""
    tail, run = cut_of(records, start=RUNS), await world.begin()
    await run.commit()
    await world.repository.store.write(tail.segment.path, tail.content)
    (topic,) = run.manifest.topics
    saved = replace(topic.partitions[0], end=tail.segment.end, segments=(tail.segment,), stable_end=RUNS)
    run.manifest = replace(run.manifest, topics=(replace(topic, partitions=(saved,)),))
    await run.write_manifest()
    await run.attach()
    return run.manifest


async def test_a_reader_of_a_pruned_backup_gets_the_records_behind_an_open_transaction(tmp_path):
    world = await aged(tmp_path, RUNS)
    manifest = await saved_with_tail(world, 1)
    await (reader := BackupReader(world.repository, manifest, skips_damaged=False)).open()
    await run_with(world, RUNS)
    assert manifest.name not in await world.repository.names()
    (log,) = logs_of(targets(manifest, (), {}))
    batches = [one async for some in reader.log_batches(log, 0, 0) for one in some]
    assert ([one.last_offset for one in batches], batches[-1].batch.count(b'"value"')) == ([*range(RUNS + 1)], 3)


async def test_a_segment_that_is_large_beside_the_catalog_goes_with_its_backup(tmp_path):
    world = await aged(tmp_path, RUNS)
    await saved_with_tail(world, 1_000)
    await run_with(world, RUNS)
    assert await world.repository.objects("segments/") == {}


async def test_a_restore_without_a_hold_names_and_trims_what_is_deleted_meanwhile(tmp_path):
    world, cluster = await aged(tmp_path, RUNS), MemoryCluster()
    repository, create_topic = BackupRepository(world.repository.address), cluster.create_topic
    repository.store.write = mock.AsyncMock(side_effect=BackupError("AccessDenied"))
    cluster.trim_topic = mock.AsyncMock(return_value=[])

    async def create_late(*arguments, validate_only):
        if not validate_only:
            await world.trim(5)
            await run_with(world, RUNS)
        return await create_topic(*arguments, validate_only=validate_only)

    cluster.create_topic = create_late
    result = await restored(cluster, repository)
    cluster.trim_topic.assert_awaited_once_with("t", {0: 5})
    assert cluster.offsets("t") == [*range(5, RUNS)]
    assert "offsets 0 to 4: deleted from the location while the restore ran" in result.notes[-1]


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
