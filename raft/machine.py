"""The consensus machine, part 4: commands, applying, snapshots, and the round that drives everything.

Without IO: `round` takes events (connections, messages, submissions), runs the library's tick, and sends the outbox.
The same class runs in `raft.cluster` and in the simulator. `raft.core` explains why the class is named SyncObj.

Invariants: each committed entry is applied once, in order. If anything unexpected happens while applying (the state
machine raises, or a command has an unknown kind), `round` raises, and the caller must stop the node for good.
"""

import threading
from collections import deque
from collections.abc import Iterable
from dataclasses import dataclass, field
from typing import Any, NamedTuple

from pysyncobj import FAIL_REASON

from penstock.raft import appending
from penstock.raft.core import COMMAND, LEADER, MAX_COMMAND_BYTES, MEMBERSHIP, Callback, clock
from penstock.raft.errors import InvariantViolation
from penstock.raft.journal import RaftJournal
from penstock.raft.journal_records import NO_OP, Entry
from penstock.raft.membership import Change
from penstock.raft.outbox import Message, Outbox
from penstock.raft.peer import PeerNode
from penstock.raft.snapshot import Frame

APPLY_PER_ROUND = 4096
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
"""With these reasons, a command was not applied and never will be. All others except SUCCESS leave that open."""


@dataclass
class Submission:
    """A submitted command. Either the machine claims it, or the submitter after a timeout."""

    entry: bytes  # kind and command
    callback: Callback
    term: int | None = None
    """The entry is valid only if this node appends it as the leader of this term. None: any leader may append it."""
    _free: threading.Lock = field(default_factory=threading.Lock)

    def claim(self) -> bool:
        """Whether this is the first call."""
        return self._free.acquire(blocking=False)

    @property
    def answer(self) -> "Callback | _OfTerm":
        """The callback, with the term if there is one."""
        return self.callback if self.term is None else _OfTerm(self.callback, self.term)


@dataclass(frozen=True, slots=True)
class _OfTerm:
    """The callback of a submission with a term."""

    callback: Callback
    term: int

    def __call__(self, result: tuple[int, bytes] | None, reason: int) -> None:
        self.callback(result, reason)


@dataclass(frozen=True, slots=True)
class Connected:
    """Messages can be sent to this peer."""

    peer: int


@dataclass(frozen=True, slots=True)
class Disconnected:
    """The connection to this peer broke. Messages in transit are lost."""

    peer: int


class Received(NamedTuple):
    """A message from a peer. Messages of a peer stay in order."""

    peer: int
    message: Message


@dataclass(frozen=True, slots=True)
class Transfer:
    """Transfer the leadership to this voter. None: to the most suitable one."""

    to: int | None
    callback: Callback


Event = Connected | Disconnected | Received | Submission | Transfer


