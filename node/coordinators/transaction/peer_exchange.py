"""The messages between a transaction's coordinator and its participants, which are partitions and groups.

A participant sends a query to register itself or to learn the outcome, and gets the transaction's status. A
coordinator sends a marker request, like Kafka's WriteTxnMarkers. The protobuf messages, and the functions named after
them, call these three "question", "standing" and "end". This module has the client and server of
TransactionPeerService (internal/v1/transactions.proto), and a router that skips them within one node. Loop thread only.

Rule numbers refer to docs/internals/replication-rules.md.
"""

import asyncio
import logging
from collections.abc import Awaitable, Callable, Hashable
from functools import partial
from typing import Any, NamedTuple, Protocol

import grpc

from penstock.internal.v1 import transactions_pb2 as pb
from penstock.internal.v1 import transactions_pb2_grpc as services
from penstock.internal.v1.transactions_pb2_grpc import TransactionPeerServiceServicer
from penstock.node.cluster.forwarding import Forwarder, Owner
from penstock.node.coordinators.transaction.records import participant_message, participant_of
from penstock.node.partitions.transaction_ports import (
    CurrentTransaction,
    Participant,
    TransactionKey,
    TransactionRegistrar,
    TransactionRegistrationStatus,
)
from penstock.node.process.clock import loop_s
from penstock.protocol.errors import PenstockError, from_status, to_status
from penstock.protocol.reasons import Reason
from penstock.raft.metadata.image import NO_LEADER

_log = logging.getLogger(__name__)

# ---- The messages


class TransactionStatusQuery(NamedTuple):
    """A participant's question to the coordinator. With a cause, it asks for the abort (rules 34, 42)."""

    transaction: TransactionKey
    participant: Participant
    abort_cause: str = ""


class TransactionMarkerRequest(NamedTuple):
    """The coordinator's message to a participant: how the transaction ended."""

    transaction: TransactionKey
    participant: Participant
    committed: bool


_STANDINGS = {
    TransactionRegistrationStatus.UNKNOWN: pb.TRANSACTION_STANDING_UNSPECIFIED,
    TransactionRegistrationStatus.REGISTERED: pb.TRANSACTION_STANDING_REGISTERED,
    TransactionRegistrationStatus.COMMITTED: pb.TRANSACTION_STANDING_COMMITTED,
    TransactionRegistrationStatus.ABORTED: pb.TRANSACTION_STANDING_ABORTED,
}
_STANDING_OF = {number: standing for standing, number in _STANDINGS.items()}


def question_message(question: TransactionStatusQuery) -> pb.TransactionQuestion:
    """Return the message for a question."""
    transaction, participant, abort_cause = question
    return pb.TransactionQuestion(
        producer_id=transaction.producer_id,
        producer_epoch=transaction.producer_epoch,
        participant=participant_message(participant),
        abort_cause=abort_cause,
    )


def question_of(message: pb.TransactionQuestion) -> TransactionStatusQuery:
    """Return the question of a message."""
    transaction = TransactionKey(message.producer_id, message.producer_epoch)
    return TransactionStatusQuery(transaction, participant_of(message.participant), message.abort_cause)


def answer_message(answer: TransactionRegistrationStatus | PenstockError) -> pb.TransactionAnswer:
    """Return the message for an answer."""
    if isinstance(answer, PenstockError):
        return pb.TransactionAnswer(error=to_status(answer))
    return pb.TransactionAnswer(standing=_STANDINGS[answer])


def standing_of(message: pb.TransactionAnswer) -> TransactionRegistrationStatus:
    """Return the answer of a message."""
    return _STANDING_OF.get(message.standing, TransactionRegistrationStatus.UNKNOWN)


def end_message(end: TransactionMarkerRequest) -> pb.ParticipantEnd:
    """Return the message for an end."""
    transaction, participant, committed = end
    return pb.ParticipantEnd(
        producer_id=transaction.producer_id,
        producer_epoch=transaction.producer_epoch,
        participant=participant_message(participant),
        committed=committed,
    )


def end_of(message: pb.ParticipantEnd) -> TransactionMarkerRequest:
    """Return the end of a message."""
    transaction = TransactionKey(message.producer_id, message.producer_epoch)
    return TransactionMarkerRequest(transaction, participant_of(message.participant), message.committed)


def ended_message(answer: bool | PenstockError) -> pb.ParticipantEnded:
    """Return the message for the result of an end."""
    return pb.ParticipantEnded(error=to_status(answer) if isinstance(answer, PenstockError) else None)


