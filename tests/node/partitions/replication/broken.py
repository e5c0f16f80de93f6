"""The rules broken one by one: what the table of mutants puts in the place of the real code.

Cores by subclasses, the fake disk and the shell's part of the world too; the metadata's functions by replacements.
"""

from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import replace

from penstock.internal.v1 import metadata_pb2 as pb
from penstock.node.partitions.replication import events as ev
from penstock.node.partitions.replication.epochs import LeaderEpochEnd, LogBounds
from penstock.node.partitions.replication.events import (
    NO_EPOCH,
    AppendRefusal,
    FollowerPosition,
    IsrProposal,
    LeaderAndIsr,
    OpenReplicaSession,
    Outputs,
    ReplicaSessionKey,
    SendLogStartState,
    WriteLogTruncation,
)
from penstock.node.partitions.replication.follower import FollowerCore
from penstock.node.partitions.replication.leader import NO_SESSION, FollowerProgress, LeaderCore
from penstock.node.partitions.replication.replica import ReplicaCore, ReplicaRole
from penstock.protocol.batch import BatchHeader
from penstock.raft.metadata.apply_nodes import _after_registration as after_registration
from penstock.raft.metadata.apply_nodes import keeps_places, register_node
from penstock.raft.metadata.apply_partitions import _candidate as candidate
from penstock.raft.metadata.apply_partitions import _check_member as check_member
from penstock.raft.metadata.draft import MetadataImageBuilder
from penstock.raft.metadata.image import MetadataImage, NodeInfo, PartitionInfo, TopicInfo
from penstock.raft.metadata.isr import _elr_after as elr_after
from penstock.storage.producers import ACCEPT, ProducerState, Verdict, check
from tests.node.partitions.replication.disk import PRODUCERS, Disk, Write
from tests.node.partitions.replication.node import Node
from tests.node.partitions.replication.world import World

# ---- leader, follower, replica


class CutToHighWatermark(ReplicaCore):
    """Rule 1: a follower begins by cutting its log to its own HW."""

    def _follow(self, view: LeaderAndIsr) -> Outputs:
        outputs = super()._follow(view)
        assert self.follower is not None
        self.follower._writes = 1
        self.follower._cut_end = self.log.high_watermark
        return [*outputs, WriteLogTruncation(view.leader_epoch, self.log.high_watermark)]


class CutToLeadersEnd(FollowerCore):
    """Rule 2: not the lesser of both ends."""

    def _cut_point(self, leader_epoch: int, end_offset: int) -> int:
        return min(end_offset, self._log.log_end_offset)


class OneLookup(LeaderCore):
    """Rule 2: after one answer the logs are taken to agree."""

    def _begin(self, follower: int, progress: FollowerProgress, position: FollowerPosition) -> Outputs:
        answered: set[int] = self.__dict__.setdefault("answered", set())
        self.__dict__["agreed"] = follower in answered
        if self._agreement(position) is None:
            answered.discard(follower)
        else:
            answered.add(follower)
        return super()._begin(follower, progress, position)

    def _agreement(self, position: FollowerPosition) -> LeaderEpochEnd | None:
        return None if self.__dict__["agreed"] else super()._agreement(position)


class AnyLeaderEpoch(LeaderCore):
    """Rule 3: the leader_epoch of a fetch is not looked at."""

    def on_open(self, follower: int, session: ReplicaSessionKey, position: FollowerPosition) -> Outputs:
        return super().on_open(follower, session, position._replace(leader_epoch=self.leader_epoch))

    def on_fetch(self, follower: int, session: ReplicaSessionKey, position: FollowerPosition) -> Outputs:
        return super().on_fetch(follower, session, position._replace(leader_epoch=self.leader_epoch))


class AnyLastEpoch(LeaderCore):
    """Rule 3: the last epoch of a fetch is not looked at."""

    def _agreement(self, position: FollowerPosition) -> LeaderEpochEnd | None:
        return None if position.fetch_offset <= self._log.log_end_offset else super()._agreement(position)


