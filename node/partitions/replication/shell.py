"""The IO side ("shell") of one replica: it passes events to the state machine ("core") and performs the core's outputs.

Owns the core, the log handle, the tail cache, the slots of the replica's followers, and its session in the stream to
its leader. Runs in the loop thread only.

All partitions that one node follows at another share a stream, in which each has a slot. A follower grants credit: the
bytes that its leader may send. Cold credit is for batches read from the store, not from the tail cache, which has the
newest batches in memory. A follower that cannot continue its log starts anew from a seed: the leader epochs and
producer states at the leader's log start, sent in portions. Rule numbers refer to docs/internals/replication-rules.md.
"""

import logging
from collections import deque
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from typing import Any, ClassVar, Protocol

from penstock.node.partitions.replication.epochs import LeaderEpochCache, LogBounds
from penstock.node.partitions.replication.events import (
    BecomeFollower,
    BecomeLeader,
    CloseReplicaSession,
    FollowerPosition,
    InvariantViolationError,
    IsrProposal,
    LeaderAndIsr,
    OpenReplicaSession,
    Output,
    Outputs,
    ProposeIsrChange,
    RefuseReplicaSession,
    ReplicaRoleEnded,
    ReplicaSessionKey,
    ReplicaSessionRefusal,
    ResendLogStart,
    ResignLeadership,
    SendDivergingEpoch,
    SendFetch,
    SendLogStartState,
    StartReplicating,
    WatermarkAdvanced,
    WriteFetchedBatches,
    WriteHighWatermark,
    WriteLeaderEpoch,
    WriteLogReset,
    WriteLogStart,
    WriteLogTruncation,
)
from penstock.node.partitions.replication.replica import ReplicaCore
from penstock.node.partitions.replication.tail import LogTailCache, TailCacheBudget
from penstock.node.partitions.replication.wire import SeedProducers, Stored, batches_of, size_of
from penstock.node.partitions.transaction_ports import TransactionRegistrar
from penstock.protocol.batch import InvalidBatchError
from penstock.protocol.tuples import new
from penstock.storage import (
    ActIn,
    Append,
    CheckpointHighWatermark,
    Compact,
    DamagedBlockError,
    DiscardSeed,
    Log,
    LogBatch,
    MoveStart,
    Outcome,
    PartitionKey,
    Repair,
    ReplicaSeed,
    ReserveUse,
    ResetLog,
    StageSeed,
    StorageError,
    Truncate,
    Write,
)
from penstock.storage.errors import AppendFailedError

LOG = logging.getLogger("penstock.node.partitions.replication.shell")

MAX_RETENTION_PAUSE_MS = 600_000
type AppendOutcome = tuple[Append, Log | None, StorageError | None]
"""The Outcome of an Append."""


class FollowerSessionSender(Protocol):
    """This partition's slot in the stream to one follower (see `source`)."""

    follower: int
    session: ReplicaSessionKey

    @property
    def serves_consumers(self) -> bool:
        """Whether the follower was told how far consumers may read."""
        ...

    def wake(self) -> None:
        """Check whether there is something to send."""
        ...

    def advanced(self) -> None:
        """Tell the follower that the high watermark or the log start has moved."""
        ...

    def passed(self, offset: int) -> None:
        """Tell the follower the offset below which every replica has all records, unless it knows that offset."""
        ...

    def diverge(self, leader_epoch: int, end_offset: int) -> None:
        """Tell the follower where the logs diverge."""
        ...

    def seed(self) -> None:
        """Send the state at the log start, so that the follower can start there. That ends the session."""
        ...

    def remind(self) -> None:
        """Send the log start to the follower again."""
        ...

    def refuse(self, reason: ReplicaSessionRefusal) -> None:
        """Send a refusal and close the slot."""
        ...


