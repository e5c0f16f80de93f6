"""The state machine of all transactional ids in one partition of __transactions. It does no I/O.

Each event returns actions, which `coordinator` carries out in order. A transaction's participants are its partitions
and groups. One "shows the end" once it has stored the transaction's marker. A transaction is "decided" when its
commit or abort is in the log, and has "ended" when all participants show it. A "ticket" is the caller's handle for a
request, which comes back with the reply. Invariants:

- One record of an id is under way at a time. What arrives meanwhile waits, and is decided on the committed state.
- Participants are told of a decision only after it is committed (rule 35), and until all of them show it.
- An id that is idle has nothing here but its state in the table.

Rule numbers refer to docs/internals/replication-rules.md.
"""

from collections.abc import Callable
from dataclasses import dataclass, field
from itertools import chain, islice, takewhile
from typing import NamedTuple

from penstock.node.coordinators.transaction.records import TransactionStateRecord, TransactionStateTable, in_order
from penstock.node.coordinators.transaction.states import (
    AddParticipantEvent,
    EndTransactionEvent,
    ExpireTransactionalIdEvent,
    ForceAbortEvent,
    InitProducerEvent,
    Request,
    TransactionMetadata,
    TransactionPhase,
)
from penstock.node.coordinators.transaction.transitions import (
    Answer,
    AnswerNeedingLeadershipProof,
    Step,
    TransactionStateChange,
    TransactionStateTransitions,
    TransactionWaitReason,
    ended,
    still_ending,
    without_waiting,
)
from penstock.node.partitions.transaction_ports import Participant, TransactionKey, TransactionRegistrationStatus
from penstock.protocol.backoff import doubled
from penstock.protocol.count_limits import Count, CountLimit, excess
from penstock.protocol.errors import PenstockError
from penstock.protocol.limits import MAX_TRANSACTION_PARTICIPANTS
from penstock.protocol.reasons import Reason

FIRST_PAUSE_MS = 100
LONGEST_PAUSE_MS = 1_000
"""Pause before a participant that could not be reached is told again. It doubles from FIRST_PAUSE_MS on."""
END_WAIT_MS = 1_000
"""A client is told its transaction's outcome after this time, even if some participants have no marker yet."""
INIT_WAIT_MS = 5_000
"""Other requests wait this long for the end of the former transaction."""
WRITE_END_MS = 1_000
"""Without a further record of the id, the end of a transaction is written after this time."""
WAITING_REQUESTS = 10_000
"""The maximum number of unanswered requests. Further ones are refused."""
EXPIRED_AT_ONCE = 50
"""The maximum number of ids that one check expires. All coordinators of a node check in the same loop turn."""
LARGEST_KEPT_MS = 600_000
"""How long the largest transaction is remembered, since most are open only for a moment."""
NOBODY = ""
"""The stand-in owner of a producer id whose transactional id has expired, or has moved on to a new producer id."""


class SendTransactionMarker(NamedTuple):
    """The action that ends the transaction in this participant."""

    transaction: TransactionKey
    participant: Participant
    committed: bool


class TransactionMarkerSender:
    """The sender of a decided transaction's markers: it repeats them until all participants show the end.

    `is_deleted`: whether a participant's topic no longer exists. Nobody waits for such a one (rule 41).
    """

    def __init__(self, state: TransactionMetadata, is_deleted: Callable[[Participant], bool]) -> None:
        self._transaction = state.transaction
        self._committed = state.state is TransactionPhase.COMMITTING
        self._is_deleted = is_deleted
        participants = in_order(state.participants)
        self._unsent = [(0, participant) for participant in participants]
        """The participants that still need a marker, each with the time at which to send it."""
        self._failures: dict[Participant, int] = {}
        """How often each participant has answered with an error."""
        self.missing: dict[Participant, PenstockError | None] = dict.fromkeys(participants)
        """Participants that do not show the end yet, and why."""

    def due(self, now_ms: int) -> list[SendTransactionMarker]:
        """Return the participants to send a marker to now: each once, and again later if it answered with an error."""
        for participant in [one for one in self.missing if self._is_deleted(one)]:
            del self.missing[participant]
        due = [participant for at_ms, participant in self._unsent if at_ms <= now_ms]
        self._unsent = [one for one in self._unsent if one[0] > now_ms]
        return [SendTransactionMarker(self._transaction, one, self._committed) for one in due if one in self.missing]

    def on_answer(
        self, transaction: TransactionKey, participant: Participant, error: PenstockError | None, now_ms: int
    ) -> None:
        """Take the answer of a participant. It may come late, and mean a former transaction."""
        if transaction != self._transaction or participant not in self.missing:
            return
        if error is None:
            del self.missing[participant]
        else:
            self.missing[participant] = error
            failures = self._failures.get(participant, 0)
            self._failures[participant] = failures + 1
            self._unsent.append((now_ms + doubled(FIRST_PAUSE_MS, LONGEST_PAUSE_MS, failures), participant))

    def unfinished(self) -> PenstockError:
        """Return the error for a request that cannot wait longer."""
        return still_ending(*next(iter(self.missing.items())))