class KeepProgress(ReplicaCore):
    """Rule 4: what followers acknowledged outlives the leadership."""

    def _end_role(self) -> Outputs:
        if self.leader is not None:
            self.__dict__["kept"] = self.leader._progress
        return super()._end_role()

    def _lead(self, view: LeaderAndIsr, now_ms: int) -> Outputs:
        outputs = super()._lead(view, now_ms)
        assert self.leader is not None
        for node, progress in self.__dict__.get("kept", {}).items():
            self.leader._progress[node] = progress
        self.leader._review()
        return outputs + self.leader.advance_watermark()


class PendingNotCounted(LeaderCore):
    """Rule 5: a pending expansion is not counted."""

    def _counted(self) -> frozenset[int]:
        return self._view.isr


class ShrinkAtOnce(LeaderCore):
    """Rule 5: a shrink counts before it is applied."""

    def _counted(self) -> frozenset[int]:
        pending = self._change.pending
        return self._view.isr if pending is None else frozenset(pending.isr)


class ForgetPending(LeaderCore):
    """Rule 5: a pending ISR is given up though its command may still apply."""

    def tick(self, now_ms: int) -> Outputs:
        self._change.pending = None
        self._review()
        return self.advance_watermark() + super().tick(now_ms)


class JoinBeforeEpochStart(LeaderCore):
    """Rule 6: at or past HW is enough."""

    def _may_join(self, progress: FollowerProgress) -> bool:
        return progress.aligned and progress.acked >= self._log.high_watermark


class JoinBelowHighWatermark(LeaderCore):
    """Rule 6: at or past the epoch's start is enough."""

    def _may_join(self, progress: FollowerProgress) -> bool:
        return progress.aligned and progress.acked >= min(self.start_offset, self._log.high_watermark)


class NotFrozen(LeaderCore):
    """Rule 8: HW moves below min_insync_replicas."""

    def _below_min_insync(self) -> bool:
        return False


class FrozenByPending(LeaderCore):
    """Rule 8: the pending ISR is counted against min_insync_replicas."""

    def _below_min_insync(self) -> bool:
        return len(self._counted()) < self._view.min_insync_replicas


@contextmanager
def _as_if_durable(log: LogBounds) -> Iterator[None]:
    durable_end, log.durable_end = log.durable_end, log.log_end_offset
    try:
        yield
    finally:
        log.durable_end = durable_end


class AckLogEnd(FollowerCore):
    """Rule 10: the follower acknowledges what is not durable."""

    def _position(self) -> FollowerPosition:
        with _as_if_durable(self._log):
            return super()._position()

    def on_appended(self, count: int) -> Outputs:
        with _as_if_durable(self._log):
            return super().on_appended(count)


class CountOwnLogEnd(LeaderCore):
    """Rule 10: the leader counts what it has not made durable."""

    def advance_watermark(self) -> Outputs:
        with _as_if_durable(self._log):
            return super().advance_watermark()


class _Hearing(FollowerCore):
    """Takes each of the leader's messages for one of the session that `heard_as` returns."""

    def heard_as(self, session: ReplicaSessionKey) -> ReplicaSessionKey:
        return session

    def on_batches(self, session, *message):
        return super().on_batches(self.heard_as(session), *message)

    def on_progress(self, session, *message):
        return super().on_progress(self.heard_as(session), *message)

    def on_divergence(self, session, *message):
        return super().on_divergence(self.heard_as(session), *message)

    def on_seed(self, session, *message):
        return super().on_seed(self.heard_as(session), *message)


class HearOldSessions(_Hearing):
    """Rule 11: messages of earlier sessions are heard."""

    def heard_as(self, session: ReplicaSessionKey) -> ReplicaSessionKey:
        return self.session or session

    def on_refused(self, session: ReplicaSessionKey) -> Outputs:
        return super().on_refused(self.heard_as(session))


class EndAlwaysKnown(LeaderCore):
    """Rule 12: the end is answered at once."""

    @property
    def end_is_known(self) -> bool:
        return True


