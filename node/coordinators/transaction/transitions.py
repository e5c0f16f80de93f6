"""The changes of a transactional id, as a table: what each request does in each state. A pure core.

A request is decided on the committed state alone. If it changes the state, it is decided again when the change is
committed, and then finds its answer. So nothing is told before it is committed (rules 32, 35), and a request that comes
again is answered like the first one.
"""

from collections.abc import Callable
from enum import Enum
from typing import NamedTuple

from penstock.node.coordinators.transaction.answers import (
    Ended,
    committed_already,
    fenced,
    taken,
    unknown_id,
    was_aborted,
)
from penstock.node.coordinators.transaction.records import in_order
from penstock.node.coordinators.transaction.states import (
    LAST_EPOCH,
    Abort,
    Ask,
    End,
    Expire,
    Finish,
    Init,
    Notice,
    Request,
    State,
    TransactionState,
)
from penstock.node.partitions.transaction_ports import Participant, Standing, Transaction
from penstock.protocol.errors import PenstockError
from penstock.protocol.limits import MAX_TRANSACTION_PARTICIPANTS
from penstock.protocol.reasons import Reason


class Change(NamedTuple):
    """Write this state; None: forget the id."""

    state: TransactionState | None


class Unsure(NamedTuple):
    """The answer is right unless this coordinator was replaced without knowing it. Its successor may have written more.

    A record that is committed after the question has come shows that it was not.
    """

    answer: "Answer"


class Wait(Enum):
    """What a request waits for."""

    END = "the transaction ends everywhere"
    PRODUCER_ID = "a new producer id"


Answer = Transaction | Standing | Ended | PenstockError
Step = Change | Wait | Unsure | Answer


class Transitions:
    """`is_known` tells whether the metadata shows a participant."""

    def __init__(
        self,
        is_known: Callable[[Participant], bool],
        last_epoch: int = LAST_EPOCH,
        most_participants: int = MAX_TRANSACTION_PARTICIPANTS,
    ) -> None:
        self._is_known = is_known
        self._last_epoch = last_epoch
        self._most_participants = most_participants

    def decide(self, state: TransactionState | None, request: Request, new_id: int | None) -> Step:
        """Return the answer to a request, or what must happen before. `new_id`: a producer id to continue with."""
        if isinstance(request, Init):
            return self._init(state, request, new_id)
        if isinstance(request, Ask):
            return Unsure(Standing.ABORTED) if state is None else self._ask(state, request, new_id)
        if state is None:
            return Unsure(unknown_id())
        if isinstance(request, Finish):
            return self._finish(state, request, new_id)
        if isinstance(request, Notice):
            return _notice(state, request)
        if isinstance(request, Abort):
            return self._abort(state, request, new_id)
        return _expire(state, request)

    def _init(self, state: TransactionState | None, request: Init, new_id: int | None) -> Step:
        if state is None:
            if request.takeover:
                return taken(0)
            if new_id is None:
                return Wait.PRODUCER_ID
            first = TransactionState(new_id, 0, instance_id=request.instance_id, timeout_ms=request.timeout_ms)
            return _kept(Change(first), request)
        if request.instance_id == state.instance_id:
            return Wait.END if state.is_decided else state.transaction
        if request.takeover != state.takeovers:  # it has not seen who was there last (rule 40)
            return taken(state.takeovers)
        if state.is_decided:
            return Wait.END
        successor = state._replace(
            instance_id=request.instance_id,
            timeout_ms=request.timeout_ms,
            takeovers=state.takeovers + 1,
            kept=None,
            unnoticed=None,
        )
        if state.state is State.OPEN:
            taken_over = self._decided(
                successor._replace(taken=True), State.ABORTING, "another instance took over", new_id
            )
            return _kept(taken_over, request)
        return _kept(self._raised(successor, End.FENCED, new_id), request)

    def _ask(self, state: TransactionState, request: Ask, new_id: int | None) -> Step:
        """Rule 34. Without a write, only what can never change is answered."""
        if request.transaction != state.transaction:
            return Standing.UNKNOWN if self._is_ahead(state, request.transaction) else Standing.ABORTED
        is_registered = request.participant in state.participants
        if state.is_decided:
            return Standing.COMMITTED if is_registered and state.state is State.COMMITTING else Standing.ABORTED
        if is_registered and not request.abort_cause:
            return Standing.REGISTERED
        if not self._is_known(request.participant):  # this node's metadata is older, or the topic is gone
            return Standing.UNKNOWN
        if not is_registered and len(state.participants) >= self._most_participants:
            return self._decided(state, State.ABORTING, self._too_many(), new_id)
        joined = state._replace(state=State.OPEN, participants=state.participants | {request.participant})
        if request.abort_cause:
            return self._decided(joined, State.ABORTING, request.abort_cause, new_id)
        return Change(joined)

    def _finish(self, state: TransactionState, request: Finish, new_id: int | None) -> Step:
        if request.transaction == state.transaction:
            if state.is_decided:  # the first decision stands (rule 35)
                return Wait.END
            if state.state is State.OPEN or request.participants:
                return self._finished(state, request, new_id)
            return self._raised(state, End.COMMITTED if request.committed else End.ABORTED, new_id)
        if request.transaction == self._former(state):
            return outcome(state.last, request.committed, Ended(state.transaction, visible=True), state.cause)
        if state.is_decided and request.transaction == state.following:
            return Wait.END
        if request.transaction.producer_id == state.producer_id and not self._is_ahead(state, request.transaction):
            return fenced()
        return Unsure(self._not_known(state, request.transaction))

    def _finished(self, state: TransactionState, request: Finish, new_id: int | None) -> Change | Wait:
        """Decide as the program asks. With too many participants it is aborted; who is left out asks by itself."""
        participants = state.participants | request.participants
        decision, cause = State.COMMITTING if request.committed else State.ABORTING, ""
        if len(participants) > self._most_participants:
            participants = state.participants | set(in_order(request.participants)[: self._most_participants])
            decision, cause = State.ABORTING, self._too_many()
        return self._decided(state._replace(participants=participants), decision, cause, new_id)

    def _too_many(self) -> str:
        return f"it has more than {self._most_participants} partitions and groups"

    def _not_known(self, state: TransactionState, transaction: Transaction) -> PenstockError:
        if self._is_ahead(state, transaction):
            return PenstockError(Reason.INVALID_ARGUMENT, f"epoch {transaction.producer_epoch} was not given out")
        return fenced()

    def _abort(self, state: TransactionState, request: Abort, new_id: int | None) -> Step:
        if request.transaction != state.transaction or state.state is State.EMPTY:
            return Unsure(Ended(state.transaction, visible=True))
        if state.is_decided:
            return Wait.END
        return self._decided(state, State.ABORTING, request.cause, new_id)

    # ---- epochs (rule 32)

    def _decided(self, state: TransactionState, decision: State, cause: str, new_id: int | None) -> Change | Wait:
        """Decide an open transaction. In the last epoch the decision names the next producer id.

        `cause`: of an abort that the program did not ask for. If it keeps its epoch, it would not notice.
        """
        state = state._replace(kept=None, unnoticed=state.kept) if cause else state._replace(unnoticed=None)
        if state.producer_epoch < self._last_epoch:
            return Change(state._replace(state=decision, cause=cause))
        if new_id is None:
            return Wait.PRODUCER_ID
        return Change(state._replace(state=decision, cause=cause, next_producer_id=new_id))

    def _raised(self, state: TransactionState, last: End, new_id: int | None) -> Change | Wait:
        """End a transaction in which nothing is registered: batches of it may still be on their way."""
        decided = self._decided(state, State.COMMITTING, "", new_id)
        if isinstance(decided, Wait) or decided.state is None:
            return decided
        return Change(ended(decided.state)._replace(last=last))

    def _former(self, state: TransactionState) -> Transaction | None:
        """Return the transaction before the present one."""
        if state.producer_epoch:
            return Transaction(state.producer_id, state.producer_epoch - 1)
        return None if state.former_producer_id is None else Transaction(state.former_producer_id, self._last_epoch)

    def is_of_present_instance(self, state: TransactionState, named: Transaction) -> bool:
        """Whether the present instance of a program may name this: it was told that, and no other has begun since."""
        if state.taken:  # the transaction that is ending is its predecessor's, and so is the one before
            return named == state.following
        former = None if state.last is End.FENCED else self._former(state)
        return named in {state.kept, state.unnoticed, former, state.transaction, state.following}

    def _is_ahead(self, state: TransactionState, transaction: Transaction) -> bool:
        """Whether a transaction comes after the present one."""
        if transaction.producer_id == state.producer_id:
            return transaction.producer_epoch > state.producer_epoch
        return transaction.producer_id == state.next_producer_id