def error_of(message: pb.ParticipantEnded) -> PenstockError | None:
    """Return why a participant could not store the end of the transaction, or None."""
    return from_status(message.error) if message.HasField("error") else None


# ---- The client: sends questions and ends of transactions to other nodes.
#
# There is one stream to each node, opened when there is something to send. Items that arrive while a message is being
# written go into the next one. The node answers each item when it is finished, so a slow one holds up no other. When
# the stream breaks, all unanswered items fail, and their senders repeat them. The node recognizes repetitions.

ITEMS_PER_MESSAGE = 1_000
PATIENCE_S = 10.0
"""An item fails after this time without an answer."""
CHECK_S = 1.0
"""How often items are checked for timeouts, and for a change of the node in charge."""

Message = pb.TransactionQuestion | pb.ParticipantEnd
Answer = pb.TransactionAnswer | pb.ParticipantEnded
type Answered = Callable[[Answer | PenstockError], None]


class _InFlightPeerRequest(NamedTuple):
    """An item that awaits its answer: when it was sent, to whom, and its callback."""

    sent_s: float
    owner: Owner
    answered: Answered


class _TransactionPeerClientStream:
    """The stream to one node, and the items for it."""

    def __init__(self, node_id: int, forwarder: Forwarder) -> None:
        self._node_id = node_id
        self._forwarder = forwarder
        self._waiting: list[Message] = []
        self._unanswered: dict[int, _InFlightPeerRequest] = {}
        """The unanswered items by number, in the order of sending, including those not sent yet."""
        self._last_number = 0
        self._changed = asyncio.Event()
        self._task: asyncio.Task[None] | None = None
        self._timer: asyncio.TimerHandle | None = None

    def send(self, owner: Owner, message: Message, answered: Answered) -> None:
        """Queue an item. `answered` is called once, later."""
        self._last_number += 1
        message.number = self._last_number
        self._unanswered[self._last_number] = _InFlightPeerRequest(loop_s(), owner, answered)
        self._waiting.append(message)
        self._changed.set()
        if self._timer is None:
            self._timer = asyncio.get_running_loop().call_later(CHECK_S, self._expire)
        if self._task is None:
            self._task = asyncio.get_running_loop().create_task(self._run(owner))

    def close(self) -> None:
        if self._task is not None:
            self._task.cancel()
        if self._timer is not None:
            self._timer.cancel()

    async def _run(self, owner: Owner) -> None:
        """Use one stream until it breaks. The next item opens another one."""
        error = self._failure("has broken the connection")
        try:
            channel = await self._forwarder.connect(owner, loop_s() + PATIENCE_S)
            await self._exchange(services.TransactionPeerServiceStub(channel).ExchangeTransactions())
        except PenstockError as failure:
            error = failure
        except grpc.aio.AioRpcError, grpc.aio.UsageError, asyncio.InvalidStateError:
            pass  # the last two mean that the channel or the call had ended
        except asyncio.CancelledError:  # also raised when the node cancels the call
            task = asyncio.current_task()
            if task is None or task.cancelling():
                raise
        self._task = None
        unanswered, self._unanswered, self._waiting = self._unanswered, {}, []
        for sent in unanswered.values():
            sent.answered(error)

    async def _exchange(self, call: Any) -> None:
        writer = asyncio.create_task(self._write(call))
        try:
            while (response := await call.read()) is not grpc.aio.EOF:
                for answer in (*response.answers, *response.results):
                    sent = self._unanswered.pop(answer.number, None)
                    if sent is not None:
                        sent.answered(answer)
        finally:
            writer.cancel()
            await asyncio.gather(writer, return_exceptions=True)
            call.cancel()

    async def _write(self, call: Any) -> None:
        while True:
            await self._changed.wait()
            self._changed.clear()
            while self._waiting:
                items, self._waiting = self._waiting[:ITEMS_PER_MESSAGE], self._waiting[ITEMS_PER_MESSAGE:]
                questions = [item for item in items if isinstance(item, pb.TransactionQuestion)]
                ends = [item for item in items if isinstance(item, pb.ParticipantEnd)]
                await call.write(pb.ExchangeTransactionsRequest(questions=questions, ends=ends))

    def _expire(self) -> None:
        self._timer = None
        until_s = loop_s() - PATIENCE_S
        for number, sent in list(self._unanswered.items()):
            if sent.sent_s <= until_s or not sent.owner.is_current():
                text = f"did not finish within {PATIENCE_S:.0f} s" if sent.sent_s <= until_s else "was replaced"
                self._unanswered.pop(number).answered(self._failure(text))
        if self._unanswered and self._timer is None:
            self._timer = asyncio.get_running_loop().call_later(CHECK_S, self._expire)

    def _failure(self, text: str) -> PenstockError:
        return PenstockError(Reason.LEADER_NOT_AVAILABLE, f"node {self._node_id} {text}; try again")


