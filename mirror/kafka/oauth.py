"""Gets a mirror's tokens for SASL/OAUTHBEARER from an identity provider, with client credentials (RFC 6749, 4.4)."""

import asyncio
import base64
import re
from typing import Any
from urllib.parse import quote_plus

import httpx

from penstock.mirror.errors import MirrorError, SourceUnavailableError
from penstock.mirror.http_requests import HttpAnswer, ask, distrust_of, new_client
from penstock.mirror.kafka.messages import shown
from penstock.mirror.kafka.settings import ClientCredentials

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

    async def _ask(self) -> HttpAnswer:
        try:
            async with asyncio.timeout(TIMEOUT_S), new_client(self._credentials.tls) as client:
                return await ask(client, _request(client, self._credentials), MAX_ANSWER_BYTES)
        except (OSError, ValueError, httpx.HTTPError, httpx.InvalidURL) as error:
            if distrust := distrust_of(error):
                raise MirrorError(f"the certificate of {_PROVIDER} is not trusted: {distrust}") from error
            # The text of another error may repeat what the provider has sent, and so the secret.
            cause = error if isinstance(error, httpx.ConnectError) else type(error).__name__
            raise SourceUnavailableError(f"{_PROVIDER} gave no answer: {cause}") from error


def _request(client: httpx.AsyncClient, credentials: ClientCredentials) -> httpx.Request:
    parts = (credentials.client_id, credentials.secret)
    basic = base64.b64encode(":".join(map(quote_plus, parts) if credentials.is_url_encoded else parts).encode())
    return client.build_request(
        "POST",
        httpx.URL(credentials.url).copy_with(userinfo=b""),
        headers={"Authorization": f"Basic {basic.decode()}", "Accept": "application/json"},
        data={"grant_type": "client_credentials"} | ({"scope": credentials.scope} if credentials.scope else {}),
    )


def _token_of(status: int, parsed: object) -> tuple[str, float]:
    """Return the token and its lifetime in seconds."""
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
