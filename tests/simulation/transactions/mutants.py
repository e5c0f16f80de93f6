"""The table of deliberate bugs of transactions: each rule taken away, in coordinators, partitions, groups and programs.

They are the mutants of the checked model of these rules. Those that one partition can show alone are also in
tests/node/partitions/mutants.py.
"""

from collections.abc import Callable, Sequence
from functools import partial
from typing import Any

from penstock.node.coordinators.group.coordinator import GroupCoordinator
from penstock.node.coordinators.group.membership.core import InFlightOffsetCommits
from penstock.node.coordinators.group.offsets import staging_rules
from penstock.node.coordinators.group.offsets.committer import OffsetCommitHandler
from penstock.node.coordinators.group.offsets.records import OffsetsRecord, StagedOffsetsRecord
from penstock.node.coordinators.group.offsets.staging import TransactionalOffsetManager, TransactionEndWrite
from penstock.node.coordinators.group.offsets.staging_rules import GroupTransactionTracker
from penstock.node.coordinators.group.offsets.table import OpenGroupTransaction
from penstock.node.coordinators.transaction import coordinator as transaction_coordinator
from penstock.node.coordinators.transaction.coordinator import TransactionCoordinator
from penstock.node.coordinators.transaction.core import (
    Action,
    SendTransactionMarker,
    SendTransactionReply,
    TransactionCoordinatorCore,
)
from penstock.node.coordinators.transaction.records import in_order
from penstock.node.coordinators.transaction.states import (
    AddParticipantEvent,
    EndTransactionEvent,
    InitProducerEvent,
    TransactionMetadata,
    TransactionPhase,
)
from penstock.node.coordinators.transaction.transitions import (
    AnswerNeedingLeadershipProof,
    EndTransactionResult,
    Step,
    TransactionStateChange,
    TransactionStateTransitions,
    TransactionWaitReason,
    fenced,
)
from penstock.node.kafka import late_requests
from penstock.node.kafka.late_requests import LateRequestFence, ProducerProgress
from penstock.node.kafka.records.sequences import BatchArrival, RefusedBatchTracker, TransactionEpochStamper
from penstock.node.partitions import producer_state
from penstock.node.partitions.participant import PartitionTransactionManager
from penstock.node.partitions.transaction_ports import CurrentTransaction, TransactionKey, TransactionRegistrationStatus
from penstock.node.partitions.transactions import PartitionTransactionTracker
from tests.mutation import Mutant, failures
from tests.node.partitions import mutants as of_partition
from tests.simulation.transactions import run
from tests.simulation.transactions.world import World

_mutant = partial(Mutant, worlds=failures(run), budget=800)


# ---- coordinators of transactions

_is_of_present_instance, _check_offsets = (
    TransactionStateTransitions.is_of_present_instance,
    late_requests.check_offsets,
)
_advance, _init, _ask, _finish = (
    TransactionCoordinatorCore._advance,
    TransactionStateTransitions._init,
    TransactionStateTransitions._ask,
    TransactionStateTransitions._finish,
)
_finished, _decided = TransactionStateTransitions._finished, TransactionStateTransitions._decided


def _same_epoch(state: TransactionMetadata) -> TransactionKey:
    return state.transaction


def _empty_end_is_nothing(
    self: TransactionStateTransitions, state: TransactionMetadata, request: EndTransactionEvent, new_id: int | None
) -> Step:
    if request.transaction == state.transaction and state.state is TransactionPhase.EMPTY:
        return EndTransactionResult(state.transaction, visible=True)
    return _finish(self, state, request, new_id)


def _forgets_the_named(
    self: TransactionStateTransitions, state: TransactionMetadata, request: EndTransactionEvent, new_id: int | None
) -> Step:
    return _finished(self, state, request._replace(participants=frozenset()), new_id)


def _early(tell: Callable[[Any, TransactionMetadata], Sequence[Action]]) -> Callable[..., list[Action]]:
    """Return an `_advance` that tells something about each change when it is written, not when it is committed."""

    def advance(self: TransactionCoordinatorCore, transactional_id: str, activity: Any) -> list[Action]:
        early: list[Action] = []
        for one in [] if activity.is_writing else activity.waiting:
            step = self._decide(self._table.get(transactional_id), one, activity)
            if isinstance(step, TransactionStateChange) and step.state is not None:
                early += tell(one, step.state)
        return early + _advance(self, transactional_id, activity)

    return advance


def _identity(one: Any, state: TransactionMetadata) -> Sequence[Action]:
    is_known = isinstance(one.request, InitProducerEvent) and state.state is TransactionPhase.EMPTY
    return [SendTransactionReply(one.ticket, state.transaction)] if is_known else []


