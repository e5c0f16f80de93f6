"""Explains why a client's connection to a broker fails: a proxy in between, TLS, or no listener."""

from collections.abc import Awaitable, Callable, Sequence
from typing import NamedTuple

import grpc

from penstock.client.errors import RefusedError, TlsError, UnavailableError
from penstock.client.network.http_proxy import HttpProxy
from penstock.client.security.credentials import presented_by
from penstock.client.security.failures import refused_client, tls_failure, was_closed
from penstock.client.security.probe import uses_tls
from penstock.protocol.address import host_of
from penstock.protocol.errors import PenstockError
from penstock.protocol.reasons import Reason


class ConnectionPath(NamedTuple):
    """The address, proxy and TLS settings by which a client connects to a broker."""

    address: str
    """The address to dial, which is not always the one that the broker advertises."""
    proxy: HttpProxy | None = None
    credentials: grpc.ChannelCredentials | None = None
    """None if the connection is not encrypted."""
    uses_tls: Callable[[str], Awaitable[bool]] = uses_tls
    """Asks whether a broker uses TLS."""


def refused(addresses: Sequence[str]) -> RefusedError:
    """Make the error of brokers that refuse connections."""
    if len(addresses) == 1:
        text = f"{addresses[0]} refuses connections: is the broker running?"
    else:
        text = f"{', '.join(addresses[:-1])} and {addresses[-1]} refuse connections: is the cluster running?"
    return RefusedError(Reason.NOT_SERVING, text, {"address": ",".join(addresses)})


def is_explained(error: PenstockError) -> bool:
    """Whether the error names a proxy or TLS as the cause of a refused connection."""
    return not error.metadata.keys().isdisjoint(("proxy", "tls"))


def unconnected(address: str, proxy: HttpProxy | None, why: str) -> UnavailableError:
    """Make the error of a connection that failed for any other reason, which may be unknown."""
    if proxy is None:
        text = f"cannot connect to {address}{why and f': {why}'}"
        return UnavailableError(Reason.NOT_SERVING, text, {"address": address})
    refuses = "refused" in why.lower() or "HTTP proxy returned" in why  # so the call fails soon
    error = RefusedError if refuses else UnavailableError
    return error(Reason.NOT_SERVING, proxy.explain(why), {"address": address, "proxy": proxy.address})


async def refused_by_tls(address: str, way: ConnectionPath, details: str) -> TlsError | None:
    """Make the error if TLS is the cause, or else return None. `details` is gRPC's message.

    A broker that wants TLS, or refuses a client's certificate, only closes the connection. So does a forwarded port
    whose broker is starting, but it does not answer with TLS.
    """
    presented = presented_by(way.credentials)
    why = None if presented is None else tls_failure(details, host_of(way.address), presented)
    if why is None and was_closed(details) and way.proxy is None and await way.uses_tls(way.address):
        why = refused_client(presented)
    if why is None:
        return None
    through = "" if way.proxy is None else f" through the HTTP proxy {way.proxy.address}"
    text = f"cannot connect to {address}{through}: {why}"
    return TlsError(Reason.NOT_SERVING, text, {"address": address, "tls": why})