class WriteTransactionState(NamedTuple):
    """The action that writes the record which `build` returns for this id. Its result goes to `on_written`."""

    transactional_id: str


class AllocateProducerId(NamedTuple):
    """The action that gets a new producer id for this id. Its result goes to `on_producer_id`."""

    transactional_id: str


class SendTransactionReply(NamedTuple):
    """The action that answers a request."""

    ticket: object
    answer: Answer


Action = WriteTransactionState | AllocateProducerId | SendTransactionMarker | SendTransactionReply
"""The result of a SendTransactionMarker is reported to `on_ended`."""


@dataclass(slots=True, eq=False)
class _PendingTransactionRequest:
    """A request that is not answered yet. The coordinator's own requests have no `ticket`."""

    request: Request
    ticket: object | None
    deadline_ms: int
    is_proven: bool = False
    """Whether a record built after the request arrived was committed, which proves that this coordinator still led."""


@dataclass(slots=True)
class _TransactionalIdActivity:
    """The requests, the write and the markers that are in flight for one id."""

    since_ms: int = 0
    """When the transaction was opened, or has ended, as far as this coordinator knows."""
    opened: TransactionKey | None = None
    """The transaction that `since_ms` refers to."""
    waiting: list[_PendingTransactionRequest] = field(default_factory=list)
    markers: TransactionMarkerSender | None = None
    """Exists while the transaction is decided and has not ended."""
    proving: list[_PendingTransactionRequest] = field(default_factory=list)
    """The requests that had arrived when the current record was built."""
    new_producer_id: int | None = None  # allocated, and not used in a record yet
    is_writing: bool = False
    is_writing_commit: bool = False
    """Whether the record that is under way decides a commit."""
    is_drawing: bool = False
    """Whether a new producer id is being allocated."""
    is_end_unwritten: bool = False  # the transaction has ended, and only the table shows that, not yet the log

    @property
    def is_idle(self) -> bool:
        return not (self.waiting or self.markers or self.is_writing or self.is_drawing or self.is_end_unwritten)


