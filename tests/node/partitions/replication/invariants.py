"""What must hold in every state of the replication world. Numbers as in the checked model; I13 is the cores' own.

I0  a core finds that the code contradicts a rule (InvariantViolationError)
I1  no node's HW covers a record other than the committed one
I2  the leader, I3 every member of ISR and ELR, holds every committed record durably, if its disk is intact
I4  one leader an epoch
I5  no sequence of a producer twice below HW, none left out
I6  the end that readers are answered never goes back
I7  somebody is electable as long as an intact and complete replica exists
I8  one leader epoch and offset has one value
I9  an answered duplicate is in the committed log
I10 without faults there is progress (see `schedule.settle`)
I11 no node's HW is above any leader's
I12 the leader is in the ISR
I13 what a core says of its log is so, whenever no write is under way
I14 who may lead next has no value whose tombstone it lacks: no deleted key returns (rule 19)
I15 who may lead next has dropped what a leader has confirmed as dropped, and I16 nothing that no leader of its time has
    decided to drop (rule 22)
"""

from typing import TYPE_CHECKING

from penstock.node.partitions.replication.replica import ReplicaCore, ReplicaRole
from penstock.raft.metadata.image import NO_LEADER
from tests.node.partitions.replication.disk import are_same
from tests.violation import Violation

if TYPE_CHECKING:
    from tests.node.partitions.replication.disk import Entry
    from tests.node.partitions.replication.node import Node
    from tests.node.partitions.replication.world import World

NAMES = {1: "A", 2: "B", 3: "C", 4: "D"}


def check(world: World) -> None:
    _check_nodes(world)
    _check_values(world)
    _check_places(world)
    _check_answers(world)


def expose(world: World, node: Node) -> None:
    """A leader's high watermark: what is below was readable and acknowledged from now on."""
    core = node.core
    if core is None or core.leader is None:
        return
    for offset in range(core.log.high_watermark):
        entry = node.memory[offset]._replace(is_empty=False, is_joined=False)
        if offset < len(world.committed):
            if world.committed[offset] != entry:
                raise Violation(f"I1 node {NAMES[node.id]} commits another record at {offset}")
            continue
        expected = sum(other.producer == entry.producer for other in world.committed)
        if entry.sequence != expected:
            raise Violation(f"I5 {entry} is committed in place of sequence {expected}")
        world.committed.append(entry)
        if entry.is_tombstone:
            value = next(at for at, other in enumerate(world.committed) if other.key == entry.key)
            world.deleted.append((value, offset))


def _check_nodes(world: World) -> None:
    leaders: dict[int, str] = {}
    for node in world.nodes.values():
        core, name = node.core, NAMES[node.id]
        if core is None or core.role not in {ReplicaRole.LEADING, ReplicaRole.FOLLOWING}:
            continue
        mark = core.log.high_watermark
        if core.leader is not None:
            epoch = core.leader.leader_epoch
            if epoch in leaders:
                raise Violation(f"I4 nodes {leaders[epoch]} and {name} lead epoch {epoch}")
            leaders[epoch] = name
            current = world.info.leader == node.id and world.info.leader_epoch == epoch
            if current and core.leader.end_is_known and mark < len(world.committed):
                raise Violation(f"I6 leader {name} would answer the end {mark}, {len(world.committed)} are committed")
        if mark > len(world.committed):
            raise Violation(f"I11 node {name} has a HW above any leader's")
        if not are_same(node.memory[:mark], world.committed[:mark]):
            raise Violation(f"I1 the HW of node {name} covers other records")
        if not node.disk.queue and not node.outcomes:
            _check_bounds(node, core)


def _check_bounds(node: Node, core: ReplicaCore) -> None:
    disk, log = node.disk, core.log
    end = len(disk.entries)
    if node.memory != disk.entries or (log.log_end_offset, log.durable_end) != (end, end):
        ends = f"end at {log.log_end_offset}, durably at {log.durable_end}"
        raise Violation(f"I13 node {NAMES[node.id]} takes its log to {ends}, and it ends at {end}")
    said = (log.first_offset, log.log_start_offset, log.tombstones_below)
    found = (disk.first_offset, disk.log_start_offset, disk.tombstones_below)
    if said != found:
        text = f"first offset, log start and end of missing tombstones to be {said}, and they are {found}"
        raise Violation(f"I13 node {NAMES[node.id]} takes {text}")


def _check_values(world: World) -> None:
    logs = [node.disk.entries for node in world.nodes.values()]
    logs += [node.memory for node in world.nodes.values() if node.core is not None]
    seen: dict[tuple[int, int], Entry] = {}
    for log in logs:
        for offset, entry in enumerate(log):
            other = seen.setdefault((entry.leader_epoch, offset), entry)
            if other is not entry and other[:3] != entry[:3]:
                raise Violation(f"I8 epoch {entry.leader_epoch} has two values at offset {offset}")


def _complete(world: World, node_id: int) -> bool:
    """Whether its log has what is committed. What is below its log start it must have had."""
    entries = world.nodes[node_id].disk.entries
    return are_same(entries[: len(world.committed)], world.committed)


def _check_places(world: World) -> None:
    info = world.info
    if info.leader != NO_LEADER and info.leader not in info.isr:
        raise Violation("I12 the leader is outside the ISR")
    intact = {*info.isr, *info.elr} - world.wiped
    for node_id in sorted(intact):
        if not _complete(world, node_id):
            who = "I2 the leader" if info.leader == node_id else "I3 a member of ISR or ELR"
            raise Violation(f"{who}, node {NAMES[node_id]}, lacks committed records")
        _check_removed(world, world.nodes[node_id])
    if not intact:
        others = [NAMES[node_id] for node_id in world.nodes if node_id not in world.wiped and _complete(world, node_id)]
        if others:
            raise Violation(f"I7 nobody is electable though {others} are intact and complete")


def _check_removed(world: World, node: Node) -> None:
    """Of a node that may lead next."""
    disk, name = node.disk, NAMES[node.id]
    if disk.log_start_offset < world.confirmed_start:
        start = world.confirmed_start
        raise Violation(f"I15 the log of node {name} starts at {disk.log_start_offset}, and {start} was confirmed")
    if disk.log_start_offset > world.decided_start:
        start = world.decided_start
        raise Violation(f"I16 the log of node {name} starts at {disk.log_start_offset}, and only {start} was decided")
    for value, tombstone in world.deleted:
        is_there = value >= disk.log_start_offset and not disk.entries[value].is_empty
        if is_there and disk.entries[tombstone].is_empty:
            raise Violation(f"I14 node {name} has {disk.entries[value]}, which was deleted at offset {tombstone}")


def _check_answers(world: World) -> None:
    for value, offset in world.answered:
        if offset >= len(world.committed) or world.committed[offset].value != value:
            raise Violation(f"I9 {value} was answered as appended at {offset}, and is not")
