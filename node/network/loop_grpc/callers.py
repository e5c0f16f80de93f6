"""Identifies the peer of a connection, as grpcio does in `context.peer()` and `context.auth_context()`."""

import asyncio
import ssl
from typing import Any

from penstock.node.network.loop_grpc.served_call import Caller
from penstock.node.network.tls.subject import PEM_KEY
from penstock.protocol.ip_addresses import address_of, address_uri

_NAMES = frozenset({"DNS", "URI", "email", "IP Address"})
"""The kinds of subject alternative names that grpcio reports."""


def caller_of(transport: asyncio.BaseTransport, *, is_secure: bool) -> Caller:
    """Return the client of a connection. `is_secure`: the server's own handshake has checked its certificate."""
    address = transport.get_extra_info("peername")  # None if it has gone already
    peer = "unknown" if address is None else address_uri(*address[:2])
    port = (transport.get_extra_info("sockname") or ("", 0))[1]
    if not is_secure:
        return Caller(peer, {"transport_security_type": [b"insecure"], "security_level": [b"TSI_SECURITY_NONE"]}, port)
    auth_context = {"transport_security_type": [b"ssl"], "security_level": [b"TSI_PRIVACY_AND_INTEGRITY"]}
    return Caller(peer, auth_context | _certificate(transport.get_extra_info("ssl_object")), port)


def _certificate(connection: ssl.SSLObject) -> dict[str, list[bytes]]:
    der = connection.getpeercert(binary_form=True)
    if der is None:
        return {}
    parsed: Any = connection.getpeercert()
    names = [
        (address_of(name.strip()) or name if kind == "IP Address" else name).encode()
        for kind, name in parsed.get("subjectAltName", ())
        if kind in _NAMES
    ]
    return {PEM_KEY: [ssl.DER_cert_to_PEM_cert(der).encode()], "x509_subject_alternative_name": names}