class AnswerDuplicates(LeaderCore):
    """Rule 14: a duplicate is answered above HW."""

    def may_answer_duplicate(self, last_offset: int) -> bool:
        return True


class AnyGrant(ReplicaCore):
    """Rule 26: leads an epoch granted to a former registration."""

    def _is_granted(self, view: LeaderAndIsr, node_epoch: int) -> bool:
        return True


class NeverResign(LeaderCore):
    """Rule 26: goes on after a failed commit of what it had pushed."""

    def _was_pushed_beyond(self, end_offset: int) -> bool:
        return False


class AnyEpoch(ReplicaCore):
    """Rule 26: a leader epoch lower than the last one acted in is acted on."""

    def _is_stale(self, view: LeaderAndIsr) -> bool:
        return self.view is not None and view.partition_epoch < self.view.partition_epoch


class CountBeforeAgreement(LeaderCore):
    """A fetch offset counts before the logs agree."""

    def _begin(self, follower: int, progress: FollowerProgress, position: FollowerPosition) -> Outputs:
        outputs: Outputs = []
        if self._agreement(position) is not None:
            progress.align(position.fetch_offset)
            progress.acked = position.fetch_offset
            outputs = self.advance_watermark() + self._expand()
        return outputs + super()._begin(follower, progress, position)


class EnterUndrained(ReplicaCore):
    """A leadership begins while earlier writes are under way, and before ActIn is durable."""

    def on_view(self, view: LeaderAndIsr, node_epoch: int, now_ms: int) -> Outputs:
        outputs = super().on_view(view, node_epoch, now_ms)
        if self.role is ReplicaRole.ENTERING and view.leader == self.node_id:
            log = LogBounds(self.log.epochs, 0, self.log.log_end_offset, self.log.high_watermark)
            outputs += self.on_acted(view.leader_epoch, log, now_ms)
        return outputs


class ExactEpochsEnd(LeaderCore):
    """Rule 2: the lookup answers with the asked epoch, which this log may not have, and not with one that it has."""

    def _agreement(self, position: FollowerPosition) -> LeaderEpochEnd | None:
        found = super()._agreement(position)
        if found is None or found.leader_epoch == NO_EPOCH:
            return found
        return found._replace(leader_epoch=position.last_epoch)


class JoinOnlyPastHighWatermark(LeaderCore):
    """Rule 6: past HW, where at HW is enough."""

    def _may_join(self, progress: FollowerProgress) -> bool:
        return super()._may_join(progress) and progress.acked > self._log.high_watermark


class CountLateFetches(LeaderCore):
    """Rule 11: fetches of earlier sessions are counted."""

    def on_fetch(self, follower: int, session: ReplicaSessionKey, position: FollowerPosition) -> Outputs:
        progress = self._progress.get(follower)
        return super().on_fetch(follower, session if progress is None else progress.session, position)


class LateOpensWin(LeaderCore):
    """Rule 11: a late open of an earlier session takes the place of the present one."""

    def on_open(self, follower: int, session: ReplicaSessionKey, position: FollowerPosition) -> Outputs:
        if follower in self._progress:
            self._progress[follower].session = NO_SESSION
        return super().on_open(follower, session, position)


class NoShrink(LeaderCore):
    """Rule 29: nobody leaves for lag."""

    def _shrink(self, lagging: set[int]) -> Outputs:
        return []


class DeafToRefusedConnections(LeaderCore):
    """Rule 29: a refused connection is nothing special."""

    def on_unreachable(self, follower: int) -> Outputs:
        return []


class AppendWhileRecovering(ReplicaCore):
    """Rule 26: appends go on while writes behind a failed one are still to fail."""

    def append_refusal(self) -> AppendRefusal | None:
        return AppendRefusal.NOT_LEADER if self.leader is None else self.leader.append_refusal()


class OpenUndrained(FollowerCore):
    """Rule 11: a session opens while writes of an earlier one are under way."""

    def _open_if_drained(self) -> Outputs:
        if self.session is None:
            return []
        self._fetching = self.session
        return [OpenReplicaSession(self.session, self._position())]


