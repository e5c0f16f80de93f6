"""A process of the replication world: a real ReplicaCore, and around it what ReplicaShell and its kin do."""

import functools
import re
from collections import deque
from typing import TYPE_CHECKING, Any, NamedTuple

from penstock.node.partitions.producer_state import ProducerStateManager
from penstock.node.partitions.replication import events as ev
from penstock.node.partitions.replication.events import FollowerPosition, IsrProposal, ReplicaSessionKey
from penstock.node.partitions.replication.replica import ReplicaCore, ReplicaRole
from penstock.raft.metadata.image import MetadataImage
from tests.node.partitions.replication import invariants
from tests.node.partitions.replication.disk import Disk, Entry, Seed, Write
from tests.node.partitions.replication.removal import Compaction

if TYPE_CHECKING:
    from tests.node.partitions.replication.world import World


BATCHES = 2
"""So many are sent at a time."""


class Message(NamedTuple):
    """On its way. `up`: from the follower to the leader."""

    sender: int
    to: int
    session: ReplicaSessionKey
    kind: str
    body: Any
    up: bool = False


class Node:
    """A process with its disk. `core` is None while it is down."""

    core_type: type[ReplicaCore] = ReplicaCore
    disk_type: type[Disk] = Disk

    def __init__(self, node_id: int, world: World) -> None:
        self.id = node_id
        self.world = world
        self.disk = self.disk_type(world.unique())
        self.core: ReplicaCore | None = None
        self.start_id = b""
        self.node_epoch = 0
        self.image: MetadataImage | None = None
        self.memory: list[Entry] = []
        self.producers = ProducerStateManager(self.disk.producer)
        self.outcomes: deque[tuple[Write, bool]] = deque()
        self.slots: dict[int, tuple[ReplicaSessionKey, int]] = {}
        self.session: ReplicaSessionKey | None = None
        self.streams = 0
        self.reported: dict[tuple[int, ReplicaSessionKey], tuple[int, int, int]] = {}
        """High watermark, log start and announced start as last sent to a follower in a session."""
        self.cold: dict[tuple[int, ReplicaSessionKey], tuple[int, tuple[Entry, ...]]] = {}
        """What was read from the store for a follower and is not sent yet, and its offset."""
        self.received: tuple[Entry, ...] = ()
        self.seed: Seed | None = None
        self.compaction: Compaction | None = None
        self.is_repairing = False
        self.proposal: IsrProposal | None = None
        self.resigned = -1

    # ---- running the core

    def run(self, outputs: ev.Outputs) -> None:
        for out in outputs:
            getattr(self, _handler_name(type(out)))(out)

    def up(self) -> ReplicaCore:
        assert self.core is not None
        return self.core

    def _on_watermark_advanced(self, out: ev.WatermarkAdvanced) -> None:
        invariants.expose(self.world, self)

    def _on_start_replicating(self, out: ev.StartReplicating) -> None:
        pass

    def _on_send_diverging_epoch(self, out: ev.SendDivergingEpoch) -> None:
        self._down(out.follower, out.session, "diverge", (out.leader_epoch, out.end_offset))

    def _on_send_log_start_state(self, out: ev.SendLogStartState) -> None:
        self._down(out.follower, out.session, "seed", self.disk.seed())

    def _on_resend_log_start(self, out: ev.ResendLogStart) -> None:
        self.reported.pop((out.follower, out.session), None)

    def _on_refuse_replica_session(self, out: ev.RefuseReplicaSession) -> None:
        self._down(out.follower, out.session, "refuse", None)

    def _on_propose_isr_change(self, out: ev.ProposeIsrChange) -> None:
        self.proposal = out.proposal
        self.world.commands.append((self.id, self.start_id, out.proposal))

    def _on_resign_leadership(self, out: ev.ResignLeadership) -> None:
        self.resigned = out.leader_epoch

    def _on_open_replica_session(self, out: ev.OpenReplicaSession) -> None:
        self._up(out.session, "open", out.position)

    def _on_send_fetch(self, out: ev.SendFetch) -> None:
        self._up(out.session, "fetch", out.position)

    def _on_close_replica_session(self, out: ev.CloseReplicaSession) -> None:
        self.session = None
        if out.at_once:
            self.connect()

    def connect(self) -> None:
        """Open a session with the leader, in a stream of its own."""
        self.streams += 1
        self.session = ReplicaSessionKey(self.node_epoch, self.streams, 1)
        self.run(self.up().connect(self.session))

    def _on_write_fetched_batches(self, out: ev.WriteFetchedBatches) -> None:
        entries, self.received = self.received, ()
        self.disk.queue.append(Write("append", out.leader_epoch, len(self.memory), entries))
        self.memory += entries

    def _on_write_log_truncation(self, out: ev.WriteLogTruncation) -> None:
        self.disk.queue.append(Write("truncate", out.leader_epoch, out.end_offset))

    def _on_write_log_reset(self, out: ev.WriteLogReset) -> None:
        assert self.seed is not None
        seed, self.seed = self.seed, None
        write = Write("reset", out.leader_epoch, out.start_offset, seed.before, tombstones_below=seed.tombstones_below)
        self.disk.queue.append(write)

    def _on_write_log_start(self, out: ev.WriteLogStart) -> None:
        self.disk.queue.append(Write("start", out.leader_epoch, out.log_start_offset))

    def _on_write_leader_epoch(self, out: ev.WriteLeaderEpoch) -> None:
        self.disk.queue.append(Write("act", out.leader_epoch))

    def _on_write_high_watermark(self, out: ev.WriteHighWatermark) -> None:
        self.disk.queue.append(Write("mark", 0, out.high_watermark))

    def _on_replica_role_ended(self, out: ev.ReplicaRoleEnded) -> None:
        view = self.up().view
        assert view is not None
        self.slots = {node: slot for node, slot in self.slots.items() if slot[1] >= view.leader_epoch}
        self.producers.clear()

    def _on_become_leader(self, out: ev.BecomeLeader) -> None:
        self.producers.clear()
        invariants.expose(self.world, self)

    def _on_become_follower(self, out: ev.BecomeFollower) -> None:
        self.producers.clear()
        self.session = None

    def _down(self, follower: int, session: ReplicaSessionKey, kind: str, body: object) -> None:
        if self.session_of(follower) == session:
            self.world.send(Message(self.id, follower, session, kind, body))

    def session_of(self, follower: int) -> ReplicaSessionKey | None:
        slot = self.slots.get(follower)
        return None if slot is None else slot[0]

    def _up(self, session: ReplicaSessionKey, kind: str, position: FollowerPosition) -> None:
        follower = self.up().follower
        assert follower is not None
        self.world.send(Message(self.id, follower.leader, session, kind, position, up=True))

    # ---- what followers are sent

    def batches_from(self, start: int, entries: list[Entry]) -> tuple[Entry, ...]:
        """Some whole batches of this node's log from here on, and the rest of one that begins before.

        Nothing, if they are gone.

        `entries`: the log as it is in memory, or in the store.
        """
        if not self.disk.first_offset <= start < len(entries):
            return ()
        end = start + BATCHES
        while end < len(entries) and entries[end].is_joined:
            end += 1
        return (entries[start]._replace(is_joined=False), *entries[start + 1 : end])

    def next_batches(self, follower: int, session: ReplicaSessionKey, start: int) -> tuple[Entry, ...]:
        """What was read from the store, if it is what the follower needs now; else from memory."""
        at, entries = self.cold.pop((follower, session), (start, ()))
        return entries if entries and at == start else self.batches_from(start, self.memory)

    def _on_rewritten(self, write: Write, *, succeeded: bool) -> None:
        if self.compaction is not None and not self.compaction.on_written(write, succeeded=succeeded):
            self.compaction = None
        if succeeded:
            self.memory[write.at : write.at + len(write.entries)] = write.entries
            self.up().on_compacted(write.tombstones_below)
        self.up().end_removal()

    def _on_repaired(self, write: Write, *, succeeded: bool) -> None:
        self.is_repairing = False
        if succeeded:
            self.memory[write.at : write.at + len(write.entries)] = write.entries
            self.up().on_compacted(write.tombstones_below)
        self.run(self.up().set_repairing(0))

    # ---- outcomes

    def take_outcomes(self) -> None:
        """As ReplicaShell does: appends are counted, everything else in its turn."""
        done = failed = 0
        end = 0
        while self.outcomes:
            write, ok = self.outcomes.popleft()
            if write.kind == "append":
                done, failed = done + ok, failed + (not ok)
                end = write.at + len(write.entries) if ok else end
                continue
            self._settle(done, failed, end)
            done = failed = 0
            if write.kind == "act":
                if ok and self.up().role is ReplicaRole.ENTERING:  # else it is of a role that was over before
                    self.memory = list(self.disk.entries)
                bounds = self.disk.bounds() if ok else None
                self.run(self.up().on_acted(write.leader_epoch, bounds, self.world.now_ms))
            elif write.kind in {"truncate", "reset"}:
                if ok and write.kind == "reset":
                    self.memory = list(write.entries)
                self.run(self.up().on_cut(succeeded=ok, end_offset=len(self.disk.entries)))
                del self.memory[self.up().log.log_end_offset :]
            elif write.kind == "start":
                self.run(self.up().on_start_moved(self.disk.log_start_offset, self.disk.first_offset))
            elif write.kind == "compact":
                self._on_rewritten(write, succeeded=ok)
            elif write.kind == "repair":
                self._on_repaired(write, succeeded=ok)
        self._settle(done, failed, end)

    def _settle(self, done: int, failed: int, end: int) -> None:
        if not done and not failed:
            return
        durable = self.up().log.durable_end
        self.run(self.up().on_commits(done, failed, max(end, durable) if done else durable))
        if failed:
            del self.memory[self.up().log.log_end_offset :]
            self.producers.clear()


@functools.cache
def _handler_name(output: type) -> str:
    """Return `_on_send_fetch` for SendFetch."""
    return "_on" + re.sub("(?=[A-Z])", "_", output.__name__).lower()
