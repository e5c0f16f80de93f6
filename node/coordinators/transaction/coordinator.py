"""The coordinator of the transactional ids of one partition of __transactions, for one leadership of this node.

Carries out what the core asks for: writes records, tells participants, gets producer ids, answers. Invariants:

- Nothing is answered before the partition has been read up to the end found at election (rules 12, 17).
- An instance lives for one leader epoch and is closed when that ends.

Loop thread only. States:

    LOADING   reads the log
    ACTIVE    serves
    CLOSED    the leadership ended, or nothing more can be appended in it
"""

import asyncio
import logging
from collections import deque
from collections.abc import Callable, Coroutine
from functools import partial
from heapq import nsmallest
from typing import Any, TypeVar, cast

from penstock.node.coordinators.internal_log.faults import give_up
from penstock.node.coordinators.internal_log.local_coordinators import State
from penstock.node.coordinators.transaction import messages
from penstock.node.coordinators.transaction.answers import Ended, fenced, unknown_id, was_aborted
from penstock.node.coordinators.transaction.core import (
    EXPIRED_AT_ONCE,
    Action,
    DrawProducerId,
    Reply,
    TransactionCore,
    Write,
)
from penstock.node.coordinators.transaction.dependencies import TransactionDependencies
from penstock.node.coordinators.transaction.loading import load
from penstock.node.coordinators.transaction.records import TransactionRecord
from penstock.node.coordinators.transaction.states import Abort, Ask, Finish, Init, Notice, Request, TransactionState
from penstock.node.coordinators.transaction.states import State as Decision
from penstock.node.coordinators.transaction.table import TransactionTable
from penstock.node.coordinators.transaction.telling import Tell
from penstock.node.coordinators.transaction.transactions_log import StateWrite, TransactionsLog
from penstock.node.coordinators.transaction.transitions import Transitions
from penstock.node.partitions import AppendRequest, Done, Partition
from penstock.node.partitions.transaction_ports import GroupParticipant, Participant, Present, Standing, Transaction
from penstock.node.process.clock import monotonic_ms
from penstock.protocol.errors import PenstockError
from penstock.protocol.limits import MAX_TRANSACTIONAL_IDS
from penstock.protocol.reasons import Reason
from penstock.raft.metadata.image import MetadataImage
from penstock.storage import StorageError
from penstock.v1 import transaction_service_pb2 as pb

LOG = logging.getLogger(__name__)
LOAD_RETRY_S = 1.0
"""Wait after a failed read, if the leadership continues."""
EXPIRY_CHECK_MS = 30_000
_FOR_GOOD = frozenset({Reason.PRODUCER_FENCED, Reason.UNKNOWN_TRANSACTIONAL_ID, Reason.TRANSACTION_ABORTED})
_NONE = Transaction(-1, -1)
Found = TypeVar("Found")
UNFINISHED = 10
"""Participants in a summary that do not show the end of their transaction yet."""


