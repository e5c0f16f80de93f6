"""The coordinator of the transactional ids of one partition of __transactions, for one leadership of this node.

Does the I/O for the state machine in `core`: writes records, sends markers to a transaction's participants (partitions
and groups), gets producer ids, and answers. Its life cycle is in `internal_log.coordinator`. Loop thread only.

Each transaction has its own producer epoch, so a TransactionKey (producer id and epoch) names it. Older Kafka clients
keep one epoch for all their transactions; `kept` is the key that they send. If such a client's transaction is aborted
without its request, the key is `unnoticed`: it is refused until the client aborts too, or renews its epoch. An
"instance" is one producer that has used a transactional id. "Decided" means that the commit or abort is in the log.

Rule numbers refer to docs/internals/replication-rules.md.
"""

import asyncio
import logging
from collections import Counter, deque
from collections.abc import Awaitable, Callable
from contextlib import AbstractAsyncContextManager, nullcontext
from dataclasses import dataclass
from functools import partial
from heapq import nsmallest
from typing import Any, cast

from penstock.node.coordinators.internal_log.coordinator import BaseCoordinator, CoordinatorState
from penstock.node.coordinators.transaction import messages
from penstock.node.coordinators.transaction.core import (
    EXPIRED_AT_ONCE,
    Action,
    AllocateProducerId,
    SendTransactionMarker,
    SendTransactionReply,
    TransactionCoordinatorCore,
    WriteTransactionState,
)
from penstock.node.coordinators.transaction.records import TransactionStateRecord, TransactionStateTable, is_in_use
from penstock.node.coordinators.transaction.states import (
    LAST_EPOCH,
    AcknowledgeAbortEvent,
    AddParticipantEvent,
    DeleteTransactionalIdEvent,
    EndTransactionEvent,
    ForceAbortEvent,
    InitProducerEvent,
    Request,
    TransactionMetadata,
    TransactionPhase,
)
from penstock.node.coordinators.transaction.transactions_log import TransactionLogWrite, TransactionLogWriter, load
from penstock.node.coordinators.transaction.transitions import (
    EndTransactionResult,
    TransactionStateTransitions,
    fenced,
    still_open,
    unknown_id,
    was_aborted,
)
from penstock.node.partitions import Partition
from penstock.node.partitions.cleanup.cleaner import RetentionClock
from penstock.node.partitions.transaction_ports import (
    CurrentTransaction,
    Participant,
    TransactionGroupParticipant,
    TransactionKey,
    TransactionRegistrationStatus,
)
from penstock.node.process.clock import monotonic_ms
from penstock.protocol.count_limits import Count, CountLimit
from penstock.protocol.errors import PenstockError
from penstock.protocol.limits import MAX_TRANSACTION_TIMEOUT_MS, MAX_TRANSACTIONAL_IDS
from penstock.protocol.reasons import Reason
from penstock.raft.metadata.image import TRANSACTIONS_TOPIC, MetadataImage
from penstock.v1 import transaction_service_pb2 as pb

LOG = logging.getLogger("penstock.node.coordinators.transaction.coordinator")
EXPIRY_MS = 7 * 24 * 3_600_000
EXPIRY_CHECK_MS = 30_000
UNFINISHED = 10
"""The maximum number of unfinished participants that a summary lists."""


type SendEnd = Callable[[TransactionKey, Participant, bool, Callable[[PenstockError | None], None]], None]
"""Tells a participant, on whatever node it is, how a transaction ended; True: committed.

The callback is called once: with None when the participant shows the end, else with an error. The coordinator repeats
what failed.
"""


async def _no_wait(version: int) -> None:
    del version


