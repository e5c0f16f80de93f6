"""A node's member of the Raft group that replicates the metadata. It connects the event loop to the consensus thread.

Owns: the thread that runs the consensus machine (its fsyncs must not block the event loop), the callers that wait for
submitted commands, and the status that the event loop may read (leader, term, applied index).

Invariants: the state machine is called on the consensus thread only, in log order, once for each index. Every wait has
a deadline. A command has one of three outcomes: applied (with its result), refused (not applied, now or later), or
unknown. The first error of journal, snapshot or apply stops the node for good (`on_fatal`); nothing is retried.

Safety must never depend on `is_leader`, which may be out of date by an election timeout. Commands contain a
compare-and-set. A linearizable read calls `barrier` first.

The journal is the node's Raft state on disk; it is outdated if the disk is an old copy. A round is one iteration of the
consensus thread. A node registers with the controller, with a start id that is random for each start of its process.
A twin is a second process that runs with the same node id (`raft.twins`).

The numbered rules are those of docs/internals/replication-rules.md.
"""

import asyncio
import contextlib
import logging
import random
import shlex
import threading
from collections import deque
from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass, field
from pathlib import Path
from typing import NamedTuple

import grpc
from pysyncobj import FAIL_REASON

from penstock.raft.callee import Callee
from penstock.raft.cluster_uuid import UNKNOWN, UPGRADED
from penstock.raft.errors import OutcomeUnknown, OutdatedJournalError, RaftError, SubmitRefused, TwinError
from penstock.raft.journal import RaftJournal
from penstock.raft.journal_records import NO_OP
from penstock.raft.machine import (
    COMMAND,
    DEFINITE,
    MAX_COMMAND_BYTES,
    MEMBERSHIP,
    CommandSubmission,
    Event,
    LeadershipTransfer,
    RaftMachine,
    RaftMachineSettings,
    ReceivedRaftMessage,
    ReplicatedStateMachine,
)
from penstock.raft.membership import Voter, VoterSet, VoterSetChange
from penstock.raft.outbox import RaftOutbox
from penstock.raft.transport import Credentials, OpenChannel, RaftInbox, RaftServicer, RaftTransport, grpcio_channel
from penstock.raft.twins import NodeIdClaims

__all__ = ["AppliedRaftEntry", "OutcomeUnknown", "RaftConfig", "RaftNode", "ReplicatedStateMachine", "SubmitRefused"]

MAX_WAITING = 50_000  # commands submitted on this node and not answered yet
INBOX_MESSAGES = 10_000  # reading from peers pauses when this many messages wait for the consensus thread
HANDOVER_S = 0.2  # how long a transfer of leadership waits until another voter has the complete log
MARGIN_S = 0.001  # added to a sleep, so that a timer is really due when the thread wakes up
RETRY_S = 0.02  # pause before a command is tried again that was refused because there was no leader
FAREWELL_S = 1.0  # a node with an outdated journal runs this much longer, to tell the leader why it stops
OUTDATED_FILE = "outdated"  # marks such a node's data directory, since a later leader could not detect it
_WORTH_RETRYING = frozenset({FAIL_REASON.MISSING_LEADER, FAIL_REASON.NOT_LEADER, FAIL_REASON.DISCARDED})
_NAMES = {value: name for name, value in vars(FAIL_REASON).items() if isinstance(value, int)}

log = logging.getLogger("penstock.raft.cluster")


@dataclass(frozen=True, slots=True)
class AppliedRaftEntry:
    """A command that was applied. It is in the log at `index`, and this node's state machine returned `result`."""

    index: int
    result: bytes


