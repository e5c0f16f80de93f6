"""The HTTP requests of a mirror, to a schema registry and to an identity provider.

They go to the given address alone: no redirect is followed and no proxy is used, so credentials go nowhere else.
"""

import json
import ssl
from typing import Any, NamedTuple

import httpx

SILENCE_S = 10.0
"""The timeout for connecting, and between two parts of an answer."""


class HttpAnswer(NamedTuple):
    """An HTTP answer. `content` is its JSON value, or None if it has none."""

    status: int
    content: Any


class TooLargeError(ValueError):
    """An answer has more bytes than its limit."""


def new_client(context: ssl.SSLContext | None) -> httpx.AsyncClient:
    """Return a client. Without a context, it trusts the system's CAs."""
    return httpx.AsyncClient(
        verify=context or ssl.create_default_context(),
        trust_env=False,
        timeout=SILENCE_S,
        headers={"Accept-Encoding": "identity"},  # so that the limit of an answer bounds its memory
    )


async def ask(client: httpx.AsyncClient, request: httpx.Request, max_bytes: int) -> HttpAnswer:
    """Send a request, and read its answer. Raises TooLargeError, httpx.HTTPError and OSError."""
    try:
        response = await client.send(request, stream=True)
    except httpx.RemoteProtocolError, httpx.ReadError, httpx.WriteError:
        # The server may close a kept connection just as the request arrives. No request here changes anything.
        response = await client.send(request, stream=True)
    body = bytearray()
    try:
        async for part in response.aiter_raw():
            body += part
            if len(body) > max_bytes:
                raise TooLargeError(f"is above {max_bytes >> 20} MiB")
    finally:
        await response.aclose()
    try:
        return HttpAnswer(response.status_code, json.loads(body))
    except ValueError, RecursionError:
        return HttpAnswer(response.status_code, None)


def distrust_of(error: BaseException | None) -> str | None:
    """Return why the server's certificate was not accepted, if that is what has caused an error."""
    while error is not None and not isinstance(error, ssl.SSLCertVerificationError):
        error = error.__cause__ or error.__context__
    return None if error is None else error.verify_message