class TransactionPeerClient:
    """The client of the other nodes' TransactionPeerService.

    Callbacks are called once, later, on the event loop.
    """

    def __init__(self, forwarder: Forwarder) -> None:
        self._forwarder = forwarder
        self._streams: dict[int, _TransactionPeerClientStream] = {}

    def ask(
        self, owner: Owner, question: TransactionStatusQuery, answered: Callable[[TransactionRegistrationStatus], None]
    ) -> None:
        """Ask the coordinator of a transaction. If the answer is UNKNOWN, ask again."""

        def on_answer(answer: Answer | PenstockError) -> None:
            answered(
                standing_of(answer)
                if isinstance(answer, pb.TransactionAnswer)
                else TransactionRegistrationStatus.UNKNOWN
            )

        self._stream_to(owner.node_id).send(owner, question_message(question), on_answer)

    def end(self, owner: Owner, end: TransactionMarkerRequest, done: Callable[[PenstockError | None], None]) -> None:
        """Tell a participant how its transaction ended. After an error, tell it again."""

        def on_answer(answer: Answer | PenstockError) -> None:
            done(error_of(answer) if isinstance(answer, pb.ParticipantEnded) else _error(answer))

        self._stream_to(owner.node_id).send(owner, end_message(end), on_answer)

    def _stream_to(self, node_id: int) -> _TransactionPeerClientStream:
        stream = self._streams.get(node_id)
        if stream is None:
            stream = self._streams[node_id] = _TransactionPeerClientStream(node_id, self._forwarder)
        return stream

    def close(self) -> None:
        """The node stops. What is under way gets no answer."""
        for stream in self._streams.values():
            stream.close()


def _error(answer: object) -> PenstockError:
    if isinstance(answer, PenstockError):
        return answer
    return PenstockError(Reason.INTERNAL, f"an end was answered with a {type(answer).__name__}")


# ---- The server: answers the questions and ends that other nodes send.
#
# Each item is answered when it is finished. When it is sent again after a broken stream, the caller waits for the
# same work, which is not begun twice.

MAX_UNFINISHED_ITEMS = 100_000
"""The maximum number of items in progress on one stream. Further ones are refused."""


class PeerRequestDeduplicator[Item: Hashable, Result]:
    """The work in progress for other nodes, keyed by their request, so that a retry joins it."""

    def __init__(self, begin: Callable[[Item], Awaitable[Result]]) -> None:
        self._begin = begin
        self._tasks: dict[Item, asyncio.Future[Result]] = {}

    def work_on(self, item: Item) -> asyncio.Future[Result]:
        """Return the work for an item, which is begun unless it is under way."""
        return self._tasks.get(item) or self._start(item)

    def _start(self, item: Item) -> asyncio.Future[Result]:
        task = self._tasks[item] = asyncio.ensure_future(self._begin(item))
        task.add_done_callback(lambda _: self._tasks.pop(item, None))
        return task

    def close(self) -> None:
        """The node stops."""
        for task in list(self._tasks.values()):
            task.cancel()


def outcome[Result](task: asyncio.Future[Result]) -> Result | PenstockError:
    """Return the result or the error of finished work. An unexpected error fails this item only, and is logged."""
    if task.cancelled():
        return PenstockError(Reason.NOT_SERVING, "the node is stopping")
    error = task.exception()
    if error is None:
        return task.result()
    if isinstance(error, PenstockError):
        return error
    _log.error("unexpected error in a transaction", exc_info=error)
    return PenstockError(Reason.INTERNAL, "internal error; see the node's log for details")


