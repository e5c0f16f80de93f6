"""Random schedules with a log start that moves and compactions; and the disk that both change."""

import pytest

from tests.node.partitions.replication.disk import Disk, Entry, Write
from tests.node.partitions.replication.moving import run
from tests.node.partitions.replication.removal import Compaction
from tests.node.partitions.replication.world import World

pytestmark = pytest.mark.long

SEEDS = 200
CHUNK = 50


@pytest.mark.parametrize("first", range(0, SEEDS, CHUNK))
def test_invariants_hold_while_records_are_removed(first: int) -> None:
    moved = cleaned = 0
    for seed in range(first, first + CHUNK):
        world = World()
        run(world, seed)
        disks = [node.disk for node in world.nodes.values()]
        moved += any(disk.log_start_offset for disk in disks)
        cleaned += any(disk.tombstones_below for disk in disks)
    assert moved > CHUNK // 4
    assert cleaned > CHUNK // 10


# ---- the disk


def entries(count: int) -> tuple[Entry, ...]:
    """Values at 0, 1, 4, 5, …, and their tombstones two offsets further."""
    return tuple(Entry(1, 0, sequence) for sequence in range(count))


def written(*writes: Write) -> tuple[Disk, list[bool]]:
    disk = Disk(b"")
    disk.queue += writes
    return disk, [done for _, done in disk.commit(None)]


def compacted(disk: Disk, passed_offset: int) -> Write:
    return Compaction(disk.entries, disk.content, passed_offset, disk.first_offset).step(len(disk.entries))


def test_a_compaction_removes_deleted_values_and_the_tombstones_that_all_replicas_have() -> None:
    disk, _ = written(Write("append", 1, 0, entries(5)), Write("mark", 0, 5))
    disk.queue.append(compacted(disk, passed_offset=3))
    assert all(done for _, done in disk.commit(None))
    assert [entry.is_empty for entry in disk.entries] == [True, True, True, False, False]
    assert disk.tombstones_below == 3


def test_a_log_that_starts_within_a_joined_batch_gives_all_of_it_to_a_new_replica() -> None:
    disk, _ = written(Write("append", 1, 0, entries(5)), Write("mark", 0, 5))
    disk.queue += [compacted(disk, passed_offset=3), Write("start", 1, 2)]
    disk.commit(None)
    assert (disk.log_start_offset, disk.first_offset) == (2, 0)
    assert disk.seed().start_offset == 0


def test_a_step_of_a_compaction_fails_on_a_log_that_began_anew() -> None:
    disk, _ = written(Write("append", 1, 0, entries(5)), Write("mark", 0, 5))
    step = compacted(disk, passed_offset=3)
    disk.queue += [Write("reset", 1, 0), Write("append", 1, 0, entries(5)), Write("mark", 0, 5), step]
    assert [done for _, done in disk.commit(None)] == [True, True, True, False]


def test_a_seed_has_the_last_epoch_before_the_start_and_none_that_ended_earlier() -> None:
    log = (Entry(1, 0, 0), Entry(2, 0, 1), Entry(2, 0, 2), Entry(4, 0, 3), Entry(4, 0, 4))
    disk, _ = written(Write("append", 4, 0, log), Write("start", 4, 3))
    assert disk.seed().epochs() == ((2, 1),)
    assert disk.bounds().epochs.epoch_below(3) == 2