class FetchSender(Protocol):
    """The stream to this replica's leader (see `fetcher`)."""

    def send_open(self, session: ReplicaSessionKey, key: PartitionKey, position: FollowerPosition) -> None:
        """Ask the leader to open a session for the partition."""
        ...

    def send_fetch(self, session: ReplicaSessionKey, position: FollowerPosition) -> None:
        """Send a fetch. If an earlier one of the session has not been sent yet, this one replaces it."""
        ...

    def return_credit(self, size: int, *, cold: bool) -> None:
        """Return credit for received bytes that have been processed, so that the leader may send as many more."""
        ...

    def return_seed_credit(self) -> None:
        """A portion of a seed has been processed, so that the leader may send another."""
        ...


class ReplicaDependencies[ReplicaT](Protocol):
    """The part of the node that a replica needs."""

    node_id: int
    tail_budget: TailCacheBudget
    lag_max_ms: int
    registrar: TransactionRegistrar

    async def until_repaired(self, error: DamagedBlockError) -> None:
        """Wait a moment for the repair of damaged batches. Raises PenstockError if they cannot be read by then."""
        ...

    def on_damage(self, error: DamagedBlockError) -> None:
        """Start the repair of damaged batches, without waiting for it."""
        ...

    def is_leader_whole(self, key: PartitionKey, start: int) -> bool:
        """Whether the leader has shown that it can read what this follower has from `start` on. Asks it if not."""
        ...

    def submit(self, write: Write) -> None:
        """Queue a write. Its outcome is reported to `on_appends` or `on_outcome`."""
        ...

    def now_ms(self) -> int:
        """Return the monotonic time."""
        ...

    def store_is_full(self) -> bool:
        """Whether this node's store refuses appends because it is full."""
        ...

    def store_has_reserve(self) -> bool:
        """Whether this node's store is full, but takes markers and the appends of internal topics."""
        ...

    def durability_of(self, nodes: frozenset[int]) -> int:
        """Return the weakest v1.Durability of these nodes."""
        ...

    def propose(self, replica: ReplicaT, proposal: IsrProposal) -> None:
        """Send an ISR change to the controller, repeatedly, until it is applied or refused."""
        ...

    def resign(self, replica: ReplicaT, leader_epoch: int) -> None:
        """Ask the controller to elect another leader."""
        ...

    def follow(self, replica: ReplicaT, leader: int) -> None:
        """Open a session for the replica in the stream to `leader`."""
        ...

    def leave(self, replica: ReplicaT, session: ReplicaSessionKey, *, retry: bool, at_once: bool = False) -> None:
        """End the session. With `retry`, open a new one, after a pause unless `at_once`."""
        ...

    async def read_cold(self, log: Log, start: int, end: int, max_bytes: int) -> list[LogBatch]:
        """Read batches from the store, not from the tail cache, without blocking the event loop."""
        ...

    async def read_decided(
        self, log: Log, start: int, end: int, max_bytes: int
    ) -> tuple[list[LogBatch], frozenset[int]]:
        """Like `read_cold`. Also return the base offsets of the batches that are part of aborted transactions."""
        ...


class TransactionParticipant(Protocol):
    """The part of a leader that keeps track of undecided transactions."""

    is_used: bool
    """Whether this leadership has met a transaction."""

    @property
    def last_stable_offset(self) -> int:
        """First offset of an undecided transaction, or else the high watermark."""
        ...


class ReplicaListener(Protocol):
    """The partition, which the shell informs about changes."""

    @property
    def name(self) -> str:
        """How messages name the partition."""
        ...

    @property
    def participant(self) -> TransactionParticipant:
        """The transactions of the present leadership."""
        ...

    def wake_readers(self) -> None:
        """Wake the consumers that wait for records."""
        ...

    def advanced(self) -> None:
        """The high watermark, the durable end or the log start has moved."""
        ...

    def role_began(self) -> None:
        """The replica leads or follows now."""
        ...

    def role_ended(self) -> None:
        """The replica no longer leads or follows."""
        ...

    def append_failed(self, error: StorageError, *, pushed: bool) -> None:
        """A write of this leader failed. `pushed`: followers may have received the batches that were cut."""
        ...


class _FormerOwner:
    """The listener of a replica that was removed. Streams and reads in progress may still hold its shell."""

    is_used, last_stable_offset = False, 0

    def __init__(self, name: str) -> None:
        self.name = name

    @property
    def participant(self) -> TransactionParticipant:
        return self

    def _ignore(self, *_: object, **__: object) -> None:
        """Nobody listens."""

    wake_readers = advanced = role_began = role_ended = append_failed = _ignore