def _registration(one: Any, state: TransactionMetadata) -> Sequence[Action]:
    is_known = isinstance(one.request, AddParticipantEvent) and state.state is TransactionPhase.OPEN
    return [SendTransactionReply(one.ticket, TransactionRegistrationStatus.REGISTERED)] if is_known else []


def _decision(one: Any, state: TransactionMetadata) -> Sequence[Action]:
    committed = state.state is TransactionPhase.COMMITTING
    return [
        SendTransactionMarker(state.transaction, to, committed)
        for to in in_order(state.participants)
        if state.is_decided
    ]


def _last_decision_stands(
    self: TransactionStateTransitions, state: TransactionMetadata, request: EndTransactionEvent, new_id: int | None
) -> Step:
    wanted = TransactionPhase.COMMITTING if request.committed else TransactionPhase.ABORTING
    if request.transaction == state.transaction and state.is_decided and state.state is not wanted:
        return TransactionStateChange(state._replace(state=wanted))
    return _finish(self, state, request, new_id)


def _takes_over_at_once(
    self: TransactionStateTransitions, state: TransactionMetadata | None, request: InitProducerEvent, new_id: int | None
) -> Step:
    step = _init(self, state, request, new_id)
    return state.following if step is TransactionWaitReason.END and state is not None else step


def _any_takes_over(
    self: TransactionStateTransitions, state: TransactionMetadata | None, request: InitProducerEvent, new_id: int | None
) -> Step:
    return _init(self, state, request if state is None else request._replace(takeover=state.takeovers), new_id)


def _aborted_where_not_registered(
    self: TransactionStateTransitions, state: TransactionMetadata, request: AddParticipantEvent, new_id: int | None
) -> Step:
    is_open = state.state is TransactionPhase.OPEN and request.transaction == state.transaction
    if is_open and request.participant not in state.participants:
        return TransactionRegistrationStatus.ABORTED
    return _ask(self, state, request, new_id)


def _always_sure(self: TransactionCoordinatorCore, state: TransactionMetadata | None, one: Any, activity: Any) -> Step:
    step = self._transitions.decide(state, one.request, activity.new_producer_id)
    return step.answer if isinstance(step, AnswerNeedingLeadershipProof) else step


def _nothing_is_deleted(image: Any, participant: Any) -> bool:
    return False


# ---- groups

_build = TransactionEndWrite.build


def _takes_nothing_over(self: TransactionalOffsetManager) -> None:
    for place, staged in self._table.open_transactions():
        self._membership.commit_began(place.group_id, sorted(staged.partitions))


def _admits_all(self: OffsetCommitHandler, call: Any, request: Any, *, beside_members: bool) -> None:
    self.membership.commit_began(call.group_id, call.partitions)


def _leaves_no_fence(place: OpenGroupTransaction, now_ms: int) -> StagedOffsetsRecord:
    return StagedOffsetsRecord(place.group_id, place.transaction.producer_id, None)


def _settles_at_once(self: TransactionEndWrite, offsets: Any) -> Sequence[OffsetsRecord]:
    records = _build(self, offsets)
    if records:
        done, self._done = self._done, lambda freed, error: None
        done(self._freed(), None)
    return records


async def _reads_at_once(self: GroupCoordinator, *arguments: Any) -> None:
    return None


# ---- producers of Kafka's


def _takes_any_first(self: TransactionEpochStamper, *arguments: Any) -> None:
    """Take the first batch that comes."""


def _trusts_connections(self: TransactionEpochStamper, *arguments: Any) -> None:
    """Nothing is late."""


def _came_before(self: RefusedBatchTracker, arrival: BatchArrival) -> bool:
    return arrival.base_sequence in self._refused.get(arrival.producer, {})


def _hears_all(self: LateRequestFence, *arguments: Any, **options: Any) -> None:
    """Nothing is late."""


def _vouches_for_ever(self: ProducerProgress, present: TransactionKey, *, committed: bool) -> bool:
    return present >= self.begun


def _is_another(
    self: TransactionCoordinator, transactional_id: str, named: TransactionKey, request: InitProducerEvent
) -> None:
    state = self._table.get(transactional_id)
    if state is None or not self._transitions.is_of_present_instance(state, named):
        raise fenced()


def _knows_no_aborts(self: TransactionStateTransitions, state: TransactionMetadata, named: TransactionKey) -> bool:
    return named in {state.kept, state.transaction, state.following}


