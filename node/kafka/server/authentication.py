"""Authenticates the client of a connection by its certificate or a SASL login, and decides whether it must log in."""

import asyncio
import hmac
import secrets
from collections.abc import Callable
from contextlib import suppress
from typing import NamedTuple

from penstock.node.guard.access.audit import NoAuditLog
from penstock.node.guard.access.authorizer import CallerPermissions
from penstock.node.guard.access.identity import ANONYMOUS_USER, CallerIdentity, anonymous, logged_text
from penstock.node.guard.access.scram_exchange import MECHANISMS, LoginError, ScramExchange, WrongProofError
from penstock.node.kafka.api import (
    ConnectionState,
    DisconnectError,
    HandlerDependencies,
    KafkaApi,
    RequestContext,
    StateKey,
)
from penstock.node.kafka.authorization import FOR_EVERYBODY, RULES, RequestPermissions, open_permissions
from penstock.node.kafka.errors import ErrorCode
from penstock.node.kafka.messages.sasl_authenticate import (
    SASL_AUTHENTICATE_REQUEST,
    SASL_AUTHENTICATE_RESPONSE,
    SaslAuthenticateRequest,
    SaslAuthenticateResponse,
)
from penstock.node.kafka.messages.sasl_handshake import (
    SASL_HANDSHAKE_REQUEST,
    SASL_HANDSHAKE_RESPONSE,
    SaslHandshakeRequest,
    SaslHandshakeResponse,
)
from penstock.node.kafka.server import frames
from penstock.node.kafka.wire import Buffer, KafkaDecodeError
from penstock.node.parts.access import AccessControlSubsystem
from penstock.node.process.clock import agreed_ms
from penstock.node.settings.config import Endpoint
from penstock.protocol.errors import PenstockError
from penstock.protocol.reasons import Reason
from penstock.protocol.scram import ITERATIONS
from penstock.raft.metadata.access import ScramCredential

_OPENING = frozenset({"ApiVersions", "SaslHandshake", "SaslAuthenticate", "Metadata"})
"""A node that is starting or cut off (not `is_current`) disconnects clients rather than deny them anything on outdated
metadata. These APIs are exempt, since their handlers deny nothing then. Without ACLs, so are Produce and Fetch."""


class ConnectionAuthenticator:
    """The check before each request: who the client is, and whether its login still holds. Loop thread only."""

    def __init__(self, access: AccessControlSubsystem, wall_ms: Callable[[], int]) -> None:
        self._access = access
        self._wall_ms = wall_ms
        # A node has no audit log only if access control is off too. Then there is nothing to check or record.
        self._is_unguarded = isinstance(access.audit, NoAuditLog)

    def must_log_in(self, connection: ConnectionState) -> bool:
        """Whether the client of a new connection may do nothing without a login."""
        access = self._access
        # Without `enforces`, denials are only logged.
        if self._is_unguarded or not (access.is_on and access.authorizer.enforces):
            return False
        try:
            identity = self._without_login(connection)
            access.authorizer.check_allows(identity)
        except PenstockError:
            return True
        return False

    def user_at_start(self, connection: ConnectionState) -> str | None:
        """Return the user of a new connection: that of its certificate, or ANONYMOUS. None if it must log in."""
        if self.must_log_in(connection):
            return None
        if not self._is_unguarded and self._access.is_on:
            with suppress(PenstockError):
                return self._without_login(connection).user
        return ANONYMOUS_USER

    def identify(self, connection: ConnectionState, api: str) -> None:
        """Identify a client by its certificate if it skips the SASL login. `permissions` checks whether it may."""
        if not self._is_unguarded and self._access.is_on and RULES.get(api) is not FOR_EVERYBODY:
            with suppress(PenstockError):
                connection.identity = self._without_login(connection)

    def permissions(self, connection: ConnectionState, api: str) -> RequestPermissions:
        """Return what the client may do with an API.

        Raises DisconnectError if the client may not call it: it has not logged in, or its login has expired.
        """
        may_deny = api not in _OPENING and (api not in {"Produce", "Fetch"} or self._access.authorizer.enforces)
        if may_deny and not self._access.authorizer.is_current():
            raise DisconnectError(f"{api}: this node does not serve, and its metadata may be outdated")
        if self._is_unguarded:
            return open_permissions(api)
        rule = RULES.get(api)
        if rule is None:
            raise DisconnectError(f"nobody may call {api}: it has no rule")
        access = self._access
        identity = connection.identity or anonymous(connection.host)
        if access.is_on and rule is not FOR_EVERYBODY:
            identity = self._allowed_identity(connection, api)
        return RequestPermissions(
            CallerPermissions(access.authorizer if access.is_on else None, identity, api), rule, access.audit
        )

    def _allowed_identity(self, connection: ConnectionState, api: str) -> CallerIdentity:
        """Return the client's identity. Raises DisconnectError if it needs a login, or its login is void."""
        access = self._access
        try:
            if connection.identity is None:
                connection.identity = self._without_login(connection)
            access.authorizer.check_allows(connection.identity)
        except PenstockError as error:
            access.audit.unknown(connection.host, api, logged_text(error))
            if access.authorizer.enforces:
                raise DisconnectError(f"{api}: {logged_text(error)}") from None
            connection.identity = anonymous(connection.host)
        if 0 < connection.identity.expires_ms <= self._wall_ms():
            raise DisconnectError(f"the login of {connection.identity.user!r} has expired")
        if access.authorizer.enforces and access.authorizer.is_revoked(connection.identity):
            raise DisconnectError(f"the token or password of {connection.identity.user!r} was revoked")
        access.token_uses.note(connection.identity.token_id)  # a connection logs in once, and may last for months
        return connection.identity

    def _without_login(self, connection: ConnectionState) -> CallerIdentity:
        subject = connection.certificate_subject
        if subject is None:
            return anonymous(connection.host)
        return self._access.authenticator.by_certificate(connection.host, subject)


