"""Asks whether a broker uses TLS. One that does only closes the connections of the clients that it refuses."""

import asyncio
import contextlib
import ssl

TIMEOUT_S = 2.0
_HANDSHAKE = b"\x16"
"""The first byte of a record of TLS's handshake."""


async def uses_tls(address: str) -> bool:
    """Return whether "host:port" answers with TLS. Nothing else is sent, so the peer's identity does not matter.

    It disconnects before the handshake ends. Otherwise the broker would log a client without a certificate.
    """
    host, _, port = address.rpartition(":")
    host, hello, context = host.strip("[]"), ssl.MemoryBIO(), ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    try:
        with contextlib.suppress(ssl.SSLWantReadError):
            context.wrap_bio(ssl.MemoryBIO(), hello, server_hostname=host).do_handshake()
        async with asyncio.timeout(TIMEOUT_S):
            reader, writer = await asyncio.open_connection(host, int(port))
            with contextlib.closing(writer):
                writer.write(hello.read())
                return await reader.read(1) == _HANDSHAKE
    except OSError, ValueError:  # OSError includes TimeoutError; ValueError is for an invalid host name
        return False
