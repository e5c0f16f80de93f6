"""Authenticates users of the web console by a session cookie, or by the browser's certificate."""

import base64
import secrets
from collections.abc import Callable, Mapping

from penstock.node.console.sessions import LONGEST_MS, LoginSessions
from penstock.node.guard.access.guard import AccessGuard, CallerCredentials
from penstock.node.guard.access.identity import CallerIdentity, anonymous
from penstock.protocol.errors import PenstockError
from penstock.protocol.reasons import Reason

MAX_NAME = 1_000
"""The maximum length of a user name, in characters."""


class ConsoleAuthenticator:
    """The console's logins and cookies. Loop thread only.

    Without a guard, everybody may do everything, and nobody logs in.
    """

    def __init__(
        self, guard: AccessGuard | None, sessions: LoginSessions, cookie: str, wall_ms: Callable[[], int]
    ) -> None:
        """`cookie` is the cookie's name. Browsers send cookies to all ports of a host, so each node needs its own."""
        self._guard = guard
        self.has_guard = guard is not None
        self._sessions = sessions
        self._cookie = cookie
        self._wall_ms = wall_ms

    def session_of(self, headers: Mapping[str, str]) -> str:
        """Return the request's session id, or "". Python's cookie parser is avoided: one header can take minutes."""
        cookies = f";{headers.get('cookie', '')}".replace(" ", "")
        _, found, rest = cookies.rpartition(f";{self._cookie}=")
        return rest.partition(";")[0] if found else ""

    async def identify(
        self, session_id: str, shown: CallerCredentials, call: str, *, allows_everybody: bool
    ) -> CallerIdentity:
        """Identify the caller. Raises UNAUTHENTICATED."""
        if self._guard is None:
            return anonymous(shown.host)
        identity = self._sessions.find(session_id, self._wall_ms()) if session_id else None
        if identity is not None:
            return identity
        return await self._guard.identify(shown, call, allows_everybody=allows_everybody)

    async def login(self, user: str, secret: str, host: str) -> tuple[CallerIdentity, str]:
        """Begin a session. Return the user's identity and the session id. Raises UNAUTHENTICATED."""
        if self._guard is None:
            raise PenstockError(Reason.INVALID_ARGUMENT, "this cluster has no access control: no login is needed")
        if not secret or len(user) > MAX_NAME or ":" in user:
            raise PenstockError(Reason.UNAUTHENTICATED, "a user and a password are needed, or a token")
        basic = base64.b64encode(f"{user}:{secret}".encode()).decode()
        authorization = f"Basic {basic}" if user else f"Bearer {secret}"
        identity = await self._guard.identify(CallerCredentials(host, authorization), "Login", allows_everybody=True)
        if not identity.is_known:  # if ACLs are not enforced, a failed login returns the anonymous user
            raise PenstockError(Reason.UNAUTHENTICATED, "the user or the password is wrong")
        session_id = secrets.token_urlsafe(32)
        self._sessions.open(session_id, identity, self._wall_ms())
        return identity, session_id

    def logout(self, session_id: str) -> None:
        """End a session."""
        self._sessions.close(session_id)

    def cookie(self, session_id: str, *, has_tls: bool) -> str:
        """Return the header that makes the browser keep a session's id, or forget it if that is empty."""
        age_s = LONGEST_MS // 1000 if session_id else 0
        secure = "; Secure" if has_tls else ""
        return f"{self._cookie}={session_id}; Path=/; HttpOnly; SameSite=Strict; Max-Age={age_s}{secure}"
