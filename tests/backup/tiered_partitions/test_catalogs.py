"""A tier through many runs: what is uploaded, what is kept, and what readers get."""

import random
from collections import Counter
from dataclasses import replace
from types import SimpleNamespace

import pytest

from penstock.backup.errors import ArchivedObjectError, BackupError
from penstock.backup.formats import backup_format
from penstock.backup.formats.tier_format import spare_of
from penstock.backup.locations import index_tree
from penstock.backup.plans import pack_plan
from penstock.backup.plans.backup_plan import DAY_MS
from penstock.backup.plans.restore_plan import logs_of, targets
from penstock.backup.restore.backup_reader import BackupReader
from penstock.backup.restore.verify_job import VerifyJob
from penstock.backup.tiers import catalog_writer, segment_writer
from penstock.backup.tiers.tier_recovery import save_later_records
from penstock.node.partitions import AppendRequest
from penstock.protocol.batch import NewRecord, build, header_of
from penstock.raft.metadata.queues import QueueInfo, QueueSettings
from penstock.v1.common_pb2 import ACKS_ALL
from tests.backup.tiered_partitions.world import KEY, UUID, World
from tests.node.partitions.replica import COMMITTED, TIMEOUT_MS

pytestmark = pytest.mark.long

RUN_MS = DAY_MS // 12


@pytest.fixture(autouse=True)
def in_small(monkeypatch):
    monkeypatch.setattr(pack_plan, "MERGED_RUNS", 3)
    monkeypatch.setattr(pack_plan, "MERGES", 2)
    monkeypatch.setattr(pack_plan, "ROW_ENTRIES", 3)
    for module in (index_tree, catalog_writer, segment_writer):
        monkeypatch.setattr(module, "FANOUT", 3)


def at_night(*values):
    return [pytest.param(value, marks=pytest.mark.nightly) for value in values]


def value_of(number):
    return f"<{number}>"


async def run_with(world, *numbers):
    world.time_ms += RUN_MS
    world.write(*map(value_of, numbers))
    run = await world.save()
    await world.free_disk()
    await world.prune()
    return run


async def aged(folder, runs):
    world = World(folder)
    for number in range(runs):
        await run_with(world, number)
    return world


def write_at(world, value, time_ms):
    batch = build([NewRecord(None, value.encode(), time_ms)])
    world.replica.send(AppendRequest(header_of(batch), batch.SerializeToString(), ACKS_ALL, world.time_ms, TIMEOUT_MS))
    world.replica.replicate()


def stored(folder):
    return b"".join(path.read_bytes() for path in (folder / "tier").iterdir())


async def read_backup(reader, manifest):
    (log,) = logs_of(targets(manifest, (), {}))
    async for batches in reader.log_batches(log, reader.first_offset(log), 0):
        yield [batch.last_offset for batch in batches if b"<" in batch.batch]


@pytest.mark.nightly
async def test_a_record_is_uploaded_three_times_and_a_run_does_not_grow_with_the_history(tmp_path):
    world, uploads, requests = World(tmp_path), [], []
    write = world.repository.store.write

    async def counted(name, content):
        uploads.append(content)
        await write(name, content)

    world.repository.store.write = counted
    for number in range(120):
        await run_with(world, number)
        requests.append(len(uploads))
    assert max(b"".join(uploads).count(value_of(number).encode()) for number in range(120)) == 3
    assert requests[119] - requests[83] <= 1.1 * (requests[47] - requests[11])
    assert await world.values() == [*map(value_of, range(120))]
    assert Counter(stored(tmp_path).count(value_of(number).encode()) for number in range(120)) == {1: 120}
    assert len([*(tmp_path / "spare").iterdir()]) == len([*(tmp_path / "tier").glob("*.index.*")])
    assert (await world.partition.find_offset(77, None, COMMITTED)).offset == 77


@pytest.mark.parametrize("seed", at_night(0, 1, 2, 3, 4))
async def test_readers_and_backups_agree_with_the_log_whatever_happens(tmp_path, seed):
    world, rng, count, start = World(tmp_path), random.Random(seed), 0, 0
    for _ in range(60):
        if (choice := rng.random()) < 0.15:
            world.elect(world.copy_of_log())
        elif choice < 0.25:
            start = await world.trim(rng.randint(start, min(count, start + 12)))
        elif choice < 0.35:
            await (await world.begin()).commit()  # and then it is killed
        elif choice < 0.45:
            world.time_ms += DAY_MS
        numbers = range(count, count := count + rng.choice((0, 1, 1, 4)))
        manifest = (await run_with(world, *numbers)).manifest
        assert await world.values() == [*map(value_of, range(start, count))]
        await (reader := BackupReader(world.repository, manifest, skips_damaged=False)).open()
        offsets = [one async for some in read_backup(reader, manifest) for one in some if one >= start]
        assert offsets == [*range(start, count)]
    world.time_ms += DAY_MS
    await run_with(world)
    assert [number for number in range(count) if value_of(number).encode() in stored(tmp_path)] == [
        *range(start, count)
    ]


