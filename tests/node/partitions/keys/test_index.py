"""The index of keys has every record of its log, whatever happens to log and files, or else it refuses."""

import asyncio
import random

import pytest

from penstock.node.cluster.vitals.conditions import of_key_indexes
from penstock.node.partitions.keys import index as index_module
from penstock.node.partitions.keys.index import KeyIndex
from penstock.node.partitions.repair.gaps import empty_batches
from penstock.node.process.clock import loop_s
from penstock.protocol.batch import header_of, seal
from penstock.protocol.errors import PenstockError
from penstock.protocol.keys import partition_of
from penstock.protocol.reasons import Reason
from penstock.storage import ResetLog, Truncate
from penstock.storage.keys import arrays, entries, policy, runs, table
from penstock.storage.keys.policy import IndexLimits
from penstock.storage.types import EpochStart, ReplicaSeed
from penstock.v1 import record_pb2
from tests.backup.tiered_partitions.world import World
from tests.mutation import SourceMutant
from tests.node.partitions.keys.indexed import Indexed, batch_request, simulated
from tests.node.partitions.replica import KEY, Replica
from tests.simulation.store.key_folder import SMALL_LIMITS, MemoryKeyFolder
from tests.waiting import until

KEYS = [b"", *(b"key-%d" % number for number in range(40))]
CODECS = (record_pb2.COMPRESSION_NONE, record_pb2.COMPRESSION_LZ4, record_pb2.COMPRESSION_ZSTD)


@pytest.fixture
def small_pages(monkeypatch):
    """With these sizes, a hundred records make trees of several levels, merges of several steps, and sorted chunks."""
    monkeypatch.setattr(runs, "PAGE_BYTES", 64)
    monkeypatch.setattr(arrays, "PAGE_BYTES", 64)
    monkeypatch.setattr(arrays, "MERGED_PAGES", 6)
    monkeypatch.setattr(table, "UNSORTED_ENTRIES", 4)
    monkeypatch.setattr(index_module, "SLICE_COST", 40)
    monkeypatch.setattr(index_module, "READ_BYTES", 400)
    monkeypatch.setattr(index_module, "KEYS_AT_ONCE", 7)


async def despite_damage(world, ask):
    """Ask until the index has made again what is damaged. Each refusal must be for another file."""
    for _ in range(len(world.sizes()) + 2):
        try:
            await world.reach()
            return await ask()
        except PenstockError as error:
            assert error.reason is Reason.KEY_NOT_READY  # noqa: PT017  it need not be raised
    raise AssertionError("the index does not recover")