class TransactionPeerService(TransactionPeerServiceServicer):
    """The service for other nodes. `ask` asks a coordinator on this node, `end` ends a participant on this node.

    `end` returns True. `find` returns the present transaction of a producer that keeps its epoch. `owner` returns the
    transactional id that has a producer id.
    """

    def __init__(
        self,
        ask: Callable[[TransactionStatusQuery], Awaitable[TransactionRegistrationStatus]],
        end: Callable[[TransactionMarkerRequest], Awaitable[bool]],
        find: Callable[[str, TransactionKey], Awaitable[CurrentTransaction]],
        owner: Callable[[int], str],
    ) -> None:
        self._questions = PeerRequestDeduplicator(ask)
        self._ends = PeerRequestDeduplicator(end)
        self._find = find
        self._owner = owner

    async def ExchangeTransactions(  # type: ignore[override]  # noqa: N802  it writes through the context
        self, request_iterator: Any, context: Any
    ) -> None:
        """Register participants, tell them how their transactions ended, and end transactions on this node."""
        del request_iterator
        await TransactionPeerServerStream(context, self._questions, self._ends).run()

    async def FindTransaction(  # noqa: N802
        self, request: pb.FindTransactionRequest, context: Any
    ) -> pb.FindTransactionResponse:
        """Return the present transaction of a producer that keeps its epoch."""
        del context
        kept = TransactionKey(request.producer_id, request.producer_epoch)
        current = await self._find(request.transactional_id, kept)
        (producer_id, producer_epoch), committed_since = current
        return pb.FindTransactionResponse(
            producer_id=producer_id, producer_epoch=producer_epoch, committed_since=committed_since
        )

    async def FindOwner(self, request: pb.FindOwnerRequest, context: Any) -> pb.FindOwnerResponse:  # noqa: N802
        """Return the transactional id that has a producer id."""
        del context
        return pb.FindOwnerResponse(transactional_id=self._owner(request.producer_id))

    def close(self) -> None:
        """The node stops."""
        self._questions.close()
        self._ends.close()


class TransactionPeerServerStream:
    """The server's side of one stream. Work that it has begun goes on when it breaks."""

    def __init__(
        self,
        context: Any,
        questions: PeerRequestDeduplicator[TransactionStatusQuery, TransactionRegistrationStatus],
        ends: PeerRequestDeduplicator[TransactionMarkerRequest, bool],
    ) -> None:
        self._context = context
        self._questions = questions
        self._ends = ends
        self._response = pb.ExchangeTransactionsResponse()
        self._unfinished = 0
        self._changed = asyncio.Event()

    async def run(self) -> None:
        """Serve until the other node ends the stream."""
        writer = asyncio.create_task(self._write())
        try:
            while (request := await self._context.read()) is not grpc.aio.EOF:
                self._take(request)
        finally:
            writer.cancel()
            await asyncio.gather(writer, return_exceptions=True)

    def _take(self, request: pb.ExchangeTransactionsRequest) -> None:
        for question in request.questions:
            if self._has_capacity():
                task = self._questions.work_on(question_of(question))
                task.add_done_callback(partial(self._answered, question.number))
            else:
                self._response.answers.append(_numbered(answer_message(_too_many()), question.number))
        for end in request.ends:
            if self._has_capacity():
                self._ends.work_on(end_of(end)).add_done_callback(partial(self._ended, end.number))
            else:
                self._response.results.append(_numbered(ended_message(_too_many()), end.number))

    def _has_capacity(self) -> bool:
        if self._unfinished >= MAX_UNFINISHED_ITEMS:
            self._changed.set()
            return False
        self._unfinished += 1
        return True

    def _answered(self, number: int, task: asyncio.Future[TransactionRegistrationStatus]) -> None:
        answer = outcome(task)
        self._response.answers.append(_numbered(answer_message(answer), number))
        self._finished()

    def _ended(self, number: int, task: asyncio.Future[bool]) -> None:
        ended = outcome(task)
        self._response.results.append(_numbered(ended_message(ended), number))
        self._finished()

    def _finished(self) -> None:
        self._unfinished -= 1
        self._changed.set()

    async def _write(self) -> None:
        while True:
            await self._changed.wait()
            self._changed.clear()
            response, self._response = self._response, pb.ExchangeTransactionsResponse()
            await self._context.write(response)


def _numbered[Numbered: (pb.TransactionAnswer, pb.ParticipantEnded)](message: Numbered, number: int) -> Numbered:
    message.number = number
    return message


def _too_many() -> PenstockError:
    return PenstockError(Reason.OVERLOADED, f"{MAX_UNFINISHED_ITEMS} items are being worked on already; try again")


# ---- The router: calls a target on this node directly, and others through the client.

WAITING_ABORTS = 10_000
"""The limit on abort requests that wait for a coordinator. Further ones are dropped; those transactions time out."""


class TransactionNodeLookup(Protocol):
    """The lookup of coordinators and participants in the metadata. NO_LEADER: there is none at the moment."""

    @property
    def node_id(self) -> int:
        """The id of this node."""
        ...

    def coordinating(self, transaction: TransactionKey) -> int:
        """Return the node that coordinates a transaction."""
        ...

    def leading(self, participant: Participant) -> int:
        """Return the node that leads a partition, or coordinates a group."""
        ...