def _kept(change: Change | Wait, request: Init) -> Change | Wait:
    """Note the epoch that the new instance will be told, if it keeps that."""
    if isinstance(change, Wait) or change.state is None or not request.keeps_epoch:
        return change
    state = change.state
    return Change(state._replace(kept=state.following if state.is_decided else state.transaction))


def _notice(state: TransactionState, request: Notice) -> Step:
    """From now on the program names the next transaction."""
    if request.kept not in {state.kept, state.unnoticed}:
        return Unsure(fenced())
    if state.is_decided:
        return Wait.END
    if request.kept == state.kept:
        return Ended(state.transaction, visible=True)
    return Change(state._replace(kept=request.kept, unnoticed=None))


def _expire(state: TransactionState, request: Expire) -> Step:
    if state.state is State.EMPTY and state.updated_ms <= request.before_ms:
        return Change(None)
    return Ended(state.transaction, visible=True)


def ended(state: TransactionState) -> TransactionState:
    """Return the state after a decided transaction has ended everywhere."""
    how = End.COMMITTED if state.state is State.COMMITTING else End.ABORTED
    has_new_id = state.next_producer_id is not None
    return state._replace(
        producer_id=state.following.producer_id,
        producer_epoch=state.following.producer_epoch,
        state=State.EMPTY,
        participants=frozenset(),
        last=End.FENCED if state.taken else how,
        taken=False,
        started_ms=0,
        next_producer_id=None,
        former_producer_id=state.producer_id if has_new_id else None,
    )


def outcome(how: End, committed: bool, end: Ended, cause: str) -> Ended | PenstockError:
    """Return the answer to a program that asked for a commit or an abort."""
    if how is End.FENCED:
        return fenced()
    if how is End.COMMITTED:
        return end if committed else committed_already(end)
    return was_aborted(end, cause) if committed else end


def without_waiting(state: TransactionState | None, request: Request) -> Answer | None:
    """Return the answer to a request that has waited for long: the decision is final before all show it."""
    if state is None or not state.is_decided or not isinstance(request, Finish | Abort):
        return None
    if request.transaction != state.transaction:
        return None
    end = Ended(state.following, visible=False)
    if isinstance(request, Abort):
        return end
    return outcome(ended(state).last, request.committed, end, state.cause)