@pytest.mark.parametrize("offset", at_night(1, 20, 59, 61))
async def test_trimmed_batches_leave_the_location_with_the_next_run(tmp_path, offset):
    world = await aged(tmp_path, 61)
    await world.trim(offset)
    await run_with(world)
    assert [number for number in range(61) if value_of(number).encode() in stored(tmp_path)] == [*range(offset, 61)]
    assert await world.values() == [*map(value_of, range(offset, 61))]


async def test_a_start_that_moves_in_each_run_has_its_segment_written_once_a_day(tmp_path, monkeypatch):
    monkeypatch.setattr(backup_format, "MIN_SEGMENT_BYTES", 500)
    world, names = World(tmp_path), set()
    await run_with(world, *range(100))
    for offset in range(1, 25):
        await world.trim(offset)
        await run_with(world)
        names.add((await world.segments())[0].path(0))
    assert len(names) == 2


@pytest.mark.parametrize("is_of_format_1", [False, True])
async def test_retention_is_at_most_a_day_late_in_a_slow_topic(tmp_path, is_of_format_1):
    world = World(tmp_path)
    for days in range(40, -1, -1):
        write_at(world, value_of(days), world.time_ms - days * DAY_MS)
    await (world.save_in_format_1() if is_of_format_1 else world.save())
    await world.free_disk()
    world.configure(retention_time_ms=10 * DAY_MS + 1)
    await world.expire()
    assert (await world.values())[0] in {value_of(11), value_of(10)}
    await run_with(world)
    assert value_of(12).encode() not in stored(tmp_path)


async def test_a_default_retention_takes_from_a_tier_only_what_the_queues_allow(tmp_path):
    world = World(tmp_path)
    for days in range(5, -1, -1):
        write_at(world, value_of(days), world.time_ms - days * DAY_MS)
    await world.save()
    await world.free_disk()
    world._publish(
        replace(
            world.view.image, version=world.view.image.version + 1, queues={"q": QueueInfo("q", 1, 1, QueueSettings())}
        )
    )
    world.configure(retention_time_ms=DAY_MS, explicit=frozenset({"retention_time:default"}))
    await world.expire()
    assert (await world.values())[0] == value_of(5)
    hold = world.partition.retention_hold
    assert hold.is_waiting
    hold.asked = world.partition.high_watermark
    hold.on_answers(2, "a job waits")
    await world.expire()
    assert (await world.values())[0] == value_of(3)


@pytest.mark.nightly
async def test_retention_by_size_does_not_count_what_it_has_deleted(tmp_path):
    world = await aged(tmp_path, 100)
    sizes = [one.size_bytes for one in await world.segments()]
    world.configure(retention_bytes=sum(sizes[5:]))
    assert await world.expire() == (await world.segments())[5].start


async def test_a_tier_of_format_1_is_continued_and_pruned_without_being_uploaded_again(tmp_path):
    world = World(tmp_path)
    for number in range(10):
        world.write(value_of(number))
        await world.save_in_format_1()
    await world.free_disk()
    former = [one.path(0) for one in await world.segments()]
    await run_with(world, 10)
    assert [one.path(0) for one in await world.segments()][:10] == former
    await world.trim(4)
    await run_with(world)
    assert [(tmp_path / path).exists() for path in former] == [False] * 4 + [True] * 6
    assert await world.values() == [*map(value_of, range(4, 11))]


async def test_records_that_only_a_failed_run_of_format_1_has_come_back_in_the_same_cluster(tmp_path):
    world = World(tmp_path)
    world.write("early")
    await world.save_in_format_1()
    world.write("late")
    await world.save_in_format_1(with_manifest=False)
    assert not await save_later_records(world.repository, UUID, 0, {KEY.topic_id})
    assert await save_later_records(world.repository, UUID, 0, set())
    assert (await world.repository.find(None)).topics[0].partitions[0].end == 2


@pytest.mark.parametrize("failed_runs", [1, 3])
async def test_later_records_before_a_damaged_index_are_rescued_and_the_others_named(tmp_path, failed_runs):
    world = World(tmp_path)
    world.write("early")
    await world.save_in_format_1()
    for _ in range(failed_runs):
        world.write("late")
        await world.save_in_format_1(with_manifest=False)
    index = tmp_path / world.partition.tier.pointer.index
    index.write_bytes(index.read_bytes()[:-1])
    notes = await save_later_records(world.repository, "new", 0)
    assert (await world.repository.find(None)).topics[0].partitions[0].end == failed_runs
    assert notes[-1].startswith("warning: ")
    assert f"from offset {failed_runs} on, as their index is damaged: tier/{index.name}" in notes[-1]


async def test_an_interrupted_run_leaves_its_segments_to_the_next(tmp_path, monkeypatch):
    for name, size in {"MIN_SEGMENT_BYTES": 100, "MAX_SEGMENT_BYTES": 100}.items():
        monkeypatch.setattr(backup_format, name, size)
    world = World(tmp_path)
    world.write(*map(value_of, range(30)))
    await (await world.begin())._writer.save(30)
    left = {f"tier/{path.name}" for path in (tmp_path / "tier").iterdir()}
    world.repository.renew_nonce()
    await world.save()
    assert {one.path(0) for one in await world.segments()} <= left