class History:
    """Random events, after which the index is compared with a dict."""

    def __init__(self, seed, collides):
        self.rng, self.world, self.collides = random.Random(seed), Indexed(partitions=2), collides
        self.is_exact = not collides  # whether all candidates must be records
        self.old_files, self.old_images = [], []

    async def write(self):
        rng = self.rng
        keys = rng.choices([*KEYS, None, *[KEYS[1]] * 20], k=rng.choice((1, 1, 3, 20, 60)))
        records = [(key, None if key is not None and rng.random() < 0.1 else b"v") for key in keys]
        self.world.append(records, kafka=rng.random() < 0.5, compression=rng.choice(CODECS))

    async def wait(self):
        await self.world.pass_time(self.rng.choice((0.2, 1.2, 4)))
        self.old_files += self.world.folder.files.get(KEY, {}).items()
        self.old_images.append(self.world.replica.disk.copy())

    async def restart(self):
        self.world.restart()

    async def go_back(self):
        """The store is put back. Other records then get the same offsets."""
        if self.old_images:
            self.world.restart(self.rng.choice(self.old_images))
            for _ in range(self.rng.randrange(6)):
                await self.write()

    async def trim(self):
        partition = self.world.partition
        self.world.trim(self.rng.randint(partition.log_start_offset, partition.high_watermark))

    async def compact(self):
        self.world.compact()
        self.is_exact = False

    async def damage(self):
        rng, files = self.rng, self.world.folder.files.get(KEY)
        if not files or not self.old_files:
            return
        name, (old_name, old) = rng.choice(sorted(files)), rng.choice(self.old_files)
        data, at = files[name], rng.randrange(len(files[name]) or 1)
        flipped = data[:at] + bytes(byte ^ 1 for byte in data[at : at + 1]) + data[at + 1 :]
        files[name] = rng.choice((flipped, data[:at], old, bytes(len(data)), data[64:128] + data[64:], data))
        if rng.random() < 0.3:
            del files[name]
        if rng.random() < 0.5:
            files[old_name] = old

    async def compare(self):
        rng, world = self.rng, self.world
        end, expected = world.partition.high_watermark, world.offsets_in_log()
        span = rng.choice((range(end), range(*sorted((rng.randint(0, end), rng.randint(0, end))))))
        limit, step = rng.choice((1, 2, 9, 10_000)), rng.choice((1, -1))
        found = await despite_damage(world, lambda: world.index.offsets(KEYS, span, limit, newest_first=step < 0))
        for key, candidates in zip(KEYS, found, strict=True):
            offsets = [offset for offset in expected[key] if offset in span][::step]
            assert candidates == sorted(set(candidates))[::step]
            assert len(candidates) <= limit
            assert all(offset in span for offset in candidates)
            if self.is_exact:
                assert candidates == offsets[:limit], key
            due = [one for one in offsets if len(candidates) < limit or step * one <= step * candidates[-1]]
            assert set(due) <= set(candidates), key
        assert world.index.has_strays(2) or all(partition_of(key, 2) == 0 for key in KEYS if expected[key])

    async def run(self, events):
        weights = {self.write: 20, self.wait: 8, self.compare: 8, self.damage: 3, self.restart: 2, self.go_back: 1}
        weights |= {self.trim: 1, self.compact: self.rng.choice((0, 2))}
        for event in self.rng.choices(list(weights), list(weights.values()), k=events):
            await event()
        await self.compare()
        await self.world.pass_time(10)
        assert not self.world.index.cause


@pytest.mark.usefixtures("small_pages")
@pytest.mark.parametrize(
    "seeds",
    [
        range(4),
        pytest.param(range(4, 12), marks=pytest.mark.long),
        pytest.param(range(12, 300), marks=pytest.mark.nightly),
    ],
    ids=str,
)
def test_rule_126_the_index_agrees_with_a_dict(seeds, monkeypatch):
    hash_of = entries.hash_of

    async def run(seed, collides):
        await History(seed, collides).run(120)

    for seed in seeds:
        collides = seed % 4 == 3
        monkeypatch.setattr(entries, "hash_of", (lambda key, salt: hash_of(key, salt) % 5) if collides else hash_of)
        simulated(run(seed, collides), seed)


async def saved(count=100, **options):
    """Return a world whose records are all in runs."""
    world = Indexed(**options)
    for first in range(0, count, 20):
        world.write(*(KEYS[number % 10] for number in range(first, first + 20)))
        await world.reach()
        await world.pass_time(0.4)
    await world.pass_time(8)
    assert not world.index.entries.entries_in_memory
    return world


def in_simulation(test):
    """Run a test in virtual time."""

    def run():
        simulated(test())

    run.__name__ = test.__name__
    return run


@in_simulation
async def test_a_restart_reads_only_what_no_run_has():
    world = await saved()
    world.write(b"new")
    world.restart()
    assert await world.offsets(KEYS[3], b"new") == [list(range(3, 100, 10)), [100]]
    assert world.read_from == [100]


@in_simulation
async def test_rule_126_runs_of_another_history_are_not_used():
    world = await saved()
    replica = Replica(world.replica.disk.image, 2, end=40)
    replica.send(batch_request([(b"other", b"v")] * 80))
    replica.replicate()
    world.begin(replica)
    assert await world.offsets(b"other") == [list(range(40, 120))]


