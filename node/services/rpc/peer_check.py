"""Checks the TLS certificates of callers at the peer listener, the port on which nodes call each other.

A caller is refused if the nodes' CA has signed its certificate, but the certificate lacks the name of a node.
"""

import logging
from collections.abc import Awaitable, Callable, Sequence
from typing import TYPE_CHECKING, Any

import grpc

from penstock.node.network.handlers import guarded
from penstock.node.network.loop_grpc.served_call import Caller
from penstock.node.network.origins import host_of
from penstock.node.process.log_output import RateLimitedLogger
from penstock.node.services.rpc.requests import RequestReader
from penstock.node.services.rpc.status import Context
from penstock.node.settings.tls import PeerTlsSettings
from penstock.protocol.certificate_names import is_named

_log = logging.getLogger(__name__)

if TYPE_CHECKING:
    Handler = grpc.RpcMethodHandler[Any, Any]


def peer_checks(settings: PeerTlsSettings | None) -> Sequence[grpc.aio.ServerInterceptor]:
    """Return the peer server's interceptors that check certificates. There are none unless names are configured."""
    return (
        () if settings is None or not settings.names else (PeerCertificateInterceptor(settings.names), RequestReader())
    )


class PeerCertificateInterceptor(grpc.aio.ServerInterceptor):
    """An interceptor that lets a call reach its handler only if the certificate has one of these names.

    Calls without TLS are not checked: the port's TLS mode decides whether it accepts them at all.
    """

    def __init__(self, names: Sequence[str]) -> None:
        self._names = names
        self._complaints = RateLimitedLogger(_log)

    async def intercept_service(
        self,
        continuation: Callable[[grpc.HandlerCallDetails], Awaitable[Handler | None]],
        handler_call_details: grpc.HandlerCallDetails,
    ) -> Handler | None:
        """Return the guarded handler of the call, or None if the method does not exist."""
        handler = await continuation(handler_call_details)
        return None if handler is None else guarded(handler, self._check)

    async def _check(self, context: Context) -> None:
        names = _other_names(context.auth_context(), self._names)
        if names is not None:
            text = f"the certificate for {', '.join(names) or 'no name'} is not a node's: see security.peer_tls.names"
            self._complaints.say(f"refused a call from {host_of(context.peer())}: {text}")
            await context.abort(grpc.StatusCode.PERMISSION_DENIED, text)


def is_node(settings: PeerTlsSettings | None, caller: Caller) -> bool:
    """Return whether the calls of a connection will pass the checks."""
    return settings is None or not settings.names or _other_names(caller.auth_context, settings.names) is None


def _other_names(auth_context: Any, allowed: Sequence[str]) -> list[str] | None:
    """Return the names in a caller's certificate if none of them is allowed, or None if the caller passes."""
    if "ssl" not in _texts(auth_context.get("transport_security_type", ())):
        return None
    names = _texts(auth_context.get("x509_subject_alternative_name", ()))
    return None if is_named(names, allowed) else names


def _texts(values: Any) -> list[str]:
    return [value.decode("utf-8", "replace") for value in values]
