"""Sends requests to the controller from any node: directly if it is local, otherwise by gRPC to its peer listener.

Finds the current controller, and decides what may be retried. A request is sent again only if it certainly had no
effect (NO_CONTROLLER, or there was no connection), or if repeating it does no harm. Otherwise it fails with
OUTCOME_UNKNOWN. Every call ends by its deadline.
"""

import asyncio
import contextlib
import itertools
import uuid
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from typing import Any, NamedTuple, TypeVar

import grpc
from google.protobuf.message import Message

from penstock.internal.v1 import controller_pb2 as pb
from penstock.internal.v1 import controller_pb2_grpc as services
from penstock.node.cluster.controller.service import ControllerCalls
from penstock.node.cluster.peers import is_connected
from penstock.protocol.calls import from_call
from penstock.protocol.errors import PenstockError
from penstock.protocol.reasons import Outcome, Reason
from penstock.raft.addressee import WRONG_ADDRESSEE
from penstock.v1 import topic_service_pb2 as v1

RETRY_S = 0.02
"""Wait between two attempts, unless a new controller is reported earlier."""

Response = TypeVar("Response", bound=Message)


class _Call(NamedTuple):
    """A method of the service, and whether it may be repeated."""

    method: str  # of ControllerCalls
    rpc: str  # of the stub
    repeatable: bool  # repeating it does no harm: compare-and-set, or the same effect


@dataclass(slots=True)
class _Attempt:
    """One attempt of a call, to one node."""

    call: _Call
    request: Message
    sent: bool = False


_REGISTER = _Call("register", "Register", repeatable=True)
_HEARTBEAT = _Call("heartbeat", "Heartbeat", repeatable=True)
_LEAVE = _Call("leave", "Leave", repeatable=True)
_REPORT = _Call("report_unreachable", "ReportUnreachable", repeatable=True)
_ALTER_PARTITIONS = _Call("alter_partitions", "AlterPartitions", repeatable=True)
_REASSIGN = _Call("reassign_partitions", "ReassignPartitions", repeatable=False)
_RETIRE = _Call("retire_node", "RetireNode", repeatable=False)
_VOTERS = _Call("change_voters", "ChangeVoters", repeatable=True)
_ELECT = _Call("elect_preferred_leaders", "ElectPreferredLeaders", repeatable=True)
_PRODUCER_IDS = _Call("allocate_producer_ids", "AllocateProducerIds", repeatable=True)
_ALTER_GROUPS = _Call("alter_groups", "AlterGroups", repeatable=True)
_ALTER_SCHEMAS = _Call("alter_schemas", "AlterSchemas", repeatable=True)
_ALTER_ACCESS = _Call("alter_access", "AlterAccess", repeatable=True)
_ENSURE = _Call("ensure_internal_topic", "EnsureInternalTopic", repeatable=True)
_LEVEL = _Call("require_level", "RequireLevel", repeatable=True)
_CREATE = _Call("create_topic", "CreateTopic", repeatable=True)  # by its request_id
_ALTER = _Call("alter_topic", "AlterTopic", repeatable=False)
_ADD = _Call("add_partitions", "AddPartitions", repeatable=False)
_DELETE = _Call("delete_topic", "DeleteTopic", repeatable=False)