class TransactionCoordinator:
    """Starts to load when it is created."""

    def __init__(self, partition: Partition, leader_epoch: int, dependencies: TransactionDependencies) -> None:
        self.partition = partition
        self.leader_epoch = leader_epoch
        self.began_ms = monotonic_ms()
        self.state = State.LOADING
        self._dependencies = dependencies
        self._core: TransactionCore
        self._transitions: Transitions
        self._table = TransactionTable()
        self._log: TransactionsLog | None = None
        self._partitions = 0
        self._actions: deque[Action] = deque()
        self._is_acting = False
        self._expire_ms = 0
        self._tasks: set[asyncio.Task[None]] = set()
        self._spawn(self._load_and_serve())

    # ---- loading and closing

    def _spawn(self, work: Coroutine[Any, Any, None]) -> None:
        task = asyncio.get_running_loop().create_task(work)
        self._tasks.add(task)
        task.add_done_callback(self._ended)

    def _ended(self, task: "asyncio.Task[None]") -> None:
        self._tasks.discard(task)
        if not task.cancelled() and (fault := task.exception()) is not None:
            self.fail(fault)

    def fail(self, fault: BaseException) -> None:
        """Something failed unexpectedly: let the next leader take over."""
        if self.state is not State.CLOSED:
            give_up(self, fault)

    async def _load_and_serve(self) -> None:
        while True:
            try:
                table = await load(self.partition, self.leader_epoch)
                break
            except PenstockError as error:
                if error.reason in {Reason.NOT_LEADER, Reason.STALE_LEADER_EPOCH}:
                    return  # the owner closes it as soon as it sees the new leadership
                LOG.warning("reading partition %s failed, trying again: %s", self.partition.name, error)
            except StorageError as error:
                LOG.warning("reading partition %s failed, trying again: %s", self.partition.name, error)
            await asyncio.sleep(LOAD_RETRY_S)
        self._start_serving(table)

    def _start_serving(self, table: TransactionTable) -> None:
        self._partitions = len(self._dependencies.image().topics[self.partition.key.topic_id].partitions)
        self._transitions = Transitions(self._is_known, self._dependencies.last_epoch)
        most_ids = 2 * MAX_TRANSACTIONAL_IDS // self._partitions  # they are not spread quite evenly
        self._table = table
        self._core = TransactionCore(table, self._transitions, self._is_deleted, most_ids)
        self._log = TransactionsLog(table, self._append, self._on_log_lost)
        self.state = State.ACTIVE
        LOG.debug("coordinating the transactions of partition %s in epoch %d", self.partition.name, self.leader_epoch)
        self._act(self._core.begin(monotonic_ms()))

    def _append(self, request: AppendRequest, done: Done) -> None:
        self.partition.append_batch(request._replace(leader_epoch=self.leader_epoch), done)

    def _on_log_lost(self, error: PenstockError) -> None:
        """The outcome of an append is unknown, and only the next leadership can find it out."""
        text = f"the coordinator can no longer write to its log, so the next leader takes over: {error.message}"
        self.close(PenstockError(Reason.LEADER_NOT_AVAILABLE, text))

    def close(self, error: PenstockError) -> None:
        """End everything. Who waits for a decision gets `error`."""
        if self.state is State.CLOSED:
            return
        former, self.state = self.state, State.CLOSED
        for task in self._tasks:
            task.cancel()
        if former is State.ACTIVE and self._log is not None:
            self._log.close(error)
            self._act(self._core.close(error))

    # ---- for the service

    async def init(self, request: pb.InitTransactionsRequest) -> pb.InitTransactionsResponse:
        """See TransactionService.InitTransactions."""
        transaction = await self._request(request.transactional_id, messages.read_init(request))
        return pb.InitTransactionsResponse(
            producer_id=transaction.producer_id,
            producer_epoch=transaction.producer_epoch,
            coordinator=self._dependencies.node_id,
        )

    def has(self, transactional_id: str) -> bool:
        """Whether somebody has used this id."""
        self._check_active()
        return self._table.get(transactional_id) is not None

    async def take_over(self, transactional_id: str, request: Init, present: Transaction | None = None) -> Transaction:
        """Begin for a client that cannot say which takeovers it has seen, and replaces whoever has the id.

        `present`: what the client was told last, if it goes on (KIP-360). Then the instance is named after that, so the
        repeated request gets the answer of the first one. Raises PRODUCER_FENCED if there was another instance since.
        """
        messages.check_transactional_id(transactional_id)
        self._check_active()
        if present is not None:
            request = request._replace(instance_id=f"continues {present.producer_id}/{present.producer_epoch}")
            await self._surely(transactional_id, partial(self._check_present, transactional_id, present, request))
        state = self._table.get(transactional_id)
        takeover = None if state is None else state.takeovers
        transaction: Transaction = await self._request(transactional_id, request._replace(takeover=takeover))
        return transaction

    def _check_present(self, transactional_id: str, named: Transaction, request: Init) -> None:
        """Check that a client still has its transactional id. Perhaps it has begun anew, and was not told so."""
        state = self._table.get(transactional_id)
        if state is None or request.instance_id == state.instance_id:
            return
        if not self._transitions.is_of_present_instance(state, named):
            raise fenced()

    async def _surely(self, transactional_id: str, find: Callable[[], Found]) -> Found:
        """Return what `find` finds in the committed state.

        If this coordinator was replaced without knowing it, its successor may know better. So it refuses for good only
        after it has committed a record, as it does with other requests (rule 34).
        """
        try:
            return find()
        except PenstockError as error:
            if error.reason not in _FOR_GOOD:
                raise
        try:
            await self._request(transactional_id, Abort(_NONE, ""))
        except PenstockError as error:
            if error.reason not in _FOR_GOOD:  # nothing was committed
                text = f"this coordinator may have been replaced; try again: {error.message}"
                raise PenstockError(Reason.LEADER_NOT_AVAILABLE, text) from error
        return find()

    def present(self, transactional_id: str, kept: Transaction) -> Transaction:
        """Return the transaction that a producer means which keeps its epoch.

        Raises TRANSACTION_ENDING until the former one has ended everywhere, TRANSACTION_ABORTED if the producer has not
        noticed that, PRODUCER_FENCED, UNKNOWN_TRANSACTIONAL_ID.
        """
        transaction = self._meant(transactional_id, kept)
        if self._find(transactional_id).is_decided:
            raise PenstockError(Reason.TRANSACTION_ENDING, "the former transaction has not ended everywhere; try again")
        return transaction

    def _meant(self, transactional_id: str, kept: Transaction) -> Transaction:
        state = self._find(transactional_id)
        if state.unnoticed == kept:
            raise was_aborted(Ended(state.transaction, visible=not state.is_decided), state.cause)
        if state.kept != kept:
            raise fenced()
        return state.transaction

    async def find_present(self, transactional_id: str, kept: Transaction) -> Present:
        """Do the same, but refuse for good only if this coordinator was not replaced."""
        transaction = await self._surely(transactional_id, partial(self.present, transactional_id, kept))
        return Present(transaction, self._table.committed_since(transactional_id))

    def owner(self, producer_id: int) -> str | None:
        """Return the transactional id that has a producer id, or None."""
        self._check_active()
        return self._table.owner(producer_id)

    async def finish(self, transactional_id: str, transaction: Transaction, *, committed: bool, is_kept: bool) -> Ended:
        """End a transaction for one of Kafka's clients. `is_kept`: it keeps its epoch."""
        if is_kept:
            return await self._finish_kept(transactional_id, transaction, committed=committed)
        ended: Ended = await self._request(transactional_id, Finish(transaction, committed))
        return ended

    async def _finish_kept(self, transactional_id: str, kept: Transaction, *, committed: bool) -> Ended:
        """End the transaction that the client means. If others have aborted it, its own abort shows that it knows."""
        ended: Ended | None = None
        if committed or not self._has_unnoticed(transactional_id, kept):
            present = await self._surely(transactional_id, partial(self._meant, transactional_id, kept))
            self._check_decision(transactional_id, committed=committed)
            ended = await self._request(transactional_id, Finish(present, committed))
        if ended is None or (not committed and self._has_unnoticed(transactional_id, kept)):
            ended = await self._request(transactional_id, Notice(kept))
        return ended

    def _has_unnoticed(self, transactional_id: str, kept: Transaction) -> bool:
        return self._find(transactional_id).unnoticed == kept

    def _check_decision(self, transactional_id: str, *, committed: bool) -> None:
        """A client that keeps its epoch never changes its mind. If it seems to, it means the next transaction.

        So does one that has taken over: what is decided here is the transaction of its predecessor. That the decided
        one has ended everywhere can be known only to a former coordinator: it is written with the next record.
        """
        state = self._find(transactional_id)
        if state.is_decided and (state.taken or (state.state is Decision.COMMITTING) is not committed):
            raise PenstockError(Reason.TRANSACTION_ENDING, "the former transaction has not ended everywhere; try again")

    async def end(self, request: pb.EndTransactionRequest) -> pb.EndTransactionResponse:
        """See TransactionService.EndTransaction. Answers after about a second even if not all participants show it."""
        if request.partitions:
            await self._await_metadata(request.metadata_version)
        finish = messages.read_end(request, self._dependencies.image())
        end: Ended = await self._request(request.transactional_id, finish)
        return pb.EndTransactionResponse(
            producer_id=end.following.producer_id,
            producer_epoch=end.following.producer_epoch,
            visible=end.visible,
            coordinator=self._dependencies.node_id,
        )

    async def _await_metadata(self, version: int) -> None:
        """Wait until this node knows the topics that a program has seen. Raises METADATA_BEHIND."""
        if self._dependencies.image().version >= version:
            return
        try:
            await self._dependencies.await_metadata(version)
        except TimeoutError:
            text = f"this node does not have metadata version {version} yet; try again"
            raise PenstockError(Reason.METADATA_BEHIND, text) from None

    async def abort(self, transactional_id: str) -> pb.AbortTransactionResponse:
        """Abort the present transaction for an operator. Without one, nothing happens."""
        state = self._find(transactional_id)
        end: Ended = await self._request(transactional_id, Abort(state.transaction, "an operator aborted it"))
        return pb.AbortTransactionResponse(visible=end.visible)

    async def _request(self, transactional_id: str, request: Request) -> Any:
        self._check_active()
        answer: asyncio.Future[Any] = asyncio.get_running_loop().create_future()
        self._act(self._core.request(transactional_id, request, answer, monotonic_ms()))
        try:
            return await answer
        finally:
            if answer.cancelled() and self.state is State.ACTIVE:
                self._core.withdraw(transactional_id, answer)

    def describe(self, transactional_id: str) -> pb.DescribeTransactionResponse:
        """Raises UNKNOWN_TRANSACTIONAL_ID."""
        state = self._find(transactional_id)
        return pb.DescribeTransactionResponse(
            transaction=self._summary(transactional_id, state),
            participants=messages.participants(state, self._core.missing(transactional_id), self._dependencies.image()),
            started_ms=state.started_ms,
            updated_ms=state.updated_ms,
            cause=state.cause,
            instance_id=state.instance_id,
        )

    def summaries(self, selection: messages.Selection = messages.EVERY) -> list[pb.TransactionSummary]:
        """Return the chosen transactional ids of this coordinator, in order."""
        self._check_active()
        now_ms = self._dependencies.wall.now_ms()
        ids = nsmallest(selection.limit, (name for name, state in self._table if selection.has(name, state, now_ms)))
        return [self._summary(transactional_id, self._find(transactional_id)) for transactional_id in ids]

    def unfinished(self) -> list[TransactionState]:
        """Return the ids whose transaction is open, or has not ended everywhere. [] while this does not serve."""
        return self._core.unfinished() if self.state is State.ACTIVE else []

    def _summary(self, transactional_id: str, state: TransactionState) -> pb.TransactionSummary:
        node = self._dependencies
        summary = messages.summary(transactional_id, state, node.node_id, node.wall.now_ms())
        if state.is_decided:
            participants = messages.participants(state, self._core.missing(transactional_id), node.image())
            summary.unfinished.extend([one for one in participants if not one.ended][:UNFINISHED])
        return summary

    def _find(self, transactional_id: str) -> TransactionState:
        self._check_active()
        messages.check_transactional_id(transactional_id)
        state = self._table.get(transactional_id)
        if state is None:
            raise unknown_id(transactional_id)
        return state

    def _check_active(self) -> None:
        if self.state is State.LOADING:
            text = f"the coordinator of {self.partition.key} is still loading its transactions; try again"
            raise PenstockError(Reason.COORDINATOR_LOADING, text)
        if self.state is State.CLOSED:
            text = f"this node no longer coordinates the transactions of {self.partition.key}; try again"
            raise PenstockError(Reason.LEADER_NOT_AVAILABLE, text)

    # ---- for participants

    def ask(
        self, transaction: Transaction, participant: Participant, abort_cause: str = ""
    ) -> "asyncio.Future[Standing]":
        """Register a participant, or tell it how the transaction ended. With `abort_cause`: abort it, if it is open."""
        answer: asyncio.Future[Standing] = asyncio.get_running_loop().create_future()
        if self.state is not State.ACTIVE or transaction.producer_id % self._partitions != self.partition.key.partition:
            answer.set_result(Standing.UNKNOWN)
        else:
            self._act(self._core.ask(Ask(transaction, participant, abort_cause), answer, monotonic_ms()))
        return answer

    def _is_known(self, participant: Participant) -> bool:
        if isinstance(participant, GroupParticipant):
            return True
        topic = self._dependencies.image().topics.get(participant.topic_id)
        return topic is not None and participant.partition < len(topic.partitions)

    def _is_deleted(self, participant: Participant) -> bool:
        """Rule 41. A registered topic was in the metadata, and this node's metadata is not older than that."""
        return not isinstance(participant, GroupParticipant) and (
            participant.topic_id not in self._dependencies.image().topics
        )

    # ---- metadata and time

    def on_image(self, old: MetadataImage, new: MetadataImage) -> None:
        """The metadata changed, but this leadership continues."""
        if self.state is State.ACTIVE and new.topics is not old.topics and old.topics.keys() - new.topics.keys():
            self._act(self._core.tick(monotonic_ms()))

    def tick(self, now_ms: int) -> None:
        """Called every few hundred ms. `now_ms`: monotonic time."""
        if self.state is not State.ACTIVE:
            return
        self._act(self._core.tick(now_ms))
        wall = self._dependencies.wall
        if now_ms >= self._expire_ms and (wall_ms := wall.trusted_ms()) is not None:  # rule 30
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
        if isinstance(action, Reply):
            _answer(action)
        elif self.state is not State.ACTIVE or self._log is None:
            return
        elif isinstance(action, Write):
            build = partial(self._build, action.transactional_id)
            self._log.submit_internal(StateWrite(build, partial(self._on_written, action.transactional_id)))
        elif isinstance(action, Tell):
            self._dependencies.send_end(*action, partial(self._on_ended, action))
        elif isinstance(action, DrawProducerId):
            self._spawn(self._draw(action.transactional_id))

    def _build(self, transactional_id: str) -> TransactionRecord | None:
        return self._core.build(transactional_id, self._dependencies.wall.now_ms())

    def _on_written(self, transactional_id: str, error: PenstockError | None) -> None:
        self._act(self._core.on_written(transactional_id, error, monotonic_ms()))

    def _on_ended(self, told: Tell, error: PenstockError | None) -> None:
        self._act(self._core.on_ended(told.transaction, told.participant, error, monotonic_ms()))

    async def _draw(self, transactional_id: str) -> None:
        drawn: int | PenstockError
        try:
            drawn = await self._dependencies.new_producer_id(self.partition.key.partition, self._partitions)
        except PenstockError as error:
            drawn = error
        self._act(self._core.on_producer_id(transactional_id, drawn))


def _answer(reply: Reply) -> None:
    future = cast("asyncio.Future[Any]", reply.ticket)
    if future.done():  # nobody waits any more
        return
    if isinstance(reply.answer, PenstockError):
        future.set_exception(reply.answer)
    else:
        future.set_result(reply.answer)