# ---- SaslHandshake, SaslAuthenticate
#
# A client logs in, and re-authenticates before its login expires (KIP-368).
#
# A login that fails is answered late, so that guessing passwords takes long. Afterwards the connection is in its former
# state: without a login it may make no other request.
#
# After version 0 of SaslHandshake, which aiokafka up to 0.12 sends, the mechanism's messages come as bare tokens,
# without a request header. They have no field for an error, so a login that fails ends the connection.

READABLE = frozenset({"PLAIN", "OAUTHBEARER"})
"""Mechanisms that send a secret in the clear. Without TLS they are offered only to clients on the same machine."""
FAILED_S = 0.1
"""The delay before a failed login is answered, as in Kafka."""
MAX_FAILED = 1_000
"""How many failed logins may wait for their response. Further connections are closed at once."""
BARE_TOKENS = 0
"""The version of SaslHandshake after which a client sends bare tokens instead of requests."""
_SECRET = secrets.token_bytes(32)  # derives a stable dummy salt for users that do not exist


class _SaslStepResult(NamedTuple):
    """The result of one SASL message of the client."""

    answer: bytes
    identity: CallerIdentity | None
    """The client's identity, or None if the login needs another message."""


class _SaslLogin:
    """A login that has begun."""

    def __init__(self, mechanism: str, services: HandlerDependencies) -> None:
        self.mechanism = mechanism
        self._services = services
        self._scram: ScramExchange | None = None

    async def step(self, message: bytes, host: str) -> _SaslStepResult:
        """Take the client's next message. Raises LoginError, PenstockError."""
        authenticator = self._services.access.authenticator
        if self.mechanism == "PLAIN":
            return _SaslStepResult(b"", await authenticator.by_password(host, *_plain(message)))
        if self.mechanism == "OAUTHBEARER":
            return _SaslStepResult(b"", authenticator.by_token(host, _bearer(message)))
        if self._scram is None:
            self._scram = ScramExchange(self.mechanism, self._credential, secrets.token_urlsafe(24))
            return _SaslStepResult(self._scram.begin(message), None)
        try:
            answer = self._scram.end(message)
        except WrongProofError:
            raise authenticator.wrong_password(self._scram.user) from None
        return _SaslStepResult(
            answer, CallerIdentity(self._scram.user, host, "password", credential=self._scram.credential)
        )

    def _credential(self, user: str) -> ScramCredential:
        """Return the user's stored credential, or a dummy, so that clients cannot learn which users exist."""
        stored_user, mechanism = self._services.image.access.users.get(user), MECHANISMS[self.mechanism]
        credential = None if stored_user is None else stored_user.scram.get(mechanism)
        salt = hmac.digest(_SECRET, user.encode(), "sha256")[:16]
        return credential or ScramCredential(mechanism, salt, ITERATIONS, b"", b"")


class _FailedLoginCount:
    """The number of failed logins that wait for their answer."""

    waiting = 0


_LOGIN = StateKey[_SaslLogin]()
_FAILURES = StateKey[_FailedLoginCount]()


async def handshake(request: SaslHandshakeRequest, context: RequestContext) -> SaslHandshakeResponse:
    """List the enabled mechanisms, and begin a login with the requested one."""
    connection, offered = context.connection, _offered(context)
    connection.state.pop(_LOGIN)
    if request.mechanism not in offered:
        return SaslHandshakeResponse(ErrorCode.UNSUPPORTED_SASL_MECHANISM, offered)
    connection.state[_LOGIN] = _SaslLogin(request.mechanism, context.services)
    connection.sends_bare_tokens = context.version == BARE_TOKENS
    return SaslHandshakeResponse(ErrorCode.NONE, offered)


def _offered(context: RequestContext) -> tuple[str, ...]:
    mechanisms, connection = context.services.config.access.sasl_mechanisms, context.connection
    if connection.is_encrypted or Endpoint(connection.host, 0).is_loopback:
        return mechanisms
    return tuple(name for name in mechanisms if name not in READABLE)