class AnyBatches(FollowerCore):
    """Batches are taken that do not continue the log."""

    def on_batches(self, session, spans):
        if session != self._fetching:
            return []
        for base_offset, end_offset, leader_epoch in spans:
            self._log.epochs.append_epoch(leader_epoch, base_offset, end_offset)
        return super().on_batches(session, [])


class OpenUndrainedTakeAnyBatches(OpenUndrained, AnyBatches):
    """Both."""


class LateOrders(LeaderCore):
    """Rule 43: who needs what is gone is told in its session to start anew, and what it says meanwhile counts."""

    def on_fetch(self, follower: int, session: ReplicaSessionKey, position: FollowerPosition) -> Outputs:
        outputs = super().on_fetch(follower, session, position)
        first, below = self._log.first_offset, self._log.tombstones_below
        lacks_tombstones = position.fetch_offset < below and position.tombstones_below < below
        if self.next_push(follower, session) is not None and (position.fetch_offset < first or lacks_tombstones):
            outputs.append(SendLogStartState(follower, session))
        return outputs


class ObeyLateOrders(FollowerCore):
    """Rule 43: an order is obeyed whatever was said or written since the session opened."""

    def _is_due(self) -> bool:
        return True


class SessionsGoOn(LeaderCore):
    """Rule 43: an order does not end the session. What was under way is answered with an order of its own."""

    def _end_session(self, follower: int, progress: FollowerProgress) -> Outputs:
        progress.end()
        return []

    def on_fetch(self, follower: int, session: ReplicaSessionKey, position: FollowerPosition) -> Outputs:
        progress = self._progress.get(follower)
        is_current = progress is not None and (progress.session, self.leader_epoch) == (session, position.leader_epoch)
        if not is_current or progress.aligned:
            return super().on_fetch(follower, session, position)
        return self._begin(follower, progress, position)


class ObeyAndStay(_Hearing):
    """Rule 43: after an order the follower goes on in its session, and drops what arrives while it writes."""

    is_cutting = False

    def heard_as(self, session: ReplicaSessionKey) -> ReplicaSessionKey:
        return NO_SESSION if self.is_cutting else session

    def _is_due(self) -> bool:
        return True

    def _leave(self, *, at_once: bool = False) -> Outputs:
        if at_once:
            self.is_cutting = True
            return []
        self.is_cutting = False
        return super()._leave()

    def connect(self, session: ReplicaSessionKey) -> Outputs:
        self.is_cutting = False
        return super().connect(session)

    def on_cut(self, *, succeeded: bool, end_offset: int | None = None) -> Outputs:
        outputs = super().on_cut(succeeded=succeeded, end_offset=end_offset)
        self.is_cutting, was_cutting = False, self.is_cutting
        return outputs + (self._fetch() if was_cutting and succeeded else [])


class RemovalAsPlanned(ReplicaCore):
    """Rule 19: a compaction removes the tombstones that every replica had passed when it began."""

    def begin_removal(self, tombstones_below: int) -> bool:
        return True


class StartToldOnce(LeaderCore):
    """Rule 22: who could not move its log start is not told again."""

    def _remind(self) -> Outputs:
        return []


class StartByLeaderAlone(LeaderCore):
    """Rule 22: a leader moves the log start without asking who may lead next."""

    def _settle_start(self) -> Outputs:
        self._start.agree(())
        return super()._settle_start()


class StartWithoutElr(LeaderCore):
    """Rule 22: a leader moves the log start when the ISR has agreed, and does not ask the ELR."""

    def _settle_start(self) -> Outputs:
        others = [self._progress.get(node) for node in self._counted() if node != self.node_id]
        self._start.agree(-1 if progress is None else progress.accepted_start for progress in others)
        return super()._settle_start()


class TrimmedHere(LeaderCore):
    """Rule 22: a trim is answered before the followers have it."""

    def has_trimmed(self, offset: int) -> bool:
        return self._log.log_start_offset >= offset