@in_simulation
async def test_rule_126_a_missing_run_is_made_again():
    world = await saved(limits=SMALL_LIMITS._replace(run_entries=20))
    missing = world.index.entries.runs[2]
    del world.folder.files[KEY][missing.name]
    world.restart()
    assert await world.offsets(KEYS[3]) == [list(range(3, 100, 10))]
    assert world.read_from[0] == missing.coverage.start > 0


@in_simulation
async def test_rule_126_a_cut_below_the_end_of_the_index_is_noticed():
    world = await saved()
    world.index.on_written(Truncate(world.replica.log, 1, 100))
    assert world.index.end == 100
    world.index.on_written(Truncate(world.replica.log, 1, 40))
    assert world.index.end == 0


@in_simulation
async def test_rule_126_records_that_come_back_after_a_compaction_are_indexed():
    world = Indexed()
    for _ in range(5):
        world.write(*KEYS[:20])
    whole = world.replica.disk.copy()
    world.compact()
    await world.pass_time(8)
    assert await world.offsets(KEYS[3]) == [[83]]
    world.restart(whole)
    assert await world.offsets(KEYS[3]) == [[3, 23, 43, 63, 83]]


@in_simulation
async def test_rule_126_a_log_that_is_copied_anew_is_checked_again():
    world = await saved()
    world.index.on_written(ResetLog(world.replica.log, 1, ReplicaSeed(0, (), ())))
    with pytest.raises(PenstockError, match="has reached offset 0 of 100"):
        await world.index.offsets(KEYS, range(100), 1, newest_first=True)


@in_simulation
async def test_the_index_of_a_compacted_log_does_not_grow():
    world = Indexed()
    for _ in range(30):
        world.write(*KEYS)
        await world.reach()
        world.compact()
        await world.pass_time(4)
    assert sum(map(len, await world.offsets(*KEYS))) <= 3 * len(KEYS)
    assert sum(run.entries for run in world.index.entries.runs) <= 3 * len(KEYS)


@in_simulation
async def test_retention_frees_the_space_and_the_bytes_are_counted():
    world = await saved(2_000)
    log, before = world.replica.log, sum(world.sizes().values())
    assert log.index_bytes == world.replica.store.index_bytes == before == log.stored_bytes - log.state.size_bytes
    world.trim(1_900)
    await world.pass_time(4)
    assert log.index_bytes == sum(world.sizes().values()) < before / 2
    world.trim(2_000)
    await world.pass_time(4)
    assert (log.index_bytes, world.sizes()) == (0, {})


@in_simulation
async def test_turning_it_off_frees_the_space_and_it_can_be_turned_on_again():
    world = await saved()
    former = world.index
    world.configure(key_index=False)
    await world.pass_time(1)
    assert (world.index, world.folder.files, world.replica.store.index_bytes) == (None, {}, 0)
    with pytest.raises(PenstockError, match="removed from this node"):
        await former.reach(100, loop_s() + 10)
    world.configure(key_index=True)
    assert await world.offsets(KEYS[0]) == [list(range(0, 100, 10))]


@in_simulation
async def test_files_that_no_partition_needs_are_deleted_after_a_start():
    world = await saved()
    kept = dict(world.sizes())
    world.folder.files[KEY._replace(topic_id=b"x" * 16)] = {"left": b"over"}
    world.folder.files[KEY]["0123.tmp"] = b"unfinished"
    world.restart()
    await world.pass_time(1)
    assert (world.folder.partitions(), world.sizes()) == ([KEY], kept)


@in_simulation
async def test_without_room_the_index_says_so_while_writes_go_on_and_it_recovers():
    world = Indexed()
    world.replica.store.room.has_room_for = lambda _: False
    for _ in range(10):
        world.write(*KEYS)
        await world.pass_time(2)
        troubled = world.indexer.troubled()
    assert (world.partition.high_watermark, world.sizes()) == (410, {})
    assert world.index.entries.entries_in_memory < 4 * SMALL_LIMITS.table_entries + len(KEYS)
    with pytest.raises(PenstockError, match="of 410: its files cannot be written: the store is full"):
        await world.reach()
    (warning,) = of_key_indexes(1, troubled)
    assert "partition 0 of 't' is 328 offsets behind: its files cannot be written" in warning.message
    del world.replica.store.room.has_room_for
    await world.pass_time(4)
    assert await world.offsets(b"") == [list(range(0, 410, 41))]
    assert not world.indexer.troubled()