class ControllerClient:
    """Loop thread only. Every method raises PenstockError; timeouts are in seconds.

    `leader` returns the node that leads consensus, as far as this node knows. `channel_to` opens a node's peer
    listener. Add `on_leadership` to the callbacks of the RaftNode, so that calls follow a new controller.
    """

    def __init__(
        self,
        node_id: int,
        local: ControllerCalls,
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
        made = (await self._until(_CREATE, wrapped, pb.CreateTopicResponse, timeout_s)).response
        if not request.validate_only:
            await self.until_usable(made.topic.topic_id, made.metadata_version, deadline - clock())
        return made

    async def alter_topic(self, request: v1.AlterTopicRequest, timeout_s: float) -> v1.AlterTopicResponse:
        """Change settings of a topic."""
        call = _ALTER._replace(repeatable=request.validate_only)
        response = await self._until(call, pb.AlterTopicRequest(request=request), pb.AlterTopicResponse, timeout_s)
        return response.response

    async def add_partitions(self, request: v1.AddPartitionsRequest, timeout_s: float) -> v1.AddPartitionsResponse:
        """Add partitions to a topic. Returns when clients can use them, at every node."""
        call = _ADD._replace(repeatable=request.validate_only)
        clock = asyncio.get_running_loop().time
        deadline, wrapped = clock() + timeout_s, pb.AddPartitionsRequest(request=request)
        made = (await self._until(call, wrapped, pb.AddPartitionsResponse, timeout_s)).response
        if not request.validate_only:
            await self.until_usable(made.topic.topic_id, made.metadata_version, deadline - clock())
        return made

    async def delete_topic(self, request: v1.DeleteTopicRequest, timeout_s: float) -> v1.DeleteTopicResponse:
        """Delete a topic."""
        call = _DELETE._replace(repeatable=request.validate_only)
        response = await self._until(call, pb.DeleteTopicRequest(request=request), pb.DeleteTopicResponse, timeout_s)
        return response.response

    # ---- groups

    async def alter_groups(self, request: pb.AlterGroupsRequest, timeout_s: float) -> pb.AlterGroupsResponse:
        """Change groups that this node coordinates. Each change has its own result.

        The request may have been sent twice. So STALE means that the group has changed since the decision, possibly by
        this very change. Look at the image of `metadata_version`, which includes it, and decide again.
        """
        return await self._until(_ALTER_GROUPS, request, pb.AlterGroupsResponse, timeout_s)

    async def ensure_internal_topic(self, name: str, timeout_s: float) -> pb.EnsureInternalTopicResponse:
        """Create an internal topic if it does not exist. Return its id and a metadata version that includes it."""
        request = pb.EnsureInternalTopicRequest(name=name)
        return await self._until(_ENSURE, request, pb.EnsureInternalTopicResponse, timeout_s)

    async def alter_schemas(self, request: pb.AlterSchemasRequest, timeout_s: float) -> pb.AlterSchemasResponse:
        """Change the schema registry. The request may have been sent twice, which does no harm."""
        return await self._until(_ALTER_SCHEMAS, request, pb.AlterSchemasResponse, timeout_s)

    async def alter_access(self, request: pb.AlterAccessRequest, timeout_s: float) -> pb.AlterAccessResponse:
        """Change users or ACLs. The request may have been sent twice, which does no harm."""
        return await self._until(_ALTER_ACCESS, request, pb.AlterAccessResponse, timeout_s)

    async def require_level(self, feature_level: int, timeout_s: float) -> int:
        """Raise the cluster's feature level if it is lower. Return a metadata version that has it.

        Raises UNSUPPORTED while a node does not support the level.
        """
        request = pb.RequireLevelRequest(feature_level=feature_level)
        return (await self._until(_LEVEL, request, pb.RequireLevelResponse, timeout_s)).metadata_version

    # ---- replication and producers

    async def alter_partitions(
        self, request: pb.AlterPartitionsRequest, timeout_s: float
    ) -> pb.AlterPartitionsResponse:
        """Change ISRs and resign leaderships, many at once. Each has its own result. OUTCOME_UNKNOWN: see rule 5."""
        return await self._until(_ALTER_PARTITIONS, request, pb.AlterPartitionsResponse, timeout_s)

    async def reassign_partitions(
        self, request: pb.ReassignPartitionsRequest, timeout_s: float
    ) -> pb.ReassignPartitionsResponse:
        """Move partitions to other nodes, or cancel that. Each has its own result; the metadata shows the progress.

        Not retried after OUTCOME_UNKNOWN, because that could undo a later request of another caller.
        """
        return await self._until(_REASSIGN, request, pb.ReassignPartitionsResponse, timeout_s)

    async def retire_node(self, request: pb.RetireNodeRequest, timeout_s: float) -> pb.RetireNodeResponse:
        """Take the leaderships of a node that is to leave, or forget one that has left."""
        return await self._until(_RETIRE, request, pb.RetireNodeResponse, timeout_s)

    async def change_voters(self, request: pb.ChangeVotersRequest, timeout_s: float) -> pb.ChangeVotersResponse:
        """Begin to make a node a voter, or an observer."""
        return await self._until(_VOTERS, request, pb.ChangeVotersResponse, timeout_s)

    async def elect_preferred_leaders(
        self, request: pb.ElectPreferredLeadersRequest, timeout_s: float
    ) -> pb.ElectPreferredLeadersResponse:
        """Make preferred leaders lead. Each partition has its own result."""
        return await self._until(_ELECT, request, pb.ElectPreferredLeadersResponse, timeout_s)

    async def allocate_producer_ids(self, count: int, timeout_s: float) -> range:
        """Return a block of unused producer ids. If the answer is lost, the block is never used."""
        request = pb.AllocateProducerIdsRequest(count=count)
        response = await self._until(_PRODUCER_IDS, request, pb.AllocateProducerIdsResponse, timeout_s)
        return range(response.first_producer_id, response.first_producer_id + response.count)

    async def report_unreachable(self, node_id: int, timeout_s: float) -> None:
        """Report that a node's address refuses connections. The controller checks that itself."""
        request = pb.ReportUnreachableRequest(node_id=node_id)
        await self._until(_REPORT, request, pb.ReportUnreachableResponse, timeout_s)

    # ---- for the session: one attempt each, so that it knows when the answered request was sent

    async def register(self, request: pb.RegisterRequest, timeout_s: float) -> pb.RegisterResponse:
        """Register this node. One attempt; it may be repeated after OUTCOME_UNKNOWN."""
        return await self._once(_REGISTER, request, pb.RegisterResponse, timeout_s)

    async def heartbeat(self, request: pb.HeartbeatRequest, timeout_s: float) -> pb.HeartbeatResponse:
        """Send a heartbeat. One attempt."""
        return await self._once(_HEARTBEAT, request, pb.HeartbeatResponse, timeout_s)

    async def leave(self, node_id: int, node_epoch: int, timeout_s: float) -> None:
        """Report that this node no longer serves."""
        await self._until(_LEAVE, pb.LeaveRequest(node_id=node_id, node_epoch=node_epoch), pb.LeaveResponse, timeout_s)

    # ---- inside

    async def _until(self, call: _Call, request: Message, kind: type[Response], timeout_s: float) -> Response:
        """Retry until there is an answer, the deadline has passed, or a retry could do harm."""
        clock = asyncio.get_running_loop().time
        deadline = clock() + timeout_s
        for attempt in itertools.count():
            moved = self._moved
            try:
                return await self._once(call, request, kind, max(0.0, deadline - clock()))
            except PenstockError as error:
                if not _worth_repeating(error, call) or clock() + RETRY_S >= deadline:
                    raise
            await _wait(moved, min(RETRY_S * (attempt + 1), deadline - clock()))
        raise AssertionError  # count() does not end

    async def _once(self, call: _Call, request: Message, kind: type[Response], timeout_s: float) -> Response:
        leader = self._leader()
        if leader is None:
            raise _no_controller("this node does not know a controller: none is elected, or this node is cut off")
        if leader == self._node_id:
            result = await self._local_call(call, request, timeout_s)
        else:
            result = await self._remote_call(call, request, leader, timeout_s)
        if not isinstance(result, kind):
            raise TypeError(f"{call.method} returned {type(result).__name__}")
        return result

    async def _local_call(self, call: _Call, request: Message, timeout_s: float) -> Any:
        try:
            async with asyncio.timeout(timeout_s):
                return await getattr(self._local, call.method)(request, timeout_s)
        except TimeoutError:
            raise _unknown(f"the controller did not finish {call.method} within {timeout_s:.1f} s") from None

    async def _remote_call(self, call: _Call, request: Message, leader: int, timeout_s: float) -> Any:
        """Send a request to another node.

        Raises NO_CONTROLLER if it was certainly not sent, OUTCOME_UNKNOWN if it may have been.
        """
        attempt = _Attempt(call, request)
        answer = asyncio.ensure_future(self._send(attempt, leader, timeout_s))
        moved = asyncio.ensure_future(self._moved.wait())
        try:
            await asyncio.wait({answer, moved}, return_when=asyncio.FIRST_COMPLETED)
            if attempt.sent and not call.repeatable:
                await asyncio.wait({answer})
        finally:  # do not wait for a controller that hangs if there is a new one
            moved.cancel()
            answer.cancel()
        if answer.done() and not answer.cancelled():
            return answer.result()
        if attempt.sent:
            raise _unknown(f"the connection to the controller, node {leader}, was lost during {call.method}")
        raise _no_controller(f"node {leader} is no longer the controller")

    async def _send(self, attempt: "_Attempt", leader: int, timeout_s: float) -> Any:
        clock = asyncio.get_running_loop().time
        deadline = clock() + timeout_s
        channel = await self._channel_to(leader)
        if channel is None:
            raise _no_controller(f"the address of the controller, node {leader}, is unknown")
        if not await is_connected(channel, timeout_s):
            raise _no_controller(f"the controller, node {leader}, cannot be reached")
        method = getattr(services.ControllerServiceStub(channel), attempt.call.rpc)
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


def _worth_repeating(error: PenstockError, call: _Call) -> bool:
    if error.reason in {Reason.NO_CONTROLLER, Reason.OVERLOADED}:
        return True
    return error.outcome is Outcome.UNKNOWN and error.reason is not Reason.INTERNAL and call.repeatable


async def _wait(event: asyncio.Event, timeout_s: float) -> None:
    with contextlib.suppress(TimeoutError):
        async with asyncio.timeout(timeout_s):
            await event.wait()


def _no_controller(text: str) -> PenstockError:
    return PenstockError(Reason.NO_CONTROLLER, text)


def _unknown(text: str) -> PenstockError:
    return PenstockError(Reason.OUTCOME_UNKNOWN, text)
