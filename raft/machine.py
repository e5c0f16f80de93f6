"""The Raft machine: pysyncobj's SyncObj with our journal, transport and clock, and with its bugs fixed.

Without IO: `round` takes events (connections, messages, submissions), runs the library's tick, and sends the outbox.
The same class runs in `raft.cluster` and in the simulator. The library itself is not modified; `raft.audit` refuses any
other version of it. Each override says which bug of the library it fixes, and names the test that fails without it.
tests/raft/test_machine_mutants switches the overrides off one by one.

Invariants:

- **Log.** It is never empty. The latest configuration in it is in force, whether it is committed or not.
- **Elections.** A vote counts once, and only if it comes from a voter of the configuration in force. A node is a
  candidate only after a majority has said that it would vote for it. Nodes that heard from a leader within the shortest
  election timeout do not say so (pre-vote, Raft thesis 9.6). Nor do those that wait for an election on slow disks.
- **Replication.** A follower acknowledges and commits only entries that it has compared with this leader's log in this
  term. It truncates its log only where a term differs, and never at or below its commit index. Within a term, a
  leader's knowledge of a follower only grows. While it probes for the common point, it only moves backwards. A
  voter that lacks an entry which it has acknowledged to this leader runs on an old copy of its disk, and stops.
- **Applying.** Each committed entry is applied once, in order. If anything unexpected happens while applying (the state
  machine raises, or a command has an unknown kind), `round` raises, and the caller must stop the node for good.

A configuration is the set of voters. It identifies a voter's journal (its Raft state on disk) by a random id, since a
node that has lost its disk has forgotten its votes. An observer (the library's "readonly node") receives the log, but
does not vote. A leader probes a follower that has refused entries: it tries earlier indexes until their logs match.

A node whose journal was formatted to join an existing cluster (rule 27) may vote or be a candidate only if a
configuration names this very journal. Three configurations count: a committed one (until it names another journal), one
in the node's own log, and one in the candidate's log. A log with such a configuration also has the removal of the
node's former journal. So no leader that was elected with the former journal's votes is missed. The candidate's
configuration must count for this reason: a second voter that is added to a cluster of one could otherwise never vote,
if the power failed before it received the entry.

The numbered rules are those of docs/internals/replication-rules.md.
"""

import itertools
import queue
import random
import socket
import threading
from collections import deque
from collections.abc import Callable, Iterable
from dataclasses import dataclass, field
from typing import Any, NamedTuple, Protocol

import pysyncobj
from pysyncobj import FAIL_REASON
from pysyncobj import syncobj as library

from penstock.internal.v1 import raft_pb2
from penstock.raft import SYSTEM_INET_NTOP, audit
from penstock.raft.errors import InvariantViolation, OutdatedJournalError
from penstock.raft.journal import RaftJournal
from penstock.raft.journal_records import FIRST_INDEX, NO_OP, RaftLogEntry, StoredSnapshot
from penstock.raft.membership import VoterSet, VoterSetChange
from penstock.raft.outbox import Message, PeerNode, RaftOutbox
from penstock.raft.snapshot import CHUNK_BYTES, SnapshotChunk, SnapshotFrame, SnapshotReceiver, SnapshotSender

socket.inet_ntop = SYSTEM_INET_NTOP

MAX_COMMAND_BYTES = 1024 * 1024
MAX_FORWARDED = 100_000  # commands forwarded by other nodes that may wait here
BATCH_BYTES = 1024 * 1024  # command bytes per message; a larger command is sent alone
PIPELINE_ENTRIES = 65_536  # entries that may be sent to a follower without an acknowledgement
APPLY_PER_ROUND = 4096
MAX_SNAPSHOT_DELAY = 100  # rounds in which a due snapshot is prepared; then it is made, however much is left
CATCH_UP_ENTRIES = 1024  # an observer may become a voter if it is at most this far behind

DEFINITE = frozenset(
    {
        FAIL_REASON.QUEUE_FULL,
        FAIL_REASON.MISSING_LEADER,
        FAIL_REASON.DISCARDED,
        FAIL_REASON.NOT_LEADER,
        FAIL_REASON.REQUEST_DENIED,
    }
)
"""The failure reasons which prove that a command was not applied and never will be. After the others, except SUCCESS,
the outcome is unknown."""

NEVER = float("-inf")
ROUND_END = float("inf")
"""Stands for a time that is set at the end of the round, when its duration is known."""
REOPEN_S = 0.03
"""How long a leader whose connection has closed gets to reopen it. It is short, since a dead leader never will."""
TURN_S = 0.03
"""The delay between voters' pre-vote requests after a leader is lost. Simultaneous candidates would split the votes."""
SLOW_ROUND_SHARE = 0.25
"""A round is slow if it takes this share of the shortest election timeout, as it does on a slow disk."""
PATIENCE_ROUNDS, MOST_PATIENCE, PATIENCE_LASTS = 2, 4, 15
"""After a slow round, a node waits this many such rounds longer for others: an election needs a sync of the candidate,
and then one of the voter. The other two are its limit and its duration, in units of the longest election timeout."""


FOLLOWER = pysyncobj._RAFT_STATE.FOLLOWER  # noqa: SLF001  exported by the library under this name
CANDIDATE = pysyncobj._RAFT_STATE.CANDIDATE  # noqa: SLF001  exported by the library under this name
LEADER = pysyncobj._RAFT_STATE.LEADER  # noqa: SLF001  exported by the library under this name
COMMAND = b"\x00"  # the library's command types, which are a log entry's first byte; NO_OP is 1
MEMBERSHIP = b"\x02"

type Callback = Callable[[tuple[int, bytes] | None, int], None]
"""Called with (index, result) and SUCCESS, or with None and another of the library's FAIL_REASON."""


class ReplicatedStateMachine(Protocol):
    """The replicated state. Called on the consensus thread only, in log order."""

    def apply(self, index: int, command: bytes) -> bytes:
        """Apply the command at this log index.

        Must be deterministic, and return a result even for bad input, never raise.
        """
        ...

    def prepare_snapshot(self) -> bool:
        """Do a short part of the work of `snapshot` in advance. Return whether the rest is small."""
        ...

    def snapshot(self) -> bytes:
        """Return the complete state in a deterministic encoding."""
        ...

    def restore(self, index: int, data: bytes) -> None:
        """Replace the complete state with a snapshot taken after the command at `index` was applied."""
        ...


@dataclass(frozen=True)
class RaftMachineSettings:
    """The settings of a machine. Times are in seconds."""

    node_id: int
    voters: VoterSet  # the first configuration; used only if the journal has none
    election_timeout_s: tuple[float, float] = (0.3, 0.6)
    heartbeat_s: float = 0.05
    snapshot_entries: int = 8192
    snapshot_tail: int = 1024
    batch_entries: int = 4096  # the most entries in one message
    chunk_bytes: int = CHUNK_BYTES  # the size of a snapshot chunk in one message


