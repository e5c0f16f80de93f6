"""Refuses calls on the peer listener that are for another node or cluster, before any handler sees them."""

import logging
from collections.abc import Callable, Mapping, Sequence
from functools import partial
from typing import TYPE_CHECKING, Any, cast

import grpc

from penstock.node.network.addresses import host_of
from penstock.node.process.complaints import Complaints
from penstock.node.services.interceptors import CallDetails, Continuation, guarded
from penstock.node.services.status import Context
from penstock.raft.addressee import PATH_PREFIX, Addressee, method_of, refusal, wrong_addressee

_log = logging.getLogger(__name__)

if TYPE_CHECKING:
    Handler = grpc.RpcMethodHandler[Any, Any]


class AddresseeCheck(grpc.aio.ServerInterceptor):
    """An interceptor that compares whom a call names with what `own` returns."""

    def __init__(self, own: Callable[[], Addressee]) -> None:
        self._own = own
        self._complaints = Complaints(_log)

    async def intercept_service(
        self, continuation: Continuation, handler_call_details: grpc.HandlerCallDetails
    ) -> "Handler | None":
        """Return the guarded handler of the call, or None if the method does not exist."""
        method, handler = method_of(handler_call_details.method), await continuation(handler_call_details)
        return None if handler is None else guarded(handler, partial(self._check, method))

    async def _check(self, method: str, context: Context) -> None:
        refused = refusal(self._own(), method, context.invocation_metadata() or ())
        if refused is None:
            return
        if refused.is_stranger:
            self._complaints.say(f"refused a call from {host_of(context.peer())}: {refused.text}")
        raise wrong_addressee(refused.text)


class _PrefixedHandler(grpc.GenericRpcHandler):
    """Serves the methods of another handler at their paths with PATH_PREFIX."""

    def __init__(self, handler: grpc.GenericRpcHandler) -> None:
        self._handler = handler

    def service(self, handler_call_details: grpc.HandlerCallDetails) -> "Handler | None":
        if not handler_call_details.method.startswith(PATH_PREFIX):
            return None
        details = CallDetails(method_of(handler_call_details.method))
        return self._handler.service(cast("grpc.HandlerCallDetails", details))


class _BothPaths:
    """What services are added to, in place of a server."""

    def __init__(self, server: grpc.aio.Server) -> None:
        self._server = server

    def add_generic_rpc_handlers(self, handlers: Sequence[grpc.GenericRpcHandler]) -> None:
        self._server.add_generic_rpc_handlers((*handlers, *map(_PrefixedHandler, handlers)))

    def add_registered_method_handlers(self, service: str, handlers: Mapping[str, "Handler"]) -> None:
        """Do nothing. Generated code adds each of these as a generic handler too."""


def at_both_paths(server: grpc.aio.Server) -> grpc.aio.Server:
    """Return what adds services to a peer listener's server so that it serves them with and without PATH_PREFIX."""
    return cast("grpc.aio.Server", _BothPaths(server))