@in_simulation
async def test_an_index_whose_reads_hang_is_reported_and_its_readers_learn_the_progress():
    world = await saved()
    world.write(b"new")
    world.restart()
    world.indexer.read_cold = lambda *_: asyncio.Future()
    with pytest.raises(PenstockError, match=r"has reached offset 100 of 101$"):
        await world.reach(5)
    assert not world.indexer.troubled()
    await world.pass_time(61)
    assert world.indexer.troubled() == [("0 of 't'", 1, "")]


@in_simulation
async def test_a_check_finds_damage_that_no_lookup_has_met():
    world = await saved()
    files = world.folder.files[KEY]
    name = world.index.entries.runs[0].name
    files[name] = b"x" * 8 + files[name][8:]
    world.indexer.check(b"")
    await world.pass_time(8)
    assert name not in world.sizes()
    assert await world.offsets(KEYS[0]) == [list(range(0, 100, 10))]


@in_simulation
async def test_the_budget_of_the_node_makes_tables_runs():
    world = Indexed(limits=IndexLimits(node_entries=200))
    for _ in range(20):
        world.write(*KEYS)
        await world.reach()
        assert world.index.entries.entries_in_memory < 200 + len(KEYS)


@in_simulation
async def test_a_few_new_records_are_reached_without_a_wait():
    world = await saved()
    world.write(b"new")
    with pytest.raises(StopIteration):
        world.reach().send(None)


@in_simulation
async def test_strays_are_known_also_after_a_restart():
    world = Indexed(partitions=3)
    own = [key for key in (b"%d" % number for number in range(300)) if partition_of(key, 3) == 0]
    world.write(*own, None)
    world.write(own[0])
    await world.pass_time(8)
    assert (world.index.has_strays(3), world.index.has_strays(4)) == (False, True)
    world.write(*own, next(key for key in KEYS if partition_of(key, 3)))
    await world.pass_time(8)
    world.restart()
    await world.reach()
    assert world.index.has_strays(3)
    assert not world.read_from


@in_simulation
async def test_large_invalid_and_unusual_batches_hide_no_record():
    world, keys = Indexed(limits=IndexLimits()), [b"%d" % number for number in range(5_000)]
    world.append([(key, bytes(300)) for key in keys], compression=record_pb2.COMPRESSION_ZSTD)
    world.append([(key, bytes(300)) for key in keys], compression=record_pb2.COMPRESSION_ZSTD, kafka=True)
    request = batch_request([(key, None) for key in keys])
    records = record_pb2.RecordBatch.FromString(request.payload).records
    for data in (b"\xff" * 50, records + b"\x78\x01"):  # no RecordSet; one with an unknown field
        batch = seal(data, request.header)
        world.replica.send(request._replace(header=header_of(batch), payload=batch.SerializeToString()))
    world.replica.replicate()
    assert await world.offsets(b"0", b"4999") == [[0, 5_000, 14_999, 15_000], [4_999, 9_999, 14_999, 19_999]]


MUTANTS = {
    "epochs are not compared": SourceMutant(
        test_rule_126_runs_of_another_history_are_not_used,
        policy,
        "may_be_of_log",
        " and end_epoch in {NO_EPOCH, coverage.end_epoch}",
        "",
    ),
    "a compacted log never gets records back": SourceMutant(
        test_rule_126_records_that_come_back_after_a_compaction_are_indexed,
        policy,
        "may_be_of_log",
        "coverage.is_dense or",
        "True or",
    ),
    "a cut is ignored": SourceMutant(
        test_rule_126_a_cut_below_the_end_of_the_index_is_noticed, KeyIndex, "on_written", "entries.end > end", "False"
    ),
    "a run may be missing": SourceMutant(
        test_rule_126_a_missing_run_is_made_again,
        policy,
        "longest_chain",
        "chains.get((run.head.seed, start, start_epoch))",
        "max(chains.values(), key=len, default=None)",
    ),
    "pages are not checked": SourceMutant(
        test_a_check_finds_damage_that_no_lookup_has_met, runs.Run, "_check", "if ", "if 0 and "
    ),
}