class TransactionRequestRouter(TransactionRegistrar):
    """The router between participants and coordinators, on this node or another.

    `ask_here` asks a coordinator on this node, `end_here` ends a transaction in a participant on this node.
    """

    def __init__(
        self,
        nodes: TransactionNodeLookup,
        calls: TransactionPeerClient,
        ask_here: Callable[[TransactionStatusQuery], Awaitable[TransactionRegistrationStatus]],
        end_here: Callable[[TransactionMarkerRequest], Awaitable[bool]],
    ) -> None:
        self._nodes = nodes
        self._calls = calls
        self._ask_here = ask_here
        self._end_here = end_here
        self._aborts: dict[TransactionStatusQuery, bool] = {}
        """The abort requests that no coordinator has accepted yet, each with whether it is in flight."""
        self._tasks: set[asyncio.Future[Any]] = set()

    # ---- for participants

    def ask(
        self,
        transaction: TransactionKey,
        participant: Participant,
        answered: Callable[[TransactionRegistrationStatus], None],
    ) -> None:
        """See TransactionRegistrar."""
        self._ask(TransactionStatusQuery(transaction, participant), answered)

    def abort(self, transaction: TransactionKey, participant: Participant, cause: str) -> None:
        """See TransactionRegistrar."""
        query = TransactionStatusQuery(transaction, participant, cause)
        if len(self._aborts) < WAITING_ABORTS and query not in self._aborts:
            self._ask_for_abort(query)

    def tick(self) -> None:
        """Called every few hundred ms. Repeats the requests to abort that failed."""
        for query in [query for query, is_under_way in self._aborts.items() if not is_under_way]:
            self._ask_for_abort(query)

    def _ask_for_abort(self, query: TransactionStatusQuery) -> None:
        self._aborts[query] = True
        self._ask(query, partial(self._on_abort, query))

    def _on_abort(self, query: TransactionStatusQuery, standing: TransactionRegistrationStatus) -> None:
        if standing is TransactionRegistrationStatus.UNKNOWN:
            self._aborts[query] = False
        else:
            del self._aborts[query]

    def _ask(self, query: TransactionStatusQuery, answered: Callable[[TransactionRegistrationStatus], None]) -> None:
        node_id = self._nodes.coordinating(query.transaction)
        if node_id == NO_LEADER:
            asyncio.get_running_loop().call_soon(answered, TransactionRegistrationStatus.UNKNOWN)
        elif node_id == self._nodes.node_id:
            self._when_done(
                self._ask_here(query),
                lambda answer: answered(
                    TransactionRegistrationStatus.UNKNOWN if isinstance(answer, PenstockError) else answer
                ),
            )
        else:
            owner = Owner(node_id, "the coordinator", lambda: self._nodes.coordinating(query.transaction) == node_id)
            self._calls.ask(owner, query, answered)

    # ---- for coordinators

    def send_end(
        self,
        transaction: TransactionKey,
        participant: Participant,
        committed: bool,
        done: Callable[[PenstockError | None], None],
    ) -> None:
        """Tell a participant how its transaction ended. `done` is called once, later; after an error tell it again."""
        node_id, marker = (
            self._nodes.leading(participant),
            TransactionMarkerRequest(transaction, participant, committed),
        )
        if node_id == NO_LEADER:
            error = PenstockError(Reason.LEADER_NOT_AVAILABLE, "it has no leader at the moment")
            asyncio.get_running_loop().call_soon(done, error)
        elif node_id == self._nodes.node_id:
            self._when_done(
                self._end_here(marker), lambda result: done(result if isinstance(result, PenstockError) else None)
            )
        else:
            self._calls.end(
                Owner(node_id, "the leader", lambda: self._nodes.leading(participant) == node_id), marker, done
            )

    # ---- on this node

    def _when_done[Result](self, work: Awaitable[Result], answered: Callable[[Result | PenstockError], None]) -> None:
        def finished(task: asyncio.Future[Result]) -> None:
            self._tasks.discard(task)
            if not task.cancelled():  # else the node is stopping
                result = outcome(task)
                answered(result)

        task = asyncio.ensure_future(work)
        self._tasks.add(task)
        task.add_done_callback(finished)

    def close(self) -> None:
        """The node stops. What is under way gets no answer."""
        for task in list(self._tasks):
            task.cancel()
        self._calls.close()