_HANDLERS = {
    "request_vote": "_on_request_vote",
    "response_vote": "_on_response_vote",
    "request_pre_vote": "_on_request_pre_vote",
    "pre_vote_answer": "_on_pre_vote_answer",
    "timeout_now": "_on_timeout_now",
    "append_entries": "_on_append_entries",
    "snapshot_chunk": "_on_snapshot_chunk",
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
        Change.decode(entry[1:])
    except ValueError:
        return False
    return True


class SyncObj(appending.SyncObj):
    """The complete machine."""

    __raftState: int
    __raftCurrentTerm: int
    __raftLeader: PeerNode | None
    __raftLog: RaftJournal
    __raftCommitIndex: int
    __raftLastApplied: int
    __raftMatchIndex: dict[PeerNode, int]
    __raftElectionDeadline: float
    __newAppendEntriesTime: float
    __otherNodes: set[PeerNode]
    __readonlyNodes: set[PeerNode]
    __noopIDx: int | None
    __commandsWaitingCommit: dict[int, list[tuple[int, Callback]]]
    __commandsWaitingReply: dict[int, Callback]
    __commandsQueue: deque[tuple[bytes, Any]]
    __transport: Outbox

    def __init__(self, *args: Any) -> None:
        self._submitted: deque[Submission] = deque()
        self._announced = 0  # the commit index that was last sent to the followers
        self._change_index = 0  # index of the last configuration change that this leader appended
        super().__init__(*args)

    # --- driving ---------------------------------------------------------------------------------------------------

    def round(self, events: Iterable[Event]) -> None:
        """Process the events, run a tick, and send messages after making durable what they depend on.

        Exceptions are final.
        """
        for event in events:
            self._take(event)
        self._onTick()
        self.__transport.flush(self.__raftLog)

    @property
    def busy(self) -> bool:
        """Whether there is more work, so that the next round should start at once."""
        alone = self.__raftState == LEADER and not self.__otherNodes
        goal = self.__raftLog[-1].index if alone else self.__raftCommitIndex
        return self.__raftLastApplied < goal

    def pause_s(self) -> float:
        """Return how long nothing is due, unless there are events.

        0 or less: look again soon. Commands wait, or a time is over without a reason to act, as where no vote counts.
        """
        if self.__commandsQueue:
            return 0.0
        due = self.__newAppendEntriesTime if self.__raftState == LEADER else self.__raftElectionDeadline
        return due - clock()

    @property
    def may_vote(self) -> bool:
        """Whether the journal was a founding one, or has been admitted since (rule 27)."""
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
            case Received(peer, message):
                self.__onMessageReceived(self.__transport.node(peer), message)
            case Submission():
                self._submitted.append(event)
            case Connected():
                self.__transport.connected(event.peer)
            case Disconnected():
                self.__transport.disconnected(event.peer)
            case Transfer():
                self.transferLeadership(None if event.to is None else PeerNode(event.to), event.callback)

    def __onMessageReceived(self, node: PeerNode, message: Message) -> None:
        getattr(self, _HANDLERS[message["type"]])(node, message)

    # --- commands --------------------------------------------------------------------------------------------------

    def _checkCommandsToApply(self) -> None:
        """Accept submitted commands, and send news to the followers at once.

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
        news = self.__raftLog[-1].index != end or self.__raftCommitIndex != self._announced
        if self.__raftState == LEADER and news:
            self._announced = self.__raftCommitIndex
            self.__sendAppendEntries()

    def _refuse_outdated(self) -> None:
        """Refuse what was decided in another term than the present one. The library would forward it to the leader."""
        for _ in range(len(self.__commandsQueue)):
            entry, callback = self.__commandsQueue.popleft()
            outdated = self.__raftState != LEADER or getattr(callback, "term", None) != self.__raftCurrentTerm
            if isinstance(callback, _OfTerm) and outdated:
                callback(None, FAIL_REASON.NOT_LEADER)
            else:
                self.__commandsQueue.append((entry, callback))

    def _on_apply_command(self, node: PeerNode, message: Message) -> None:
        """Accept a command from a peer. Library bug: it accepts any bytes, and every node unpickles them.

        Test: forwarded_garbage.
        """
        if is_command(message["command"]):
            self._handle_by_library(node, message)
        else:
            answer = {"type": "apply_command_response", "request_id": message["request_id"]}
            self.__transport.send(node, answer | {"error": FAIL_REASON.REQUEST_DENIED})

    def __changeCluster(self, change: Change) -> bool:
        """Accept a configuration change as this leader's next entry, or refuse it.

        Library bug: the check for another change in progress never takes effect. Tests: two_changes,
        change_before_no_op.
        """
        settled = self.__noopIDx is not None and self.__raftLastApplied >= max(self.__noopIDx, self._change_index)
        if not settled or not self._is_fit(change):
            return False
        self._change_index = self.__raftLog[-1].index + 1
        self._configurations.append((self._change_index, self.membership.after(change)))
        self._enter_configuration()
        return True

    def _is_fit(self, change: Change) -> bool:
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
        return False

    def _apply(self, entry: Entry) -> bytes:
        kind = entry.command[:1]
        if kind == COMMAND:
            return self._state.apply(entry.index, entry.command[1:])
        if kind == MEMBERSHIP:
            change = Change.decode(entry.command[1:])
            if change.adding:
                self._admit_if_named(change.voter)
        elif kind != NO_OP:
            text = f"entry {entry.index} has kind {kind.hex() or 'none'}, which this version of Penstock does not know"
            raise InvariantViolation(text)
        return b""

    # --- snapshots -------------------------------------------------------------------------------------------------

    def __tryLogCompaction(self) -> None:
        """Store a snapshot when it is due.

        Library bugs: it forks and writes files, and loses acknowledged entries if it is killed between writing the dump
        and the log. It keeps no entries for followers that are slightly behind. Here, snapshot and truncation are one
        transaction of the journal. Tests: test_machine_snapshot.
        """
        log = self.__raftLog
        since = log.snapshot.index if log.snapshot is not None else log[0].index
        applied = self.__raftLastApplied
        if applied - since < self._settings.snapshot_entries:
            return
        membership = self._membership_at(applied)
        frame = Frame(applied, self._entry(applied).term, membership, self._state.snapshot())
        log.store_snapshot(frame.encode(), keep_from=applied - self._settings.snapshot_tail)
        later = [item for item in self._configurations if item[0] > applied]
        self._configurations = [(applied, membership), *later]


RaftMachine = SyncObj
