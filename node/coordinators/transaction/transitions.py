"""The state transitions of a transactional id: what each request does in each state. Pure.

A request is decided on the committed state alone. If it changes the state, it is evaluated again once the change is
committed, and only then answered. So nothing is reported before it is committed (rules 32, 35), and a request that
comes again is answered like the first one. Rule numbers refer to docs/internals/replication-rules.md.

Each transaction has its own producer epoch. It is "decided" when its commit or abort is in the log, and has "ended"
when all its participants (partitions and groups) have their markers. An "instance" is one producer that uses the id,
and a "takeover" its replacement by another. Older Kafka clients send one epoch for all transactions: `kept` has it,
or `unnoticed` after an abort that the client does not know of yet. TransactionMetadata explains the other fields.
"""

from collections.abc import Callable
from enum import Enum
from typing import NamedTuple

from penstock.node.coordinators.transaction.records import in_order
from penstock.node.coordinators.transaction.states import (
    LAST_EPOCH,
    NO_INSTANCE,
    AcknowledgeAbortEvent,
    AddParticipantEvent,
    DeleteTransactionalIdEvent,
    EndTransactionEvent,
    ExpireTransactionalIdEvent,
    ForceAbortEvent,
    InitProducerEvent,
    PreviousTransactionOutcome,
    Request,
    TransactionMetadata,
    TransactionPhase,
)
from penstock.node.partitions.transaction_ports import (
    Participant,
    TransactionGroupParticipant,
    TransactionKey,
    TransactionRegistrationStatus,
)
from penstock.protocol.errors import PenstockError
from penstock.protocol.limits import MAX_TRANSACTION_PARTICIPANTS
from penstock.protocol.reasons import Reason

# ---- The answers and errors of a transaction coordinator


class EndTransactionResult(NamedTuple):
    """The answer that a transaction has ended as requested. `visible`: all its participants have their markers."""

    following: TransactionKey  # the producer id and epoch of the client's next transaction
    visible: bool


def taken(takeovers: int) -> PenstockError:
    """Return the error for a client that does not know of the id's latest takeover (rule 40)."""
    text = "another instance uses this transactional id; to replace it, repeat the call with this takeover"
    return PenstockError(Reason.TRANSACTIONAL_ID_TAKEN, f"{text}: {takeovers}", {"takeover": str(takeovers)})


def unknown_id(name: str = "") -> PenstockError:
    """Return the error for an id that has no record. `name`: the id, if it is known here."""
    subject = f"the transactional id {name!r}" if name else "this transactional id"
    return PenstockError(
        Reason.UNKNOWN_TRANSACTIONAL_ID, f"{subject} was never used, was deleted, or was unused for too long"
    )


def fenced() -> PenstockError:
    """Return the error for an instance that was replaced."""
    text = "another instance has taken over this transactional id, or it was deleted, so this one must stop"
    return PenstockError(Reason.PRODUCER_FENCED, text)


def still_open() -> PenstockError:
    """Return the error for the deletion of an id that has an open transaction."""
    text = "the transactional id has an open transaction: stop its program, and run `penstock transaction abort ID`"
    return PenstockError(Reason.TRANSACTIONAL_ID_IN_USE, text)


def committed_already(end: EndTransactionResult) -> PenstockError:
    """Return the error for an abort that comes after the commit."""
    return PenstockError(Reason.TRANSACTION_COMMITTED, "the transaction is committed already", _next(end))


def was_aborted(end: EndTransactionResult, cause: str) -> PenstockError:
    """Return the error for a commit of an aborted transaction."""
    text = f"the transaction was aborted: {cause}" if cause else "the transaction was aborted"
    return PenstockError(Reason.TRANSACTION_ABORTED, text, {**_next(end), "cause": cause})


def _next(end: EndTransactionResult) -> dict[str, str]:
    producer_id, producer_epoch = end.following
    return {"producer_id": str(producer_id), "producer_epoch": str(producer_epoch), "visible": str(end.visible).lower()}


def still_ending(participant: Participant, error: PenstockError | None) -> PenstockError:
    """Return the error for a request that cannot wait longer for the end of the former transaction."""
    if isinstance(participant, TransactionGroupParticipant):
        where = f"group {participant.group_id!r}"
    else:
        where = f"partition {participant.partition} of topic {participant.topic_id.hex()}"
    why = "" if error is None else f" ({error.message})"
    text = f"the former transaction of this id has not ended in {where} yet{why}; try again"
    return PenstockError(Reason.TRANSACTION_ENDING, text)