class TrimmedByFew(LeaderCore):
    """Rule 22: a trim is answered though an ELR member may lead next."""

    def _below_min_insync(self) -> bool:
        return not self.__dict__.get("asked") and super()._below_min_insync()

    def has_trimmed(self, offset: int) -> bool:
        self.__dict__["asked"] = True
        try:
            return super().has_trimmed(offset)
        finally:
            self.__dict__["asked"] = False


# ---- disk


class KeepProducers(Disk):
    """Rule 13: truncation leaves the producers' state as it is."""

    def __init__(self, store_id: bytes) -> None:
        super().__init__(store_id)
        self.noted: dict[int, ProducerState] = {}

    def _apply(self, write: Write) -> bool:
        done = super()._apply(write)
        if done and write.kind == "append":
            self.noted |= {p: state for p in PRODUCERS if (state := super(KeepProducers, self).producer(p)) is not None}
        return done

    def producer(self, producer: int) -> ProducerState | None:
        return self.noted.get(producer)


class FollowersForget(Disk):
    """Rule 13: only a leader's appends note the producer's state."""

    def __init__(self, store_id: bytes) -> None:
        super().__init__(store_id)
        self.led: set[tuple[int, int]] = set()

    def _apply(self, write: Write) -> bool:
        done = super()._apply(write)
        if done and write.kind == "append" and write.as_leader:
            self.led |= {entry.value for entry in write.entries}
        return done

    def producer(self, producer: int) -> ProducerState | None:
        entries = self.entries
        last = max((i for i, e in enumerate(entries) if e.producer == producer and e.value in self.led), default=-1)
        self.entries = entries[: last + 1]
        state = super().producer(producer) if last >= 0 else None
        self.entries = entries
        return state


class WritesMove(Disk):
    """A write behind a failed one is retried, and goes to where the log ends now."""

    def commit(self, fail_at: int | None) -> list[tuple[Write, bool]]:
        queue, self.queue = self.queue, []
        outcomes = []
        for i, write in enumerate(queue):
            moved = write._replace(at=len(self.entries)) if write.kind == "append" else write
            outcomes.append((moved, i != fail_at and self._apply(moved)))
        return outcomes


class Unfenced(Disk):
    """Rule 26: the store takes writes of a leader epoch lower than the last one acted in."""

    def _is_fenced(self, write: Write) -> bool:
        return False


# ---- shells


class ProgressFirst(Node):
    """Rule 2: the high watermark is sent before the answer that the logs do not agree."""

    def _on_send_diverging_epoch(self, out: ev.SendDivergingEpoch) -> None:
        mark = self.up().log.high_watermark
        self._down(out.follower, out.session, "progress", (mark, 0, 0, 0))
        super()._on_send_diverging_epoch(out)


class NodeEpochOfView(Node):
    """Rule 7: the change carries the node_epochs of the view."""

    def _on_propose_isr_change(self, out: ev.ProposeIsrChange) -> None:
        super()._on_propose_isr_change(out)
        node_id, start_id, proposal = self.world.commands.pop()
        counted = tuple((member, self.world.image.nodes[member].node_epoch) for member, _ in proposal.node_epochs)
        self.world.commands.append((node_id, start_id, replace(proposal, node_epochs=counted)))


class AnyView(World):
    """Rule 26: acts on a view that does not include its registration."""

    def includes_registration(self, node: Node, image: MetadataImage) -> bool:
        return node.node_epoch > 0


class AnyRefusalIsFinal(World):
    """Rule 5: a change that is refused for its partition_epoch alone is given up."""

    def answer(self, node: Node, core: ReplicaCore, proposal: IsrProposal, refusal: int) -> None:
        if refusal and core.leader is not None:
            node.run(core.leader.on_proposal_refused(proposal))


class StreamsStayOpen(World):
    """Rule 7: a node with a new node_epoch goes on in its old streams."""

    def reopen(self, node: Node, core: ReplicaCore) -> None:
        pass