class RetentionPause:
    """A pause of one partition's retention while a seed is on its way (rule 14).

    A seed is valid for one log start. If retention moved the start faster than a seed is sent, no new replica could
    ever begin. Invariant: retention pauses for at most MAX_RETENTION_PAUSE_MS at a time, whatever followers do. Then it
    runs for at least as long.
    """

    def __init__(self, now_ms: Callable[[], int]) -> None:
        self._now_ms = now_ms
        self._seeds = 0
        self._until_ms: int | None = None
        self._waits_since_ms: int | None = None

    @contextmanager
    def seeding(self) -> Iterator[None]:
        """Pause retention while a seed is sent, and as long again, so the follower can copy what expired meanwhile."""
        began_ms = self._now_ms()
        self._seeds += 1
        try:
            yield
        finally:
            self._seeds -= 1
        # The pause lasts from now for as long as the seed took.
        until_ms = 2 * self._now_ms() - began_ms
        self._until_ms = until_ms if self._until_ms is None else max(self._until_ms, until_ms)

    def holds(self) -> bool:
        """Retention wants to move the log start. Return whether it must wait."""
        now_ms = self._now_ms()
        if self._waits_since_ms is None:
            self._waits_since_ms = now_ms
        is_wanted = self._seeds > 0 or (self._until_ms is not None and now_ms < self._until_ms)
        # Wait during the first MAX_RETENTION_PAUSE_MS, run during the second, and then begin a new cycle.
        if is_wanted and now_ms < self._waits_since_ms + 2 * MAX_RETENTION_PAUSE_MS:
            return now_ms < self._waits_since_ms + MAX_RETENTION_PAUSE_MS
        self._until_ms = self._waits_since_ms = None
        return False