@dataclass(frozen=True)
class RaftConfig:
    """The settings of this member. Times are in seconds."""

    node_id: int
    data_dir: Path  # the journal is in data_dir/"raft", created by RaftJournal.format
    voters: Mapping[int, str]
    """The initial voters: the "host:port" of each node id's peer listener. Only a journal that has no voters yet adopts
    them. Later the addresses still serve as hints for reaching the current voters.
    """
    dial_overrides: Mapping[int, str] = field(default_factory=dict)  # addresses to connect to instead
    observer: bool = False  # receives the log, but does not vote or count until it is added as a voter
    election_timeout_s: tuple[float, float] = (0.3, 0.6)
    heartbeat_s: float = 0.05
    tick_s: float = 0.02  # the pause when a timer has expired but the machine has no reason to act
    snapshot_entries: int = 8192  # a snapshot is due this many applied entries after the last one
    snapshot_tail: int = 1024  # entries kept before a snapshot, so that followers slightly behind do not need it
    registered: Callable[[int], str | None] = lambda _: None
    """Returns the peer address with which a node has registered. Called on the event loop."""
    applied_uuid: Callable[[], str] = lambda: UNKNOWN
    """Returns what the state machine knows of the cluster's UUID. Called on the consensus thread."""
    credentials: Credentials = None
    seed: int | None = None  # seeds the random timeouts; None picks a random seed
    registered_journals: Callable[[], frozenset[bytes]] = frozenset
    """Returns the ids of the nodes' journals that the state machine has. Called on the event loop."""
    uuid_given_by: Callable[[bytes], str] = lambda _: UNKNOWN
    """Returns the UUID that a command gives to a cluster without one, if any. Called on the consensus thread."""
    start_id: bytes = b""  # identifies this process
    address: str = ""  # the advertised address of this node's peer listener
    registered_start: Callable[[int], bytes] = lambda _: b""
    """Returns the start id of a node's registration, if the state machine is current. Called on the event loop."""
    open_channel: OpenChannel = grpcio_channel


class _RaftStatus(NamedTuple):
    """The state of Raft that the event loop may read. Replaced as a whole after each round."""

    leader: int | None = None
    is_leader: bool = False
    term: int = 0
    applied_index: int = 0
    membership: VoterSet = VoterSet(())
    may_vote: bool = False
    outdated_voters: frozenset[int] = frozenset()
    at_s: float = 0.0  # the event loop's time at the end of the round
    patience_s: float = 0.0


