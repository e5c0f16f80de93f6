"""TransactionService on any node. The coordinator of the transactional id answers; calls for other nodes are forwarded.

On the peer listener, it answers the calls that other nodes forward.
"""

import asyncio
from collections.abc import Awaitable, Callable, Iterator, Sequence
from functools import partial
from typing import Any

import grpc

from penstock.node.cluster.forwarding import Effect, Forwarder, Owner
from penstock.node.coordinators.transaction.coordinator import TransactionCoordinator
from penstock.node.coordinators.transaction.local_coordinators import LocalTransactionCoordinators
from penstock.node.coordinators.transaction.messages import TransactionListFilter
from penstock.node.guard.access.authorizer import PERMISSIONS
from penstock.node.process.clock import loop_s
from penstock.node.services.coordination.acl_filter import show_participants
from penstock.node.services.coordination.router import CoordinatorRequestRouter, CoordinatorRpcSpec
from penstock.node.services.rpc.paging import DEFAULT_PAGE, MAX_PAGE, decode_token, encode_token, page
from penstock.node.services.rpc.status import Context
from penstock.protocol.errors import PenstockError, from_status, to_status
from penstock.protocol.reasons import Reason
from penstock.raft.metadata.image import NO_LEADER, TRANSACTIONS_TOPIC
from penstock.v1 import cluster_service_pb2
from penstock.v1 import transaction_service_pb2 as pb
from penstock.v1.access_service_pb2 import OPERATION_DESCRIBE, RESOURCE_TYPE_TRANSACTIONAL_ID
from penstock.v1.transaction_service_pb2 import DESCRIPTOR
from penstock.v1.transaction_service_pb2_grpc import TransactionServiceStub

LIST_TIMEOUT_S = 5.0
LIST_SHARE = 0.8
"""The share of a call's time for asking other nodes, so that one silent node does not cost the others' answers."""
SERVICE = "penstock.v1.TransactionService"
STUCK_MS = 10_000
"""A transaction is stuck if a partition or group has not recorded its commit or abort after this time."""
STUCK_TIMEOUT_S = 2.0
MAX_STUCK_SHOWN = 100
"""The maximum number of transactions that are checked for being stuck."""

_STATES = {
    pb.TRANSACTION_STATE_EMPTY,
    pb.TRANSACTION_STATE_OPEN,
    pb.TRANSACTION_STATE_COMMITTING,
    pb.TRANSACTION_STATE_ABORTING,
}


class TransactionLister:
    """The lister of transactional ids: each coordinator returns its own, and they are merged by id.

    `forwarder` is None for the peer listener itself, which lists this node's ids.
    """

    def __init__(self, node_id: int, coordinators: LocalTransactionCoordinators, forwarder: Forwarder | None) -> None:
        self._node_id = node_id
        self._coordinators = coordinators
        self._forwarder = forwarder

    async def answer(
        self, request: pb.ListTransactionsRequest, time_remaining_s: float | None
    ) -> pb.ListTransactionsResponse:
        """Answer ListTransactions."""
        local_page = self._own(request)
        topic = self._coordinators.topic
        if self._forwarder is None or topic is None:
            return local_page
        other_nodes = sorted({info.leader for info in topic.partitions} - {self._node_id, NO_LEADER})
        deadline_s = loop_s() + min(LIST_TIMEOUT_S, LIST_SHARE * (time_remaining_s or LIST_TIMEOUT_S))
        answers = await asyncio.gather(
            *(_ask(self._forwarder, node_id, request, deadline_s) for node_id in other_nodes)
        )
        merged = _merged([local_page, *answers], request.page_size or DEFAULT_PAGE)
        for info in topic.partitions:
            if info.leader == NO_LEADER:
                text = f"partition {info.partition} of {TRANSACTIONS_TOPIC} has no leader now"
                merged.errors.append(to_status(PenstockError(Reason.LEADER_NOT_AVAILABLE, text)))
        return merged

    async def visible(
        self,
        request: pb.ListTransactionsRequest,
        is_visible: Callable[[str], bool],
        time_remaining_s: Callable[[], float | None],
    ) -> pb.ListTransactionsResponse:
        """Like `answer`, with only the ids that the caller may see. The page token names none of the others."""
        _selection(request)  # validates the request
        page_request, response = pb.ListTransactionsRequest(), pb.ListTransactionsResponse()
        page_request.CopyFrom(request)
        page_request.page_size, size = MAX_PAGE, request.page_size or DEFAULT_PAGE
        while True:
            answer = await self.answer(page_request, time_remaining_s())
            response.transactions.extend(one for one in answer.transactions if is_visible(one.transactional_id))
            response.errors.extend(answer.errors)
            page_request.page_token = answer.next_page_token
            if len(response.transactions) > size:
                del response.transactions[size:]
                response.next_page_token = encode_token(response.transactions[-1].transactional_id)
                return response
            if not page_request.page_token:
                return response

    def _own(self, request: pb.ListTransactionsRequest) -> pb.ListTransactionsResponse:
        """Return a page of the ids that this node coordinates."""
        selection = _selection(request)
        response, summaries = pb.ListTransactionsResponse(), dict[str, pb.TransactionSummary]()
        for coordinator in self._coordinators.all():
            try:
                summaries |= {one.transactional_id: one for one in coordinator.summaries(selection)}
            except PenstockError as error:
                response.errors.append(to_status(error))
        page_ids, response.next_page_token = page(sorted(summaries), request.page_size, request.page_token)
        response.transactions.extend(summaries[transactional_id] for transactional_id in page_ids)
        return response


