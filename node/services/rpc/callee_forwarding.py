"""Forwards a call to the specific node that must answer it, for a client that reaches only a load balancer.

The node that the client called checks the client's ACLs, quota and request, and writes the audit log. The other node
serves the call at its peer listener, where everything is allowed. So a method may be listed here only if its access
rule is the whole check, and its handler does not consult the caller's permissions. If it changes something,
`audit_details` must describe it by its request and response: what the handler notes at the other node is not written.
"""

from collections.abc import Awaitable, Callable, Mapping
from functools import partial
from typing import TYPE_CHECKING, Any

import grpc
from google.protobuf import descriptor_pool, message_factory
from google.protobuf.message import Message

from penstock.node.cluster.forwarding import Effect, Forwarder, Owner
from penstock.node.guard.access.audit import note_forwarding
from penstock.node.guard.access.authorizer import PERMISSIONS
from penstock.node.guard.access.call_rules import RULES
from penstock.node.network.handlers import changed
from penstock.node.process.clock import loop_s
from penstock.node.requests.locator import PartitionLocator
from penstock.node.services.rpc.interceptors import Continuation
from penstock.node.services.rpc.status import Context
from penstock.protocol.callee import FORWARD_KEY, NODE_ID_KEY
from penstock.protocol.errors import PenstockError
from penstock.protocol.reasons import Reason

if TYPE_CHECKING:
    Handler = grpc.RpcMethodHandler[Any, Any]
type Behavior = Callable[[Any, Context], Awaitable[Message]]

SERVICE = "penstock.internal.v1.AddresseeService"
"""The wire's names say "addressee" for the callee."""
FORWARDED = {
    "/penstock.v1.ClusterService/CheckStore": "",
    "/penstock.v1.ClusterService/CompactStore": "",
    "/penstock.v1.ClusterService/GetBrokerUsage": "",
    "/penstock.v1.ClusterService/GiveUpRecords": "",
    "/penstock.v1.ClusterService/ListClients": "",
    "/penstock.v1.ClusterService/ListLogs": "",
    "/penstock.v1.ClusterService/UndrainBroker": "",
    "/penstock.v1.ConsumerService/ListOffsets": "queries",
    "/penstock.v1.TopicService/TrimPartitions": "partitions",
}
"""The methods, each with the field of its request whose items name the topics for which the caller needs rights."""
FORWARD_S = 120.0
"""The timeout of calls without a deadline."""
CONNECT_S = 3.0
"""How long to try to reach a node. The channel to it may be idle, and slow to connect."""


def forwarded_to(method: str, named: Mapping[str, Any]) -> str | None:
    """Return the id of the node to which a call with this metadata asks to be passed on, as the caller wrote it."""
    return named.get(NODE_ID_KEY) if method in FORWARDED and FORWARD_KEY in named else None


class CalleeForwardingInterceptor(grpc.aio.ServerInterceptor):
    """The innermost interceptor of the client listener: it passes on the calls that ask for that."""

    def __init__(
        self, node_id: int, locator: PartitionLocator, forwarder: Forwarder, runs: Callable[[int], bool]
    ) -> None:
        """`runs` says whether a node answers the probes of this one."""
        self._runs = runs
        self._node_id = node_id
        self._locator = locator
        self._forwarder = forwarder

    async def intercept_service(
        self, continuation: Continuation, handler_call_details: grpc.HandlerCallDetails
    ) -> Handler | None:
        """Return the handler of the call, or None if the method does not exist."""
        method, handler = handler_call_details.method, await continuation(handler_call_details)
        if handler is None or method not in FORWARDED:
            return handler
        return changed(handler, lambda behavior: partial(self._serve, method, behavior))

    async def _serve(self, method: str, behavior: Behavior, request: Message, context: Context) -> Message:
        callee_id = forwarded_to(method, dict(iter(context.invocation_metadata() or ())))
        if callee_id is None or callee_id == str(self._node_id):
            return await behavior(request, context)
        node_id = next((known for known in self._locator.image.nodes if str(known) == callee_id), None)
        if node_id is None:
            raise PenstockError(Reason.NOT_SERVING, f"node {self._node_id} knows no node {callee_id[:20]!r}")
        node = self._locator.image.nodes[node_id]
        if node.fenced and not self._runs(node_id):
            raise PenstockError(Reason.NOT_SERVING, f"node {node_id} is down")
        self._check_rights_are_known(method, request)
        note_forwarding(node_id)

        def send(channel: grpc.aio.Channel, left_s: float) -> Awaitable[Message]:
            name, (request_type, response_type) = method.rpartition("/")[2], _message_types(method)
            call = channel.unary_unary(f"/{SERVICE}/{name}", request_type.SerializeToString, response_type.FromString)
            return call(request, timeout=left_s)

        owner = Owner(node_id, "the node that the call is for", unavailable=Reason.NOT_SERVING)
        effect = Effect.UNREPEATABLE if RULES[method].is_change else Effect.NONE
        deadline_s = loop_s() + (context.time_remaining() or FORWARD_S)
        return await self._forwarder.retry(
            lambda _: self._forwarder.call(owner, send, deadline_s, effect),
            min(deadline_s, loop_s() + CONNECT_S),
            {Reason.NOT_SERVING},
            effect,
            out_of_service=None,  # operators behind one address must reach each node also while none serves
        )

    def _check_rights_are_known(self, method: str, request: Message) -> None:
        """Raise NOT_SERVING unless this node knows enough to authorize the call on behalf of the callee.

        If this node does not know a topic, the access rules leave the check to the handler. But the other node may know
        the topic.
        """
        image, rule, permissions = self._locator.image, RULES[method], PERMISSIONS.get()
        if not permissions.is_enforced:
            return
        if rule.is_change:
            self._locator.check_serving()
        items = getattr(request, FORWARDED[method]) if FORWARDED[method] else ()
        if any(item.topic_id not in image.topics for item in items):
            raise PenstockError(Reason.NOT_SERVING, f"node {self._node_id} does not know a topic of the call")
        for need in rule.needs(request, image):  # a topic may have become known while the call waited for its quota
            permissions.check(need.operation, need.resource_type, need.name, need.named_as)


def forwarded_calls(behavior_of: Callable[[str], Behavior]) -> grpc.GenericRpcHandler:
    """Return what the peer listener serves. `behavior_of` returns the public handler of a method, by its name."""
    handlers = {}
    for method in FORWARDED:
        name, (request_type, response_type) = method.rpartition("/")[2], _message_types(method)
        handlers[name] = grpc.unary_unary_rpc_method_handler(
            behavior_of(name), request_type.FromString, response_type.SerializeToString
        )
    return grpc.method_handlers_generic_handler(SERVICE, handlers)


def _message_types(method: str) -> tuple[type[Message], type[Message]]:
    descriptor = descriptor_pool.Default().FindMethodByName(method[1:].replace("/", "."))
    return message_factory.GetMessageClass(descriptor.input_type), message_factory.GetMessageClass(
        descriptor.output_type
    )
