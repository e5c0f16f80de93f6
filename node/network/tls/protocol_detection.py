"""Detects from its first bytes whether a connection uses TLS, and if so, for which protocol."""

from enum import Enum, auto

HANDSHAKE = 0x16
"""First byte of a TLS connection."""
RECORD_HEADER = 5
CLIENT_HELLO_HEADER = 38
"""Kind, length, version and random bytes, before the first part whose length varies."""
ALPN = 16
"""The type of the TLS extension in which a client lists its application protocols."""
HTTP2 = b"\x02h2"


class DetectedProtocol(Enum):
    """The protocol that a client's first bytes show."""

    PLAIN = auto()
    TLS = auto()
    TLS_HTTP2 = auto()
    """TLS that offers HTTP/2, as all gRPC clients with TLS do."""


def opening_of(data: bytes) -> DetectedProtocol | None:
    """Return the protocol of a connection from its first bytes, of which there must be one. None if more are needed."""
    if data[0] != HANDSHAKE:
        return DetectedProtocol.PLAIN
    if len(data) < RECORD_HEADER or len(data) < RECORD_HEADER + int.from_bytes(data[3:RECORD_HEADER]):
        return None
    return DetectedProtocol.TLS_HTTP2 if _offers_http2(data[RECORD_HEADER:]) else DetectedProtocol.TLS


def _offers_http2(hello: bytes) -> bool:
    """Whether a ClientHello (RFC 8446, 4.1.2) offers HTTP/2. A malformed one does not, and its handshake fails."""
    at = CLIENT_HELLO_HEADER
    for size in (1, 2, 1):  # the session's id, ciphers, compressions; each begins with its length
        at += size + int.from_bytes(hello[at : at + size])
    at += 2
    while at + 4 <= len(hello):
        kind, size = int.from_bytes(hello[at : at + 2]), int.from_bytes(hello[at + 2 : at + 4])
        if kind == ALPN:
            return HTTP2 in hello[at + 4 : at + 4 + size]
        at += 4 + size
    return False