async def test_archived_segments_are_named_as_that_and_never_given_up(tmp_path):
    world = await aged(tmp_path, 8)
    path, read = (await world.segments())[0].path(0), world.repository.store.read

    async def is_archived(name):
        return name == path

    async def reading(name):
        if name == path:
            raise ArchivedObjectError(name)
        return await read(name)

    world.repository.store.is_archived, world.repository.store.read = is_archived, reading
    (note,) = (await world.save(skips_missing=True)).job.progress.notes
    await world.prune()
    assert ("it is archived" in note, "--skip-missing" in note) == (True, False)
    assert (tmp_path / path).exists()


async def test_giving_up_a_damaged_segment_keeps_its_intact_batches(tmp_path):
    world = await aged(tmp_path, 8)
    path = tmp_path / (await world.segments())[0].path(0)
    path.write_bytes(path.read_bytes().replace(b"<2>", b"<?>"))
    assert [one[2:] for one in (await world.save(skips_missing=True)).job.progress.lost] == [(2, 2)]
    assert await world.values() == [value_of(number) for number in range(8) if number != 2]


async def test_a_lost_index_stops_the_pruning_of_its_segments(tmp_path):
    world = await aged(tmp_path, 30)
    segments = {tmp_path / one.path(0) for one in await world.segments() if not one.is_packed}
    for index in [f"tier/{path.name}" for path in (tmp_path / "tier").glob("0*.index.*")]:
        (tmp_path / index).unlink(), (tmp_path / spare_of(index)).unlink()
    await world.save(skips_missing=True)
    with pytest.raises(BackupError, match="neither of its copies"):
        await world.prune()
    assert all(path.exists() for path in segments)


# ---- long readers


def pausing(world, step):
    """Return another way to the location, on which `step` is awaited before each read of a tier's object."""
    repository = type(world.repository)(world.repository.address)
    for method in ("read", "read_range"):

        async def read(name, *arguments, original=getattr(repository.store, method), **options):  # noqa: B008
            if name.startswith("tier/"):
                await step(name)
            return await original(name, *arguments, **options)

        setattr(repository.store, method, read)
    return repository


@pytest.mark.parametrize("is_damaged", [False, True])
@pytest.mark.parametrize("reads", [1, *at_night(2, 5, 10)])
async def test_rule_116_verify_tells_the_truth_whenever_its_backups_are_pruned(tmp_path, reads, is_damaged):
    world, seen = await aged(tmp_path, 50), []
    damaged = (await world.segments())[3]
    if is_damaged:
        (tmp_path / damaged.path(0)).write_bytes(bytes(damaged.size_bytes))

    async def step(name):
        seen.append(name)
        for number in range(50, 63) if len(seen) == reads else ():
            await run_with(world, number)

    await (job := VerifyJob(pausing(world, step), None)).open()
    found = [(one.found.name, [lost[2:] for lost in one.found.lost], one.backups) for one in await job.run()]
    lost = (damaged.path(0), [(damaged.start, damaged.last_offset)], await world.repository.names())
    assert (len(seen) > reads, found) == (True, [lost] * is_damaged)
    assert {one.path(0) for one in await world.segments()} <= {*seen}


@pytest.mark.parametrize("start", [0, 49])
@pytest.mark.parametrize("segments", [1, *at_night(0, 6)])
async def test_rule_116_a_reader_of_a_pruned_backup_gets_its_records_from_a_later_one(tmp_path, segments, start):
    world, offsets, count = await aged(tmp_path, 53), [], 0
    manifest = await world.repository.find(None)
    await (reader := BackupReader(world.repository, manifest, skips_damaged=False)).open()
    reading = read_backup(reader, manifest)
    for _ in range(segments):
        offsets += await anext(reading)
    count = len(offsets)
    await world.trim(start)
    for number in range(53, 66):
        await run_with(world, number)
    offsets += [one async for some in reading for one in some]
    assert offsets == [*range(count), *range(max(count, start), 53)]
    assert (reader.deleted, reader.lost) == ({("t", 0): start} if start > count else {}, [])


async def test_trimmed_batches_that_were_left_to_retention_go_when_that_is_lifted(tmp_path):
    world = World(tmp_path)
    await run_with(world, 1, 2, 3)
    await world.trim(2)
    run = await world.begin()
    config = SimpleNamespace(retention_ms=1_000, cleanup_policy="delete", restoring="")
    run.job._leaders.topics[KEY.topic_id] = SimpleNamespace(topic_id=KEY.topic_id, config=config)
    await run.finish()
    await world.prune()
    assert b"<1>" in stored(tmp_path)
    await run_with(world)
    assert [value_of(number).encode() in stored(tmp_path) for number in (1, 2, 3)] == [False, False, True]