def _knows_no_takeover(self: TransactionStateTransitions, state: TransactionMetadata, named: TransactionKey) -> bool:
    return _is_of_present_instance(self, state._replace(taken=False), named)


def _hears_of_no_abort(coordinator: Any, request: Any, present: CurrentTransaction, *arguments: Any) -> None:
    first = CurrentTransaction(TransactionKey(request.producer_id, request.producer_epoch))
    _check_offsets(coordinator, request, first, *arguments)


def _goes_unnoticed(
    self: TransactionStateTransitions,
    state: TransactionMetadata,
    decision: TransactionPhase,
    cause: str,
    new_id: int | None,
) -> TransactionStateChange | TransactionWaitReason:
    step = _decided(self, state, decision, cause, new_id)
    if isinstance(step, TransactionStateChange) and step.state is not None and step.state.unnoticed is not None:
        return TransactionStateChange(step.state._replace(kept=step.state.unnoticed, unnoticed=None))
    return step


async def _is_sure(self: TransactionCoordinator, transactional_id: str, find: Callable[[], Any]) -> Any:
    return find()


# ---- programs


def _any_part(self: World, work: Any) -> bool:
    return True


def _goes_on(self: World, work: Any, *, committed: bool) -> int:
    return work.position + 1


MUTANTS = [
    _mutant(
        "32 the epoch stays",
        "32",
        "the next transaction has the epoch of the former one",
        ((TransactionMetadata, "following", property(_same_epoch)),),
    ),
    _mutant(
        "32 an empty end is nothing",
        "32",
        "the end of a transaction in which nothing is registered does not raise the epoch",
        ((TransactionStateTransitions, "_finish", _empty_end_is_nothing),),
    ),
    _mutant(
        "32 an epoch is told early",
        "32",
        "a program is told its epoch before it is committed",
        ((TransactionCoordinatorCore, "_advance", _early(_identity)),),
    ),
    _mutant(
        "33 results before the registration",
        "33",
        "parts of a transaction are acknowledged before they are registered",
        (
            (PartitionTransactionManager, "lets_pass", of_partition.lets_all_pass),
            (GroupTransactionTracker, "may_answer", lambda self, place: True),
        ),
    ),
    _mutant(
        "33 nobody hears of what is named",
        "33",
        "the partitions and groups that a program names at the end are not told the outcome",
        ((TransactionStateTransitions, "_finished", _forgets_the_named),),
    ),
    _mutant(
        "33 a registration is answered early",
        "33",
        "a participant is told that it is registered before that is committed",
        ((TransactionCoordinatorCore, "_advance", _early(_registration)),),
    ),
    _mutant(
        "34 nobody asks",
        "34",
        "new leaders do not ask about the transactions that they find",
        (
            (PartitionTransactionTracker, "__init__", of_partition.asks_only_for_its_own),
            (TransactionalOffsetManager, "_take_over", _takes_nothing_over),
        ),
    ),
    _mutant(
        "34 aborted where it is not registered",
        "34",
        "a coordinator says that an open transaction was aborted, because the participant is not registered",
        ((TransactionStateTransitions, "_ask", _aborted_where_not_registered),),
    ),
    _mutant(
        "34 always sure",
        "34",
        "a coordinator that was replaced answers what its successor knows better",
        ((TransactionCoordinatorCore, "_decide", _always_sure),),
    ),
    _mutant(
        "35 markers before the decision",
        "35",
        "participants are told of a decision before it is committed",
        ((TransactionCoordinatorCore, "_advance", _early(_decision)),),
    ),
    _mutant(
        "35 the last decision stands",
        "35",
        "a later end replaces the decision",
        ((TransactionStateTransitions, "_finish", _last_decision_stands),),
    ),
    _mutant(
        "36 markers end any transaction",
        "36",
        "a marker ends whatever transaction of the producer is open",
        ((PartitionTransactionTracker, "on_end", of_partition.ends_any),),
    ),
    _mutant(
        "36 markers leave no fence",
        "36",
        "batches of a transaction are appended after its marker",
        ((producer_state, "check", of_partition.fences_nothing),),
    ),
    _mutant(
        "36 markers are shown early",
        "36",
        "the end is acknowledged before the marker is committed",
        ((PartitionTransactionManager, "_answer_when_committed", of_partition.answers_at_once),),
    ),
    _mutant(
        "37 the next one joins",
        "37",
        "a batch of the next transaction is appended while the former one is open",
        ((PartitionTransactionTracker, "refusal", of_partition.lets_the_next_join),),
    ),
    _mutant(
        "38 markers count early",
        "38",
        "a marker above the high watermark moves the last stable offset",
        ((PartitionTransactionTracker, "last_stable_offset", of_partition.counts_open_ones),),
    ),
    _mutant(
        "39 offsets leave no fence",
        "39",
        "a group forgets a transaction when its offsets are settled",
        ((staging_rules, "fence", _leaves_no_fence),),
    ),
    _mutant(
        "20 offsets of anybody",
        "20",
        "offsets are staged for members that do not own the partition",
        ((OffsetCommitHandler, "_admit", _admits_all),),
    ),
    _mutant(
        "31 moves with staged offsets",
        "31",
        "a partition changes its owner while offsets are staged for it",
        ((InFlightOffsetCommits, "__contains__", lambda self, partition: False),),
    ),
    _mutant(
        "31 positions before the end",
        "31",
        "a program reads its position while offsets are staged",
        ((GroupCoordinator, "settled", _reads_at_once),),
    ),
    _mutant(
        "31 settled before it is committed",
        "31",
        "staged offsets count as settled when their end is appended",
        ((TransactionEndWrite, "build", _settles_at_once),),
    ),
    _mutant(
        "40 takes over at once",
        "40",
        "a takeover is answered before the former transaction has ended",
        ((TransactionStateTransitions, "_init", _takes_over_at_once),),
    ),
    _mutant(
        "40 any takeover counts",
        "40",
        "a late message of a former process takes the id from its successor",
        ((TransactionStateTransitions, "_init", _any_takes_over),),
    ),
    _mutant(
        "34 refuses for good without a write",
        "34",
        "a coordinator that was replaced tells a healthy producer of Kafka's that it was fenced",
        ((TransactionCoordinator, "_surely", _is_sure),),
    ),
    _mutant(
        "40 a repeated renewal is another one",
        "40",
        "a producer that renews its epoch and gets no answer is fenced by itself",
        ((TransactionCoordinator, "_check_present", _is_another),),
        first_seed=87,
    ),
    _mutant(
        "40 an abort counts as a takeover",
        "40",
        "a producer of Kafka's cannot renew its epoch when others have aborted its transaction",
        ((TransactionStateTransitions, "is_of_present_instance", _knows_no_aborts),),
    ),
    _mutant(
        "40 an abort goes unnoticed",
        "40",
        "when others have aborted a transaction of a producer that keeps its epoch, its rest gets into the next one",
        ((TransactionStateTransitions, "_decided", _goes_unnoticed),),
    ),
    _mutant(
        "40 the replaced renew their epoch",
        "40",
        "a producer that renews its epoch while its successor's takeover aborts its transaction fences that successor",
        ((TransactionStateTransitions, "is_of_present_instance", _knows_no_takeover),),
        first_seed=151,
    ),
    _mutant(
        "45 late offsets of aborted transactions",
        "45",
        "offsets that were stuck since before an abort are committed with the next transaction",
        ((late_requests, "check_offsets", _hears_of_no_abort),),
        first_seed=139,
    ),
    _mutant(
        "45 any batch is the first",
        "45",
        "a producer's second batch is taken in the place of the first",
        ((TransactionEpochStamper, "_check_first", _takes_any_first),),
    ),
    _mutant(
        "45 any order counts as coming again",
        "45",
        "a batch that comes again is taken before the one that it follows",
        ((RefusedBatchTracker, "is_next", _came_before),),
    ),
    _mutant(
        "45 late batches of aborted transactions",
        "45",
        "a batch that was stuck since before an abort gets into the next transaction",
        ((TransactionEpochStamper, "_check_connection", _trusts_connections),),
        first_seed=327,
    ),
    _mutant(
        "45 late ends count",
        "45",
        "a late request ends the next transaction, or takes over from its successor",
        ((LateRequestFence, "check", _hears_all),),
    ),
    _mutant(
        "45 a connection vouches for ever",
        "45",
        "a late request ends a later transaction than the one that its connection has reached",
        ((ProducerProgress, "may_end", _vouches_for_ever),),
    ),
    _mutant(
        "41 waits for deleted topics",
        "41",
        "the end of a transaction waits for a topic that was deleted",
        ((transaction_coordinator, "_is_deleted", _nothing_is_deleted),),
    ),
    _mutant(
        "commits too early",
        "33",
        "a program commits before every part is acknowledged",
        ((World, "_is_complete", _any_part),),
    ),
    _mutant(
        "goes on after an abort",
        "31",
        "after an abort a program reads on from where it stood",
        ((World, "_position_after", _goes_on),),
    ),
]