class _RaftCommandQueue(deque[tuple[bytes, Any]]):
    """The library's queue of commands, without its lock. Only the consensus thread uses it."""

    def put_nowait(self, item: tuple[bytes, Any]) -> None:
        """Add a command, if there is capacity."""
        if len(self) >= MAX_FORWARDED:
            raise queue.Full
        self.append(item)

    def get_nowait(self) -> tuple[bytes, Any]:
        """Take the oldest command, if there is one."""
        if not self:
            raise queue.Empty
        return self.popleft()


class _NoOpPoller:
    """A stand-in for the library's poller, which is called at the end of a tick. There are no sockets here."""

    def poll(self, timeout: float) -> None:
        """Return at once."""


def clock() -> float:
    """Return the library's monotonic time, which the simulator replaces."""
    return float(library.monotonicTime())


@dataclass
class CommandSubmission:
    """A submitted command. Whoever claims it first decides: the machine runs it, a timed-out submitter drops it."""

    entry: bytes  # kind and command
    callback: Callback
    term: int | None = None
    """If set, the entry is valid only if this node appends it as the leader of this term. Else any leader may."""
    _free: threading.Lock = field(default_factory=threading.Lock)

    def claim(self) -> bool:
        """Claim the submission. Return whether this is the first claim."""
        return self._free.acquire(blocking=False)

    @property
    def answer(self) -> Callback | _TermBoundCallback:
        """The callback, with the term if there is one."""
        return self.callback if self.term is None else _TermBoundCallback(self.callback, self.term)


@dataclass(frozen=True, slots=True)
class _TermBoundCallback:
    """The callback of a submission with a term."""

    callback: Callback
    term: int

    def __call__(self, result: tuple[int, bytes] | None, reason: int) -> None:
        self.callback(result, reason)


@dataclass(frozen=True, slots=True)
class PeerConnected:
    """The event that messages can be sent to this peer."""

    peer: int


@dataclass(frozen=True, slots=True)
class PeerDisconnected:
    """The event that the connection to this peer broke. Messages in transit are lost."""

    peer: int


class ReceivedRaftMessage(NamedTuple):
    """A message from a peer. Messages of a peer stay in order."""

    peer: int
    message: Message


@dataclass(frozen=True, slots=True)
class LeadershipTransfer:
    """A request to transfer the leadership to this voter, or with None to the most suitable one."""

    to: int | None
    callback: Callback


Event = PeerConnected | PeerDisconnected | ReceivedRaftMessage | CommandSubmission | LeadershipTransfer


_HANDLERS = {
    "request_vote": "_on_request_vote",
    "response_vote": "_on_response_vote",
    "request_pre_vote": "_on_request_pre_vote",
    "pre_vote_answer": "_on_pre_vote_answer",
    "timeout_now": "_on_timeout_now",
    "append_entries": "_on_append_entries",
    "snapshot_chunk": "_on_snapshot_chunk",
    "part": "_on_part",
    "next_node_idx": "_on_append_answer",
    "snapshot_progress": "_on_snapshot_progress",
    "apply_command": "_on_apply_command",
    "apply_command_response": "_handle_by_library",
}


def is_command(entry: bytes) -> bool:
    """Whether a log entry is of a kind that other nodes may submit."""
    if len(entry) > MAX_COMMAND_BYTES + 1:
        return False
    if entry[:1] != MEMBERSHIP:
        return entry[:1] == COMMAND or entry == NO_OP
    try:
        VoterSetChange.decode(entry[1:])
    except ValueError:
        return False
    return True


