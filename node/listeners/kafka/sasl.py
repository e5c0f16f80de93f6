"""SaslHandshake and SaslAuthenticate: a client says who it is, and says it again before its login expires (KIP-368).

A login that fails is answered late, so that guessing passwords takes long. After that the connection is where it was:
without a login it may ask for nothing else.

After version 0 of SaslHandshake, which aiokafka up to 0.12 sends, the mechanism's messages come without a request
around them. They have no place for an error, so a login that fails ends the connection.
"""

import asyncio
import hmac
import secrets
from typing import NamedTuple

from penstock.node.guard.access.identity import Identity
from penstock.node.guard.access.scram_exchange import MECHANISMS, LoginError, ScramExchange
from penstock.node.listeners.kafka import frames
from penstock.node.listeners.kafka.api import Api, Connection, Context, DisconnectError, Services
from penstock.node.listeners.kafka.errors import Code
from penstock.node.listeners.kafka.messages.sasl_authenticate import (
    SASL_AUTHENTICATE_REQUEST,
    SASL_AUTHENTICATE_RESPONSE,
    SaslAuthenticateRequest,
    SaslAuthenticateResponse,
)
from penstock.node.listeners.kafka.messages.sasl_handshake import (
    SASL_HANDSHAKE_REQUEST,
    SASL_HANDSHAKE_RESPONSE,
    SaslHandshakeRequest,
    SaslHandshakeResponse,
)
from penstock.node.listeners.kafka.wire import Buffer, MalformedError
from penstock.node.process.clock import wall_ms
from penstock.node.settings.config import Endpoint
from penstock.protocol.errors import PenstockError
from penstock.protocol.reasons import Reason
from penstock.protocol.scram import ITERATIONS
from penstock.raft.metadata.access_image import ScramCredential

READABLE = frozenset({"PLAIN", "OAUTHBEARER"})
"""Mechanisms that send a secret as it is. Without TLS they are offered to clients on the same machine only."""
FAILED_S = 0.1
"""How late a failed login is answered: as by Kafka."""
MAX_FAILED = 1_000
"""Failed logins that wait for their answer. Further connections are closed at once."""
BARE_TOKENS = 0
"""The version of SaslHandshake after which a client sends what is no request."""
_SECRET = secrets.token_bytes(32)


class _Step(NamedTuple):
    """What follows from a message of the client."""

    answer: bytes
    identity: Identity | None
    """Who it is. None: its next message will tell."""


class _Login:
    """A login that has begun."""

    def __init__(self, mechanism: str, services: Services) -> None:
        self.mechanism = mechanism
        self._services = services
        self._scram: ScramExchange | None = None

    async def step(self, message: bytes, host: str) -> _Step:
        """Take the client's next message. Raises LoginError, PenstockError."""
        authenticator = self._services.access.authenticator
        if self.mechanism == "PLAIN":
            return _Step(b"", await authenticator.by_password(host, *_plain(message)))
        if self.mechanism == "OAUTHBEARER":
            return _Step(b"", authenticator.by_token(host, _bearer(message)))
        if self._scram is None:
            self._scram = ScramExchange(self.mechanism, self._credential, secrets.token_urlsafe(24))
            return _Step(self._scram.begin(message), None)
        answer = self._scram.end(message)
        return _Step(answer, Identity(self._scram.user, host, "password", credential=self._scram.credential))

    def _credential(self, user: str) -> ScramCredential:
        """Return what is kept of a password, or what looks like it: nobody shall learn which users exist."""
        known, mechanism = self._services.image.access.users.get(user), MECHANISMS[self.mechanism]
        found = None if known is None else known.scram.get(mechanism)
        salt = hmac.digest(_SECRET, user.encode(), "sha256")[:16]
        return found or ScramCredential(mechanism, salt, ITERATIONS, b"", b"")


class _Failures:
    """How many failed logins wait for their answer."""

    waiting = 0


async def handshake(request: SaslHandshakeRequest, context: Context) -> SaslHandshakeResponse:
    """Say which mechanisms there are, and begin with one of them."""
    connection, offered = context.connection, _offered(context)
    connection.state.pop(__name__, None)
    if request.mechanism not in offered:
        return SaslHandshakeResponse(Code.UNSUPPORTED_SASL_MECHANISM, offered)
    connection.state[__name__] = _Login(request.mechanism, context.services)
    connection.sends_bare_tokens = context.version == BARE_TOKENS
    return SaslHandshakeResponse(Code.NONE, offered)


