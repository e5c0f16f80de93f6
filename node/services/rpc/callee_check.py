"""Refuses gRPC calls that are meant for another node or cluster, before any handler sees them.

A caller names the intended node and cluster (the "callee") in the call's metadata. An address alone may lead to the
wrong node. The client listener and the peer listener each have an interceptor for the check.

A cluster has an id (its name) and a random UUID. In place of the UUID there may be UNKNOWN (not known yet) or ASKING
(the caller wants to be told). Nodes call each other at paths with PATH_PREFIX once they know the UUID.
"""

import logging
from collections.abc import Callable, Mapping, Sequence
from functools import partial
from typing import TYPE_CHECKING, Any, cast

import grpc

from penstock.node.guard.access.call_rules import RULES
from penstock.node.network.handlers import guarded
from penstock.node.network.origins import host_of
from penstock.node.process.log_output import RateLimitedLogger
from penstock.node.services.rpc.callee_forwarding import forwarded_to
from penstock.node.services.rpc.interceptors import Continuation, RpcHandlerCallDetails
from penstock.node.services.rpc.status import Context
from penstock.protocol.callee import (
    ASKING,
    CLUSTER_ID_KEY,
    CLUSTER_UUID_KEY,
    NODE_ID_KEY,
    OTHER_CLUSTER,
    OTHER_NODE,
    SHOWN_CHARACTERS,
    SUCCESSOR,
    WRONG_CALLEE,
    other_cluster,
)
from penstock.protocol.errors import PenstockError
from penstock.protocol.reasons import Reason
from penstock.raft.callee import PATH_PREFIX, Callee, method_of, refusal, wrong_callee
from penstock.raft.cluster_uuid import UNKNOWN, is_complete, succeeds

if TYPE_CHECKING:
    Handler = grpc.RpcMethodHandler[Any, Any]

_log = logging.getLogger(__name__)
_SERVICES = "/penstock.v1."
PEER_SILENT_S = 60.0
"""The pause between two log lines about calls for another node, since all nodes keep probing a wrong address."""


class PeerCalleeCheckInterceptor(grpc.aio.ServerInterceptor):
    """The peer listener's interceptor: refuses calls that name another node or cluster than `own` returns."""

    def __init__(self, own: Callable[[], Callee]) -> None:
        self._own = own
        self._complaints = RateLimitedLogger(_log, PEER_SILENT_S)

    async def intercept_service(
        self, continuation: Continuation, handler_call_details: grpc.HandlerCallDetails
    ) -> Handler | None:
        """Return the guarded handler of the call, or None if the method does not exist."""
        method, handler = method_of(handler_call_details.method), await continuation(handler_call_details)
        return None if handler is None else guarded(handler, partial(self._check, method))

    async def _check(self, method: str, context: Context) -> None:
        refused = refusal(self._own(), method, context.invocation_metadata() or ())
        if refused is None:
            return
        if refused.is_stranger:  # else one of the two only has yet to learn the UUID
            self._complaints.say(f"refused a call from {host_of(context.peer())}: {refused.text}")
        raise wrong_callee(refused.text)


class _PathPrefixRpcHandler(grpc.GenericRpcHandler):
    """A handler that serves the methods of another one at their paths with PATH_PREFIX."""

    def __init__(self, handler: grpc.GenericRpcHandler) -> None:
        self._handler = handler

    def service(self, handler_call_details: grpc.HandlerCallDetails) -> Handler | None:
        if not handler_call_details.method.startswith(PATH_PREFIX):
            return None
        details = RpcHandlerCallDetails(method_of(handler_call_details.method))
        return self._handler.service(cast("grpc.HandlerCallDetails", details))


class _DualPathServiceRegistrar:
    """A stand-in for a server: services that are added to it are served with and without PATH_PREFIX."""

    def __init__(self, server: grpc.aio.Server) -> None:
        self._server = server

    def add_generic_rpc_handlers(self, handlers: Sequence[grpc.GenericRpcHandler]) -> None:
        self._server.add_generic_rpc_handlers((*handlers, *map(_PathPrefixRpcHandler, handlers)))

    def add_registered_method_handlers(self, service: str, handlers: Mapping[str, Handler]) -> None:
        """Do nothing. Generated code adds each of these as a generic handler too."""


