"""When a session of the console ends."""

import pytest

from penstock.node.console.sessions import IDLE_MS, LONGEST_MS, MAX_SESSIONS, MAX_USER_SESSIONS, LoginSessions
from penstock.node.guard.access.identity import CallerIdentity

pytestmark = pytest.mark.long

ALICE = CallerIdentity("alice", "127.0.0.1", "password")


def sessions(*revoked: CallerIdentity) -> LoginSessions:
    return LoginSessions(lambda identity: identity in revoked)


def test_a_session_that_is_not_used_ends() -> None:
    kept = sessions()
    kept.open("id", ALICE, 0)
    assert kept.find("id", IDLE_MS - 1) == ALICE
    assert kept.find("id", 2 * IDLE_MS - 2) == ALICE
    assert kept.find("id", 3 * IDLE_MS) is None


def test_a_session_has_an_end_in_any_case() -> None:
    kept = sessions()
    kept.open("id", ALICE, 0)
    found = [kept.find("id", now_ms) for now_ms in range(0, LONGEST_MS + 1, IDLE_MS // 2)]
    assert found == [ALICE] * (len(found) - 1) + [None]


def test_a_session_ends_with_what_its_user_has_shown() -> None:
    token = CallerIdentity("alice", "127.0.0.1", "jwt", expires_ms=1_000)
    kept = sessions(ALICE)
    kept.open("jwt", token, 0)
    kept.open("password", ALICE, 0)
    assert kept.find("jwt", 999) == token
    assert kept.find("jwt", 1_000) is None
    assert kept.find("password", 1) is None


def test_a_session_ends_when_its_user_leaves() -> None:
    kept = sessions()
    kept.open("id", ALICE, 0)
    kept.close("id")
    assert kept.find("id", 0) is None


def test_a_user_cannot_take_the_sessions_of_others() -> None:
    kept = sessions()
    kept.open("alice", ALICE, 0)
    for number in range(2 * MAX_SESSIONS):
        kept.open(f"bob-{number}", CallerIdentity("bob", "127.0.0.1", "password"), 0)
    assert kept.find("alice", 0) == ALICE
    assert kept.find(f"bob-{2 * MAX_SESSIONS - MAX_USER_SESSIONS}", 0) is not None
    assert kept.find(f"bob-{2 * MAX_SESSIONS - MAX_USER_SESSIONS - 1}", 0) is None
