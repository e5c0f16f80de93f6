"""The calls of nodes to the controller: their table, the client that makes them, and the service that receives them.

A new call needs its rpc in internal/v1/controller.proto, its handler in `Controller`, and a row in the table at the top
of `ControllerClient`. The client's method with its types, and that of the service, follow from the row.

The client calls a local controller directly, and another by gRPC at its peer listener. A request is sent again only if
it certainly had no effect (NO_CONTROLLER, or there was no connection), or if repeating it does no harm. Otherwise it
fails with OUTCOME_UNKNOWN. Every call ends by its deadline.
"""

import asyncio
import contextlib
import itertools
import uuid
from collections.abc import Awaitable, Callable, Coroutine
from dataclasses import dataclass
from functools import partial
from types import SimpleNamespace
from typing import Any, Generic, Protocol, TypeVar, cast

import grpc
from google.protobuf.message import Message

from penstock.internal.v1 import controller_pb2 as pb
from penstock.internal.v1 import controller_pb2_grpc as services
from penstock.node.cluster.controller.shell import Controller
from penstock.node.cluster.peers import is_connected
from penstock.protocol.calls import from_call
from penstock.protocol.errors import PenstockError
from penstock.protocol.reasons import Outcome, Reason
from penstock.raft.addressee import WRONG_ADDRESSEE
from penstock.v1 import topic_service_pb2 as v1

RETRY_S = 0.02
"""Wait between two attempts, unless a new controller is reported earlier."""
DEFAULT_TIMEOUT_S = 30.0
"""The longest that the service works on a call, also on one without a deadline."""

Request = TypeVar("Request", bound=Message)
Response = TypeVar("Response", bound=Message)
Request_contra = TypeVar("Request_contra", bound=Message, contravariant=True)
Response_co = TypeVar("Response_co", bound=Message, covariant=True)


class ControllerClientMethod(Protocol[Request_contra, Response_co]):
    """The method that a row of the table gives to a ControllerClient."""

    async def __call__(self, request: Request_contra, timeout_s: float) -> Response_co:
        """Return the controller's answer. Raises PenstockError."""
        ...


class ControllerRpc(Generic[Request, Response]):
    """One call of the controller: a row of the table, and as a descriptor also the client's method for it."""

    def __init__(
        self,
        handler: Callable[[Controller, Request, float], Coroutine[Any, Any, Response]],
        *,
        repeatable: bool | Callable[[Request], bool],
        one_attempt: bool = False,
    ) -> None:
        """`handler` gives the call its name and its types.

        `repeatable`: whether a second copy of the request does no harm, by compare-and-set or because it has the same
        effect. `one_attempt`: the client leaves all retries to its caller.
        """
        self.name = handler.__name__
        self.grpc_name = self.name.title().replace("_", "")
        self._repeatable = repeatable
        self.one_attempt = one_attempt

    def __get__(self, client: "ControllerClient", owner: type) -> ControllerClientMethod[Request, Response]:
        """Return the method of this client."""
        return partial(ControllerClient.call, client, self)

    def is_repeatable(self, request: Request) -> bool:
        """Whether this request may be sent again after an unknown outcome."""
        return self._repeatable if isinstance(self._repeatable, bool) else self._repeatable(request)

    async def handle(self, controller: Controller, request: Request, timeout_s: float) -> Response:
        """Let this node's controller answer."""
        response: Response = await getattr(controller, self.name)(request, timeout_s)
        return response


@dataclass(slots=True)
class _ControllerRpcAttempt:
    """One attempt of a call, to one node."""

    rpc: ControllerRpc[Any, Any]
    request: Message
    sent: bool = False


def _only_validates(wrapped: pb.AlterTopicRequest | pb.AddPartitionsRequest | pb.DeleteTopicRequest) -> bool:
    return wrapped.request.validate_only