class ReplicaShell:
    """The IO of one replica: it passes events to the core and performs its outputs through a table of handlers."""

    core_type: type[ReplicaCore] = ReplicaCore

    def __init__(
        self, key: PartitionKey, dependencies: ReplicaDependencies[ReplicaShell], owner: ReplicaListener
    ) -> None:
        self.key = key
        self.node_id = dependencies.node_id
        self.log: Log | None = None
        self.core: ReplicaCore | None = None
        self.tail = LogTailCache(dependencies.tail_budget, 0)
        self.failed = False
        """A rule of replication was broken. The replica does nothing more until the node restarts."""
        self.blocked_cut: int | None = None
        """Where the log is to be cut in this role, if a damaged block has prevented that."""
        self.has_readers = False
        """A consumer has read from this follower in its present role."""
        self.retention_pause = RetentionPause(dependencies.now_ms)
        self._dependencies = dependencies
        self.owner = owner
        self._slots: dict[int, tuple[FollowerSessionSender, int]] = {}
        """For each follower its newest slot, and the leader epoch for which that was opened."""
        self._link: FetchSender | None = None  # the stream to the leader
        self._credits: deque[tuple[FetchSender, int, bool]] = deque()
        """For each fetched append that is being written: its stream, its size, and whether it used cold credit."""
        self._seed: tuple[ReplicaSeed, ReplicaSessionKey, int] | None = None
        """The seed that the core is being asked about, its session, and the number of its portions."""
        self._portions = 0
        """The number of seed portions received in the current session."""
        self._staging: list[FetchSender] = []
        """For each portion that is being written, the stream that gets its credit back."""
        self._passed = 0
        """The offset that every replica has passed, as last reported to the followers."""
        self._logged_failure: type[StorageError] | None = None
        """The kind of error that was logged last, so that repeated failures are logged once. Reset by a successful
        append."""
        self.is_quiescent = False
        """Whether the replica is idle: no timer can change its state, so `tick` only writes checkpoints."""
        self.on_wake: Callable[[], None] = lambda: None
        """Called when something happens and the replica was quiescent."""

    @property
    def name(self) -> str:
        """How messages name the partition."""
        return self.owner.name

    # ---- running the core

    def attach(self, log: Log) -> None:
        """Start using the log, which exists now."""
        self.log = log
        self.core = self.core_type(
            self._dependencies.node_id, self._bounds(log), log.state.acted_epoch, self._dependencies.lag_max_ms
        )
        self.tail.reset(self.core.log.log_end_offset)

    def run(self, step: Callable[[ReplicaCore], Outputs]) -> None:
        """Pass an event to the core and perform its outputs. If an invariant is broken, stop this replica only."""
        core = self.core
        if core is None or self.failed:
            return
        try:
            outputs = step(core)
        except InvariantViolationError:
            self.stop_broken()
            return
        self.perform(outputs)
        self.wake_readers()
        if self.is_quiescent and core.is_timed:
            self._wake()

    def perform(self, outputs: Outputs) -> None:
        """Perform the outputs of an event. The replication streams call the core themselves, and then this method.

        They may skip this if there are no outputs, unless the replica leads and is quiescent. They call `stop_broken`
        if the core raises InvariantViolationError.
        """
        try:
            for output in outputs:
                self._HANDLERS[type(output)](self, output)
        except InvariantViolationError:
            self.stop_broken()
        if self.is_quiescent and self.core is not None and self.core.leader is not None:
            self._wake()

    def stop_broken(self) -> None:
        """Log the InvariantViolationError that is being handled, and stop this replica."""
        LOG.exception(
            "partition %s: a rule of replication was broken; this replica stops until the node restarts", self.name
        )
        self.stop()

    def _wake(self) -> None:
        self.is_quiescent = False
        self.on_wake()

    def stop(self) -> None:
        """Stop for good. Appends that are still waiting get an unknown outcome."""
        if self.failed:
            return
        core, self.failed = self.core, True
        if core is not None:
            for output in core.close():
                self._HANDLERS[type(output)](self, output)
        # Nobody will report writes in progress to this shell: free their batches in the tail and their credit now.
        self.tail.reset(self.tail.end_offset)
        while self._credits:
            link, size, cold = self._credits.popleft()
            link.return_credit(size, cold=cold)
        while self._staging:
            self._staging.pop().return_seed_credit()

    def close(self) -> None:
        """Stop, and let go of the partition, which is removed from this node."""
        self.stop()
        self.owner, self.on_wake = _FormerOwner(self.name), lambda: None

    def leading(self) -> ReplicaCore:
        """Return the core, for a caller that knows that the replica has its log. The role is not checked."""
        if self.core is None:
            raise InvariantViolationError("the replica has no log yet")
        return self.core

    def _log(self) -> Log:
        if self.log is None:
            raise InvariantViolationError("the replica has no log yet")
        return self.log

    def _bounds(self, log: Log) -> LogBounds:
        state = log.state
        start, end = state.log_start_offset, state.log_end_offset
        epochs = LeaderEpochCache(log.epochs(), end)
        mark = min(state.high_watermark, end)
        return LogBounds(epochs, start, end, mark, state.first_offset, state.tombstones_below)

    def _submit(self, write: Write) -> None:
        self._dependencies.submit(write)

    # ---- metadata

    def on_view(self, view: LeaderAndIsr, node_epoch: int) -> None:
        """The metadata changed, and it includes this node's registration."""
        self.run(lambda core: core.on_view(view, node_epoch, self._dependencies.now_ms()))

    def tick(
        self, now_ms: int, *, checkpoint: bool = True, unfit: frozenset[int] = frozenset(), own_wait_ms: int = 0
    ) -> None:
        """Called every few hundred ms. With `checkpoint`, write the high watermark if it has moved.

        `unfit` and `own_wait_ms` are for the fields of `LeaderCore` with these names.
        """
        core = self.core
        if core is None or (self.is_quiescent and not (checkpoint and core.has_checkpoint)):
            return
        if core.leader is not None:
            core.leader.unfit, core.leader.own_wait_ms = unfit, own_wait_ms
        try:
            if not self.failed and (outputs := core.tick(now_ms, checkpoint=checkpoint)):
                self.perform(outputs)
        except InvariantViolationError:
            self.stop_broken()
        passed = 0 if core.leader is None else core.leader.passed_offset
        if passed != self._passed:
            self._passed = passed
            for slot, _ in self._slots.values():
                slot.passed(passed)
        self.is_quiescent = core.is_quiescent

    def move_start(self, log_start_offset: int) -> None:
        """As leader, move the log start, at most to the high watermark."""
        self.run(lambda core: core.move_start(log_start_offset))

    # ---- appends of this leader

    def append_batch(self, batch: LogBatch) -> None:
        """Write a batch whose offsets the core has assigned, and send it to the followers at the same time."""
        if self.is_quiescent:
            self._wake()
        self.tail.add_batch(batch)
        self._dependencies.submit(new(Append, (self.log or self._log(), batch.leader_epoch, (batch,))))
        for slot, _ in self._slots.values():
            slot.wake()

    def append_batches(self, batches: tuple[LogBatch, ...]) -> None:
        """Like `append_batch`, for batches whose offsets the core has assigned together. They are one write."""
        if self.is_quiescent:
            self._wake()
        for batch in batches:
            self.tail.add_batch(batch)
        self._dependencies.submit(Append(self._log(), batches[0].leader_epoch, batches))
        for slot, _ in self._slots.values():
            slot.wake()

    # ---- outcomes of writes

    def on_appends(self, outcomes: Sequence[AppendOutcome]) -> None:
        """Process the outcomes of consecutive appends of one commit. They reach the core as one event."""
        core, errors = self.core, []
        end = 0 if core is None else core.log.durable_end
        for write, _, error in outcomes:
            if self._credits:
                link, size, cold = self._credits.popleft()
                link.return_credit(size, cold=cold)
            if error is not None:
                errors.append(error)
                continue
            self._logged_failure = None
            if (written_end := write.batches[-1].last_offset + 1) > end:
                end = written_end
        if core is None or self.failed:
            return
        self.tail.durable_end = end
        if errors:
            self._on_failures(core, len(outcomes) - len(errors), errors, end)
            return
        try:
            outputs = core.on_commits(len(outcomes), 0, end)
        except InvariantViolationError:
            self.stop_broken()
            return
        self.perform(outputs)
        if not outputs or core.leader is None:  # else WatermarkAdvanced has told the owner
            self.owner.advanced()

    def on_outcome(self, outcome: Outcome) -> None:
        """Take the outcome of any other write. All outcomes must arrive in the order of the writes."""
        write = outcome.write
        if isinstance(write, ActIn):
            self._on_acted(write, outcome)
        elif isinstance(write, Truncate | ResetLog):
            self._on_cut(write, outcome)
        elif isinstance(write, StageSeed):
            self._on_staged(write, outcome)
        elif isinstance(write, MoveStart):
            self._on_start_moved(outcome)
        elif isinstance(write, Compact | Repair) and outcome.error is None and self.core is not None:
            self.core.on_compacted(write.tombstones_below)
            if isinstance(write, Repair) or write.rows:  # batches were replaced, so cached ones are stale
                self.tail.drop_below(write.end)
            if write.log.state.first_offset > self.core.log.first_offset and isinstance(write, Repair):
                self._on_start_moved(outcome)

    def _on_failures(self, core: ReplicaCore, done: int, errors: list[StorageError], durable_end: int) -> None:
        self.run(lambda core: core.on_commits(done, len(errors), durable_end))
        error = errors[0]  # it has the cause; the later ones only follow from it
        is_consequence = isinstance(error, AppendFailedError) and self._logged_failure is not None
        if type(error) is not self._logged_failure and not is_consequence:
            self._logged_failure = type(error)
            LOG.warning("partition %s: append failed: %s", self.name, error)
        self.tail.truncate(core.log.log_end_offset)
        if core.leader is not None:
            self.owner.append_failed(error, pushed=core.leader.resigned)
            self.owner.advanced()

    def _on_acted(self, write: ActIn, outcome: Outcome) -> None:
        """The write that records the leader epoch of a new role (ActIn) has finished."""
        bounds = None
        if outcome.error is None and self.log is not None:
            bounds = self._bounds(self.log)
            self.tail.reset(bounds.log_end_offset)
        else:
            LOG.warning(
                "partition %s: cannot record leader epoch %d, will retry: %s",
                self.name,
                write.leader_epoch,
                outcome.error,
            )
        self.run(lambda core: core.on_acted(write.leader_epoch, bounds, self._dependencies.now_ms()))
        self.owner.advanced()

    def _on_cut(self, write: Truncate | ResetLog, outcome: Outcome) -> None:
        is_blocked = isinstance(outcome.error, DamagedBlockError)  # the repairer logs that
        self.blocked_cut = write.end_offset if is_blocked and isinstance(write, Truncate) else None
        if outcome.error is not None and not is_blocked:
            LOG.warning("partition %s: %s failed: %s", self.name, type(write).__name__, outcome.error)
        end = None if outcome.log is None else outcome.log.state.log_end_offset
        self.run(lambda core: core.on_cut(succeeded=outcome.error is None, end_offset=end))
        if self.core is not None:
            self.tail.reset(self.core.log.log_end_offset)

    def _on_staged(self, write: StageSeed, outcome: Outcome) -> None:
        if self._staging:
            self._staging.pop(0).return_seed_credit()
        if outcome.error is not None and isinstance(write.seed_id, ReplicaSessionKey):
            LOG.warning("partition %s: cannot store a portion of the leader's seed: %s", self.name, outcome.error)
            self.on_refused(write.seed_id)

    def _on_start_moved(self, outcome: Outcome) -> None:
        if outcome.error is not None:
            LOG.warning("partition %s: cannot move the log start: %s", self.name, outcome.error)
        if self.log is not None:
            state = self.log.state
            self.run(lambda core: core.on_start_moved(state.log_start_offset, state.first_offset))

    # ---- this replica's followers

    def on_open(self, slot: FollowerSessionSender, position: FollowerPosition) -> None:
        """A follower opens a session."""
        slot_and_epoch = self._slots.get(slot.follower)
        if slot_and_epoch is None or slot_and_epoch[0].session < slot.session:
            self._slots[slot.follower] = (slot, position.leader_epoch)
        self.run(lambda core: core.on_open(slot.follower, slot.session, position))

    def on_closed(self, slot: FollowerSessionSender) -> None:
        """The slot was closed and nothing more is sent to it. What the follower acknowledged remains valid."""
        slot_and_epoch = self._slots.get(slot.follower)
        if slot_and_epoch is not None and slot_and_epoch[0] is slot:
            del self._slots[slot.follower]

    def on_proposal_refused(self, proposal: IsrProposal) -> None:
        """The controller refused an ISR change for good."""
        self.run(lambda core: [] if core.leader is None else core.leader.on_proposal_refused(proposal))

    def on_unreachable(self, follower: int) -> None:
        """The follower's address refuses connections."""
        self.run(lambda core: [] if core.leader is None else core.leader.on_unreachable(follower))

    def followers_that_serve(self, offset: int) -> list[int]:
        """Return the followers that can serve a consumer at this offset, in the order of their ids (rule 90)."""
        leader = self.leading().leader
        connected = sorted(node for node, (slot, _) in self._slots.items() if slot.serves_consumers)
        return [node for node in connected if leader is not None and leader.may_serve(node, offset)]

    def _to_slot(
        self,
        out: StartReplicating | SendDivergingEpoch | SendLogStartState | ResendLogStart | RefuseReplicaSession,
        act: Callable[[FollowerSessionSender], None],
    ) -> None:
        slot_and_epoch = self._slots.get(out.follower)
        if slot_and_epoch is not None and slot_and_epoch[0].session == out.session:
            act(slot_and_epoch[0])

    def _advance(self, _: WatermarkAdvanced) -> None:
        for slot_and_epoch in self._slots.values():
            slot_and_epoch[0].advanced()
        self.owner.advanced()

    # ---- consumers of this follower

    def note_reader(self) -> None:
        """A consumer reads from this follower. Until the role ends, new batches stay in the page cache."""
        self.has_readers = self._log().is_cached = True

    def note_damage(self, error: DamagedBlockError) -> None:
        """A consumer of this follower has met damaged batches, which must be repaired."""
        self._dependencies.on_damage(error)

    def wake_readers(self) -> None:
        """Wake this follower's consumers: it may have new records, or may no longer serve them (rule 89)."""
        if self.has_readers:
            self.owner.wake_readers()

    # ---- this replica's leader

    def connect(self, link: FetchSender, session: ReplicaSessionKey) -> None:
        """Use a new session in the stream to the leader."""
        self._link = link
        self._discard_portions()
        self._note_leader_mark()  # batches may come before the new session's first report
        self.run(lambda core: core.connect(session))

    def _note_leader_mark(self) -> None:
        """Tell the store how far this follower must get, so that it spends no reserve in vain (rule 124)."""
        follower = None if self.core is None else self.core.follower
        if follower is not None and follower.leader_mark >= 0:
            self._log().leader_mark = follower.leader_mark

    def disconnect(self) -> None:
        """The stream to the leader broke."""
        self._link = None
        self._discard_portions()
        self.run(lambda core: core.disconnect())

    def on_divergence(self, session: ReplicaSessionKey, leader_epoch: int, end_offset: int) -> None:
        """The leader reported where the logs diverge."""
        self.run(lambda core: core.on_divergence(session, leader_epoch, end_offset))

    def on_refused(self, session: ReplicaSessionKey) -> None:
        """The leader refused the session."""
        self.run(lambda core: core.on_refused(session))

    def on_batches(
        self, link: FetchSender, session: ReplicaSessionKey, stored: Sequence[Stored], *, cold: bool
    ) -> None:
        """Batches arrived from the leader."""
        if not stored:
            return
        try:
            batches, spans, size = batches_of(stored)
        except InvalidBatchError as error:
            LOG.warning("partition %s: the leader sent a damaged batch, fetching again: %s", self.name, error)
            link.return_credit(size_of(stored), cold=cold)
            self.on_refused(session)
            return
        follower = None if self.core is None else self.core.follower
        try:
            outputs = [] if follower is None else follower.on_batches(session, spans)
        except InvariantViolationError:
            self.stop_broken()
            outputs = []
        if outputs and type(write := outputs[0]) is WriteFetchedBatches:
            del outputs[0]
            self._credits.append((link, size, cold))
            log = self.log or self._log()
            if log.reserve_use is ReserveUse.REPLICATION:
                self._note_leader_mark()
            self._dependencies.submit(new(Append, (log, write.leader_epoch, batches)))
        else:
            link.return_credit(size, cold=cold)
        if outputs:
            self.perform(outputs)

    def on_seed_portion(self, link: FetchSender, session: ReplicaSessionKey, producers: SeedProducers) -> None:
        """Stage a portion of a seed's producer states in the store. The core is told only of the complete seed."""
        follower = None if self.core is None else self.core.follower
        if follower is None or follower.session != session:
            link.return_seed_credit()
            return
        self._staging.append(link)
        self._submit(StageSeed(self._log(), session, self._portions, producers))
        self._portions += 1

    def _discard_portions(self) -> None:
        """Discard the staged seed portions of a session that has ended, unless a reset of the log has used them."""
        if self._portions:
            self._portions = 0
            self._submit(DiscardSeed(self._log()))

    def on_seed(self, session: ReplicaSessionKey, seed: ReplicaSeed, portions: int = 0) -> None:
        """The leader asks this replica to drop its log and start from a seed, and the portions that came before it.

        The log may be the last intact copy of records that the leader keeps, so the leader must read them first (rule
        75). Until then the session ends, and the next one gets the seed again.
        """
        core = self.core
        if core is not None and (follower := core.follower) is not None and follower.session == session:
            start = max(seed.start_offset, core.log.log_start_offset)
            is_checked = follower.wants_seed or start >= core.log.log_end_offset
            if not is_checked and not self._dependencies.is_leader_whole(self.key, start):
                self.on_refused(session)
                return
        self._seed = (seed, session, portions)
        epochs = tuple((entry.leader_epoch, entry.start_offset) for entry in seed.epochs)
        self.run(lambda core: core.on_seed(session, seed.start_offset, epochs, seed.tombstones_below))

    def _lead(self, _: BecomeLeader) -> None:
        self._log().is_cached = True
        self.owner.role_began()

    def _follow(self, out: BecomeFollower) -> None:
        self._log().is_cached = False
        self.owner.role_began()
        self._dependencies.follow(self, out.leader)

    def _send_open(self, out: OpenReplicaSession) -> None:
        if self._link is not None:
            self._link.send_open(out.session, self.key, out.position)

    def _send_fetch(self, out: SendFetch) -> None:
        if self._link is not None:
            self._link.send_fetch(out.session, out.position)

    def _write_truncation(self, out: WriteLogTruncation) -> None:
        if out.end_offset < (mark := self.leading().log.high_watermark):
            text = "partition %s: dropping the committed offsets %d to %d, which the leader does not have"
            LOG.warning(text, self.name, out.end_offset, mark - 1)
        self._submit(Truncate(self._log(), out.leader_epoch, out.end_offset))

    def _write_reset(self, out: WriteLogReset) -> None:
        if self._seed is None:
            raise InvariantViolationError("the core resets the log without a seed")
        (seed, session, portions), self._seed = self._seed, None
        self._submit(ResetLog(self._log(), out.leader_epoch, seed, session, portions))

    def _leave(self, out: CloseReplicaSession) -> None:
        self._discard_portions()
        self._dependencies.leave(self, out.session, retry=out.retry, at_once=out.at_once)
        self.wake_readers()

    def _ended(self, _: ReplicaRoleEnded) -> None:
        self._link, self._passed, self.blocked_cut = None, 0, None
        self.has_readers = False
        view = None if self.core is None else self.core.view
        for follower, (slot, leader_epoch) in list(self._slots.items()):
            if self.failed or view is None or leader_epoch < view.leader_epoch:
                del self._slots[follower]
                slot.refuse(ReplicaSessionRefusal.NOT_LEADER)
        self.owner.role_ended()

    async def read_decided(self, start: int, end: int, max_bytes: int) -> tuple[list[LogBatch], frozenset[int]]:
        """Read the log without blocking the event loop. `end` must not be above the durable end.

        Returns the batches, and the base offsets of those that are part of aborted transactions.
        """
        return await self._dependencies.read_decided(self._log(), start, end, max_bytes)

    _HANDLERS: ClassVar[dict[type[Output], Callable[[ReplicaShell, Any], None]]] = {
        WatermarkAdvanced: _advance,
        StartReplicating: lambda self, out: self._to_slot(out, lambda slot: slot.wake()),
        SendDivergingEpoch: lambda self, out: self._to_slot(
            out, lambda slot: slot.diverge(out.leader_epoch, out.end_offset)
        ),
        SendLogStartState: lambda self, out: self._to_slot(out, lambda slot: slot.seed()),
        ResendLogStart: lambda self, out: self._to_slot(out, lambda slot: slot.remind()),
        RefuseReplicaSession: lambda self, out: self._to_slot(out, lambda slot: slot.refuse(out.reason)),
        ProposeIsrChange: lambda self, out: self._dependencies.propose(self, out.proposal),
        ResignLeadership: lambda self, out: self._dependencies.resign(self, out.leader_epoch),
        OpenReplicaSession: _send_open,
        SendFetch: _send_fetch,
        CloseReplicaSession: _leave,
        WriteLogTruncation: _write_truncation,
        WriteLogReset: _write_reset,
        WriteLogStart: lambda self, out: self._submit(MoveStart(self._log(), out.leader_epoch, out.log_start_offset)),
        WriteLeaderEpoch: lambda self, out: self._submit(ActIn(self._log(), out.leader_epoch)),
        WriteHighWatermark: lambda self, out: self._submit(CheckpointHighWatermark(self._log(), out.high_watermark)),
        ReplicaRoleEnded: _ended,
        BecomeLeader: _lead,
        BecomeFollower: _follow,
    }
