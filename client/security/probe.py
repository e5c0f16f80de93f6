"""Finds out whether a broker uses TLS, for a client that does not and whose connections are closed at once."""

import asyncio
import ssl

TIMEOUT_S = 2.0


async def uses_tls(address: str) -> bool:
    """Return whether somebody at "host:port" answers with TLS. Sends nothing else, so it does not matter who."""
    host, _, port = address.rpartition(":")
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
    try:
        async with asyncio.timeout(TIMEOUT_S):
            _, writer = await asyncio.open_connection(host.strip("[]"), int(port), ssl=context)
    except OSError:  # a TimeoutError is one, and so are the errors of ssl
        return False
    writer.transport.abort()  # TLS's orderly end waits for the broker, and the program may end before that
    return True