class ControllerClient:
    """The client by which any node reaches the current controller.

    Loop thread only. Every method raises PenstockError; timeouts are in seconds.

    `leader` returns the node that leads consensus, as far as this node knows. `channel_to` opens a node's peer
    listener. Add `on_leadership` to the callbacks of the RaftNode, so that calls follow a new controller.
    """

    # ---- the table of calls. The handlers say what they do. Private rows have a more convenient method below.

    # One attempt each, so that the session knows when the answered request was sent.
    register = ControllerRpc(Controller.register, repeatable=True, one_attempt=True)
    heartbeat = ControllerRpc(Controller.heartbeat, repeatable=True, one_attempt=True)

    _leave = ControllerRpc(Controller.leave, repeatable=True)
    _report_unreachable = ControllerRpc(Controller.report_unreachable, repeatable=True)
    retire_node = ControllerRpc(Controller.retire_node, repeatable=False)
    change_voters = ControllerRpc(Controller.change_voters, repeatable=True)
    _require_level = ControllerRpc(Controller.require_level, repeatable=True)

    alter_partitions = ControllerRpc(Controller.alter_partitions, repeatable=True)
    """OUTCOME_UNKNOWN: see rule 5."""
    reassign_partitions = ControllerRpc(Controller.reassign_partitions, repeatable=False)
    """A repetition could undo a later request of another caller."""
    elect_preferred_leaders = ControllerRpc(Controller.elect_preferred_leaders, repeatable=True)
    _allocate_producer_ids = ControllerRpc(Controller.allocate_producer_ids, repeatable=True)

    alter_groups = ControllerRpc(Controller.alter_groups, repeatable=True)
    """The request may have been sent twice. So STALE means that the group has changed since the decision, possibly by
    this very change. Look at the image of `metadata_version`, which includes it, and decide again."""
    alter_schemas = ControllerRpc(Controller.alter_schemas, repeatable=True)
    alter_access = ControllerRpc(Controller.alter_access, repeatable=True)
    change_queue = ControllerRpc(Controller.change_queue, repeatable=True)
    """As with groups, STALE may be the work of this very change."""

    _ensure_internal_topic = ControllerRpc(Controller.ensure_internal_topic, repeatable=True)
    _create_topic = ControllerRpc(Controller.create_topic, repeatable=True)  # by its request_id
    _alter_topic = ControllerRpc(Controller.alter_topic, repeatable=_only_validates)
    _add_partitions = ControllerRpc(Controller.add_partitions, repeatable=_only_validates)
    _delete_topic = ControllerRpc(Controller.delete_topic, repeatable=_only_validates)

    def __init__(
        self,
        node_id: int,
        local: Controller,
        leader: Callable[[], int | None],
        channel_to: Callable[[int], Awaitable[grpc.aio.Channel | None]],
        new_id: Callable[[], str] = lambda: f"internal-{uuid.uuid4()}",
    ) -> None:
        """`new_id` returns an unused request_id."""
        self._node_id = node_id
        self._local = local
        self._leader = leader
        self._channel_to = channel_to
        self._new_id = new_id
        self._moved = asyncio.Event()
        self.until_usable: Callable[[bytes, int, float], Awaitable[None]] = _at_once
        """Called with a topic that has new partitions, the metadata version that has them, and the seconds left."""

    def on_leadership(self, leader: int | None, term: int) -> None:
        """Another node leads consensus, or none."""
        del leader, term
        self._moved.set()
        self._moved = asyncio.Event()

    # ---- topics

    async def create_topic(self, request: v1.CreateTopicRequest, timeout_s: float) -> v1.CreateTopicResponse:
        """Create a topic. A request without a request_id gets one here, so that it can be retried.

        Returns when clients can use the topic, at every node.
        """
        if not request.request_id:
            named = v1.CreateTopicRequest()
            named.CopyFrom(request)
            named.request_id = self._new_id()
            request = named
        clock = asyncio.get_running_loop().time
        deadline, wrapped = clock() + timeout_s, pb.CreateTopicRequest(request=request)
        made = (await self._create_topic(wrapped, timeout_s)).response
        if not request.validate_only:
            await self.until_usable(made.topic.topic_id, made.metadata_version, deadline - clock())
        return made

    async def alter_topic(self, request: v1.AlterTopicRequest, timeout_s: float) -> v1.AlterTopicResponse:
        """Change settings of a topic."""
        response = await self._alter_topic(pb.AlterTopicRequest(request=request), timeout_s)
        return response.response

    async def add_partitions(self, request: v1.AddPartitionsRequest, timeout_s: float) -> v1.AddPartitionsResponse:
        """Add partitions to a topic. Returns when clients can use them, at every node."""
        clock = asyncio.get_running_loop().time
        deadline, wrapped = clock() + timeout_s, pb.AddPartitionsRequest(request=request)
        made = (await self._add_partitions(wrapped, timeout_s)).response
        if not request.validate_only:
            await self.until_usable(made.topic.topic_id, made.metadata_version, deadline - clock())
        return made

    async def delete_topic(self, request: v1.DeleteTopicRequest, timeout_s: float) -> v1.DeleteTopicResponse:
        """Delete a topic."""
        response = await self._delete_topic(pb.DeleteTopicRequest(request=request), timeout_s)
        return response.response

    async def ensure_internal_topic(self, name: str, timeout_s: float) -> pb.EnsureInternalTopicResponse:
        """Create an internal topic if it does not exist. Return its id and a metadata version that includes it."""
        request = pb.EnsureInternalTopicRequest(name=name)
        return await self._ensure_internal_topic(request, timeout_s)

    # ---- cluster, producers, nodes

    async def require_level(self, feature_level: int, timeout_s: float) -> int:
        """Raise the cluster's feature level if it is lower. Return a metadata version that has it.

        Raises UNSUPPORTED while a node does not support the level.
        """
        request = pb.RequireLevelRequest(feature_level=feature_level)
        return (await self._require_level(request, timeout_s)).metadata_version

    async def allocate_producer_ids(self, count: int, timeout_s: float) -> range:
        """Return a block of unused producer ids. If the answer is lost, the block is never used."""
        request = pb.AllocateProducerIdsRequest(count=count)
        response = await self._allocate_producer_ids(request, timeout_s)
        return range(response.first_producer_id, response.first_producer_id + response.count)

    async def report_unreachable(self, node_id: int, timeout_s: float) -> None:
        """Report that a node's address refuses connections. The controller checks that itself."""
        request = pb.ReportUnreachableRequest(node_id=node_id)
        await self._report_unreachable(request, timeout_s)

    async def leave(self, node_id: int, node_epoch: int, timeout_s: float) -> None:
        """Report that this node no longer serves."""
        await self._leave(pb.LeaveRequest(node_id=node_id, node_epoch=node_epoch), timeout_s)

    # ---- routing and retries

    async def call(self, rpc: ControllerRpc[Request, Response], request: Request, timeout_s: float) -> Response:
        """Make a call. Retry until there is an answer, the deadline has passed, or a retry could do harm."""
        if rpc.one_attempt:
            return await self._once(rpc, request, timeout_s)
        clock = asyncio.get_running_loop().time
        deadline = clock() + timeout_s
        for attempt in itertools.count():
            moved = self._moved
            try:
                return await self._once(rpc, request, max(0.0, deadline - clock()))
            except PenstockError as error:
                if not _worth_repeating(error, repeatable=rpc.is_repeatable(request)) or clock() + RETRY_S >= deadline:
                    raise
            await _wait(moved, min(RETRY_S * (attempt + 1), deadline - clock()))
        raise AssertionError  # count() does not end

    async def _once(self, rpc: ControllerRpc[Request, Response], request: Request, timeout_s: float) -> Response:
        leader = self._leader()
        if leader is None:
            raise _no_controller("this node does not know a controller: none is elected, or this node is cut off")
        if leader == self._node_id:
            return await self._local_call(rpc, request, timeout_s)
        return await self._remote_call(rpc, request, leader, timeout_s)

    async def _local_call(self, rpc: ControllerRpc[Request, Response], request: Request, timeout_s: float) -> Response:
        try:
            async with asyncio.timeout(timeout_s):
                return await rpc.handle(self._local, request, timeout_s)
        except TimeoutError:
            raise _unknown(f"the controller did not finish {rpc.name} within {timeout_s:.1f} s") from None

    async def _remote_call(
        self, rpc: ControllerRpc[Request, Response], request: Request, leader: int, timeout_s: float
    ) -> Response:
        """Send a request to another node.

        Raises NO_CONTROLLER if it was certainly not sent, OUTCOME_UNKNOWN if it may have been.
        """
        attempt = _ControllerRpcAttempt(rpc, request)
        answer: asyncio.Task[Response] = asyncio.ensure_future(self._send(attempt, leader, timeout_s))
        moved = asyncio.ensure_future(self._moved.wait())
        either: set[asyncio.Task[Any]] = {answer, moved}
        try:
            await asyncio.wait(either, return_when=asyncio.FIRST_COMPLETED)
            if attempt.sent and not rpc.is_repeatable(request):
                await asyncio.wait({answer})
        finally:  # do not wait for a controller that hangs if there is a new one
            moved.cancel()
            answer.cancel()
        if answer.done() and not answer.cancelled():
            return answer.result()
        if attempt.sent:
            raise _unknown(f"the connection to the controller, node {leader}, was lost during {rpc.name}")
        raise _no_controller(f"node {leader} is no longer the controller")

    async def _send(self, attempt: _ControllerRpcAttempt, leader: int, timeout_s: float) -> Any:
        clock = asyncio.get_running_loop().time
        deadline = clock() + timeout_s
        channel = await self._channel_to(leader)
        if channel is None:
            raise _no_controller(f"the address of the controller, node {leader}, is unknown")
        if not await is_connected(channel, timeout_s):
            raise _no_controller(f"the controller, node {leader}, cannot be reached")
        method = getattr(services.ControllerServiceStub(channel), attempt.rpc.grpc_name)
        attempt.sent = True
        try:
            return await method(attempt.request, timeout=max(0.001, deadline - clock()))
        except grpc.RpcError as error:
            failure = from_call(error)
            if WRONG_ADDRESSEE in failure.metadata:
                raise _no_controller(f"the controller, node {leader}, cannot be reached: {failure.message}") from error
            raise failure from error


