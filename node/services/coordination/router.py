"""Sends calls to the coordinator of a group or transaction, on this node or through another node's peer listener.

Decides what is retried. A call is forwarded at most once: a forwarded call is answered by the receiving node or fails.
"""

import asyncio
from collections.abc import Awaitable, Callable
from typing import Any, Generic, NamedTuple, Protocol, TypeVar

import grpc
from google.protobuf.message import Message

from penstock.node.cluster.peers import is_connected
from penstock.node.process.clock import loop_s
from penstock.node.services.rpc.status import Context
from penstock.protocol.calls import answer_of
from penstock.protocol.errors import PenstockError
from penstock.protocol.reasons import Outcome, Reason

DEFAULT_TIMEOUT_S = 30.0
"""For calls without a deadline."""
MOVING_S = 10.0
"""How long to wait for a coordinator that moves or loads, within the call's deadline."""
NEWS_S = 0.5
"""How long to wait to learn that another node has created the internal topic. Without it, no id is known."""
RETRY_S = 0.05
_MOVING = {  # not OVERLOADED: a retry here would only move the waiting
    Reason.NOT_COORDINATOR,
    Reason.COORDINATOR_LOADING,
    Reason.LEADER_NOT_AVAILABLE,
    Reason.NOT_LEADER,
    Reason.NOT_SERVING,
}

Response = TypeVar("Response", bound=Message)
Coordinator = TypeVar("Coordinator")
Found_co = TypeVar("Found_co", covariant=True)


class CoordinatorRpcSpec(NamedTuple):
    """A unary call of the service, and how to treat it."""

    name: str
    repeatable: bool
    """Repeating it does no harm."""
    creates: bool = False
    """It may be the first one of the cluster, which creates the internal topic."""


class LocalCoordinatorLookup(Protocol[Found_co]):
    """The coordinators of this node."""

    def find(self, coordinated_id: str, /) -> Found_co:
        """Return the coordinator of a group or transactional id.

        Raises NOT_COORDINATOR if it is on another node, whose id is in the metadata as `coordinator`.
        """
        ...

    async def ensure_topic(self, coordinated_id: str, timeout_s: float, /) -> None:
        """Create the internal topic if it does not exist."""
        ...

    async def await_topic(self, timeout_s: float, /) -> None:
        """Wait until this node knows the internal topic, but not longer than this."""
        ...


class CoordinatorRequestRouter(Generic[Coordinator]):
    """The router of a service's calls to their coordinators.

    `id_of` returns the group or transactional id of a request, and `stub_of` the service's stub for a channel.

    `channel_to` opens a node's peer listener. None: for the peer listener itself, which forwards nothing.
    """

    def __init__(
        self,
        coordinators: LocalCoordinatorLookup[Coordinator],
        id_of: Callable[[Any], str],
        stub_of: Callable[[grpc.aio.Channel], Any],
        channel_to: Callable[[int], Awaitable[grpc.aio.Channel | None]] | None,
    ) -> None:
        self._coordinators = coordinators
        self._id_of = id_of
        self._stub_of = stub_of
        self._channel_to = channel_to

    async def answer(
        self,
        rpc: CoordinatorRpcSpec,
        request: Any,
        context: Context,
        here: Callable[[Coordinator, float], Awaitable[Response]],
    ) -> Response:
        """Answer a call locally with `here`, or through the coordinator's node.

        `here` gets the coordinator and the remaining seconds.
        """
        timeout_s = min(DEFAULT_TIMEOUT_S, context.time_remaining() or DEFAULT_TIMEOUT_S)
        deadline = loop_s() + timeout_s
        if self._channel_to is None:  # the node that forwards the call knows the topic, so this one will hear of it
            await self._coordinators.await_topic(min(MOVING_S, 0.9 * timeout_s))
            return await here(self._coordinators.find(self._id_of(request)), timeout_s)
        if rpc.creates:
            await self._coordinators.ensure_topic(self._id_of(request), timeout_s)
        else:
            await self._coordinators.await_topic(min(NEWS_S, 0.5 * timeout_s))
        patience = loop_s() + min(MOVING_S, 0.9 * timeout_s)
        while True:
            try:
                return await self._once(rpc, request, deadline, here)
            except PenstockError as error:
                if not _worth_repeating(error, rpc) or loop_s() + RETRY_S >= patience:
                    raise
            await asyncio.sleep(RETRY_S)

    async def _once(
        self,
        rpc: CoordinatorRpcSpec,
        request: Any,
        deadline: float,
        here: Callable[[Coordinator, float], Awaitable[Response]],
    ) -> Response:
        try:
            coordinator = self._coordinators.find(self._id_of(request))
        except PenstockError as error:
            node_id = error.metadata.get("coordinator")
            if error.reason is not Reason.NOT_COORDINATOR or node_id is None:
                raise
            return await self._there(int(node_id), rpc, request, deadline)  # type: ignore[no-any-return]
        return await here(coordinator, deadline - loop_s())

    async def _there(self, node_id: int, rpc: CoordinatorRpcSpec, request: Any, deadline: float) -> Any:
        """Call another node. Raises LEADER_NOT_AVAILABLE if the call was certainly not sent."""
        if self._channel_to is None:
            raise PenstockError(Reason.NOT_COORDINATOR, "this node is not the coordinator")
        channel = await self._channel_to(node_id)
        if channel is None:
            raise _unreachable(node_id, "its address is unknown")
        if not await is_connected(channel, deadline - loop_s()):
            raise _unreachable(node_id, "it cannot be reached")
        method = getattr(self._stub_of(channel), rpc.name)
        return await answer_of(method(request, timeout=max(0.001, deadline - loop_s())))


def _worth_repeating(error: PenstockError, rpc: CoordinatorRpcSpec) -> bool:
    if error.reason in _MOVING:
        return True
    return error.outcome is Outcome.UNKNOWN and error.reason is not Reason.INTERNAL and rpc.repeatable


def _unreachable(node_id: int, text: str) -> PenstockError:
    return PenstockError(Reason.LEADER_NOT_AVAILABLE, f"the coordinator is node {node_id}, but {text}; try again")