async def authenticate(request: SaslAuthenticateRequest, context: RequestContext) -> SaslAuthenticateResponse:
    """Process the client's next SASL message."""
    connection = context.connection
    login = connection.state.get(_LOGIN)
    if login is None:
        return SaslAuthenticateResponse(ErrorCode.ILLEGAL_SASL_STATE, "SaslHandshake comes first")
    try:
        answer, identity = await login.step(request.auth_bytes, connection.host)
        if identity is None:
            return SaslAuthenticateResponse(ErrorCode.NONE, None, answer)
        _check_same(connection, identity)
    except (LoginError, PenstockError) as error:
        return await _failed(error, context)
    connection.state.pop(_LOGIN)
    connection.identity, connection.sends_bare_tokens = identity, False
    left_ms = max(1, identity.expires_ms - agreed_ms()) if identity.expires_ms else 0
    return SaslAuthenticateResponse(ErrorCode.NONE, None, answer, left_ms)


def _check_same(connection: ConnectionState, identity: CallerIdentity) -> None:
    """Raise LoginError if a client that has logged in by SASL re-authenticates as another user."""
    old_identity = connection.identity
    if (
        old_identity is not None
        and old_identity.method not in {"", "certificate"}
        and old_identity.user != identity.user
    ):
        raise LoginError("a connection keeps its user: open another one")


async def _failed(error: LoginError | PenstockError, context: RequestContext) -> SaslAuthenticateResponse:
    """Answer a login that has failed, after a while."""
    is_final = isinstance(error, LoginError) or error.reason is Reason.UNAUTHENTICATED
    if not (is_final and context.services.access.authorizer.is_current()):
        raise DisconnectError(str(error)) from None  # clients try again then
    text, logged = (error.message, logged_text(error)) if isinstance(error, PenstockError) else (str(error), str(error))
    services = context.services
    context.connection.state.pop(_LOGIN)
    services.access.audit.unknown(context.connection.host, "SaslAuthenticate", logged)
    failures = services.state.get_or_create(_FAILURES, _FailedLoginCount)
    if failures.waiting >= MAX_FAILED:
        raise DisconnectError(f"too many logins fail: {logged}")
    failures.waiting += 1
    try:
        await asyncio.sleep(FAILED_S)
    finally:
        failures.waiting -= 1
    if context.connection.sends_bare_tokens:
        raise DisconnectError(f"Authentication failed: {logged}")
    return SaslAuthenticateResponse(ErrorCode.SASL_AUTHENTICATION_FAILED, f"Authentication failed: {text}")


def _plain(message: bytes) -> tuple[str, str]:
    """Return name and password (RFC 4616)."""
    try:
        authorization_id, user, password = message.decode().split("\0")
    except ValueError:
        raise LoginError("the message of PLAIN is malformed") from None
    if authorization_id not in {"", user}:
        raise LoginError("nobody can log in for another user")
    return user, password


def _bearer(message: bytes) -> str:
    """Return the token (RFC 7628)."""
    header, *fields = message.decode("utf-8", "replace").split("\1")
    auth_values = [field.partition("=")[2] for field in fields if field.startswith("auth=")]
    scheme, _, token = auth_values[0].partition(" ") if auth_values else ("", "", "")
    if not header.startswith(("n,", "y,")) or scheme.lower() != "bearer":  # the GS2 header, without channel binding
        raise LoginError("the message of OAUTHBEARER is malformed")
    return token.strip()


def largest_request(connection: ConnectionState) -> int:
    """Return the size limit for the next request of a client that has not logged in yet."""
    login = connection.state.get(_LOGIN)
    if login is None:
        return frames.MAX_STRANGER_BYTES
    return frames.MAX_LOGIN_BYTES if login.mechanism == "OAUTHBEARER" else frames.MAX_PASSWORD_BYTES


def as_request(token: memoryview) -> SaslAuthenticateRequest:
    """Return the request that a bare token stands for. Raises KafkaDecodeError."""
    if len(token) > frames.MAX_LOGIN_BYTES:
        raise KafkaDecodeError(f"a message of SASL cannot have {len(token)} bytes")
    return SaslAuthenticateRequest(bytes(token))


def as_token(response: SaslAuthenticateResponse) -> list[Buffer]:
    """Return the frame that answers a bare token. Raises DisconnectError if the login has failed."""
    if response.error_code:
        raise DisconnectError("the login has failed")  # this is logged, and the response's message may quote a secret
    return frames.bare(bytes(response.auth_bytes))


AUTHENTICATE = KafkaApi(
    36, "SaslAuthenticate", 0, 2, SASL_AUTHENTICATE_REQUEST, SASL_AUTHENTICATE_RESPONSE, authenticate
)
APIS = (
    KafkaApi(17, "SaslHandshake", 0, 1, SASL_HANDSHAKE_REQUEST, SASL_HANDSHAKE_RESPONSE, handshake),
    AUTHENTICATE,
)