# ---- The transitions


class TransactionStateChange(NamedTuple):
    """The state to write. A state of None deletes the id."""

    state: TransactionMetadata | None


class AnswerNeedingLeadershipProof(NamedTuple):
    """An answer that is right unless this coordinator was replaced unknowingly, and its successor has written more.

    A record that is committed after the request arrived proves that this coordinator was not replaced.
    """

    answer: Answer


class TransactionWaitReason(Enum):
    """What a request waits for."""

    END = "the transaction ends everywhere"
    PRODUCER_ID = "a new producer id"
    PAUSE = "commits are resumed"


Answer = TransactionKey | TransactionRegistrationStatus | EndTransactionResult | PenstockError
Step = TransactionStateChange | TransactionWaitReason | AnswerNeedingLeadershipProof | Answer


class TransactionStateTransitions:
    """The table of what each request does in each state.

    `is_known` says whether the metadata shows a participant, and `is_own` whether a producer id belongs to this cluster
    alone.
    """

    def __init__(
        self,
        is_known: Callable[[Participant], bool],
        last_epoch: int = LAST_EPOCH,
        most_participants: int = MAX_TRANSACTION_PARTICIPANTS,
        is_own: Callable[[int], bool] = lambda _: True,
    ) -> None:
        self._is_own = is_own
        self._is_known = is_known
        self._last_epoch = last_epoch
        self._most_participants = most_participants

    def decide(self, state: TransactionMetadata | None, request: Request, new_id: int | None) -> Step:
        """Return the answer to a request, or what must happen first. `new_id` is a producer id to continue with."""
        if isinstance(request, InitProducerEvent):
            return self._init(state, request, new_id)
        if isinstance(request, AddParticipantEvent):
            return (
                AnswerNeedingLeadershipProof(TransactionRegistrationStatus.ABORTED)
                if state is None
                else self._ask(state, request, new_id)
            )
        if state is None:
            return AnswerNeedingLeadershipProof(unknown_id())
        if isinstance(request, EndTransactionEvent):
            return self._finish(state, request, new_id)
        if isinstance(request, AcknowledgeAbortEvent):
            return _notice(state, request)
        if isinstance(request, ForceAbortEvent):
            return self._abort(state, request, new_id)
        if isinstance(request, DeleteTransactionalIdEvent):
            return self._delete(state, new_id)
        return _expire(state, request)

    def _delete(self, state: TransactionMetadata, new_id: int | None) -> Step:
        if state.state is TransactionPhase.OPEN:
            return still_open()
        return self._init(state, InitProducerEvent(NO_INSTANCE, state.timeout_ms, state.takeovers), new_id)

    def _init(self, state: TransactionMetadata | None, request: InitProducerEvent, new_id: int | None) -> Step:
        if state is None:
            if request.takeover:
                return taken(0)
            if new_id is None:
                return TransactionWaitReason.PRODUCER_ID
            initial = TransactionMetadata(new_id, 0, instance_id=request.instance_id, timeout_ms=request.timeout_ms)
            return _kept(TransactionStateChange(initial), request)
        if request.instance_id == state.instance_id:
            return TransactionWaitReason.END if state.is_decided else state.transaction
        if request.takeover != state.takeovers:  # it has not seen the latest takeover (rule 40)
            return taken(state.takeovers)
        if state.is_decided:
            return TransactionWaitReason.END
        successor = state._replace(
            instance_id=request.instance_id,
            timeout_ms=request.timeout_ms,
            takeovers=state.takeovers + 1,
            kept=None,
            unnoticed=None,
        )
        # Another cluster may use this producer id too, so replace it. That is done only at a takeover, after which no
        # client repeats a commit or an abort under the old id (rule 15).
        if not self._is_own(state.producer_id):
            if new_id is None:
                return TransactionWaitReason.PRODUCER_ID
            successor = successor._replace(next_producer_id=new_id)
        if state.state is TransactionPhase.OPEN:
            taken_over = self._decided(
                successor._replace(taken=True), TransactionPhase.ABORTING, "another instance took over", new_id
            )
            return _kept(taken_over, request)
        return _kept(self._raised(successor, PreviousTransactionOutcome.FENCED, new_id), request)

    def _ask(self, state: TransactionMetadata, request: AddParticipantEvent, new_id: int | None) -> Step:
        """Answer a participant's query (rule 34). Without a write, only facts that can never change are answered."""
        if request.transaction != state.transaction:
            return (
                TransactionRegistrationStatus.UNKNOWN
                if self._is_ahead(state, request.transaction)
                else TransactionRegistrationStatus.ABORTED
            )
        is_registered = request.participant in state.participants
        if state.is_decided:
            return (
                TransactionRegistrationStatus.COMMITTED
                if is_registered and state.state is TransactionPhase.COMMITTING
                else TransactionRegistrationStatus.ABORTED
            )
        if is_registered and not request.abort_cause:
            return TransactionRegistrationStatus.REGISTERED
        if not self._is_known(request.participant):  # this node's metadata is older, or the topic is gone
            return TransactionRegistrationStatus.UNKNOWN
        if not is_registered and len(state.participants) >= self._most_participants:
            return self._decided(state, TransactionPhase.ABORTING, self.too_many, new_id)
        joined = state._replace(state=TransactionPhase.OPEN, participants=state.participants | {request.participant})
        if request.abort_cause:
            return self._decided(joined, TransactionPhase.ABORTING, request.abort_cause, new_id)
        return TransactionStateChange(joined)

    def _finish(self, state: TransactionMetadata, request: EndTransactionEvent, new_id: int | None) -> Step:
        """Handle the producer's commit or abort, which may be a repetition for the previous transaction."""
        if request.transaction == state.transaction:
            if state.is_decided:  # the first decision stands (rule 35)
                return TransactionWaitReason.END
            if state.state is TransactionPhase.OPEN or request.participants:
                return self._finished(state, request, new_id)
            return self._raised(
                state,
                PreviousTransactionOutcome.COMMITTED if request.committed else PreviousTransactionOutcome.ABORTED,
                new_id,
            )
        if request.transaction == self._former(state):
            return outcome(
                state.last, request.committed, EndTransactionResult(state.transaction, visible=True), state.cause
            )
        if state.is_decided and request.transaction == state.following:
            return TransactionWaitReason.END
        if request.transaction.producer_id == state.producer_id and not self._is_ahead(state, request.transaction):
            return fenced()
        return AnswerNeedingLeadershipProof(self._not_known(state, request.transaction))

    def _finished(
        self, state: TransactionMetadata, request: EndTransactionEvent, new_id: int | None
    ) -> TransactionStateChange | TransactionWaitReason:
        """Decide as the client asks, or abort if there are too many participants. Those left out poll the outcome."""
        participants = state.participants | request.participants
        decision, cause = TransactionPhase.COMMITTING if request.committed else TransactionPhase.ABORTING, ""
        if len(participants) > self._most_participants:
            participants = state.participants | set(in_order(request.participants)[: self._most_participants])
            decision, cause = TransactionPhase.ABORTING, self.too_many
        return self._decided(state._replace(participants=participants), decision, cause, new_id)

    @property
    def too_many(self) -> str:
        """The cause of an abort at the limit of participants."""
        return f"it has more than {self._most_participants} partitions and groups"

    def _not_known(self, state: TransactionMetadata, transaction: TransactionKey) -> PenstockError:
        if self._is_ahead(state, transaction):
            return PenstockError(Reason.INVALID_ARGUMENT, f"epoch {transaction.producer_epoch} was not given out")
        return fenced()

    def _abort(self, state: TransactionMetadata, request: ForceAbortEvent, new_id: int | None) -> Step:
        if request.transaction != state.transaction or state.state is TransactionPhase.EMPTY:
            return AnswerNeedingLeadershipProof(EndTransactionResult(state.transaction, visible=True))
        if state.is_decided:
            return TransactionWaitReason.END
        return self._decided(state, TransactionPhase.ABORTING, request.cause, new_id)

    # ---- epochs (rule 32)

    def _decided(
        self, state: TransactionMetadata, decision: TransactionPhase, cause: str, new_id: int | None
    ) -> TransactionStateChange | TransactionWaitReason:
        """Decide an open transaction. In the last epoch the decision names the next producer id.

        `cause` explains an abort that the client did not ask for. A client that keeps its epoch would go on unaware in
        the next transaction, so its key moves from `kept` to `unnoticed`.
        """
        state = state._replace(kept=None, unnoticed=state.kept) if cause else state._replace(unnoticed=None)
        if state.producer_epoch < self._last_epoch:
            return TransactionStateChange(state._replace(state=decision, cause=cause))
        if new_id is None:
            return TransactionWaitReason.PRODUCER_ID
        return TransactionStateChange(state._replace(state=decision, cause=cause, next_producer_id=new_id))

    def _raised(
        self, state: TransactionMetadata, last: PreviousTransactionOutcome, new_id: int | None
    ) -> TransactionStateChange | TransactionWaitReason:
        """End a transaction without participants by raising the epoch, since its batches may still be in flight."""
        decided = self._decided(state, TransactionPhase.COMMITTING, "", new_id)
        if isinstance(decided, TransactionWaitReason) or decided.state is None:
            return decided
        return TransactionStateChange(ended(decided.state)._replace(last=last))

    def _former(self, state: TransactionMetadata) -> TransactionKey | None:
        """Return the transaction before the present one."""
        if state.producer_epoch:
            return TransactionKey(state.producer_id, state.producer_epoch - 1)
        return None if state.former_producer_id is None else TransactionKey(state.former_producer_id, self._last_epoch)

    def is_of_present_instance(self, state: TransactionMetadata, named: TransactionKey) -> bool:
        """Return whether the current instance may use this key: it was given it, and no other has begun since."""
        if state.taken:  # the transaction that is ending is its predecessor's, and so is the one before
            return named == state.following
        former = None if state.last is PreviousTransactionOutcome.FENCED else self._former(state)
        return named in {state.kept, state.unnoticed, former, state.transaction, state.following}

    def _is_ahead(self, state: TransactionMetadata, transaction: TransactionKey) -> bool:
        """Whether a transaction comes after the present one."""
        if transaction.producer_id == state.producer_id:
            return transaction.producer_epoch > state.producer_epoch
        return transaction.producer_id == state.next_producer_id