@pytest.mark.long
@pytest.mark.parametrize("name", MUTANTS)
def test_a_mutant_is_found(name):
    MUTANTS[name].check()


# ---- tiers


class Tiered(Indexed):
    """The same for a tiered partition, in real time."""

    def __init__(self, tiers, folder=None):
        super().__init__(folder, replica=tiers.replica)

    async def found(self, key):
        self._spawn(self.pass_time(60))
        try:
            return (await self.offsets(key))[0]
        finally:
            for task in self.tasks:
                task.cancel()


async def only_in_tier(folder):
    tiers = World(folder)
    for _ in range(3):
        tiers.replica.send(batch_request([(key, b"v") for key in KEYS[:20]]))
        tiers.replica.replicate()
        tiers.elect(tiers.copy_of_log())
    await tiers.save()
    await tiers.free_disk()
    tiers.elect(tiers.copy_of_log())
    assert (tiers.partition.log_start_offset, tiers.partition.local_start) == (0, 60)
    return tiers


@pytest.mark.parametrize("leads", [True, False])
async def test_records_that_are_only_in_the_tier_are_indexed(tmp_path, leads):
    tiers = await only_in_tier(tmp_path)
    tiers.replica.send(batch_request([(KEYS[3], b"v")]))
    tiers.replica.replicate()
    if not leads:
        tiers.replica.lose()
        tiers.replica.flush()
    assert await Tiered(tiers).found(KEYS[3]) == [3, 23, 43, 60]


async def test_a_tier_that_cannot_be_read_is_named_as_the_cause(tmp_path):
    tiers = await only_in_tier(tmp_path)
    for path in [path for path in tmp_path.rglob("*") if path.is_file()]:
        path.unlink()
    with pytest.raises(PenstockError, match=r"offset 0 of 60: .* cannot be read from the tier now") as raised:
        await Tiered(tiers).found(KEYS[3])
    assert raised.value.reason is Reason.KEY_NOT_READY


async def test_runs_whose_epoch_the_log_has_forgotten_are_checked_with_the_tier(tmp_path):
    tiers = await only_in_tier(tmp_path)
    first = Tiered(tiers)
    await until(lambda: first.index.entries is not None and first.index.entries.runs)
    name = first.index.entries.runs[0].name
    for task in first.tasks:
        task.cancel()
    folder = MemoryKeyFolder()
    folder.files[KEY] = {name: first.folder.files[KEY][name]}
    tiers.elect(tiers.copy_of_log())
    assert tiers.partition.shell.leading().log.epochs.epoch_below(20) == -1
    second = Tiered(tiers, folder)
    second.indexer.limits = IndexLimits()
    assert await second.found(KEYS[3]) == [3, 23, 43]
    assert [run.name for run in second.index.entries.runs] == [name]


async def test_rule_126_the_empty_batches_of_a_restore_do_not_hide_the_tier(tmp_path):
    tiers = World(tmp_path)
    request = batch_request([(key, b"v") for key in KEYS[:20]])
    tiers.replica.send(request)
    tiers.replica.replicate()
    await tiers.save()
    restored = Replica()
    (empty,) = empty_batches([EpochStart(1, 0)], 0, 20)
    restored.partition.restore_batches([empty.batch], 1 << 60, lambda _: None)
    restored.replicate()
    tiers.elect((restored.disk.image, 20))
    assert await Tiered(tiers).found(KEYS[3]) == [3]