@dataclass(frozen=True, slots=True)
class TransactionCoordinatorDependencies:
    """What a transaction coordinator needs from its node.

    `new_producer_id(index, count)` returns an id with `id % count == index`, so that a producer id alone tells which
    partition of __transactions coordinates it.
    """

    node_id: int
    image: Callable[[], MetadataImage]
    send_end: SendEnd
    new_producer_id: Callable[[int, int], Awaitable[int]]
    wall: RetentionClock
    expiry_ms: int = EXPIRY_MS
    """A transactional id that is not used for this time is forgotten."""
    last_epoch: int = LAST_EPOCH  # after this producer epoch, a transactional id gets a new producer id
    await_metadata: Callable[[int], Awaitable[object]] = _no_wait
    """Returns when the node's metadata has this version. Raises TimeoutError."""
    max_timeout_ms: int = MAX_TRANSACTION_TIMEOUT_MS
    """The longest timeout that a producer may ask for. Producers that began with a longer one keep it."""
    most_ids: int = MAX_TRANSACTIONAL_IDS
    """The limit on transactional ids, for all coordinators together."""
    keep_ms: int = EXPIRY_MS
    """An id that was used within this time is not evicted."""
    is_own_producer_id: Callable[[int], bool] = lambda _: True
    """Returns False for a producer id that another cluster may have too."""
    admission: Callable[[str], AbstractAsyncContextManager[None]] = lambda _: nullcontext()
    """A new transactional id is written within this block. See `TransactionalIdQuota.admission`."""


_FINAL_REASONS = frozenset({Reason.PRODUCER_FENCED, Reason.UNKNOWN_TRANSACTIONAL_ID, Reason.TRANSACTION_ABORTED})
_NONE = TransactionKey(-1, -1)  # names no transaction