def _kept(
    change: TransactionStateChange | TransactionWaitReason, request: InitProducerEvent
) -> TransactionStateChange | TransactionWaitReason:
    """Note the epoch that the new instance will be given, if it keeps its epoch."""
    if isinstance(change, TransactionWaitReason) or change.state is None or not request.keeps_epoch:
        return change
    state = change.state
    return TransactionStateChange(state._replace(kept=state.following if state.is_decided else state.transaction))


def _notice(state: TransactionMetadata, request: AcknowledgeAbortEvent) -> Step:
    """Note that the client has noticed an abort. From now on it refers to the next transaction."""
    if request.kept not in {state.kept, state.unnoticed}:
        return AnswerNeedingLeadershipProof(fenced())
    if state.is_decided:
        return TransactionWaitReason.END
    if request.kept == state.kept:
        return EndTransactionResult(state.transaction, visible=True)
    return TransactionStateChange(state._replace(kept=request.kept, unnoticed=None))


def _expire(state: TransactionMetadata, request: ExpireTransactionalIdEvent) -> Step:
    if state.state is TransactionPhase.EMPTY and (state.is_deleted or state.updated_ms <= request.before_ms):
        return TransactionStateChange(None)
    return EndTransactionResult(state.transaction, visible=True)


def ended(state: TransactionMetadata) -> TransactionMetadata:
    """Return the state after a decided transaction has ended everywhere."""
    last_outcome = (
        PreviousTransactionOutcome.COMMITTED
        if state.state is TransactionPhase.COMMITTING
        else PreviousTransactionOutcome.ABORTED
    )
    has_new_id = state.next_producer_id is not None
    return state._replace(
        producer_id=state.following.producer_id,
        producer_epoch=state.following.producer_epoch,
        state=TransactionPhase.EMPTY,
        participants=frozenset(),
        last=PreviousTransactionOutcome.FENCED if state.taken else last_outcome,
        taken=False,
        started_ms=0,
        next_producer_id=None,
        former_producer_id=state.producer_id if has_new_id else None,
    )


def outcome(
    how: PreviousTransactionOutcome, committed: bool, end: EndTransactionResult, cause: str
) -> EndTransactionResult | PenstockError:
    """Return the answer to a client that asked for a commit or an abort."""
    if how is PreviousTransactionOutcome.FENCED:
        return fenced()
    if how is PreviousTransactionOutcome.COMMITTED:
        return end if committed else committed_already(end)
    return was_aborted(end, cause) if committed else end


def without_waiting(state: TransactionMetadata | None, request: Request) -> Answer | None:
    """Answer a request that has waited too long. The decision is final even before all participants have it."""
    if state is None or not state.is_decided or not isinstance(request, EndTransactionEvent | ForceAbortEvent):
        return None
    if request.transaction != state.transaction:
        return None
    end = EndTransactionResult(state.following, visible=False)
    if isinstance(request, ForceAbortEvent):
        return end
    return outcome(ended(state).last, request.committed, end, state.cause)