class TrustingReader(World):
    """Rule 12: a client takes the answer of a lower leadership than it has seen."""

    def ask(self, node_id: int) -> bool:
        self.client.leader_epoch = NO_EPOCH
        return super().ask(node_id)


# ---- producers


def any_first_sequence(state: ProducerState | None, header: BatchHeader) -> Verdict:
    """Rule 14: a producer that the log does not know may begin in the middle."""
    return ACCEPT if state is None else check(state, header)


# ---- metadata


def any_partition_epoch(info: PartitionInfo, partition_epoch: int) -> None:
    """Rule 5: no compare-and-set."""


def any_node_epoch(draft: MetadataImageBuilder, node_id: int, node_epoch: int) -> None:
    """Rule 7: who is added is not compared with who was counted. It must be live."""
    node = draft.nodes.get(node_id)
    check_member(draft, node_id, node.node_epoch if node is not None else 0)


def only_isr_members_lead(
    draft: MetadataImageBuilder, topic: TopicInfo, info: PartitionInfo, election: pb.Election
) -> NodeInfo:
    """Rule 9: nobody is elected from the ELR."""
    return candidate(draft, topic, replace(info, elr=()), election)


def no_elr(info: PartitionInfo, isr: object, minimum: int, lost: object) -> tuple[int, ...]:
    """Rule 9: there is no ELR."""
    return ()


def elr_not_emptied(info: PartitionInfo, isr: tuple[int, ...], minimum: int, lost: tuple[int, ...]) -> tuple[int, ...]:
    """Rule 9: who is in the ELR stays until it joins the ISR."""
    if len(isr) >= minimum:
        return tuple(sorted(set(info.elr).difference(isr, lost)))
    return elr_after(info, isr, minimum, lost)


def elr_entry_below_only(
    info: PartitionInfo, isr: tuple[int, ...], minimum: int, lost: tuple[int, ...]
) -> tuple[int, ...]:
    """Rule 9: a member enters the ELR only if the ISR was below the minimum before it was removed."""
    if len(isr) < minimum <= len(info.isr):
        return tuple(sorted(set(info.elr).difference(isr, lost)))
    return elr_after(info, isr, minimum, lost)


def lost_enter_elr(info: PartitionInfo, isr: tuple[int, ...], minimum: int, lost: object) -> tuple[int, ...]:
    """Rules 9, 27: a wiped store enters the ELR as any other removed member."""
    return elr_after(info, isr, minimum, ())


def no_store_keeps_places(known: NodeInfo, registration: pb.Registration) -> bool:
    """Rule 9: a restart loses the ISR and ELR places."""
    return known.start_id == registration.start_ids[-1] and keeps_places(known, registration)


def every_store_keeps_places(known: NodeInfo, registration: pb.Registration) -> bool:
    """Rule 27: a new store keeps its places."""
    return True


def same_store_keeps_places(known: NodeInfo, registration: pb.Registration) -> bool:
    """Rule 27: start ids are not compared."""
    return known.store_id == registration.store_id


def same_process_is_new(known: NodeInfo, registration: pb.Registration) -> bool:
    """Rule 27: a process that registers a second time is a new store."""
    return known.start_id != registration.start_ids[-1] and keeps_places(known, registration)


def epoch_stays(topic: TopicInfo, info: PartitionInfo, node: NodeInfo, *, keeps: bool) -> PartitionInfo:
    """Rule 26: registering leaves the epochs of what the node leads as they are."""
    return info if keeps else after_registration(topic, info, node, keeps=keeps)


def unfencing_keeps_the_node_epoch(
    draft: MetadataImageBuilder, command: pb.RegisterNode, index: int
) -> pb.MetadataResult:
    """Rule 5: a fenced process that registers again is live at once, in its old node_epoch and partition_epochs."""
    known = draft.nodes.get(command.registration.node_id)
    if known is None or known.start_id != command.registration.start_ids[-1]:
        return register_node(draft, command, index)
    draft.put_node(replace(known, fenced=False))
    return pb.MetadataResult()