async def _ask(
    forwarder: Forwarder, node_id: int, request: pb.ListTransactionsRequest, deadline_s: float
) -> pb.ListTransactionsResponse:
    def send(channel: grpc.aio.Channel, timeout_s: float) -> Awaitable[pb.ListTransactionsResponse]:
        return TransactionServiceStub(channel).ListTransactions(request, timeout=timeout_s)

    try:
        return await forwarder.call(Owner(node_id, "the coordinator"), send, deadline_s, Effect.NONE)
    except PenstockError as error:
        if error.reason is Reason.INVALID_ARGUMENT:
            raise
        text = f"node {node_id}, which coordinates transactions, did not answer: {error.message}"
        return pb.ListTransactionsResponse(errors=[to_status(PenstockError(Reason.LEADER_NOT_AVAILABLE, text))])


def _selection(request: pb.ListTransactionsRequest) -> TransactionListFilter:
    """Return what is asked for: one id more than a page, which shows that there are more. Raises INVALID_ARGUMENT."""
    if set(request.states) - _STATES:
        raise PenstockError(Reason.INVALID_ARGUMENT, "a state is not one of EMPTY, OPEN, COMMITTING, ABORTING")
    page((), request.page_size, request.page_token)  # validates the page size and token
    after, duration_ms = decode_token(request.page_token), request.min_duration.ToMilliseconds()
    return TransactionListFilter(frozenset(request.states), duration_ms, after, (request.page_size or DEFAULT_PAGE) + 1)


def _merged(answers: Sequence[pb.ListTransactionsResponse], size: int) -> pb.ListTransactionsResponse:
    """Return the first `size` ids. Each answer has the first ones of its node, and a token if there are more."""
    summaries = {one.transactional_id: one for answer in answers for one in answer.transactions}
    page_ids = sorted(summaries)[:size]
    is_more = len(summaries) > size or any(answer.next_page_token for answer in answers)
    return pb.ListTransactionsResponse(
        transactions=[summaries[transactional_id] for transactional_id in page_ids],
        next_page_token=encode_token(page_ids[-1]) if is_more and page_ids else "",
        errors=[error for answer in answers for error in answer.errors],
    )


_INIT = CoordinatorRpcSpec("InitTransactions", Effect.IDEMPOTENT, creates=True)  # idempotent by instance_id
_END = CoordinatorRpcSpec("EndTransaction", Effect.IDEMPOTENT, creates=True)
"""The first decision stands. `creates`: a node that has not heard of the internal topic yet must not say that the id is
unknown, because the client would assume that its transaction was aborted.
"""
_DESCRIBE = CoordinatorRpcSpec("DescribeTransaction", Effect.NONE)
_ABORT = CoordinatorRpcSpec("AbortTransaction", Effect.UNREPEATABLE)  # a repetition could abort the next one
_DELETE = CoordinatorRpcSpec("DeleteTransactionalId", Effect.UNREPEATABLE)  # a repetition could fence a new producer