def _offered(context: Context) -> tuple[str, ...]:
    mechanisms, connection = context.services.config.access.sasl_mechanisms, context.connection
    if connection.is_encrypted or Endpoint(connection.host, 0).is_loopback:
        return mechanisms
    return tuple(name for name in mechanisms if name not in READABLE)


async def authenticate(request: SaslAuthenticateRequest, context: Context) -> SaslAuthenticateResponse:
    """Take a message of the mechanism."""
    connection = context.connection
    login: _Login | None = connection.state.get(__name__)
    if login is None:
        return SaslAuthenticateResponse(Code.ILLEGAL_SASL_STATE, "SaslHandshake comes first")
    try:
        answer, identity = await login.step(request.auth_bytes, connection.host)
        if identity is None:
            return SaslAuthenticateResponse(Code.NONE, None, answer)
        _check_same(connection, identity)
    except (LoginError, PenstockError) as error:
        return await _failed(error, context)
    del connection.state[__name__]
    connection.identity, connection.sends_bare_tokens = identity, False
    left_ms = max(1, identity.expires_ms - wall_ms()) if identity.expires_ms else 0
    return SaslAuthenticateResponse(Code.NONE, None, answer, left_ms)


def _check_same(connection: Connection, identity: Identity) -> None:
    former = connection.identity
    if former is not None and former.method not in {"", "certificate"} and former.user != identity.user:
        raise LoginError("a connection keeps its user: open another one")


async def _failed(error: LoginError | PenstockError, context: Context) -> SaslAuthenticateResponse:
    """Answer a login that has failed, after a while."""
    if isinstance(error, PenstockError) and error.reason is not Reason.UNAUTHENTICATED:
        raise DisconnectError(str(error)) from None  # clients try again then
    text, services = error.message if isinstance(error, PenstockError) else str(error), context.services
    context.connection.state.pop(__name__, None)
    services.access.audit.unknown(context.connection.host, "SaslAuthenticate", text)
    failures = services.state.setdefault(__name__, _Failures())
    if failures.waiting >= MAX_FAILED:
        raise DisconnectError(f"too many logins fail: {text}")
    failures.waiting += 1
    try:
        await asyncio.sleep(FAILED_S)
    finally:
        failures.waiting -= 1
    return SaslAuthenticateResponse(Code.SASL_AUTHENTICATION_FAILED, f"Authentication failed: {text}")


def _plain(message: bytes) -> tuple[str, str]:
    """Return name and password (RFC 4616)."""
    try:
        other, user, password = message.decode().split("\0")
    except ValueError:
        raise LoginError("the message of PLAIN is malformed") from None
    if other not in {"", user}:
        raise LoginError("nobody can log in for another user")
    return user, password


def _bearer(message: bytes) -> str:
    """Return the token (RFC 7628)."""
    header, *fields = message.decode("utf-8", "replace").split("\1")
    found = [field.partition("=")[2] for field in fields if field.startswith("auth=")]
    scheme, _, token = found[0].partition(" ") if found else ("", "", "")
    if not header.startswith(("n,", "y,")) or scheme.lower() != "bearer":
        raise LoginError("the message of OAUTHBEARER is malformed")
    return token.strip()


def as_request(token: memoryview) -> SaslAuthenticateRequest:
    """Return the request that a bare token stands for. Raises MalformedError."""
    if len(token) > frames.MAX_LOGIN_BYTES:
        raise MalformedError(f"a message of SASL cannot have {len(token)} bytes")
    return SaslAuthenticateRequest(bytes(token))


def as_token(response: SaslAuthenticateResponse) -> list[Buffer]:
    """Return the frame that answers a bare token. Raises DisconnectError if the login has failed."""
    if response.error_code:
        raise DisconnectError(response.error_message or "the login has failed")
    return frames.bare(bytes(response.auth_bytes))


AUTHENTICATE = Api(36, "SaslAuthenticate", 0, 2, SASL_AUTHENTICATE_REQUEST, SASL_AUTHENTICATE_RESPONSE, authenticate)
APIS = (
    Api(17, "SaslHandshake", 0, 1, SASL_HANDSHAKE_REQUEST, SASL_HANDSHAKE_RESPONSE, handshake),
    AUTHENTICATE,
)