class TransactionCoordinator(BaseCoordinator):
    """The coordinator of the ids of one __transactions partition. Starts to load when it is created."""

    def __init__(
        self, partition: Partition, leader_epoch: int, dependencies: TransactionCoordinatorDependencies
    ) -> None:
        super().__init__(partition, leader_epoch)
        self._dependencies = dependencies
        self._core: TransactionCoordinatorCore
        self._transitions: TransactionStateTransitions
        self._table = TransactionStateTable()
        self._log: TransactionLogWriter | None = None
        self._partitions = 0  # the number of partitions of __transactions
        self._actions: deque[Action] = deque()
        self._is_acting = False
        self._expire_ms = 0
        self._spawn(self._load_and_serve())

    # ---- loading and closing

    async def _load_and_serve(self) -> None:
        table = await self._load_table(load, LOG)
        if table is None:
            return
        self._start_serving(table)

    def _start_serving(self, table: TransactionStateTable) -> None:
        image = self._dependencies.image
        self._partitions = len(image().topics[self.partition.key.topic_id].partitions)
        self._transitions = TransactionStateTransitions(
            partial(_is_known, image), self._dependencies.last_epoch, is_own=self._dependencies.is_own_producer_id
        )
        # This coordinator's share of the limit, rounded up.
        most_ids = -(-self._dependencies.most_ids // self._partitions)
        self._table = table
        self._core = TransactionCoordinatorCore(table, self._transitions, partial(_is_deleted, image), most_ids)
        self._log = TransactionLogWriter(table, self._append, self._on_log_lost)
        self.state = CoordinatorState.ACTIVE
        LOG.debug("coordinating the transactions of partition %s in epoch %d", self.partition.name, self.leader_epoch)
        self._act(self._core.begin(monotonic_ms()))

    def _stop_serving(self, error: PenstockError) -> None:
        if self._log is not None:
            self._log.close(error)
            self._act(self._core.close(error))

    # ---- for the service

    async def init(self, request: pb.InitTransactionsRequest) -> pb.InitTransactionsResponse:
        """See TransactionService.InitTransactions."""
        event = messages.read_init(request, self._dependencies.max_timeout_ms)
        transaction = await self._init(request.transactional_id, event)
        return pb.InitTransactionsResponse(
            producer_id=transaction.producer_id,
            producer_epoch=transaction.producer_epoch,
            coordinator=self._dependencies.node_id,
        )

    def has(self, transactional_id: str) -> bool:
        """Return whether this transactional id has been used, and is not deleted."""
        self._check_active()
        return is_in_use(self._table.get(transactional_id))

    async def take_over(
        self, transactional_id: str, request: InitProducerEvent, present: TransactionKey | None = None
    ) -> TransactionKey:
        """Initialize a Kafka producer. Unlike Penstock's own clients, it replaces the current instance unconditionally.

        `present` is the client's last producer id and epoch, if it only renews its epoch (KIP-360). The instance id is
        then derived from them, so that a repeated request gets the same answer. Raises PRODUCER_FENCED if there was
        another instance since.
        """
        messages.check_transactional_id(transactional_id)
        self._check_active()
        if present is not None:
            request = request._replace(instance_id=f"continues {present.producer_id}/{present.producer_epoch}")
            await self._surely(transactional_id, partial(self._check_present, transactional_id, present, request))
        state = self._table.get(transactional_id)
        takeover = None if state is None else state.takeovers
        return await self._init(transactional_id, request._replace(takeover=takeover))

    async def _init(self, transactional_id: str, request: InitProducerEvent) -> TransactionKey:
        async with nullcontext() if self.has(transactional_id) else self._dependencies.admission(transactional_id):
            transaction: TransactionKey = await self._request(transactional_id, request)
        return transaction

    def _check_present(self, transactional_id: str, named: TransactionKey, request: InitProducerEvent) -> None:
        """Check that a client still has its transactional id. It may have reinitialized and missed the answer."""
        state = self._table.get(transactional_id)
        if state is None or request.instance_id == state.instance_id:
            return
        if not self._transitions.is_of_present_instance(state, named):
            raise fenced()

    async def _surely[Found](self, transactional_id: str, find: Callable[[], Found]) -> Found:
        """Return what `find` finds in the committed state.

        If this coordinator was replaced without knowing it, its successor may have newer state. So it gives a final
        refusal only after it has committed a record, as it does with other requests (rule 34).
        """
        try:
            return find()
        except PenstockError as error:
            if error.reason not in _FINAL_REASONS:
                raise
        try:
            # An abort of no transaction changes nothing, but it is answered only after a record is committed.
            await self._request(transactional_id, ForceAbortEvent(_NONE, ""))
        except PenstockError as error:
            if error.reason not in _FINAL_REASONS:  # nothing was committed
                text = f"this coordinator may have been replaced; try again: {error.message}"
                raise PenstockError(Reason.LEADER_NOT_AVAILABLE, text) from error
        return find()

    def present(self, transactional_id: str, kept: TransactionKey) -> TransactionKey:
        """Return the transaction meant by a producer that keeps its epoch across transactions.

        Raises TRANSACTION_ENDING until the former one has ended everywhere, TRANSACTION_ABORTED if the producer has not
        noticed that, PRODUCER_FENCED, UNKNOWN_TRANSACTIONAL_ID.
        """
        transaction = self._meant(transactional_id, kept)
        if self._find(transactional_id).is_decided:
            raise PenstockError(Reason.TRANSACTION_ENDING, "the former transaction has not ended everywhere; try again")
        return transaction

    def _meant(self, transactional_id: str, kept: TransactionKey) -> TransactionKey:
        state = self._find(transactional_id)
        if state.unnoticed == kept:
            raise was_aborted(EndTransactionResult(state.transaction, visible=not state.is_decided), state.cause)
        if state.kept != kept:
            raise fenced()
        return state.transaction

    async def find_present(self, transactional_id: str, kept: TransactionKey) -> CurrentTransaction:
        """Like `present`, but raise a final error only after confirming that this coordinator was not replaced."""
        transaction = await self._surely(transactional_id, partial(self.present, transactional_id, kept))
        return CurrentTransaction(transaction, self._table.committed_since(transactional_id))

    def transaction_of(self, transactional_id: str, kept: TransactionKey) -> TransactionKey | None:
        """Return the present transaction if `kept` is in use, else None. Also None while this does not serve."""
        state = self._table.get(transactional_id) if self.state is CoordinatorState.ACTIVE else None
        return state.transaction if state is not None and state.kept == kept else None

    def has_participant(self, transactional_id: str, participant: Participant) -> bool:
        """Return whether a participant is in the id's current transaction. False while this does not serve."""
        state = self._table.get(transactional_id) if self.state is CoordinatorState.ACTIVE else None
        return state is not None and participant in state.participants

    def owner(self, producer_id: int) -> str | None:
        """Return the transactional id that has a producer id, or None."""
        self._check_active()
        return self._table.owner(producer_id)

    async def finish(
        self, transactional_id: str, transaction: TransactionKey, *, committed: bool, is_kept: bool
    ) -> EndTransactionResult:
        """End a transaction for a Kafka client. `is_kept` says that the client keeps its epoch."""
        if is_kept:
            return await self._finish_kept(transactional_id, transaction, committed=committed)
        ended: EndTransactionResult = await self._request(transactional_id, EndTransactionEvent(transaction, committed))
        return ended

    async def _finish_kept(
        self, transactional_id: str, kept: TransactionKey, *, committed: bool
    ) -> EndTransactionResult:
        """End the transaction of a client that keeps its epoch. Its abort also acknowledges one made by others."""
        ended: EndTransactionResult | None = None
        if committed or not self._has_unnoticed(transactional_id, kept):
            transaction = await self._surely(transactional_id, partial(self._meant, transactional_id, kept))
            self._check_decision(transactional_id, committed=committed)
            ended = await self._request(transactional_id, EndTransactionEvent(transaction, committed))
        if ended is None or (not committed and self._has_unnoticed(transactional_id, kept)):
            ended = await self._request(transactional_id, AcknowledgeAbortEvent(kept))
        return ended

    def _has_unnoticed(self, transactional_id: str, kept: TransactionKey) -> bool:
        return self._find(transactional_id).unnoticed == kept

    def _check_decision(self, transactional_id: str, *, committed: bool) -> None:
        """Raise TRANSACTION_ENDING if the client must mean the next transaction, and not the decided one.

        That is so if it asks for the opposite outcome, or if the decided one belongs to the producer that it replaced.
        The client can be ahead of this state after a failover: the former coordinator may have told it that the
        decided one has ended everywhere, which is written to the log only with the next record.
        """
        state = self._find(transactional_id)
        if state.is_decided and (state.taken or (state.state is TransactionPhase.COMMITTING) is not committed):
            raise PenstockError(Reason.TRANSACTION_ENDING, "the former transaction has not ended everywhere; try again")

    async def end(self, request: pb.EndTransactionRequest) -> pb.EndTransactionResponse:
        """See TransactionService.EndTransaction. Answers after about a second even if markers are still missing."""
        if request.partitions:
            await self._await_metadata(request.metadata_version)
        event = messages.read_end(request, self._dependencies.image())
        end: EndTransactionResult = await self._request(request.transactional_id, event)
        return pb.EndTransactionResponse(
            producer_id=end.following.producer_id,
            producer_epoch=end.following.producer_epoch,
            visible=end.visible,
            coordinator=self._dependencies.node_id,
        )

    async def _await_metadata(self, version: int) -> None:
        """Wait until this node knows the topics that a client has seen. Raises METADATA_BEHIND."""
        if self._dependencies.image().version >= version:
            return
        try:
            await self._dependencies.await_metadata(version)
        except TimeoutError:
            text = f"this node does not have metadata version {version} yet; try again"
            raise PenstockError(Reason.METADATA_BEHIND, text) from None

    async def abort(self, transactional_id: str) -> pb.AbortTransactionResponse:
        """Abort the present transaction for an operator. Without one, nothing happens."""
        state = self._find_in_use(transactional_id)
        end: EndTransactionResult = await self._request(
            transactional_id, ForceAbortEvent(state.transaction, "an operator aborted it")
        )
        return pb.AbortTransactionResponse(visible=end.visible)

    async def delete(self, request: pb.DeleteTransactionalIdRequest) -> pb.DeleteTransactionalIdResponse:
        """See TransactionService.DeleteTransactionalId."""
        state = self._find_in_use(request.transactional_id)
        if not request.validate_only:
            await self._request(request.transactional_id, DeleteTransactionalIdEvent())
        elif state.state is TransactionPhase.OPEN:
            raise still_open()
        return pb.DeleteTransactionalIdResponse()

    async def _request(self, transactional_id: str, request: Request) -> Any:
        self._check_active()
        answer: asyncio.Future[Any] = asyncio.get_running_loop().create_future()
        self._act(self._core.request(transactional_id, request, answer, monotonic_ms()))
        try:
            return await answer
        finally:
            if answer.cancelled() and self.state is CoordinatorState.ACTIVE:
                self._core.withdraw(transactional_id, answer)

    def describe(self, transactional_id: str) -> pb.DescribeTransactionResponse:
        """Describe a transactional id. Raises UNKNOWN_TRANSACTIONAL_ID."""
        state = self._find_in_use(transactional_id)
        return pb.DescribeTransactionResponse(
            transaction=self._summary(transactional_id, state),
            participants=messages.participants(state, self._core.missing(transactional_id), self._dependencies.image()),
            started_ms=state.started_ms,
            updated_ms=state.updated_ms,
            cause=state.cause,
            instance_id=state.instance_id,
        )

    def summaries(self, selection: messages.TransactionListFilter = messages.EVERY) -> list[pb.TransactionSummary]:
        """Return the chosen transactional ids of this coordinator, in order."""
        self._check_active()
        now_ms = self._dependencies.wall.now_ms()
        ids = nsmallest(selection.limit, (name for name, state in self._table if selection.has(name, state, now_ms)))
        return [self._summary(transactional_id, self._find(transactional_id)) for transactional_id in ids]

    def unfinished(self) -> dict[str, TransactionMetadata]:
        """Return the ids whose transaction is open, or has not ended everywhere; none while this does not serve."""
        return self._core.unfinished() if self.state is CoordinatorState.ACTIVE else {}

    def counts(self) -> list[Count]:
        """Return the number of ids, and the size of the largest recent transaction. [] unless active."""
        if self.state is not CoordinatorState.ACTIVE:
            return []
        holder = f"the coordinator of partition {self.partition.key.partition} of {TRANSACTIONS_TOPIC}"
        return [self._core.count(holder), self._core.largest(monotonic_ms())]

    def count_by(self, prefixes: list[str]) -> Counter[str]:
        """See `TransactionStateTable.count_by`."""
        return self._table.count_by(prefixes)

    def _summary(self, transactional_id: str, state: TransactionMetadata) -> pb.TransactionSummary:
        dependencies = self._dependencies
        summary = messages.summary(transactional_id, state, dependencies.node_id, dependencies.wall.now_ms())
        if state.is_decided:
            participants = messages.participants(state, self._core.missing(transactional_id), dependencies.image())
            summary.unfinished.extend([one for one in participants if not one.ended][:UNFINISHED])
        return summary

    def _find(self, transactional_id: str) -> TransactionMetadata:
        self._check_active()
        messages.check_transactional_id(transactional_id)
        state = self._table.get(transactional_id)
        if state is None:
            raise unknown_id(transactional_id)
        return state

    def _find_in_use(self, transactional_id: str) -> TransactionMetadata:
        state = self._find(transactional_id)
        if state.is_deleted:
            raise unknown_id(transactional_id)
        return state

    def _check_active(self) -> None:
        if self.state is CoordinatorState.LOADING:
            text = f"the coordinator of {self.partition.key} is still loading its transactions; try again"
            raise PenstockError(Reason.COORDINATOR_LOADING, text)
        if self.state is CoordinatorState.CLOSED:
            text = f"this node no longer coordinates the transactions of {self.partition.key}; try again"
            raise PenstockError(Reason.LEADER_NOT_AVAILABLE, text)

    # ---- for CommitPause, while this serves

    def pause_commits(self) -> None:
        """Decide no further commit."""
        self._core.pause_commits()

    def resume_commits(self) -> None:
        """Decide the commits that have waited."""
        self._act(self._core.resume_commits(monotonic_ms()))

    def committing(self) -> dict[str, PenstockError | None]:
        """See `TransactionCoordinatorCore.committing`."""
        return self._core.committing()

    # ---- for participants

    def ask(
        self, transaction: TransactionKey, participant: Participant, abort_cause: str = ""
    ) -> asyncio.Future[TransactionRegistrationStatus]:
        """Register a participant, or tell it how the transaction ended. With `abort_cause`: abort it, if it is open."""
        answer: asyncio.Future[TransactionRegistrationStatus] = asyncio.get_running_loop().create_future()
        if (
            self.state is not CoordinatorState.ACTIVE
            or transaction.producer_id % self._partitions != self.partition.key.partition
        ):
            answer.set_result(TransactionRegistrationStatus.UNKNOWN)
        else:
            self._act(
                self._core.ask(AddParticipantEvent(transaction, participant, abort_cause), answer, monotonic_ms())
            )
        return answer

    def has_committed(self, transaction: TransactionKey, participant: Participant) -> bool | None:
        """Return whether a transaction is committed in a participant, or None if it is not its id's present one.

        A successor may know better (rule 130).
        """
        transactional_id = self.owner(transaction.producer_id)
        state = None if transactional_id is None else self._table.get(transactional_id)
        if state is None or state.transaction != transaction:
            return None
        return state.state is TransactionPhase.COMMITTING and participant in state.participants

    # ---- metadata and time

    def on_image(self, old: MetadataImage, new: MetadataImage) -> None:
        """The metadata changed, but this leadership continues."""
        if (
            self.state is CoordinatorState.ACTIVE
            and new.topics is not old.topics
            and old.topics.keys() - new.topics.keys()
        ):
            self._act(self._core.tick(monotonic_ms()))

    def tick(self, now_ms: int) -> None:
        """Called every few hundred ms. `now_ms`: monotonic time."""
        if self.state is not CoordinatorState.ACTIVE or self._log is None:
            return
        self._log.restate_after_gap(self.partition)
        self._act(self._core.tick(now_ms))
        wall_ms = self._dependencies.wall.trusted_ms()
        if wall_ms is None:  # rule 30
            return
        self._act(self._core.evict(wall_ms, self._dependencies.keep_ms, now_ms))
        if now_ms >= self._expire_ms:
            writes = self._core.expire(wall_ms - self._dependencies.expiry_ms, now_ms)
            if len(writes) < EXPIRED_AT_ONCE:  # otherwise the next tick goes on
                self._expire_ms = now_ms + EXPIRY_CHECK_MS
            self._act(writes)

    # ---- actions of the core

    def _act(self, actions: list[Action]) -> None:
        """Carry out actions in order, also those that follow from them."""
        self._actions += actions
        if self._is_acting:
            return
        self._is_acting = True
        try:
            while self._actions:
                self._carry_out(self._actions.popleft())
        finally:
            self._is_acting = False

    def _carry_out(self, action: Action) -> None:
        if isinstance(action, SendTransactionReply):
            _answer(action)
        elif self.state is not CoordinatorState.ACTIVE or self._log is None:
            return
        elif isinstance(action, WriteTransactionState):
            build = partial(self._build, action.transactional_id)
            self._log.submit_internal(TransactionLogWrite(build, partial(self._on_written, action.transactional_id)))
        elif isinstance(action, SendTransactionMarker):
            self._dependencies.send_end(*action, partial(self._on_ended, action))
        elif isinstance(action, AllocateProducerId):
            self._spawn(self._allocate_producer_id(action.transactional_id))

    def _build(self, transactional_id: str) -> TransactionStateRecord | None:
        record = self._core.build(transactional_id, self._dependencies.wall.now_ms())
        state = None if record is None else record.state
        if state is not None and state.state is TransactionPhase.ABORTING and state.cause == self._transitions.too_many:
            advice = CountLimit.TRANSACTION_PARTITIONS.remedy  # Kafka clients are not told a cause
            LOG.warning("a transaction of %r is aborted, as %s: %s", transactional_id, state.cause, advice)
        return record

    def _on_written(self, transactional_id: str, error: PenstockError | None) -> None:
        self._act(self._core.on_written(transactional_id, error, monotonic_ms()))

    def _on_ended(self, marker: SendTransactionMarker, error: PenstockError | None) -> None:
        self._act(self._core.on_ended(marker.transaction, marker.participant, error, monotonic_ms()))

    async def _allocate_producer_id(self, transactional_id: str) -> None:
        allocated: int | PenstockError
        try:
            allocated = await self._dependencies.new_producer_id(self.partition.key.partition, self._partitions)
        except PenstockError as error:
            allocated = error
        self._act(self._core.on_producer_id(transactional_id, allocated))


def _answer(reply: SendTransactionReply) -> None:
    future = cast("asyncio.Future[Any]", reply.ticket)
    if future.done():  # nobody waits any more
        return
    if isinstance(reply.answer, PenstockError):
        future.set_exception(reply.answer)
    else:
        future.set_result(reply.answer)


def _is_known(image: Callable[[], MetadataImage], participant: Participant) -> bool:
    if isinstance(participant, TransactionGroupParticipant):
        return True
    topic = image().topics.get(participant.topic_id)
    return topic is not None and participant.partition < len(topic.partitions)


def _is_deleted(image: Callable[[], MetadataImage], participant: Participant) -> bool:
    """Return whether a participant's topic is gone (rule 41). Our metadata is newer than its registration."""
    return not isinstance(participant, TransactionGroupParticipant) and participant.topic_id not in image().topics