class RaftNode:
    """A member of the cluster. Create, start, use and stop it on the same event loop."""

    on_leadership: list[
        Callable[[int | None, int], None]
    ]  # called with (leader, term) on the event loop after a change
    on_gone: list[Callable[[int], None]]  # called on the event loop when the last stream with a node has ended
    on_fatal: list[Callable[[BaseException], None]]  # called once, on the event loop: consensus has stopped for good

    def __init__(self, config: RaftConfig, machine: ReplicatedStateMachine) -> None:
        self.config = config
        self.machine = machine
        self.on_leadership = []
        self.on_gone = []
        self.on_fatal = []
        self.claims = NodeIdClaims(config.registered_start)  # which process counts as each peer
        self._status = _RaftStatus()
        self._cluster_uuid = UNKNOWN
        self._logged_uuid = UNKNOWN  # the UUID in the log, applied or not; may be truncated
        self._announced: tuple[int | None, int] = (None, 0)  # leader and term, as last passed to `on_leadership`
        self._servicer = RaftServicer()
        self._rng = random.Random(config.seed)  # noqa: S311  jitter, not secrets
        self._events: deque[Event] = deque()
        self._wake = threading.Event()
        self._stopping = False
        self._running = False
        self._thread: threading.Thread | None = None
        self._waiting: dict[asyncio.Future[tuple[object, int]], CommandSubmission] = {}
        # The future, result and FAIL_REASON of each command that this round has answered.
        self._answers: list[tuple[asyncio.Future[tuple[object, int]], object, int]] = []

    # --- status that may be read at any time ------------------------------------------------------------------------

    @property
    def leader(self) -> int | None:
        """The node that is believed to lead, if one is known."""
        return self._status.leader

    @property
    def is_leader(self) -> bool:
        """Whether this node believes that it leads. Call `barrier` before acting on the applied state."""
        return self._status.is_leader

    @property
    def stalled_s(self) -> float:
        """The time since the last round ended, and so the age of the status. It grows if the journal's disk hangs."""
        return self._loop.time() - self._status.at_s

    @property
    def patience_s(self) -> float:
        """How much longer than usual a command may take, because this node's journal is slow. It is usually 0."""
        return self._status.patience_s

    @property
    def term(self) -> int:
        """The current term."""
        return self._status.term

    @property
    def applied_index(self) -> int:
        """Index of the last log entry that this node's state machine has applied."""
        return self._status.applied_index

    @property
    def cluster_id(self) -> str:
        """The cluster to which the journal belongs. Known after the start."""
        return self._transport.identity.cluster_id

    @property
    def cluster_uuid(self) -> str:
        """What this node knows of its cluster's UUID, durably: see `raft.cluster_uuid`. Known after the start."""
        return self._cluster_uuid

    def callee(self, node_id: int) -> Callee:
        """Return how calls name a node of this cluster. Known after the start."""
        return Callee(self.cluster_id, self._cluster_uuid, node_id, self._journal_ids())

    def _journal_ids(self) -> frozenset[bytes]:
        """Return the ids of this node's journal and the registered ones, if the cluster was founded without a UUID."""
        if not self._cluster_uuid.startswith(UPGRADED):
            return frozenset()
        return self.config.registered_journals() | {self.journal_id}

    @property
    def journal_id(self) -> bytes:
        """16 random bytes, chosen when the journal was formatted. Known after the start."""
        return self._transport.identity.journal_id

    @property
    def voters(self) -> Mapping[int, str]:
        """The voters of the latest configuration in this node's log, with their peer addresses."""
        return self._status.membership.addresses

    @property
    def voter_journals(self) -> Mapping[int, bytes]:
        """The voters, with the journal ids that the configuration names. A founding voter has b""."""
        return {voter.node_id: voter.journal_id for voter in self._status.membership.voters}

    @property
    def may_vote(self) -> bool:
        """Whether this node's journal was formatted for a new cluster, or joined and has been admitted (rule 27)."""
        return self._status.may_vote

    @property
    def outdated_voters(self) -> frozenset[int]:
        """The voters that have told this leader that they run on an old copy of their disk."""
        return self._status.outdated_voters

    def is_connected(self, node_id: int) -> bool:
        """Whether there is a stream with this node, whoever opened it. A process that runs keeps one open."""
        return node_id == self.config.node_id or self._transport.is_connected(node_id)

    def connected_channel(self, node_id: int) -> grpc.aio.Channel | None:
        """Return the channel on which consensus talks to a node now. It is for small calls, and closes at any time."""
        return self._transport.connected_channel(node_id)

    def look_for(self, lost: Mapping[int, str]) -> None:
        """Name the nodes that have lost contact, with their addresses. A leader connects to them, even to observers."""
        lost_peers = {peer: address for peer, address in lost.items() if peer != self.config.node_id}
        self._transport.look_for(lost_peers if self.is_leader else {})

    def _newer_addresses(self, node_id: int) -> Iterable[str]:
        """Return a node's registered and configured addresses, which may be newer than the one in the journal.

        The registration comes first because it is the same on all nodes. If a copy of a voter is running, the nodes
        must not ask different copies for their votes.
        """
        return filter(None, (self.config.registered(node_id), self.config.voters.get(node_id)))

    def _tell_gone(self, node_id: int) -> None:
        for callback in self.on_gone:
            callback(node_id)

    def servicer(self) -> RaftServicer:
        """Return the RaftService implementation. Add it to the peer gRPC server before that starts."""
        return self._servicer

    # --- lifecycle ---------------------------------------------------------------------------------------------------

    async def start(self) -> None:
        """Open the journal, restore the state machine, and connect to the peers. Raises JournalError."""
        self._loop = asyncio.get_running_loop()
        path = self.config.data_dir / "raft"
        journal = await asyncio.to_thread(RaftJournal.open, path, self.config.node_id)
        self._inbox = RaftInbox(self._deliver)
        self._transport = RaftTransport(
            journal.identity, self.config.dial_overrides, self.config.credentials, self._inbox, self._rng
        )
        if (self.config.data_dir / OUTDATED_FILE).exists():
            journal.abandon()
            raise self._outdated(f"an earlier start has found that, and left the file {OUTDATED_FILE!r} there")
        self._transport.open_channel = self.config.open_channel
        self._transport.on_gone = self._tell_gone
        self._transport.newer_addresses = self._newer_addresses
        self._transport.cluster_uuid = lambda: self._cluster_uuid
        self._transport.logged_uuid = lambda: self._logged_uuid
        self._transport.journal_ids = self._journal_ids
        started = self._loop.create_future()
        self._thread = threading.Thread(target=self._run, args=(journal, started), name="raft", daemon=True)
        self._thread.start()
        try:
            await started
        except BaseException:
            await self.stop()
            raise
        self._running = True
        self._servicer.transport = self._transport

    async def stop(self) -> None:
        """Close streams, thread and journal.

        Waiting callers get OutcomeUnknown, or SubmitRefused if nothing was sent yet.
        """
        self._running = False
        self._stopping = True
        self._servicer.transport = None
        self._wake.set()
        if self._thread is not None:
            await asyncio.to_thread(self._thread.join)
            self._thread = None
            self._inbox.may_read.set()
            await self._transport.stop()
        self._abandon_waiting("this node is stopping")

    def _abandon_waiting(self, why: str) -> None:
        for future, submission in list(self._waiting.items()):
            if not future.done():
                error = SubmitRefused(why) if submission.claim() else OutcomeUnknown(why)  # see `_attempt`
                future.set_exception(error)

    # --- the consensus thread ----------------------------------------------------------------------------------------

    def _run(self, journal: RaftJournal, started: asyncio.Future[None]) -> None:
        fatal: BaseException | None = None
        try:
            machine = self._build(journal)
            self._publish(machine, journal)
            self._on_loop(started.set_result, None)
            while not self._stopping:
                self._round(machine, journal)
            journal.close()
        except BaseException as error:  # noqa: BLE001  this node must stop after any error
            fatal = error
            journal.abandon()
        if isinstance(fatal, OutdatedJournalError):
            with contextlib.suppress(OSError):
                (self.config.data_dir / OUTDATED_FILE).write_text(f"{fatal}\n")
        if fatal is not None:
            self._on_loop(self._fail, fatal, started)

    def _build(self, journal: RaftJournal) -> RaftMachine:
        config = self.config
        self._cluster_uuid = journal.cluster_uuid  # set first: a new machine at once sends it to the voters
        transport = self._transport
        transport.start_id, transport.address = config.start_id, config.address
        transport.claims, transport.on_replaced = self.claims, self._end_as_twin
        settings = RaftMachineSettings(
            config.node_id,
            VoterSet.of(config.voters),
            config.election_timeout_s,
            config.heartbeat_s,
            config.snapshot_entries,
            config.snapshot_tail,
        )
        if config.observer != (settings.voters.voter(config.node_id) is None) and journal.membership is None:
            raise RaftError(f"node {config.node_id} must either be one of the voters, or an observer")
        return RaftMachine(settings, journal, RaftOutbox(self._transport), self.machine, self._rng)

    def _round(self, machine: RaftMachine, journal: RaftJournal) -> None:
        if not machine.busy:
            pause_s = machine.pause_s()
            self._wake.wait(pause_s + MARGIN_S if pause_s > 0 else self.config.tick_s)
        self._wake.clear()
        self._turn(machine, journal)

    def _turn(self, machine: RaftMachine, journal: RaftJournal) -> None:
        events = [self._events.popleft() for _ in range(len(self._events))]
        machine.round(events)
        if not self._inbox.may_read.is_set() and len(self._events) < INBOX_MESSAGES:
            self._on_loop(self._inbox.may_read.set)
        self._publish(machine, journal)

    def _publish(self, machine: RaftMachine, journal: RaftJournal) -> None:
        journal.learn_uuid(self.config.applied_uuid())
        self._cluster_uuid = journal.cluster_uuid
        # If the cluster was founded without a UUID, the command that gives it one may be in the log, not yet applied.
        pending = machine.unapplied_commands() if journal.cluster_uuid == UPGRADED else ()
        self._logged_uuid = next(filter(None, map(self.config.uuid_given_by, pending)), journal.cluster_uuid)
        leading = machine._isLeader()  # noqa: SLF001  the library's public name for it
        status = _RaftStatus(
            machine.leader,
            leading,
            machine.raftCurrentTerm,
            machine.raftLastApplied,
            machine.membership,
            journal.may_vote,
            machine.outdated_voters,
            self._loop.time(),
            machine.patience_s,
        )
        answers, self._answers = self._answers, []
        changed = (status.leader, status.term) != (self._status.leader, self._status.term)
        self._status = status
        if answers or changed:
            self._on_loop(self._after_round, answers)

    def _on_loop(self, function: Callable[..., object], *arguments: object) -> None:
        try:
            self._loop.call_soon_threadsafe(function, *arguments)
        except RuntimeError:
            log.debug("the event loop ended before the consensus thread")

    # --- the event loop ----------------------------------------------------------------------------------------------

    def _deliver(self, events: list[Event]) -> None:
        self._events.extend(events)
        if len(self._events) >= INBOX_MESSAGES and isinstance(events[-1], ReceivedRaftMessage):
            self._inbox.may_read.clear()
        self._wake.set()

    def _after_round(self, answers: list[tuple[asyncio.Future[tuple[object, int]], object, int]]) -> None:
        for future, result, reason in answers:
            if not future.done():
                future.set_result((result, reason))
        leadership = (self._status.leader, self._status.term)
        if leadership != self._announced:
            self._announced = leadership
            for callback in self.on_leadership:
                callback(*leadership)

    def _fail(self, error: BaseException, started: asyncio.Future[None]) -> None:
        self._running = False
        if not started.done():
            started.set_exception(error)
            return
        if isinstance(error, OutdatedJournalError):
            self._loop.call_later(FAREWELL_S, self._end, self._outdated(str(error)))
        else:
            log.critical("consensus on node %d has stopped: %s", self.config.node_id, error, exc_info=error)
            self._end(error)

    def _outdated(self, why: str) -> OutdatedJournalError:
        return OutdatedJournalError(
            f"{self.config.data_dir} is an old copy of this node's disk, or a clone has run in its place: {why}. "
            f"Move it away, run `{self._format_command(self.config.node_id)}`, and start the node: its peers fill it"
        )

    def _end_as_twin(self, text: str) -> None:
        if self._running:
            self._running, self._stopping = False, True
            advice = f"give it its own node_id, move its data directory away, and run `{self._format_command('ID')}`"
            self._end(TwinError(f"{text}, which is this one: {advice}. To replace the other process, stop that first"))

    def _format_command(self, node_id: int | str) -> str:
        data_dir, cluster = shlex.quote(str(self.config.data_dir)), shlex.quote(self.cluster_id)
        return f"penstockd format --join --data-dir {data_dir} --node-id {node_id} --cluster-id {cluster}"

    def _end(self, error: BaseException) -> None:
        self._status = self._status._replace(leader=None, is_leader=False)
        self._abandon_waiting(f"consensus on this node has stopped: {error}")
        self._after_round([])
        for callback in self.on_fatal:
            callback(error)

    # --- commands ----------------------------------------------------------------------------------------------------

    async def submit(self, command: bytes, timeout_s: float, term: int | None = None) -> AppliedRaftEntry:
        """Replicate a command, and wait until this node has applied it. Other nodes forward it to the leader.

        With `term`, the command is refused unless this node leads in this term, and is never forwarded. Raises
        SubmitRefused or OutcomeUnknown.
        """
        if len(command) > MAX_COMMAND_BYTES:
            raise SubmitRefused(f"the command has {len(command)} bytes, above the limit of {MAX_COMMAND_BYTES}")
        return await self._submit(COMMAND + command, timeout_s, term)

    async def barrier(self, timeout_s: float, term: int | None = None) -> int:
        """Commit a no-op. When this returns, this node has applied everything that was committed before the call.

        `term`: see `submit`.
        """
        return (await self._submit(NO_OP, timeout_s, term)).index

    async def transfer_leadership(self, to: int | None = None) -> None:
        """Ask a voter that has the complete log to take over the leadership. Raises SubmitRefused if that is not
        possible.

        This is best effort: when it returns, the voter has been asked. A voter counts as behind until its last
        acknowledgement has arrived, so this waits a moment for one.
        """
        deadline = self._loop.time() + HANDOVER_S
        while (reason := await self._ask_for_handover(to)) != FAIL_REASON.SUCCESS:
            if reason != FAIL_REASON.REQUEST_DENIED or self._loop.time() >= deadline:
                raise SubmitRefused(f"the leadership cannot be transferred: {_NAMES[reason]}")
            await asyncio.sleep(RETRY_S)

    async def _ask_for_handover(self, to: int | None) -> int:
        future: asyncio.Future[tuple[object, int]] = self._loop.create_future()
        self._enqueue(LeadershipTransfer(to, lambda result, reason: self._answers.append((future, result, reason))))
        try:
            async with asyncio.timeout(1.0):
                return (await future)[1]
        except TimeoutError:
            raise SubmitRefused("consensus on this node did not answer in time") from None

    async def add_voter(
        self, node_id: int, address: str, journal_id: bytes, timeout_s: float, term: int | None = None
    ) -> int:
        """Promote a caught-up observer to a voter. Return the index of the change. `term`: see `submit`.

        Raises SubmitRefused or OutcomeUnknown.
        """
        change = VoterSetChange(adding=True, voter=Voter(node_id, address, journal_id))
        return (await self._submit(MEMBERSHIP + change.encode(), timeout_s, term)).index

    async def remove_voter(self, node_id: int, timeout_s: float, term: int | None = None) -> int:
        """Demote a voter to an observer. `term`: see `submit`.

        Return the index of the change. To remove the leader, transfer its leadership first.
        """
        change = VoterSetChange(adding=False, voter=Voter(node_id, ""))
        return (await self._submit(MEMBERSHIP + change.encode(), timeout_s, term)).index

    def _enqueue(self, event: Event) -> None:
        if not self._running:
            raise SubmitRefused("consensus is not running on this node")
        self._events.append(event)
        if not self._wake.is_set():
            self._wake.set()

    async def _submit(self, entry: bytes, timeout_s: float, term: int | None = None) -> AppliedRaftEntry:
        deadline = self._loop.time() + timeout_s
        worth_retrying = _WORTH_RETRYING if term is None else frozenset()
        while True:
            result, reason = await self._attempt(entry, term, deadline)
            if reason == FAIL_REASON.SUCCESS and isinstance(result, tuple):
                return AppliedRaftEntry(*result)
            if reason not in DEFINITE:
                raise OutcomeUnknown(f"it is unknown whether the command was applied: {_NAMES[reason]}")
            if reason not in worth_retrying or self._loop.time() + RETRY_S >= deadline:
                raise SubmitRefused(f"the command was not applied: {_NAMES[reason]}")
            await asyncio.sleep(RETRY_S)

    async def _attempt(self, entry: bytes, term: int | None, deadline: float) -> tuple[object, int]:
        if len(self._waiting) >= MAX_WAITING:
            raise SubmitRefused(f"{MAX_WAITING} commands are already waiting on this node")
        future: asyncio.Future[tuple[object, int]] = self._loop.create_future()
        submission = CommandSubmission(
            entry, lambda result, reason: self._answers.append((future, result, reason)), term
        )
        self._enqueue(submission)
        self._waiting[future] = submission
        try:
            async with asyncio.timeout_at(deadline):
                return await future
        except TimeoutError:
            if submission.claim():  # the machine has not taken the command, and now it never will
                raise SubmitRefused("there was no leader before the timeout") from None
            raise OutcomeUnknown("the command was sent, but there was no answer before the timeout") from None
        finally:
            del self._waiting[future]
