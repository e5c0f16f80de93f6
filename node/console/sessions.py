"""The sessions of people who have logged in to this node's web console. Pure.

A session ends when it was not used for IDLE_MS, when it is LONGEST_MS old, and with its user's credentials: when the
token is revoked or expires, or the password is changed.
"""

from collections.abc import Callable
from dataclasses import dataclass

from penstock.node.guard.access.identity import CallerIdentity

IDLE_MS = 3_600_000
LONGEST_MS = 12 * 3_600_000
MAX_SESSIONS = 1_000
"""The maximum number of sessions. A further one ends the least recently used."""
MAX_USER_SESSIONS = 20


@dataclass(slots=True)
class _LoginSession:
    """One login: its user, its end, and its last use."""

    identity: CallerIdentity
    ends_ms: int
    used_ms: int


class LoginSessions:
    """The open sessions of the console. `is_revoked`: whether a user's credentials are not valid any more."""

    def __init__(self, is_revoked: Callable[[CallerIdentity], bool]) -> None:
        self._is_revoked = is_revoked
        self._sessions: dict[str, _LoginSession] = {}
        """The sessions by id, least recently used first."""

    def open(self, session_id: str, identity: CallerIdentity, now_ms: int) -> None:
        """Begin a session. Its id must be secret."""
        ends_ms = now_ms + LONGEST_MS
        if identity.expires_ms:
            ends_ms = min(ends_ms, identity.expires_ms)
        user_sessions = [key for key, session in self._sessions.items() if session.identity.user == identity.user]
        if len(user_sessions) >= MAX_USER_SESSIONS:
            del self._sessions[user_sessions[0]]
        elif len(self._sessions) >= MAX_SESSIONS:
            del self._sessions[next(iter(self._sessions))]
        self._sessions[session_id] = _LoginSession(identity, ends_ms, now_ms)

    def find(self, session_id: str, now_ms: int) -> CallerIdentity | None:
        """Return the identity of the session's user, or None if the session does not exist or has ended."""
        session = self._sessions.pop(session_id, None)
        if session is None or now_ms >= min(session.ends_ms, session.used_ms + IDLE_MS):
            return None
        if self._is_revoked(session.identity):
            return None
        session.used_ms = now_ms
        self._sessions[session_id] = session
        return session.identity

    def close(self, session_id: str) -> None:
        """End a session."""
        self._sessions.pop(session_id, None)