def at_both_paths(server: grpc.aio.Server) -> grpc.aio.Server:
    """Return what adds services to a peer listener's server so that it serves them with and without PATH_PREFIX."""
    return cast("grpc.aio.Server", _DualPathServiceRegistrar(server))


def client_refusal(own: Callee, named: Mapping[str, Any]) -> PenstockError | None:
    """Return why the node `own` must refuse a call with this metadata, or None if it is for this node or any."""
    own_id = own.cluster_id.encode()
    cluster_id, cluster_uuid = named.get(CLUSTER_ID_KEY, own_id), named.get(CLUSTER_UUID_KEY, ASKING)
    cluster_uuid = UNKNOWN if cluster_uuid == ASKING else cluster_uuid
    # If the caller names a UUID that this node lacks, the node may lag or be in another cluster of that name: refuse.
    if cluster_id != own_id or (is_complete(own.cluster_uuid) and cluster_uuid not in {UNKNOWN, own.cluster_uuid}):
        text = other_cluster(cluster_id.decode(errors="replace"), cluster_uuid)
        # If this cluster is a forced recovery of the caller's, tell the caller the new UUID.
        successor = {SUCCESSOR: own.cluster_uuid} if succeeds(own.cluster_uuid, cluster_uuid) else {}
        return PenstockError(Reason.NOT_SERVING, text, {WRONG_CALLEE: OTHER_CLUSTER, **successor})
    node_id = named.get(NODE_ID_KEY)
    if node_id is not None and node_id != str(own.node_id):
        text = f"this is node {own.node_id}, but the call is for node {node_id[:SHOWN_CHARACTERS]}"
        return PenstockError(Reason.NOT_SERVING, text, {WRONG_CALLEE: OTHER_NODE})
    if cluster_uuid and not is_complete(own.cluster_uuid):  # a stream would stay open, whichever cluster this is
        return PenstockError(Reason.NOT_SERVING, "this node is starting, and does not know its cluster's UUID yet")
    return None


class ClientCalleeCheckInterceptor(grpc.aio.ServerInterceptor):
    """The client listener's interceptor: refuses a new call that names another node or cluster than `own` returns.

    Calls that name no callee are served. This runs before access control: another cluster does not know the caller, and
    UNAUTHENTICATED would make the caller give up.
    """

    def __init__(self, own: Callable[[], Callee]) -> None:
        self._own = own
        self._complaints = RateLimitedLogger(_log)

    async def intercept_service(
        self, continuation: Continuation, handler_call_details: grpc.HandlerCallDetails
    ) -> grpc.RpcMethodHandler[Any, Any] | None:
        """Return the guarded handler of the call, or None if the method does not exist."""
        method, handler = handler_call_details.method, await continuation(handler_call_details)
        if handler is None or not method.startswith(_SERVICES):
            return handler
        rule = RULES.get(method)
        tells = handler.unary_unary is not None and rule is not None and not rule.for_everybody
        return guarded(handler, partial(self._check, method, tells=tells))

    async def _check(self, method: str, context: Context, *, tells: bool) -> None:
        """Check a call's callee. With `tells`, a successful call's trailers name the cluster if the caller asks."""
        own, call_metadata = self._own(), dict(iter(context.invocation_metadata() or ()))
        if forwarded_to(method, call_metadata) is not None:  # this node only passes the call on
            del call_metadata[NODE_ID_KEY]
        refused = client_refusal(own, call_metadata)
        if refused is not None:
            if WRONG_CALLEE in refused.metadata:
                self._complaints.say(f"refused a call from {host_of(context.peer())}: {refused.message}")
            raise refused
        if tells and call_metadata.get(CLUSTER_UUID_KEY) == ASKING:
            uuid = ((CLUSTER_UUID_KEY, own.cluster_uuid),) if is_complete(own.cluster_uuid) else ()
            context.set_trailing_metadata(((CLUSTER_ID_KEY, own.cluster_id.encode()), *uuid))
