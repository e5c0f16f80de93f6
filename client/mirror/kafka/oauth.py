"""Gets a mirror's tokens for SASL/OAUTHBEARER from an identity provider, with client credentials (RFC 6749, 4.4)."""

import asyncio
import base64
import http.client
import io
import json
import re
import ssl
from typing import Any
from urllib.parse import quote, quote_plus, urlencode, urlsplit

from penstock.client.mirror.errors import MirrorError, SourceUnavailableError
from penstock.client.mirror.kafka.messages import shown
from penstock.client.mirror.kafka.settings import ClientCredentials

TIMEOUT_S = 10.0
MAX_ANSWER_BYTES = 1 << 20
MAX_REUSE_S = 300.0
"""A token serves new connections for half its lifetime, but no longer than this."""
UNSTATED_LIFETIME_S = 20.0
_TOKEN = re.compile(r"[A-Za-z0-9._~+/-]+=*")
_PROVIDER = "the identity provider of sasl.oauthbearer.token.endpoint.url"


class TokenSource:
    """The source of OAuth tokens. It caches the latest one, and renews it when it is due."""

    def __init__(self, credentials: ClientCredentials) -> None:
        self._credentials = credentials
        self._token = ""
        self._renewal_s = 0.0
        self._lock = asyncio.Lock()

    async def sasl_message(self) -> bytes:
        """Return the client's message of RFC 7628. Raises SourceUnavailableError and MirrorError."""
        async with self._lock:
            now_s = asyncio.get_running_loop().time()
            if not self._token or now_s >= self._renewal_s:
                self._token, lifetime_s = _token_of(*await self._ask())
                self._renewal_s = now_s + min(lifetime_s / 2, MAX_REUSE_S)
        pairs = [("auth", f"Bearer {self._token}"), *self._credentials.extensions.items()]
        return ("n,,\x01" + "".join(f"{key}={value}\x01" for key, value in pairs) + "\x01").encode()

    def forget(self) -> None:
        """Get a new token next time."""
        self._token = ""

    async def _ask(self) -> tuple[int, bytes]:
        """Request a token. This uses the event loop, because the thread of a blocking request could not be ended."""
        url, tls = urlsplit(self._credentials.url), self._credentials.tls
        try:
            async with asyncio.timeout(TIMEOUT_S):
                reader, writer = await asyncio.open_connection(url.hostname, url.port or (443 if tls else 80), ssl=tls)
                try:
                    writer.write(_request(self._credentials))
                    data = b""
                    while len(data) <= MAX_ANSWER_BYTES and (more := await reader.read(MAX_ANSWER_BYTES)):
                        data += more
                finally:
                    writer.transport.abort()
            response = http.client.HTTPResponse(_Received(data))  # type: ignore[arg-type]  # it only calls makefile
            response.begin()
            return response.status, response.read(MAX_ANSWER_BYTES)
        except ssl.SSLCertVerificationError as error:
            raise MirrorError(f"the certificate of {_PROVIDER} is not trusted: {error.verify_message}") from error
        except (OSError, ValueError, http.client.HTTPException) as error:
            cause = getattr(error, "strerror", None) or type(error).__name__
            raise SourceUnavailableError(f"{_PROVIDER} gave no answer: {cause}") from error


class _Received(io.BytesIO):
    def makefile(self, _mode: str) -> io.BytesIO:
        return self


def _request(credentials: ClientCredentials) -> bytes:
    url = urlsplit(credentials.url)
    parts = (credentials.client_id, credentials.secret)
    basic = base64.b64encode(":".join(map(quote_plus, parts) if credentials.is_url_encoded else parts).encode())
    body = urlencode({"grant_type": "client_credentials"} | ({"scope": credentials.scope} if credentials.scope else {}))
    target = quote((url.path or "/") + (f"?{url.query}" if url.query else ""), safe="/?&=%:@+,;")
    lines = (
        f"POST {target} HTTP/1.1",
        f"Host: {url.netloc.rpartition('@')[2]}",
        f"Authorization: Basic {basic.decode()}",
        "Accept: application/json",
        "Content-Type: application/x-www-form-urlencoded",
        f"Content-Length: {len(body)}",
        "Connection: close",
    )
    return "\r\n".join((*lines, "", body)).encode()


def _token_of(status: int, body: bytes) -> tuple[str, float]:
    """Return the token and its lifetime in seconds."""
    try:
        parsed = json.loads(body)
    except (ValueError, RecursionError):
        parsed = None
    answer: dict[str, Any] = parsed if isinstance(parsed, dict) else {}
    if status >= 500 or status in {408, 429}:
        raise SourceUnavailableError(f"{_PROVIDER} answered with status {status}")
    if status != 200:
        cause = f" ({shown(answer['error'])})" if isinstance(answer.get("error"), str) else ""
        raise MirrorError(f"{_PROVIDER} answered with status {status}{cause}: check URL, client id, secret and scope")
    token, lifetime = answer.get("access_token"), str(answer.get("expires_in"))
    if not isinstance(token, str) or not _TOKEN.fullmatch(token):
        raise MirrorError(f"the answer of {_PROVIDER} has no access_token: check the URL")
    return token, int(lifetime) if re.fullmatch(r"[0-9]{1,12}", lifetime) else UNSTATED_LIFETIME_S