class TransactionCoordinatorCore:
    """The state machine of a transaction coordinator: takes events and returns actions.

    `is_deleted` says whether the topic of a participant no longer exists. `most_ids` limits the number of transactional
    ids.
    """

    def __init__(
        self,
        table: TransactionStateTable,
        transitions: TransactionStateTransitions,
        is_deleted: Callable[[Participant], bool],
        most_ids: int,
    ) -> None:
        self._table = table
        self._transitions = transitions
        self._is_deleted = is_deleted
        self._most_ids = most_ids
        self._active: dict[str, _TransactionalIdActivity] = {}
        self._requests = 0  # the number of waiting requests of all ids
        self._is_paused = False
        """Whether commits wait for a backup (rule 106)."""
        self._largest = (0, "", 0)
        """The recent transaction with the most participants: their number, its id, and until when it counts."""

    def begin(self, now_ms: int) -> list[Action]:
        """The table was loaded. Timeouts begin anew, and participants are told again."""
        busy = [name for name, state in self._table if state.state is not TransactionPhase.EMPTY]
        return [action for name in busy for action in self._go_on(name, _TransactionalIdActivity(), now_ms)]

    # ---- requests

    def request(self, transactional_id: str, request: Request, ticket: object, now_ms: int) -> list[Action]:
        """Take a request. Its ticket gets exactly one SendTransactionReply, unless the request is withdrawn."""
        if self._requests >= WAITING_REQUESTS:
            text = f"{WAITING_REQUESTS} requests are already waiting for this coordinator; try again later"
            return [SendTransactionReply(ticket, PenstockError(Reason.OVERLOADED, text))]
        is_new = isinstance(request, InitProducerEvent) and self._table.get(transactional_id) is None
        if is_new and len(self._table) >= self._most_ids:
            return [
                SendTransactionReply(
                    ticket, PenstockError(Reason.OVERLOADED, str(self.count("the coordinator of this id")))
                )
            ]
        return self._take(transactional_id, request, ticket, now_ms)

    def ask(self, request: AddParticipantEvent, ticket: object, now_ms: int) -> list[Action]:
        """Handle a participant's query about a transaction."""
        transactional_id = self._table.owner(request.transaction.producer_id)
        if self._requests >= WAITING_REQUESTS:
            return [SendTransactionReply(ticket, TransactionRegistrationStatus.UNKNOWN)]
        return self._take(NOBODY if transactional_id is None else transactional_id, request, ticket, now_ms)

    def withdraw(self, transactional_id: str, ticket: object) -> None:
        """Note that the caller no longer waits for this answer. A write in progress continues."""
        activity = self._active.get(transactional_id)
        if activity is not None:
            self._keep(activity, [one for one in activity.waiting if one.ticket is not ticket])
            self._forget_if_idle(transactional_id, activity)

    def _take(self, transactional_id: str, request: Request, ticket: object | None, now_ms: int) -> list[Action]:
        activity = self._active.setdefault(transactional_id, _TransactionalIdActivity())
        patience_ms = END_WAIT_MS if isinstance(request, EndTransactionEvent | ForceAbortEvent) else INIT_WAIT_MS
        activity.waiting.append(_PendingTransactionRequest(request, ticket, now_ms + patience_ms))
        self._requests += 1
        return self._advance(transactional_id, activity)

    def _advance(self, transactional_id: str, activity: _TransactionalIdActivity) -> list[Action]:
        """Answer the requests that the committed state can answer. Start a write if another request needs one."""
        if activity.is_writing:
            return []
        state, actions, still_waiting = self._table.get(transactional_id), list[Action](), []
        for one in activity.waiting:
            step = self._decide(state, one, activity)
            if not isinstance(step, TransactionStateChange | TransactionWaitReason | AnswerNeedingLeadershipProof):
                actions += [] if one.ticket is None else [SendTransactionReply(one.ticket, step)]
                continue
            still_waiting.append(one)
            if isinstance(step, TransactionStateChange | AnswerNeedingLeadershipProof):
                activity.is_writing = True
            elif step is TransactionWaitReason.PRODUCER_ID and not activity.is_drawing:
                activity.is_drawing = True
                actions.append(AllocateProducerId(transactional_id))
        self._keep(activity, still_waiting)
        if activity.is_writing:
            actions.append(WriteTransactionState(transactional_id))
        self._forget_if_idle(transactional_id, activity)
        return actions

    def _decide(
        self, state: TransactionMetadata | None, one: _PendingTransactionRequest, activity: _TransactionalIdActivity
    ) -> Step:
        step = self._transitions.decide(state, one.request, activity.new_producer_id)
        if self._is_paused and isinstance(step, TransactionStateChange) and _is_committing(step.state):
            return TransactionWaitReason.PAUSE
        return step.answer if isinstance(step, AnswerNeedingLeadershipProof) and one.is_proven else step

    def _keep(self, activity: _TransactionalIdActivity, waiting: list[_PendingTransactionRequest]) -> None:
        """Replace the waiting requests of an id, and update the count of all requests."""
        self._requests += len(waiting) - len(activity.waiting)
        activity.waiting = waiting

    def _forget_if_idle(self, transactional_id: str, activity: _TransactionalIdActivity) -> None:
        state = self._table.get(transactional_id)
        if activity.is_idle and (state is None or state.state is TransactionPhase.EMPTY):
            self._active.pop(transactional_id, None)

    # ---- records

    def build(self, transactional_id: str, wall_ms: int) -> TransactionStateRecord | None:
        """Return the record to write now, or None if nothing needs one any more.

        Registrations that wait are written together.
        """
        activity, committed_state = self._active[transactional_id], self._table.get(transactional_id)
        state, is_changed, is_needed = committed_state, False, activity.is_end_unwritten
        activity.proving = activity.waiting[:]
        for one in activity.waiting:
            if isinstance(one.request, ExpireTransactionalIdEvent) and len(activity.waiting) > 1:
                continue  # the id is in use again
            if is_changed and not isinstance(one.request, AddParticipantEvent):
                continue
            step = self._decide(state, one, activity)
            is_needed |= isinstance(step, TransactionStateChange | AnswerNeedingLeadershipProof)
            if isinstance(step, TransactionStateChange):
                state, is_changed = step.state, True
                if state is None or state.state is not TransactionPhase.OPEN:
                    break
        if not is_needed:
            activity.proving = []
            return None
        activity.is_writing_commit = _is_committing(state)
        return TransactionStateRecord(
            transactional_id, None if state is None else _stamped(committed_state, state, wall_ms)
        )

    def on_written(self, transactional_id: str, error: PenstockError | None, now_ms: int) -> list[Action]:
        """The record is committed and the table has it, or there was none. With an error it was not written."""
        activity = self._active.get(transactional_id)
        if activity is None:  # closed meanwhile
            return []
        activity.is_writing = activity.is_writing_commit = False
        proven, activity.proving = activity.proving, []
        if error is not None:
            return self._fail(transactional_id, activity, error, activity.waiting)
        for one in proven:
            one.is_proven = True
        self._keep(activity, [one for one in activity.waiting if one.ticket is not None])
        activity.new_producer_id = None
        return self._go_on(transactional_id, activity, now_ms)

    def on_producer_id(self, transactional_id: str, drawn: int | PenstockError) -> list[Action]:
        """Take a newly allocated producer id, or the error of the allocation."""
        activity = self._active[transactional_id]
        activity.is_drawing = False
        if isinstance(drawn, int):
            activity.new_producer_id = drawn
            return self._advance(transactional_id, activity)
        state, decide = self._table.get(transactional_id), self._transitions.decide
        stuck = [
            one for one in activity.waiting if decide(state, one.request, None) is TransactionWaitReason.PRODUCER_ID
        ]
        return self._fail(transactional_id, activity, drawn, stuck)

    def _fail(
        self,
        transactional_id: str,
        activity: _TransactionalIdActivity,
        error: PenstockError,
        failed: list[_PendingTransactionRequest],
    ) -> list[Action]:
        """Refuse these requests. The coordinator's own are made again by `tick`."""
        failed_ids = {id(one) for one in failed}
        self._keep(activity, [one for one in activity.waiting if id(one) not in failed_ids])
        self._forget_if_idle(transactional_id, activity)
        return [_refusal(one, error) for one in failed if one.ticket is not None]

    def _go_on(self, transactional_id: str, activity: _TransactionalIdActivity, now_ms: int) -> list[Action]:
        """Act on a state that has just been committed."""
        state = self._table.get(transactional_id)
        self._active[transactional_id] = activity
        activity.is_end_unwritten = False
        if state is not None and state.state is TransactionPhase.OPEN and activity.opened != state.transaction:
            activity.opened, activity.since_ms = state.transaction, now_ms
        if state is not None and (len(state.participants) >= self._largest[0] or now_ms >= self._largest[2]):
            self._largest = (len(state.participants), transactional_id, now_ms + LARGEST_KEPT_MS)
        actions = list[Action]()
        if state is not None and state.is_decided:
            activity.markers = TransactionMarkerSender(state, self._is_deleted)
            actions = self._tell(transactional_id, activity, activity.markers, now_ms)
        return actions + self._advance(transactional_id, activity)

    # ---- participants

    def _tell(
        self, transactional_id: str, activity: _TransactionalIdActivity, markers: TransactionMarkerSender, now_ms: int
    ) -> list[Action]:
        """Send the markers that are due, or end the transaction if all participants have theirs."""
        actions: list[Action] = [*markers.due(now_ms)]
        state = self._table.get(transactional_id)
        if markers.missing or state is None:
            return actions
        # All participants have their markers. The next record usually implies that, so it is not written at once.
        self._table.apply(TransactionStateRecord(transactional_id, ended(state)))
        activity.markers, activity.is_end_unwritten, activity.since_ms = None, True, now_ms
        return self._advance(transactional_id, activity)

    def on_ended(
        self, transaction: TransactionKey, participant: Participant, error: PenstockError | None, now_ms: int
    ) -> list[Action]:
        """Note whether a participant has written the end. If not, the request is repeated at the next tick."""
        transactional_id = self._table.owner(transaction.producer_id) or ""
        activity = self._active.get(transactional_id)
        if activity is None or activity.markers is None:
            return []
        activity.markers.on_answer(transaction, participant, error, now_ms)
        return [] if activity.markers.missing else self._tell(transactional_id, activity, activity.markers, now_ms)

    def unfinished(self) -> dict[str, TransactionMetadata]:
        """Return the ids whose transaction is open, or has not ended everywhere."""
        states = [(name, self._table.get(name)) for name in self._active]
        return {
            name: state for name, state in states if state is not None and state.state is not TransactionPhase.EMPTY
        }

    def count(self, holder: str) -> Count:
        """Return the number of ids. `holder` is this coordinator's name in messages."""
        return Count(CountLimit.TRANSACTIONAL_IDS, len(self._table), self._most_ids, holder)

    def largest(self, now_ms: int) -> Count:
        """Return the most participants that a transaction has had lately."""
        used, name, until_ms = self._largest
        used = used if now_ms < until_ms else 0
        return Count(
            CountLimit.TRANSACTION_PARTITIONS, used, MAX_TRANSACTION_PARTICIPANTS, f"a transaction of {name!r}"
        )

    def missing(self, transactional_id: str) -> dict[Participant, PenstockError | None]:
        """Return the participants that do not show the decision yet, and why."""
        activity = self._active.get(transactional_id)
        return {} if activity is None or activity.markers is None else activity.markers.missing

    # ---- the pause for a backup (rule 106)

    def pause_commits(self) -> None:
        """Decide no further commit. All else goes on."""
        self._is_paused = True

    def resume_commits(self, now_ms: int) -> list[Action]:
        """Decide the commits that have waited. They still get the whole time for their markers."""
        self._is_paused = False
        held = [(name, one) for name, one in self._active.items() if one.waiting and one.markers is None]
        for _, activity in held:
            for one in activity.waiting:
                one.deadline_ms = max(one.deadline_ms, now_ms + END_WAIT_MS)
        return [action for name, activity in held for action in self._advance(name, activity)]

    def committing(self) -> dict[str, PenstockError | None]:
        """Return the ids whose commit is being written or has not ended everywhere, with a marker's error if any."""
        return {
            name: next(filter(None, self.missing(name).values()), None)
            for name, activity in self._active.items()
            if activity.is_writing_commit or _is_committing(self._table.get(name))
        }

    # ---- time

    def tick(self, now_ms: int) -> list[Action]:
        """Called every few hundred ms, and when topics were deleted."""
        actions = list[Action]()
        for name, activity in list(self._active.items()):
            if activity.markers is not None:
                actions += self._tell(name, activity, activity.markers, now_ms)
            if activity.markers is not None:
                actions += self._give_up(name, activity, activity.markers, now_ms)
            elif not activity.is_writing and not activity.is_drawing:
                actions += self._time_out(name, activity, now_ms)
        return actions

    def _give_up(
        self, transactional_id: str, activity: _TransactionalIdActivity, markers: TransactionMarkerSender, now_ms: int
    ) -> list[Action]:
        """Answer the requests that have waited long enough for a transaction to end."""
        state = self._table.get(transactional_id)
        overdue = [one for one in activity.waiting if one.deadline_ms <= now_ms]
        self._keep(activity, [one for one in activity.waiting if one.deadline_ms > now_ms])
        return [_late_answer(state, one, markers.unfinished()) for one in overdue if one.ticket is not None]

    def _time_out(self, transactional_id: str, activity: _TransactionalIdActivity, now_ms: int) -> list[Action]:
        state = self._table.get(transactional_id)
        if (
            state is not None
            and state.state is TransactionPhase.OPEN
            and now_ms >= activity.since_ms + state.timeout_ms
            and not (self._is_paused and activity.waiting)  # its commit may have come in time
        ):
            cause = f"it was open for longer than its timeout of {state.timeout_ms / 1000:g} s"
            return self._take(transactional_id, ForceAbortEvent(state.transaction, cause), None, now_ms)
        if activity.is_end_unwritten and now_ms >= activity.since_ms + WRITE_END_MS:
            activity.is_writing = True
            return [WriteTransactionState(transactional_id)]
        return []

    def expire(self, before_ms: int, now_ms: int) -> list[Action]:
        """Forget ids that have not been used since this wall time, but only EXPIRED_AT_ONCE."""
        old = (
            name
            for name, state in self._table
            if state.updated_ms <= before_ms and state.state is TransactionPhase.EMPTY and name not in self._active
        )
        request, expired = ExpireTransactionalIdEvent(before_ms), list(islice(old, EXPIRED_AT_ONCE))
        return [action for name in expired for action in self._take(name, request, None, now_ms)]

    def evict(self, wall_ms: int, keep_ms: int, now_ms: int) -> list[Action]:
        """If there are too many ids, forget deleted ones, and then those that were unused for more than `keep_ms`.

        One call looks at no more than EXPIRED_AT_ONCE ids. It stops at the first that was used within `keep_ms`, but
        skips those whose time of use lies in the future, which a wrong clock has set.
        """
        before_ms = wall_ms - keep_ms
        oldest = takewhile(lambda one: not before_ms < one[1].updated_ms <= wall_ms, self._table.dispensable())
        old = (name for name, state in oldest if state.updated_ms <= before_ms)
        evicted = list(
            islice(chain(self._table.deleted(), old), min(EXPIRED_AT_ONCE, excess(len(self._table), self._most_ids)))
        )
        idle = [name for name in evicted if name not in self._active]  # the others are being forgotten, or used again
        return [
            action for name in idle for action in self._take(name, ExpireTransactionalIdEvent(before_ms), None, now_ms)
        ]

    def close(self, error: PenstockError) -> list[Action]:
        """Handle the end of the leadership. Requests that are decided get their answer, the others get the error.

        The outcome of records that are under way is not known.
        """
        text = "this coordinator was replaced while it wrote; repeat the call unchanged"
        unknown = PenstockError(Reason.OUTCOME_UNKNOWN, text)
        waiting = [
            _late_answer(self._table.get(name), one, unknown if activity.is_writing else error)
            for name, activity in self._active.items()
            for one in activity.waiting
            if one.ticket is not None
        ]
        self._active.clear()
        return [*waiting]


def _is_committing(state: TransactionMetadata | None) -> bool:
    return state is not None and state.state is TransactionPhase.COMMITTING


def _refusal(one: _PendingTransactionRequest, error: PenstockError) -> SendTransactionReply:
    return SendTransactionReply(
        one.ticket, TransactionRegistrationStatus.UNKNOWN if isinstance(one.request, AddParticipantEvent) else error
    )


def _late_answer(
    state: TransactionMetadata | None, one: _PendingTransactionRequest, error: PenstockError
) -> SendTransactionReply:
    """Return the decision, which is final before all participants show it, or else the error."""
    answer = without_waiting(state, one.request)
    return _refusal(one, error) if answer is None else SendTransactionReply(one.ticket, answer)


def _stamped(former: TransactionMetadata | None, state: TransactionMetadata, wall_ms: int) -> TransactionMetadata:
    began = state.state is not TransactionPhase.EMPTY and (former is None or former.state is TransactionPhase.EMPTY)
    return state._replace(updated_ms=wall_ms, started_ms=wall_ms if began else state.started_ms)
