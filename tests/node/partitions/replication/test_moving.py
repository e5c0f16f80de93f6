"""Random schedules with a log start that moves and compactions; and the disk that both change."""

from collections import Counter

import pytest

from penstock.node.partitions.replication.leader import LeaderCore
from penstock.node.partitions.replication.replica import ReplicaCore
from tests.mutation import Edit
from tests.node.partitions.replication.disk import Disk, Entry, Write
from tests.node.partitions.replication.moving import FIRST_DAMAGED, is_damaged, run
from tests.node.partitions.replication.removal import Compaction
from tests.node.partitions.replication.steps import do, parse
from tests.node.partitions.replication.world import LAG_MS, TICK_MS, World
from tests.violation import Violation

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


# ---- damaged logs


def test_invariants_hold_while_logs_are_repaired_and_copied_anew() -> None:
    verbs = Counter()
    for seed in filter(is_damaged, range(FIRST_DAMAGED, FIRST_DAMAGED + 2 * CHUNK)):
        world = World()
        run(world, seed)
        verbs.update({step.verb for step in world.trace})
    assert min(verbs["repair"], verbs["reseed"], verbs["disconnect"]) > CHUNK // 5


def play(world: World, steps: str) -> World:
    for text in steps.split(";"):
        assert do(world, parse(text.strip())[0]), text
    return world


REPAIRS = {
    "the follower has begun": "outcomes A; deliver C A; repair A B 0 4",
    "the leadership has not begun": "repair A B 0 4; outcomes A; deliver C A",
}


@pytest.mark.parametrize("when", REPAIRS)
def test_rule_74_a_replica_that_is_filled_during_a_repair_gets_no_deleted_key(when: str) -> None:
    """B has removed two values and their tombstones, and A takes that over. C has lost its disk."""
    world = play(World(), "exchange A B C" + "; produce A p0" * 4 + "; exchange A B C; tick A; tick B; exchange A B C")
    play(world, "compact B; rewrite B 4; flush B; outcomes B; crash C; wipe C; start C; register C")
    play(world, f"elect A; learn A; flush A; learn C; flush C; outcomes C; open C; {REPAIRS[when]}")
    world.push(1, 3)  # the values, if C still has a session
    play(world, "flush A; outcomes A; settle idle")
    assert all(entry.is_empty for entry in world.nodes[3].disk.entries)


@pytest.mark.parametrize(
    ("when", "edit"),
    [
        ("the follower has begun", Edit(LeaderCore, "set_repairing", "each.acked < tombstones_below", "False")),
        ("the leadership has not begun", Edit(ReplicaCore, "_lead", "(self._repairing_below)", "(0)")),
    ],
)
def test_rule_74_a_follower_that_goes_on_brings_the_key_back(when: str, edit: Edit) -> None:
    with edit.apply(), pytest.raises(Violation, match="I14"):
        test_rule_74_a_replica_that_is_filled_during_a_repair_gets_no_deleted_key(when)


def test_rule_76_a_member_of_the_elr_stays_eligible_while_the_other_is_copied_anew() -> None:
    """Neither has the leader's last record, so neither may join in the usual way. Then the leader loses its disk."""
    world = play(World(), "exchange A B C; produce A p0; exchange A B C; produce A p0; flush A; outcomes A; tick A")
    play(world, "wait; " * (LAG_MS // TICK_MS) + "tick A; apply A; elect A")
    play(world, "; ".join(f"learn {node}; flush {node}; outcomes {node}" for node in "ABC"))
    assert (world.info.isr, world.info.elr) == ((1,), (2, 3))
    play(world, "open B; deliver B A; reseed C; open C; deliver C A; apply A")
    assert world.info.isr == (1, 2)
    play(world, "crash A; wipe A; fence A; settle")
    assert world.committed[0] == Entry(1, 0, 0)


def test_rule_76_the_leaders_disk_is_the_last_only_until_the_others_are_copied_anew() -> None:
    world = play(World(), "exchange A B C; produce A p0; exchange A B C")
    play(world, "; ".join(f"disconnect {node}; reseed {node}; open {node}; deliver {node} A" for node in "BC"))
    assert not play(world, "crash A").wipe(1)
    world = play(World(), "exchange A B C; produce A p0; exchange A B C")
    play(world, "disconnect B; reseed B; disconnect C; reseed C; settle; crash A; wipe A; settle")


# ---- orders that cross other events


@pytest.mark.parametrize(
    ("steps", "end"),
    [
        ("flush B; outcomes B; deliver A B", 2),
        ("elect B; learn B; deliver A B", 2),
        ("deliver A B; disconnect B; flush B fail=1; outcomes B", 2),
        ("deliver A B", 1),
    ],
    ids=["it has fetched since", "it is elected", "the cut fails without a stream", "nothing crosses it"],
)
def test_rule_43_a_follower_is_cut_only_by_an_order_that_still_applies(steps: str, end: int) -> None:
    """A has failed to write a record that B has, and orders B to drop it. B is still moving its log start."""
    world = play(World(), "exchange A B C; produce A p0; exchange A B C; trim A 1")
    play(world, "push A B; push A C; deliver A B; deliver A C; deliver B A; deliver C A; flush A; outcomes A")
    play(world, "produce A p0; push A B; deliver A B; flush B; outcomes B; deliver A B; flush A fail=0; outcomes A")
    play(world, f"open B; deliver B A; {steps}")
    world.flush(2)
    assert len(world.nodes[2].disk.entries) == end
    play(world, "settle")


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
