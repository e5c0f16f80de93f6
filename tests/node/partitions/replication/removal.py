"""What removes records in the replication world: a log start that moves, compaction and repair. Steps, as in `World`.

A compaction is planned from what it has read when it began, and written in steps while everything else goes on, as
node/partitions/cleanup/log_compactor.py does. Every tombstone counts as old enough.
"""

from dataclasses import dataclass
from typing import TYPE_CHECKING

from penstock.node.partitions.repair.sources import EVERYTHING, CompactionStage, RepairedLog
from tests.node.partitions.replication.disk import Entry, Write, are_same

if TYPE_CHECKING:
    from tests.node.partitions.replication.world import World


@dataclass
class Compaction:
    """A node's compaction: what it has read, what it relies on, and how far it is."""

    entries: list[Entry]
    content: int
    passed_offset: int
    at: int
    is_writing: bool = False

    def step(self, end: int) -> Write:
        """Remove deleted values, and tombstones that all replicas have. What loses records is joined."""
        while end < len(self.entries) and self.entries[end].is_joined:
            end += 1
        deleted = {entry.key for entry in self.entries if entry.is_tombstone}
        made: list[Entry] = []
        tombstones_below = 0
        for offset, entry in enumerate(self.entries[self.at : end], self.at):
            goes = offset < self.passed_offset if entry.is_tombstone else entry.key in deleted
            if goes and entry.is_tombstone and not entry.is_empty:
                tombstones_below = offset + 1
            is_empty = goes or entry.is_empty
            joins = bool(made) and made[-1].leader_epoch == entry.leader_epoch and (is_empty or made[-1].is_empty)
            made.append(entry._replace(is_empty=is_empty, is_joined=entry.is_joined or joins))
        return Write("compact", 0, self.at, tuple(made), tombstones_below=tombstones_below, content=self.content)

    def on_written(self, write: Write, *, succeeded: bool) -> bool:
        """Return whether there is more to do."""
        self.is_writing = False
        self.at += len(write.entries)
        return succeeded and self.at < len(self.entries)


def trim(world: World, node_id: int, offset: int) -> bool:
    """A leader, or who takes itself for one, moves the log start: by retention, or because somebody asks for it."""
    node = world.nodes[node_id]
    core = node.core
    if core is None or core.leader is None:
        return False
    outputs = core.move_start(offset)
    if outputs and _is_present(world, core.leader.leader_epoch):
        world.decided_start = max(world.decided_start, min(offset, core.log.high_watermark))
    node.run(outputs)
    return bool(outputs)


def _is_present(world: World, leader_epoch: int) -> bool:
    """Whether no later leadership has begun."""
    leaders = [node.core.leader for node in world.nodes.values() if node.core is not None]
    return all(leader is None or leader.leader_epoch <= leader_epoch for leader in leaders)


def confirm(world: World, node_id: int) -> bool:
    """A leader answers who has asked for a trim: whoever leads next has its log start (rule 22)."""
    core = world.nodes[node_id].core
    if core is None or core.leader is None or core.log.log_start_offset <= world.confirmed_start:
        return False
    if not core.leader.has_trimmed(core.log.log_start_offset):
        return False
    world.confirmed_start = core.log.log_start_offset
    return True


def compact(world: World, node_id: int) -> bool:
    """A compaction of a node's log begins."""
    node = world.nodes[node_id]
    core, disk = node.core, node.disk
    end = disk.begin_of(min(disk.high_watermark, len(disk.entries)))
    if core is None or node.compaction is not None or end <= disk.first_offset:
        return False
    node.compaction = Compaction(disk.entries[:end], disk.content, core.passed_offset, disk.first_offset)
    return True


def rewrite(world: World, node_id: int, end: int) -> bool:
    """The next step of a node's compaction, up to this offset, is queued at its disk.

    If a replica has appeared that needs a tombstone which is to go, the compaction ends (rule 19).
    """
    node = world.nodes[node_id]
    plan = node.compaction
    if node.core is None or plan is None or plan.is_writing or not plan.at < end <= len(plan.entries):
        return False
    write = plan.step(end)
    if not node.core.begin_removal(write.tombstones_below):
        node.compaction = None
        return True
    plan.is_writing = True
    node.disk.queue.append(write)
    return True


def repair(world: World, node_id: int, source_id: int, start: int, end: int) -> bool:
    """A node replaces committed batches with those of another, which may be compacted more or less (rule 74).

    It does so in any role, as RangeCopier does. That the batches could not be read before is not modelled.
    """
    node, source = world.nodes[node_id], world.nodes[source_id].disk
    disk, entries = node.disk, source.entries[start:end]
    if node.core is None or node.is_repairing or not source.first_offset <= start < end <= disk.high_watermark:
        return False
    if len(entries) < end - start or not are_same(entries, disk.entries[start:end]):
        return False
    below, stage = disk.tombstones_below, CompactionStage(0, source.tombstones_below)
    log = RepairedLog(CompactionStage(0, below), EVERYTHING if start <= disk.first_offset else below)
    if log.mismatch(stage, start, end) is not None:
        return False
    after = log.after(stage, start, end).stage.tombstones_below
    node.is_repairing = True
    node.run(node.core.set_repairing(after if after > below else 0))
    batches = (entries[0]._replace(is_joined=False), *entries[1:])
    node.disk.queue.append(
        Write("repair", 0, start, batches, tombstones_below=after, content=disk.content, was_below=below)
    )
    return True