async def _at_once(topic_id: bytes, version: int, timeout_s: float) -> None:
    """Wait for nothing."""


def _worth_repeating(error: PenstockError, *, repeatable: bool) -> bool:
    if error.reason in {Reason.NO_CONTROLLER, Reason.OVERLOADED}:
        return True
    return error.outcome is Outcome.UNKNOWN and error.reason is not Reason.INTERNAL and repeatable


async def _wait(event: asyncio.Event, timeout_s: float) -> None:
    with contextlib.suppress(TimeoutError):
        async with asyncio.timeout(timeout_s):
            await event.wait()


def _no_controller(text: str) -> PenstockError:
    return PenstockError(Reason.NO_CONTROLLER, text)


def _unknown(text: str) -> PenstockError:
    return PenstockError(Reason.OUTCOME_UNKNOWN, text)


# ---- the service

RPCS = tuple(row for row in vars(ControllerClient).values() if isinstance(row, ControllerRpc))
"""The rows of the table."""


def controller_service(controller: Controller) -> services.ControllerServiceServicer:
    """Return the servicer by which other nodes call this controller. An interceptor turns errors into statuses.

    If an rpc of the service has no row in the table, adding the servicer to a server fails.
    """
    handlers = {rpc.grpc_name: _grpc_handler(controller, rpc) for rpc in RPCS}
    return cast("services.ControllerServiceServicer", SimpleNamespace(**handlers))


def _grpc_handler(controller: Controller, rpc: ControllerRpc[Request, Response]) -> Callable[..., Awaitable[Response]]:
    async def handle(request: Request, context: grpc.aio.ServicerContext[Request, Response]) -> Response:
        timeout_s = min(DEFAULT_TIMEOUT_S, context.time_remaining() or DEFAULT_TIMEOUT_S)
        return await rpc.handle(controller, request, timeout_s)

    return handle
