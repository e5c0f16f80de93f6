"""Sends calls to the coordinator of a group or transaction, on this node or through another node's peer listener.

A call is forwarded at most once: a forwarded call is answered by the receiving node or fails.
"""

from collections.abc import Awaitable, Callable
from typing import Any, NamedTuple, Protocol

import grpc
from google.protobuf.message import Message

from penstock.node.cluster.forwarding import (
    COORDINATOR_MOVES,
    MOVING_S,
    Effect,
    Forwarder,
    Owner,
    coordinator_of,
    unknown_outcome,
)
from penstock.node.process.clock import loop_s
from penstock.node.services.rpc.status import Context
from penstock.protocol.errors import from_status, to_status

DEFAULT_TIMEOUT_S = 30.0
"""The timeout of calls without a deadline."""
NEWS_S = 0.5
"""How long to wait to learn that another node has created the internal topic. Without that topic, every group or
transactional id is unknown."""


class CoordinatorRpcSpec(NamedTuple):
    """A unary call of the service, and how to treat it."""

    name: str
    effect: Effect
    creates: bool = False
    """Whether the call may be the cluster's first one, which creates the internal topic."""


class LocalCoordinatorLookup[Found](Protocol):
    """The coordinators of this node."""

    def find(self, coordinated_id: str, /) -> Found:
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


class CoordinatorRequestRouter[Coordinator]:
    """The router of a service's calls to their coordinators.

    `id_of` returns the group or transactional id of a request, and `stub_of` the service's stub for a channel.

    `forwarder` is None for the peer listener itself, which forwards nothing.
    """

    def __init__(
        self,
        coordinators: LocalCoordinatorLookup[Coordinator],
        id_of: Callable[[Any], str],
        stub_of: Callable[[grpc.aio.Channel], Any],
        forwarder: Forwarder | None,
    ) -> None:
        self._coordinators = coordinators
        self._id_of = id_of
        self._stub_of = stub_of
        self._forwarder = forwarder

    async def answer[Response: Message](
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
        if (forwarder := self._forwarder) is None:  # the forwarding node knows the topic, so this one soon will
            await self._coordinators.await_topic(min(MOVING_S, 0.9 * timeout_s))
            return await here(self._coordinators.find(self._id_of(request)), timeout_s)
        if rpc.creates:
            await self._coordinators.ensure_topic(self._id_of(request), timeout_s)
        else:
            await self._coordinators.await_topic(min(NEWS_S, 0.5 * timeout_s))

        def send(channel: grpc.aio.Channel, left_s: float) -> Any:
            return getattr(self._stub_of(channel), rpc.name)(request, timeout=left_s)

        async def once(is_in_doubt: bool) -> Response:
            destination = coordinator_of(lambda: self._coordinators.find(self._id_of(request)))
            if isinstance(destination, Owner):
                response: Response = await forwarder.call(destination, send, deadline, rpc.effect)
            else:
                response = await here(destination, deadline - loop_s())
            # If an earlier attempt may have been applied, an item's error no longer proves that nothing was written.
            for result in getattr(response, "results", ()) if is_in_doubt else ():
                if result.HasField("error"):
                    result.error.CopyFrom(to_status(unknown_outcome(from_status(result.error))))
            return response

        return await forwarder.retry(once, loop_s() + min(MOVING_S, 0.9 * timeout_s), COORDINATOR_MOVES, rpc.effect)