class TransactionService:
    """The gRPC handlers for transactions."""

    def __init__(
        self, calls: CoordinatorRequestRouter[TransactionCoordinator], transactions: TransactionLister
    ) -> None:
        self._calls = calls
        self._transactions = transactions

    def handler(self) -> grpc.GenericRpcHandler:
        """Return the service for a listener."""
        methods = DESCRIPTOR.services_by_name["TransactionService"].methods_by_name
        handlers: dict[str, Any] = {
            name: grpc.unary_unary_rpc_method_handler(
                getattr(self, name),
                getattr(pb, method.input_type.name).FromString,
                getattr(pb, method.output_type.name).SerializeToString,
            )
            for name, method in methods.items()
        }
        return grpc.method_handlers_generic_handler(SERVICE, handlers)

    async def InitTransactions(  # noqa: N802
        self, request: pb.InitTransactionsRequest, context: Context
    ) -> pb.InitTransactionsResponse:
        """Return the producer id and epoch for the client's next transaction."""
        return await self._calls.answer(_INIT, request, context, lambda at, _: at.init(request))

    async def EndTransaction(  # noqa: N802
        self, request: pb.EndTransactionRequest, context: Context
    ) -> pb.EndTransactionResponse:
        """Commit or abort a transaction."""
        return await self._calls.answer(_END, request, context, lambda at, _: at.end(request))

    async def ListTransactions(  # noqa: N802
        self, request: pb.ListTransactionsRequest, context: Context
    ) -> pb.ListTransactionsResponse:
        """List transactional ids, from all coordinators."""
        permissions = PERMISSIONS.get()
        if not permissions.is_enforced:
            return await self._transactions.answer(request, context.time_remaining())
        may = partial(permissions.may, OPERATION_DESCRIBE, RESOURCE_TYPE_TRANSACTIONAL_ID)
        answer = await self._transactions.visible(request, may, context.time_remaining)
        for one in answer.transactions:
            show_participants(one.unfinished, permissions)
        return answer

    async def DescribeTransaction(  # noqa: N802
        self, request: pb.DescribeTransactionRequest, context: Context
    ) -> pb.DescribeTransactionResponse:
        """Describe a transactional id with its partitions and groups."""
        answer = await self._calls.answer(_DESCRIBE, request, context, lambda at, _: _described(at, request))
        for participants in (answer.participants, answer.transaction.unfinished):
            show_participants(participants, PERMISSIONS.get())
        return answer

    async def AbortTransaction(  # noqa: N802
        self, request: pb.AbortTransactionRequest, context: Context
    ) -> pb.AbortTransactionResponse:
        """Abort an open transaction for an operator."""
        return await self._calls.answer(_ABORT, request, context, lambda at, _: at.abort(request.transactional_id))

    async def DeleteTransactionalId(  # noqa: N802
        self, request: pb.DeleteTransactionalIdRequest, context: Context
    ) -> pb.DeleteTransactionalIdResponse:
        """Delete a transactional id that has no open transaction."""
        return await self._calls.answer(_DELETE, request, context, lambda at, _: at.delete(request))


async def _described(
    coordinator: TransactionCoordinator, request: pb.DescribeTransactionRequest
) -> pb.DescribeTransactionResponse:
    return coordinator.describe(request.transactional_id)


async def stuck_transactions(transactions: TransactionLister) -> list[cluster_service_pb2.HealthProblem]:
    """Return a problem for each partition or group that holds up a transaction.

    Coordinators that do not answer are left out: their nodes and partitions are problems of their own.
    """
    request = pb.ListTransactionsRequest(
        page_size=MAX_STUCK_SHOWN, states=[pb.TRANSACTION_STATE_COMMITTING, pb.TRANSACTION_STATE_ABORTING]
    )
    request.min_duration.FromMilliseconds(STUCK_MS)
    listed = await transactions.answer(request, STUCK_TIMEOUT_S)
    return [problem for one in listed.transactions for problem in _stuck_problems(one)]


def _stuck_problems(one: pb.TransactionSummary) -> Iterator[cluster_service_pb2.HealthProblem]:
    ending_ms = one.ending.ToMilliseconds()
    if ending_ms < STUCK_MS:
        return
    for participant in one.unfinished:
        details = {"transactional_id": one.transactional_id}
        if participant.group_id:
            name = f"group {participant.group_id!r}"
            details["group"] = participant.group_id
        else:
            name = f"partition {participant.partition} of {participant.topic!r}"
            details |= {"topic": participant.topic, "partition": str(participant.partition)}
        why = f": {from_status(participant.error).message}" if participant.HasField("error") else ""
        text = (
            f"the last transaction of {one.transactional_id!r} ended {ending_ms // 1000} s ago, but {name} cannot show "
            f"that{why}"
        )
        yield cluster_service_pb2.HealthProblem(
            reason="TRANSACTION_STUCK", message=text, metadata=details, age_ms=ending_ms
        )