class SyncObj(pysyncobj.SyncObj):  # type: ignore[misc]  # the library has no types
    """One member of a Raft group: elections, log replication, membership changes and snapshots. Use it as RaftMachine.

    It must have the name of the library's class, because Python's mangling of private names then reaches the library's
    private members: `self.__raftLog` here is the library's, and a method `__onMessageReceived` here overrides the
    library's.
    """

    # The library's fields.
    __raftState: int
    __raftCurrentTerm: int
    __votedForNodeId: int | None
    __raftLeader: PeerNode | None
    __raftLog: RaftJournal
    __raftCommitIndex: int
    __raftLastApplied: int
    __raftNextIndex: dict[PeerNode, int]
    __raftMatchIndex: dict[PeerNode, int]
    __lastResponseTime: dict[PeerNode, float]
    __otherNodes: set[PeerNode]
    __readonlyNodes: set[PeerNode]
    __connectedNodes: set[PeerNode]
    __commandsQueue: deque[tuple[bytes, Any]]
    __transport: RaftOutbox
    __raftElectionDeadline: float
    __transferInProgress: bool
    __commandsWaitingReply: dict[int, Callback]
    __newAppendEntriesTime: float
    __commandsWaitingCommit: dict[int, list[tuple[int, Callback]]]
    __noopIDx: int | None

    _votes: frozenset[PeerNode] = frozenset()  # the nodes that voted for this node in the current term
    _pre_votes: frozenset[int] = frozenset()  # the nodes that granted the last pre-vote
    _may_campaign = False  # a majority would vote for this node, so the next tick starts an election
    _leader_heard_at = NEVER
    _missing: PeerNode | None = None  # the last leader whose connection closed
    _hurries_until = NEVER  # after losing the leader, this node asks for pre-votes often until this time
    _followed: tuple[PeerNode | None, float] = (None, NEVER)  # the last leader, even if lost, and when it was heard
    patience_s = 0.0  # how much longer this node waits for others, because its own rounds are slow
    _patient_until = NEVER
    _winner_due_at = NEVER  # after its vote on a slow disk, this node waits until then to hear who has won
    outdated_voters: frozenset[int] = frozenset()  # voters that last told this leader of an old journal

    def __init__(
        self,
        settings: RaftMachineSettings,
        journal: RaftJournal,
        outbox: RaftOutbox,
        state: ReplicatedStateMachine,
        rng: random.Random,
    ) -> None:
        audit.check()
        self._settings = settings
        self._random = rng
        self._state = state
        self._me = settings.node_id
        self._submitted: deque[CommandSubmission] = deque()
        self._announced = 0  # the commit index that was last sent to the followers
        self._change_index = 0  # index of the last configuration change that this leader appended
        self._floors: dict[PeerNode, int] = {}  # for each probed follower, the next index to try; only decreases
        self._snapshot_senders: dict[PeerNode, SnapshotSender] = {}
        self._sequences = itertools.count(1)  # numbers of messages about snapshots
        self._snapshot_delay = 0  # rounds for which a due snapshot has been prepared
        self._snapshot_receiver: SnapshotReceiver | None = None
        super().__init__(PeerNode(self._me), [], self._library_conf(settings), transport=outbox)
        outbox.name_journal = self._name_journal  # a request for a vote carries the voter's journal id
        self._poller = _NoOpPoller()
        self.__commandsQueue = _RaftCommandQueue()
        # Library bug: request ids restart at 0, so answers to requests from before a restart are taken for new ones.
        self.__commandsLocalCounter = rng.getrandbits(52)  # so begin at a random id
        self.__raftLog = journal
        self.__raftCurrentTerm = journal.getCurrentTerm()
        self.__votedForNodeId = journal.getVotedForNodeId()
        if journal[-1].term > self.__raftCurrentTerm:
            raise InvariantViolation(f"the log's last term {journal[-1].term} is above the journal's term")
        self.__raftCommitIndex = journal.getRaftCommitIndex()
        self.__raftLastApplied = FIRST_INDEX
        self._configurations: list[tuple[int, VoterSet]] = []  # each with its log index; the last is in force
        self._restore()

    def __dir__(self) -> Iterable[str]:
        """Hide all attributes from the library's constructor, which reads each one to find replicated methods."""
        return super().__dir__() if hasattr(self, "_configurations") else ()

    @staticmethod
    def _library_conf(settings: RaftMachineSettings) -> Any:
        low, high = settings.election_timeout_s
        return pysyncobj.SyncObjConf(
            autoTick=False,
            raftMinTimeout=low,
            raftMaxTimeout=high,
            appendEntriesPeriod=settings.heartbeat_s,
            # Library bug: a deposed leader considers itself the leader for 30 s.
            leaderFallbackTimeout=high,
            connectionTimeout=max(high, 3.5),
            # Library bug: larger entries are split and pickled. Commands are smaller than this, so that never happens.
            appendEntriesBatchSizeBytes=2 * MAX_COMMAND_BYTES,
            dynamicMembershipChange=True,
            useFork=False,
        )

    def _restore(self) -> None:
        journal = self.__raftLog
        base, membership = FIRST_INDEX, self._settings.voters
        if journal.snapshot is not None:
            frame = SnapshotFrame.decode(journal.snapshot)
            self._state.restore(frame.index, frame.state)
            self.__raftLastApplied = base = frame.index
            membership = frame.membership
        elif journal.membership is not None:
            membership = VoterSet.decode(raft_pb2.RaftMembership.FromString(journal.membership))
        else:
            journal.found(membership.encode().SerializeToString(deterministic=True))
        self._begin_configuration(base, membership)

    # --- driving ---------------------------------------------------------------------------------------------------

    def round(self, events: Iterable[Event]) -> None:
        """Process the events, run a tick, and send messages after making durable what they depend on.

        Exceptions are final.
        """
        began = clock()
        for event in events:
            self._take(event)
        self._onTick()
        self.__transport.flush(self.__raftLog)
        self._adapt_patience(began, clock())

    def _adapt_patience(self, began: float, now: float) -> None:
        """Grant others the time that this node needs itself, so that slow disks under all nodes keep their leader.

        Nodes with fast disks grant nothing, and so replace a leader that alone is slow (rule 117).
        """
        low, high = self._settings.election_timeout_s
        has_voted = self._winner_due_at == ROUND_END
        if has_voted:
            self._winner_due_at = NEVER
        if now - began >= SLOW_ROUND_SHARE * low:
            self.patience_s = min(PATIENCE_ROUNDS * (now - began), MOST_PATIENCE * high)
            self._patient_until = now + PATIENCE_LASTS * high
            if has_voted:
                self._winner_due_at = now + self.patience_s
            if now >= self._hurries_until and not self.__transferInProgress:
                self._postpone_election(now)
        elif self.patience_s and now >= self._patient_until:
            self.patience_s = 0.0
        else:
            return
        self.conf.leaderFallbackTimeout = high + self.patience_s

    @property
    def busy(self) -> bool:
        """Whether there is more work, so that the next round should start at once."""
        alone = self.__raftState == LEADER and not self.__otherNodes
        goal = self.__raftLog[-1].index if alone else self.__raftCommitIndex
        return self.__raftLastApplied < goal

    def pause_s(self) -> float:
        """Return how long nothing is due, unless there are events.

        0 or less means to check again soon: commands are waiting, or a timer has expired but there is nothing to do.
        """
        if self.__commandsQueue:
            return 0.0
        due = self.__newAppendEntriesTime if self.__raftState == LEADER else self.__raftElectionDeadline
        return due - clock()

    @property
    def may_vote(self) -> bool:
        """Whether the journal was formatted for a new cluster, or joined and has been admitted (rule 27)."""
        return self.__raftLog.may_vote

    @property
    def leader(self) -> int | None:
        """The node that is believed to lead."""
        return None if self.__raftLeader is None else int(self.__raftLeader)

    def unapplied_commands(self) -> list[bytes]:
        """Return the commands in the log that the state machine has not got yet, committed or not."""
        entries = self.__raftLog[self.__raftLastApplied + 1 - self.__raftLog[0].index :]
        return [entry.command[1:] for entry in entries if entry.command[:1] == COMMAND]

    def _take(self, event: Event) -> None:
        match event:
            case ReceivedRaftMessage(peer, message):
                self.__onMessageReceived(self.__transport.node(peer), message)
            case CommandSubmission():
                self._submitted.append(event)
            case PeerConnected():
                self.__transport.connected(event.peer)
            case PeerDisconnected():
                self.__transport.disconnected(event.peer)
            case LeadershipTransfer():
                self.transferLeadership(None if event.to is None else PeerNode(event.to), event.callback)

    def __onMessageReceived(self, node: PeerNode, message: Message) -> None:
        getattr(self, _HANDLERS[message["type"]])(node, message)

    # --- the log ---------------------------------------------------------------------------------------------------

    def _entry(self, index: int) -> RaftLogEntry:
        return self.__raftLog[index - self.__raftLog[0].index]

    @property
    def membership(self) -> VoterSet:
        """The configuration in force, which is the latest one in the log."""
        return self._configurations[-1][1] if getattr(self, "_configurations", None) else self._settings.voters

    # --- the configuration -----------------------------------------------------------------------------------------
    # Library bug: configurations are pickled. After a restart they are not in force until they are applied again, and
    # half of the code ignores the configuration in a snapshot. Here they are a stack beside the log. Tests:
    # test_machine_membership.

    def _begin_configuration(self, index: int, membership: VoterSet) -> None:
        """Start the stack with the configuration at `index`, and add the changes that follow in the log."""
        self._configurations = [(index, membership)]
        first = self.__raftLog[0].index
        for entry in self.__raftLog[max(0, index + 1 - first) :]:
            self._note_change(entry)
        self._enter_configuration()

    def _note_change(self, entry: RaftLogEntry) -> bool:
        if entry.command[:1] != MEMBERSHIP:
            return False
        change = VoterSetChange.decode(entry.command[1:])
        self._configurations.append((entry.index, self.membership.after(change)))
        return True

    def _forget_changes_from(self, index: int) -> None:
        """Remove configurations that were in the part of the log that was cut, from `index` on."""
        if self._configurations[-1][0] >= index:
            while self._configurations[-1][0] >= index:
                self._configurations.pop()
            self._enter_configuration()

    def _name_journal(self, peer: int) -> bytes:
        """Return the journal id of a voter in the configuration in force."""
        voter = self.membership.voter(peer)
        return voter.journal_id if voter is not None else b""

    def _membership_at(self, index: int) -> VoterSet:
        return next(membership for at, membership in reversed(self._configurations) if at <= index)

    def _enter_configuration(self) -> None:
        addresses = self.membership.addresses
        addresses.pop(self._me, None)
        other_voters = {PeerNode(node_id) for node_id in sorted(addresses)}
        for node in other_voters - self.__otherNodes:
            self.__readonlyNodes.discard(node)
            self.__raftNextIndex.setdefault(node, self.__raftLog[-1].index + 1)
            self.__raftMatchIndex.setdefault(node, 0)
            self.__lastResponseTime[node] = clock()
        for node in self.__otherNodes - other_voters:
            self._drop_voter(node)
        self.__otherNodes = other_voters
        self.__transport.set_voters(addresses)

    def _drop_voter(self, node: PeerNode) -> None:
        """Make a removed voter an observer for as long as it is connected.

        Forget what its journal acknowledged, because it may have a new journal by now (rule 27). Otherwise a voter with
        a wiped disk would look as if it had caught up, and would never be filled.
        """
        self._forget_progress(node)
        self.outdated_voters -= {node}
        if node in self.__connectedNodes:
            self.__readonlyNodes.add(node)
            self.__raftNextIndex[node] = self.__raftLog[-1].index + 1
            self.__raftMatchIndex[node] = 0
        else:
            self.__raftNextIndex.pop(node, None)
            self.__raftMatchIndex.pop(node, None)

    # --- the library's functions that must never run -----------------------------------------------------------------
    # Library bug: commands, configurations and dumps are pickled. Test: test_machine_no_pickle.

    def __doApplyCommand(self, _command: bytes) -> None:
        raise InvariantViolation("the library tried to unpickle a command")

    def __loadDumpFile(self, **_: object) -> None:
        raise InvariantViolation("the library tried to unpickle a dump")

    def __doChangeCluster(self, _request: object, **_: object) -> None:
        raise InvariantViolation("the library tried to change the configuration by itself")

    def __parseChangeClusterRequest(self, command: bytes) -> VoterSetChange | None:
        """Return the change that the command contains. The library would unpickle it."""
        return VoterSetChange.decode(command[1:]) if command[:1] == MEMBERSHIP else None

    def __generateRaftTimeout(self) -> float:
        """Return a random election timeout. The library would use the process's random numbers."""
        return self._random.uniform(*self._settings.election_timeout_s) + self.patience_s

    def _handle_by_library(self, node: PeerNode, message: Message) -> None:
        pysyncobj.SyncObj._SyncObj__onMessageReceived(self, node, message)  # noqa: SLF001  the overridden method

    # --- who may vote ------------------------------------------------------------------------------------------------

    def _may_stand(self) -> bool:
        """Whether this node may be a candidate: it is a voter, and may vote."""
        return self.membership.voter(self._me) is not None and self._may_vote(b"")

    def _may_vote(self, named: bytes) -> bool:
        """Whether this node may vote for a candidate that knows it by the journal id `named` (rule 27).

        `named` is empty for a founding voter. After a voter was admitted with a new journal, its old journal may be put
        back. It must not vote then. So the candidate's information takes precedence over this node's log, which is an
        old one.
        """
        own_journal_id = self.__raftLog.identity.journal_id
        if named:
            return named == own_journal_id
        voter = self.membership.voter(self._me)
        configured_id = voter.journal_id if voter is not None else b""
        return configured_id == own_journal_id or (self.__raftLog.may_vote and not configured_id)

    # --- terms -----------------------------------------------------------------------------------------------------

    def __setCurrentTerm(self, term: int, votedForNodeId: int | None) -> None:
        """Library bug: votes of an earlier term remain counted. Test: double_vote.

        A transfer of leadership ends with its term, too. Otherwise this node could later be a candidate without
        pre-vote, and would ignore heartbeats until then.
        """
        if term != self.__raftCurrentTerm:
            self.__transferInProgress = False
            self._votes = frozenset()
            self._pre_votes = frozenset()
            self._may_campaign = False
            self._new_term()
        self.__raftCurrentTerm = term
        self.__votedForNodeId = votedForNodeId
        self._winner_due_at = NEVER if votedForNodeId is None else ROUND_END
        self.__raftLog.setCurrentTerm(term, votedForNodeId)

    def _new_term(self) -> None:
        """Forget everything else that belongs to a term."""
        self.outdated_voters = frozenset()
        self._floors.clear()
        self._snapshot_senders.clear()
        self._snapshot_receiver = None

    def _adopt_term(self, term: int) -> bool:
        """Enter a higher term whose leader is not known yet. Return False if the term is not higher."""
        if term <= self.__raftCurrentTerm:
            return False
        self.__setCurrentTerm(term, None)
        self.__raftState = FOLLOWER
        self._lose_leader()
        return True

    def _lose_leader(self) -> None:
        self.__raftLeader = None
        self._leader_heard_at = NEVER
        self.__onLeaderChanged()

    def __onLeaderChanged(self) -> None:
        """Answer commands that were forwarded to the former leader.

        In the library, an exception in a callback stops this.
        """
        waiting, self.__commandsWaitingReply = self.__commandsWaitingReply, {}
        for request_id in sorted(waiting):
            waiting[request_id](None, FAIL_REASON.LEADER_CHANGED)

    # --- being a candidate -----------------------------------------------------------------------------------------
    # Library bug: a node that returns deposes a healthy leader with its higher term. Tests: no_pre_vote,
    # returning_node.

    def _onTick(self, timeToWait: float = 0.0) -> None:
        self._consider_election()
        if self.__raftState == LEADER:
            # When the library counts acknowledgements, it assumes that the leader's own log is durable.
            self.__raftLog.sync()
        super()._onTick(timeToWait)

    def __onBecomeLeader(self) -> None:
        """Library bug: a sole voter commits its first entry before that is durable, in the same tick.

        Test: sole_voter.
        """
        super().__onBecomeLeader()
        if not self.__otherNodes:
            self.__raftLog.sync()

    def _consider_election(self) -> None:
        """Ask for pre-votes after an election timeout without a leader. The library's tick does the rest."""
        now = clock()
        if self.__raftState == LEADER or self.__raftElectionDeadline >= now:
            self._may_campaign = False
            return
        if not self._may_stand():
            self._postpone_election(now)
            self._lose_leader()
        elif not (self._may_campaign or self.__transferInProgress or not self.__otherNodes):
            self._postpone_election(now)
            self._lose_leader()
            self._ask_for_pre_votes()
        self._may_campaign = False

    def _postpone_election(self, now: float) -> None:
        hurries = now < self._hurries_until
        self.__raftElectionDeadline = now + (
            TURN_S * len(self.__otherNodes) if hurries else self.__generateRaftTimeout()
        )
        self.__transferInProgress = False

    def _ask_for_pre_votes(self) -> None:
        self._pre_votes = frozenset({self._me})
        last = self.__raftLog[-1]
        for node in sorted(self.__otherNodes):
            request = {"type": "request_pre_vote", "term": self.__raftCurrentTerm}
            self.__transport.send(node, request | {"last_log_index": last.index, "last_log_term": last.term})

    def _on_request_pre_vote(self, node: PeerNode, message: Message) -> None:
        last = self.__raftLog[-1]
        stands_instead = self._stands_instead(node, message)
        leader_lives = self.__raftState == LEADER or (
            clock() - self._leader_heard_at < self._settings.election_timeout_s[0]
        )
        # A further candidate would undo an election that is still under way on slow disks.
        awaits_winner = self.patience_s > 0 and clock() < self._winner_due_at
        granted = (
            self._may_vote(message["journal_id"])
            and not leader_lives
            and not awaits_winner
            and not stands_instead
            and message["term"] >= self.__raftCurrentTerm
            and (message["last_log_term"], message["last_log_index"]) >= (last.term, last.index)
        )
        if granted and node < self._me:
            self._pre_votes = frozenset()  # both ask at the same time: one gives way, or they would split the votes
        answer = {"type": "pre_vote_answer", "term": self.__raftCurrentTerm}
        self.__transport.send(node, answer | {"granted": granted, "asked_term": message["term"]})

    def _stands_instead(self, node: PeerNode, message: Message) -> bool:
        """Ask for pre-votes soon if the leader that was just heard asks for some itself. Return whether to refuse it.

        It has restarted or lost its majority, and may do so again. A machine that dies without closing its connections
        and is back at once would otherwise win each time, because it alone knows that there is no leader (rule 72).
        """
        (followed, heard_at), last = self._followed, self.__raftLog[-1]
        is_recent = clock() - heard_at < self._settings.election_timeout_s[1] + self._settings.election_timeout_s[0]
        if node != followed or not is_recent or message["term"] != self.__raftCurrentTerm:
            return False
        if self.__raftState != FOLLOWER or self.__raftLeader not in (None, node) or not self._may_stand():
            return False
        self._lose_leader()
        self._hurry()
        return (last.term, last.index) >= (message["last_log_term"], message["last_log_index"])

    def _on_pre_vote_answer(self, node: PeerNode, message: Message) -> None:
        if self._adopt_term(message["term"]) or self.__raftState == LEADER or not self._pre_votes:
            return
        if message["granted"] and message["asked_term"] == self.__raftCurrentTerm and node in self.__otherNodes:
            self._pre_votes |= {node}
            if 2 * len(self._pre_votes) > len(self.__otherNodes) + 1:
                self._pre_votes = frozenset()
                self._may_campaign = True
                self.__raftElectionDeadline = NEVER

    # --- votes -----------------------------------------------------------------------------------------------------

    def _on_request_vote(self, node: PeerNode, message: Message) -> None:
        """Not a library bug. A node that may not vote must not answer (rule 27). Test: joined_voter_votes."""
        if self._may_vote(message["journal_id"]):
            term = self.__raftCurrentTerm
            self._handle_by_library(node, message)
            if self.__raftCurrentTerm != term:
                self._lose_leader()
                if self.patience_s and self.__votedForNodeId is None:
                    # The candidate's log fell behind while it synced, so it may lose. Its voters refuse the pre-vote.
                    self.__raftElectionDeadline = NEVER

    def _on_response_vote(self, node: PeerNode, message: Message) -> None:
        """Library bug: it counts votes instead of voters, and accepts votes from any node.

        Test: double_vote, foreign_vote.
        """
        if message["term"] == self.__raftCurrentTerm and node in self.__otherNodes and node not in self._votes:
            self._votes |= {node}
            self._handle_by_library(node, message)

    def _on_timeout_now(self, node: PeerNode, message: Message) -> None:
        """The leader transfers its leadership to this node: be a candidate at once, without pre-vote."""
        if self._may_stand():
            self._handle_by_library(node, message)

    # --- connections -----------------------------------------------------------------------------------------------

    def __onNodeConnected(self, node: PeerNode) -> None:
        """Treat a node that is not a voter as an observer. It receives the log, but does not count."""
        self.__connectedNodes.add(node)
        if node == self._missing and self._hurries_until != NEVER:  # only the connection had broken
            self._hurries_until = NEVER
            self._postpone_election(clock())
        if self._has_just_started and node in self.__otherNodes:
            self._hurry()
        if node not in self.__otherNodes:
            self.__readonlyNodes.add(node)
            self.__raftNextIndex[node] = self.__raftLog[-1].index + 1
            self.__raftMatchIndex[node] = 0
        if self.__raftMatchIndex.get(node):
            self.__raftNextIndex[node] = self.__raftMatchIndex[node] + 1
        self._forget_progress(node)

    def __onNodeDisconnected(self, node: PeerNode) -> None:
        """Library bug: commands that were forwarded to a leader wait forever if it is gone.

        Test: forward_disconnect.
        """
        self.__connectedNodes.discard(node)
        self._forget_progress(node)
        if node in self.__readonlyNodes:
            self.__readonlyNodes.discard(node)
            self.__raftNextIndex.pop(node, None)
            self.__raftMatchIndex.pop(node, None)
        if node == self.__raftLeader:
            self._lose_leader()
            self._missing = node
            self._hurry()

    @property
    def _has_just_started(self) -> bool:
        """Whether this node has heard from no leader yet. If there is one, the others refuse its pre-votes."""
        return self.__raftLeader is None and self._missing is None and self.__raftState == FOLLOWER

    def _hurry(self) -> None:
        """Ask for pre-votes soon and at short intervals, because there is probably no leader.

        If the leader is alive after all, pre-vote prevents any harm, because the others still hear from it. They may
        also learn of its end a moment later than this node. The voters take turns, so that the first one usually wins.
        """
        now = clock()
        turn = sum(other < self._me for other in self.__otherNodes & self.__connectedNodes)  # lower ids go first
        self._hurries_until = now + self._settings.election_timeout_s[1]
        self.__raftElectionDeadline = min(self.__raftElectionDeadline, now + REOPEN_S + TURN_S * turn)

    def _forget_progress(self, node: PeerNode) -> None:
        """Forget what was being sent to this node."""
        self._floors.pop(node, None)
        self._snapshot_senders.pop(node, None)

    # --- the leader sends ------------------------------------------------------------------------------------------
    # Library bugs: it ignores send() == False. If a follower needs a snapshot, it sends thousands of empty messages for
    # 100 ms in each tick. The order of the followers depends on the hash seed. Tests: busy_snapshot, full_queue.

    def __sendAppendEntries(self) -> None:
        self.__newAppendEntriesTime = clock() + self._settings.heartbeat_s
        for node in sorted((self.__otherNodes | self.__readonlyNodes) & self.__connectedNodes):
            self._send_log(node)

    def _send_log(self, node: PeerNode) -> None:
        if self.__raftNextIndex[node] <= self.__raftLog[0].index:
            self._send_snapshot(node)
            return
        self._snapshot_senders.pop(node, None)
        # A probe has no entries: it is repeated after each refusal that was on its way, which would fill a slow link.
        entries = [] if node in self._floors else self._batch(node)
        while self._send_entries(node, entries):
            if not entries:
                return
            entries = self._batch(node)
            if not entries:
                return

    def _batch(self, node: PeerNode) -> list[RaftLogEntry]:
        start, first = self.__raftNextIndex[node], self.__raftLog[0].index
        if start > max(self.__raftMatchIndex[node], first) + PIPELINE_ENTRIES:
            return []
        entries = self.__raftLog[start - first : start - first + self._settings.batch_entries]
        size = 0
        for count, entry in enumerate(entries):
            size += len(entry.command)
            if size > BATCH_BYTES:
                return entries[: max(1, count)]
        return entries

    def _send_entries(self, node: PeerNode, entries: list[RaftLogEntry]) -> bool:
        previous = self._entry(self.__raftNextIndex[node] - 1)
        message = {
            "type": "append_entries",
            "term": self.__raftCurrentTerm,
            "commit_index": self.__raftCommitIndex,
            "entries": entries,
            "prevLogIdx": previous.index,
            "prevLogTerm": previous.term,
        }
        # Tell a voter that its journal has acknowledged the previous entry: see `_stop_if_outdated`.
        if previous.index <= self.__raftMatchIndex[node] and node in self.__otherNodes:
            message["acknowledged_by"] = self._name_journal(node)
        if not self.__transport.send(node, message):
            return False
        self.__raftNextIndex[node] += len(entries)
        return True

    def _send_snapshot(self, node: PeerNode) -> None:
        """Ask the follower how much of the snapshot it has; it answers with the next position.

        Also serves as heartbeat.
        """
        sender = self._snapshot_senders.get(node)
        if sender is None:
            snapshot = self.__raftLog.snapshot
            if snapshot is None:
                raise InvariantViolation(f"node {node} needs a snapshot, but the log starts without one")
            sender = self._snapshot_senders[node] = SnapshotSender(
                snapshot, self._settings.chunk_bytes, self._sequences
            )
        if sender.is_due(clock(), self._settings.heartbeat_s):
            self._send_chunk(node, sender, None)

    def _send_chunk(self, node: PeerNode, sender: SnapshotSender, position: int | None) -> None:
        chunk = sender.next(position, clock())
        self.__transport.send(node, {"type": "snapshot_chunk", "term": self.__raftCurrentTerm, "chunk": chunk})

    def _on_snapshot_progress(self, node: PeerNode, message: Message) -> None:
        if self._adopt_term(message["term"]) or not self._is_answer_to_leader(node, message):
            return
        self.__lastResponseTime[node] = clock()
        sender = self._snapshot_senders.get(node)
        if sender is not None and sender.is_answer(message["index"], message["sequence"]):
            self._send_chunk(node, sender, message["received"])

    def _on_append_answer(self, node: PeerNode, message: Message) -> None:
        """Process an acknowledgement, or a refusal with the index from which to send instead.

        Library bugs: acknowledgements contain no term, so a late one counts in a later term (late_ack). After many
        refused messages, `reset` sets nextIndex for each of them, so a returning leader gets stuck (stuck_follower).
        Each acknowledgement moves nextIndex back (next_index_back).
        """
        if self._adopt_term(message["term"]) or not self._is_answer_to_leader(node, message):
            return
        self.__lastResponseTime[node] = clock()
        if "is_outdated" in message:
            self.outdated_voters |= {node}
        elif node in self.outdated_voters:
            self.outdated_voters -= {node}
        next_index = message["next_node_idx"]
        match = self.__raftMatchIndex[node]
        if message["success"]:
            if next_index > self.__raftLog[-1].index + 1:
                text = f"node {node} acknowledges entries up to {next_index - 1}, which this leader does not have"
                raise InvariantViolation(text)
            self.__raftMatchIndex[node] = match = max(match, next_index - 1)
            self.__raftNextIndex[node] = max(self.__raftNextIndex[node], match + 1)
            self._resume(node, match)
        elif message["reset"]:  # a refusal that says where to continue; the default below is above any such index
            previous_floor = self._floors.get(node, self.__raftLog[-1].index + 2)
            floor = min(previous_floor, max(next_index, match + 1))
            self._floors[node] = self.__raftNextIndex[node] = floor
            if floor < previous_floor:
                self._send_log(node)

    def _resume(self, node: PeerNode, match: int) -> None:
        """Send the following entries, now that the probe or the snapshot has found a common point with the
        follower's log."""
        sender = self._snapshot_senders.get(node)
        installed = sender is not None and sender.snapshot.index <= match
        if installed:
            del self._snapshot_senders[node]
        if self._floors.pop(node, None) is not None or installed:
            self._send_log(node)

    def _is_answer_to_leader(self, node: PeerNode, message: Message) -> bool:
        return (
            self.__raftState == LEADER and message["term"] == self.__raftCurrentTerm and node in self.__raftMatchIndex
        )

    # --- the follower receives -------------------------------------------------------------------------------------

    def _follow(self, node: PeerNode, message: Message) -> bool:
        """Accept the sender as leader of its term. Return False if that term is over.

        Library bug: a leader of an old term is not told about the new one. With pre-vote, a node of a higher term would
        then be left out forever (stale_leader).
        """
        term = message["term"]
        if term < self.__raftCurrentTerm:
            self._answer(node, 0, success=False)
            return False
        if term == self.__raftCurrentTerm and (self.__raftState == LEADER or self.__raftLeader not in (None, node)):
            raise InvariantViolation(f"nodes {node} and {self.__raftLeader} are both leaders in term {term}")
        if not self._adopt_term(term):
            self.__raftState = FOLLOWER
        self._leader_heard_at = clock()
        self._followed = (node, self._leader_heard_at)
        self._winner_due_at = NEVER
        self._may_campaign = False
        self._pre_votes = frozenset()
        self._hurries_until = NEVER
        if not self.__transferInProgress:
            self._postpone_election(self._leader_heard_at)
        if self.__raftLeader != node:
            self.__onLeaderChanged()
            self.__raftLeader = node
        return True

    def _answer(self, node: PeerNode, next_index: int, *, success: bool, reset: bool = False) -> None:
        message = {
            "type": "next_node_idx",
            "term": self.__raftCurrentTerm,
            "next_node_idx": next_index,
            "success": success,
            "reset": reset,
        }
        self.__transport.send(node, message)

    def _on_part(self, node: PeerNode, message: Message) -> None:
        """A large message of the leader is arriving, with its heartbeats behind it. Take each part for one.

        The answer says nothing of the log. It keeps a leader in office that needs this node for its majority.
        """
        if self._follow(node, message):
            self._answer(node, 0, success=False)

    def _on_append_entries(self, node: PeerNode, message: Message) -> None:
        """Append new entries.

        Library bugs: the log is truncated without a conflict, even applied entries (truncated_tail). Entries are
        acknowledged and committed without being compared (ghost_commit).
        """
        if not self._follow(node, message):
            return
        log, previous = self.__raftLog, message["prevLogIdx"]
        first, end = log[0].index, log[-1].index
        if previous > end:
            self._stop_if_outdated(node, message)
            self._answer(node, end + 1, success=False, reset=True)
            return
        if previous < first or log[previous - first].term != message["prevLogTerm"]:
            if first <= previous <= self.__raftCommitIndex:
                text = f"leader {node} has a different term at entry {previous}, which is committed here"
                raise InvariantViolation(text)
            if previous >= first:
                self._stop_if_outdated(node, message)
            # All leaders have the same log up to the commit index, so continue there.
            self._answer(node, self.__raftCommitIndex + 1, success=False, reset=True)
            return
        entries = message["entries"]
        self._append_fresh(entries)
        verified = previous + len(entries)
        self._answer(node, verified + 1, success=True)
        self._commit_to(min(message["commit_index"], verified))

    def _stop_if_outdated(self, node: PeerNode, message: Message) -> None:
        """Raise OutdatedJournalError if this journal has acknowledged the message's previous entry, which it lacks.

        The leader cannot judge that, because a refusal may be delayed. The follower can: only a later term removes an
        acknowledged entry, and then this message would have been refused. A journal that does not vote is a new one,
        and so is exempt (rule 27).
        """
        if "acknowledged_by" in message and self._may_vote(message["acknowledged_by"]):
            answer = {"type": "next_node_idx", "term": self.__raftCurrentTerm, "next_node_idx": 0}
            if self.__transport.send(node, answer | {"success": False, "reset": False, "is_outdated": True}):
                self.__transport.flush(self.__raftLog)  # without a stream to the leader yet, its next message does this
                raise OutdatedJournalError(f"it lacks entry {message['prevLogIdx']}, which it has acknowledged")

    def _append_fresh(self, entries: list[RaftLogEntry]) -> None:
        """Append the entries that the log lacks. It is truncated first if an entry's term differs."""
        log = self.__raftLog
        first, end = log[0].index, log[-1].index
        matching = 0
        while (
            matching < len(entries)
            and entries[matching].index <= end
            and (log[entries[matching].index - first].term == entries[matching].term)
        ):
            matching += 1
        new_entries = entries[matching:]
        if new_entries and new_entries[0].index <= end:
            self._truncate(new_entries[0].index)
        changed = False
        for entry in new_entries:
            log.add(*entry)
            changed |= self._note_change(entry)
        if changed:
            self._enter_configuration()

    def _truncate(self, index: int) -> None:
        if index <= self.__raftCommitIndex:
            text = f"cannot truncate the log at {index}, because it is committed up to {self.__raftCommitIndex}"
            raise InvariantViolation(text)
        self.__raftLog.deleteEntriesFrom(index - self.__raftLog[0].index)
        self._forget_changes_from(index)

    def _commit_to(self, index: int) -> None:
        if index > self.__raftCommitIndex:
            self.__raftCommitIndex = index
            self.__raftLog.setRaftCommitIndex(index)

    def _on_snapshot_chunk(self, node: PeerNode, message: Message) -> None:
        """Process a part of a snapshot.

        Library bugs: a part advances the commit index over entries that were not compared (ghost_commit). Loading a
        dump lowers the term, drops the entries behind it, and never answers commands that it skips (snapshot_tail,
        snapshot_waiters).
        """
        if not self._follow(node, message):
            return
        chunk: SnapshotChunk = message["chunk"]
        if chunk.index <= self.__raftCommitIndex:
            self._snapshot_receiver = None
            self._answer(node, self.__raftCommitIndex + 1, success=True)
            return
        if self._snapshot_receiver is None or not self._snapshot_receiver.is_of(node, chunk):
            self._snapshot_receiver = SnapshotReceiver(node, chunk)
        received = self._snapshot_receiver.add_chunk(chunk)
        snapshot = self._snapshot_receiver.complete()
        if snapshot is None:
            progress = {"type": "snapshot_progress", "term": self.__raftCurrentTerm, "index": chunk.index}
            self.__transport.send(node, progress | {"received": received, "sequence": chunk.sequence})
            return
        self._snapshot_receiver = None
        self._install(snapshot)
        self._answer(node, snapshot.index + 1, success=True)

    def _install(self, snapshot: StoredSnapshot) -> None:
        frame = SnapshotFrame.decode(snapshot)
        self.__raftLog.install_snapshot(snapshot)
        self._state.restore(frame.index, frame.state)
        self.__raftLastApplied = frame.index
        self._commit_to(frame.index)
        self._begin_configuration(frame.index, frame.membership)
        self._admit_if_named(frame.membership.voter(self._me))
        skipped = [index for index in self.__commandsWaitingCommit if index <= frame.index]
        for index in sorted(skipped):
            for _, callback in self.__commandsWaitingCommit.pop(index):
                callback(None, FAIL_REASON.UNKNOWN_OUTCOME)
        self._discard_waiting_before(frame.term)

    def _admit_if_named(self, voter: Any) -> None:
        """Allow this node to vote if a committed configuration names its journal (rule 27)."""
        if voter is not None and voter.journal_id and voter.journal_id == self.__raftLog.identity.journal_id:
            self.__raftLog.admit()

    # --- commands --------------------------------------------------------------------------------------------------

    def _checkCommandsToApply(self) -> None:
        """Accept submitted commands, and send new entries and commits to the followers at once.

        Library bugs: a forwarded command waits forever if its message could not be sent (forward_unsent). Followers
        hear of new entries and of the commit index one heartbeat late.
        """
        if self.__raftLeader is not None:
            while self._submitted:
                submission = self._submitted.popleft()
                if submission.claim():
                    self._applyCommand(submission.entry, submission.answer)
        end = self.__raftLog[-1].index
        if self.__commandsQueue:
            self._refuse_outdated()
            super()._checkCommandsToApply()
        for request_id in self.__transport.take_unsent():
            callback = self.__commandsWaitingReply.pop(request_id, None)
            if callback is not None:
                callback(None, FAIL_REASON.MISSING_LEADER)
        has_advanced = self.__raftLog[-1].index != end or self.__raftCommitIndex != self._announced
        if self.__raftState == LEADER and has_advanced:
            self._announced = self.__raftCommitIndex
            self.__sendAppendEntries()

    def _refuse_outdated(self) -> None:
        """Refuse commands bound to a term in which this node does not lead now. The library would forward them."""
        for _ in range(len(self.__commandsQueue)):
            entry, callback = self.__commandsQueue.popleft()
            outdated = self.__raftState != LEADER or getattr(callback, "term", None) != self.__raftCurrentTerm
            if isinstance(callback, _TermBoundCallback) and outdated:
                callback(None, FAIL_REASON.NOT_LEADER)
            else:
                self.__commandsQueue.append((entry, callback))

    def _on_apply_command(self, node: PeerNode, message: Message) -> None:
        """Accept a command from a peer. Library bug: it accepts any bytes, and every node unpickles them.

        Test: test_machine_guards.
        """
        if is_command(message["command"]):
            self._handle_by_library(node, message)
        else:
            answer = {"type": "apply_command_response", "request_id": message["request_id"]}
            self.__transport.send(node, answer | {"error": FAIL_REASON.REQUEST_DENIED})

    def __changeCluster(self, change: VoterSetChange) -> bool:
        """Accept a configuration change as this leader's next entry, or refuse it.

        Library bug: the check for another change in progress never takes effect. Tests: two_changes,
        change_before_no_op.
        """
        # A change must wait until this leader's first entry (a no-op) and its previous change are applied.
        settled = self.__noopIDx is not None and self.__raftLastApplied >= max(self.__noopIDx, self._change_index)
        if not settled or not self._is_fit(change):
            return False
        self._change_index = self.__raftLog[-1].index + 1
        self._configurations.append((self._change_index, self.membership.after(change)))
        self._enter_configuration()
        return True

    def _is_fit(self, change: VoterSetChange) -> bool:
        """Whether a change removes another voter, or adds a connected observer that has caught up."""
        node_id = change.voter.node_id
        present = self.membership.voter(node_id) is not None
        if not change.adding:
            return present and node_id != self._me
        node = PeerNode(node_id)
        behind = self.__raftCommitIndex - self.__raftMatchIndex.get(node, 0)
        return not present and node in self.__readonlyNodes and behind <= CATCH_UP_ENTRIES

    # --- applying --------------------------------------------------------------------------------------------------

    def __applyLogEntries(self) -> bool:
        """Apply committed entries.

        Library bugs: an exception while applying is logged, and the entry is tried again forever. An exception in a
        callback makes an entry be applied twice. Tests: apply_error, callback_error.
        """
        goal = min(self.__raftCommitIndex, self.__raftLastApplied + APPLY_PER_ROUND)
        while self.__raftLastApplied < goal:
            entry = self._entry(self.__raftLastApplied + 1)
            result = self._apply(entry)
            self.__raftLastApplied = entry.index
            for term, callback in self.__commandsWaitingCommit.pop(entry.index, ()):
                if term == entry.term:
                    callback((entry.index, result), FAIL_REASON.SUCCESS)
                else:
                    callback(None, FAIL_REASON.DISCARDED)
            if entry.command == NO_OP:  # each leader's first entry
                self._discard_waiting_before(entry.term)
        return False

    def _discard_waiting_before(self, term: int) -> None:
        """Refuse the commands of earlier terms that wait behind a committed entry of this one. Terms never fall there.

        Library bug: they wait until the log reaches their index, which an idle cluster's never does. Test:
        test_machine_waits.
        """
        for index, waiting in sorted(self.__commandsWaitingCommit.items()):
            lost = [callback for appended_in, callback in waiting if appended_in < term]
            waiting[:] = [one for one in waiting if one[0] >= term]
            if not waiting:
                del self.__commandsWaitingCommit[index]
            for callback in lost:
                callback(None, FAIL_REASON.DISCARDED)

    def _apply(self, entry: RaftLogEntry) -> bytes:
        kind = entry.command[:1]
        if kind == COMMAND:
            return self._state.apply(entry.index, entry.command[1:])
        if kind == MEMBERSHIP:
            change = VoterSetChange.decode(entry.command[1:])
            if change.adding:
                self._admit_if_named(change.voter)
        elif kind != NO_OP:
            text = f"entry {entry.index} has kind {kind.hex() or 'none'}, which this version of Penstock does not know"
            raise InvariantViolation(text)
        return b""

    # --- snapshots -------------------------------------------------------------------------------------------------

    def __tryLogCompaction(self) -> None:
        """Store a snapshot when it is due, and the state has prepared it.

        Library bugs: it forks and writes files, and loses acknowledged entries if it is killed between writing the dump
        and the log. It keeps no entries for followers that are slightly behind. Here, snapshot and truncation are one
        transaction of the journal. Tests: test_machine_snapshot.
        """
        log = self.__raftLog
        since = log.snapshot.index if log.snapshot is not None else log[0].index
        applied = self.__raftLastApplied
        if applied - since < self._settings.snapshot_entries:
            return
        if self._snapshot_delay < MAX_SNAPSHOT_DELAY and not self._state.prepare_snapshot():
            self._snapshot_delay += 1
            return
        self._snapshot_delay = 0
        membership = self._membership_at(applied)
        frame = SnapshotFrame(applied, self._entry(applied).term, membership, self._state.snapshot())
        log.store_snapshot(frame.encode(), keep_from=applied - self._settings.snapshot_tail)
        later = [item for item in self._configurations if item[0] > applied]
        self._configurations = [(applied, membership), *later]


RaftMachine = SyncObj
