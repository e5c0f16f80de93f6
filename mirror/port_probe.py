"""Detects a mistake in a mirror's source address: it was given as Penstock's, but is a Kafka broker's (without TLS)."""

import asyncio
import struct

from penstock.protocol.address import host_of

TIMEOUT_S = 2.0
_CORRELATION = struct.pack(">i", 1)
# The fields: size (10), API key (18), API version (0), correlation id, length of the client id (-1 for null).
_API_VERSIONS = struct.pack(">ihh", 10, 18, 0) + _CORRELATION + struct.pack(">h", -1)
"""An ApiVersions request of version 0, without a client id. Kafka answers it before any login."""
_HTTP2 = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n" + b"\x00\x00\x00\x04\x00\x00\x00\x00\x00"
"""HTTP/2's connection preface and an empty SETTINGS frame (RFC 9113, 3.4)."""


async def speaks_only_kafka(address: str) -> bool:
    """Return whether "host:port" answers Kafka's protocol and refuses HTTP/2. Penstock's Kafka port answers both."""
    answer = await _answer(address, _API_VERSIONS)
    return answer is not None and answer[4:] == _CORRELATION and await _answer(address, _HTTP2) == b""


async def _answer(address: str, request: bytes) -> bytes | None:
    """Return the first 8 bytes of the answer, b"" if the connection was closed, or None if there was no answer."""
    try:
        async with asyncio.timeout(TIMEOUT_S):
            reader, writer = await asyncio.open_connection(host_of(address), int(address.rpartition(":")[2]))
            try:
                writer.write(request)
                return await reader.readexactly(8)
            except asyncio.IncompleteReadError, ConnectionResetError:
                return b""
            finally:
                writer.close()
    except OSError, ValueError:  # OSError includes TimeoutError; ValueError is for an invalid host name
        return None
