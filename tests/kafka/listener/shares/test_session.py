"""Share sessions: epochs, connections, what a release names (rule 56), and the limits of their memory."""

import pytest

from penstock.node.coordinators.queue.messages import AGAIN, DONE, EXTEND, Job
from penstock.node.kafka.errors import ErrorCode
from penstock.node.kafka.shares import session as module
from penstock.node.kafka.shares.session import (
    CLOSES,
    EVICTABLE_MS,
    IDLE_MS,
    MAX_EPOCH,
    OPENS,
    SessionError,
    SessionKey,
    SessionRequest,
    ShareSessions,
)
from penstock.protocol.limits import MAX_WORKER_NAME

pytestmark = pytest.mark.long

TOPIC = b"t" * 16
KEY = SessionKey("q", "m", "ada")
FIRST, SECOND = (TOPIC, 0), (TOPIC, 1)


def fetch(epoch, *added, connection=1, **fields):
    return SessionRequest(KEY, epoch, 7, connection, is_fetch=True, has_fetched=True, added=added)._replace(**fields)


def acknowledge(epoch, connection=1, *, has_fetched=False):
    return SessionRequest(KEY, epoch, 7, connection, is_fetch=False, has_fetched=has_fetched)


def jobs(place, *offsets):
    return [Job(*place, offset, 1, 0, None, b"", (), 0, 100) for offset in offsets]


def refusal(sessions, request, now_ms=0):
    with pytest.raises(SessionError) as caught:
        sessions.enter(request, now_ms)
    return caught.value.code


def numbers(sessions, session, action, *offsets):
    return [one.lease for one in sessions.numbered(session, [((*FIRST, offset), action) for offset in offsets])]


def test_both_requests_advance_one_epoch():
    sessions = ShareSessions()
    assert refusal(sessions, fetch(1)) == refusal(sessions, acknowledge(CLOSES)) == ErrorCode.SHARE_SESSION_NOT_FOUND
    assert refusal(sessions, acknowledge(OPENS)) == ErrorCode.INVALID_SHARE_SESSION_EPOCH
    session = sessions.enter(fetch(OPENS, FIRST), 0)
    assert sessions.enter(acknowledge(1), 0) is sessions.enter(fetch(2, SECOND, forgotten=[FIRST]), 0) is session
    assert {refusal(sessions, fetch(epoch)) for epoch in (-2, 2, 4)} == {ErrorCode.INVALID_SHARE_SESSION_EPOCH}
    assert (session.epoch, session.partitions) == (3, {SECOND})
    session.epoch = MAX_EPOCH
    assert sessions.enter(fetch(MAX_EPOCH), 0).epoch == 1


@pytest.mark.parametrize("other", [{"key": KEY._replace(user="bob")}, {"queue_id": 8}, {"queue_id": 0}], ids=str)
def test_a_session_is_not_that_of_another_user_or_of_a_later_queue(other):
    sessions = ShareSessions()
    sessions.enter(fetch(OPENS), 0)
    assert refusal(sessions, fetch(1, **other)) == ErrorCode.SHARE_SESSION_NOT_FOUND


def test_a_client_may_acknowledge_on_an_older_connection_than_it_fetches_on():
    sessions = ShareSessions()
    sessions.enter(fetch(OPENS, connection=5), 0)
    sessions.enter(acknowledge(1, connection=2), 0)
    assert sessions.enter(fetch(2, connection=5), 0).epoch == 3
    assert refusal(sessions, acknowledge(3, connection=1)) == ErrorCode.INVALID_SHARE_SESSION_EPOCH


@pytest.mark.parametrize(
    "late", [fetch(OPENS), fetch(1), acknowledge(CLOSES, has_fetched=True)], ids=["open", "fetch", "close"]
)
def test_what_was_stuck_in_a_former_connection_does_nothing(late):
    sessions = ShareSessions()
    sessions.enter(fetch(OPENS), 0)
    session = sessions.enter(fetch(OPENS, FIRST, connection=2), 0)
    assert refusal(sessions, late) == ErrorCode.INVALID_SHARE_SESSION_EPOCH
    assert (session.epoch, session.partitions) == (1, {FIRST})


def test_a_release_names_the_lease_that_was_sent_and_only_once():
    sessions = ShareSessions()
    session = sessions.enter(fetch(OPENS, FIRST), 0)
    sessions.note_sent(session, jobs(FIRST, 1, 2), b"one", 1000)
    sessions.note_sent(session, jobs(FIRST, 2), b"two", 1000)
    assert numbers(sessions, session, EXTEND, 1, 2, 3) == [b"one", b"two", b""]
    assert sessions.enter(fetch(OPENS, FIRST, connection=2), 0) is session
    assert numbers(sessions, session, AGAIN, 1, 2, 3) == [b"one", b"two", b""]
    assert numbers(sessions, session, AGAIN, 1, 2) == [b"", b""]


def test_a_close_releases_only_in_the_partitions_that_the_session_still_has():
    sessions = ShareSessions()
    session = sessions.enter(fetch(OPENS, FIRST, SECOND), 0)
    sessions.note_sent(session, jobs(FIRST, 1, 2) + jobs(SECOND, 1), b"one", 1000)
    numbers(sessions, session, DONE, 1)
    sessions.enter(fetch(1, forgotten=[SECOND]), 0)
    sessions.enter(fetch(CLOSES, SECOND), 0)
    assert [(*one[:5], one.by_member) for one in sessions.close(KEY)] == [(*FIRST, 2, b"one", AGAIN, True)]
    assert not sessions.has(KEY)


def test_an_opening_ends_the_wait_of_the_former_fetch():
    sessions, ended = ShareSessions(), []
    session = sessions.enter(fetch(OPENS), 0)
    session.end_wait = lambda: ended.append(session.openings)
    sessions.enter(acknowledge(1), 0)
    assert ended == []
    sessions.enter(fetch(OPENS), 0)
    assert ended == [2]


def test_a_full_node_refuses_sessions_until_one_is_idle(monkeypatch):
    monkeypatch.setattr(module, "MAX_SESSIONS", 2)
    sessions, (a, b, c) = ShareSessions(), (KEY._replace(member_id=name) for name in "abc")
    sessions.enter(fetch(OPENS, key=a), 0)
    sessions.enter(fetch(OPENS, key=b), 0)
    sessions.enter(fetch(OPENS, key=a), 5)
    assert refusal(sessions, fetch(OPENS, key=c), EVICTABLE_MS - 1) == ErrorCode.SHARE_SESSION_LIMIT_REACHED
    sessions.enter(fetch(OPENS, key=c), EVICTABLE_MS)
    assert [sessions.has(key) for key in (a, b, c)] == [True, False, True]


@pytest.mark.parametrize("limit", ["MAX_SESSIONS", "MAX_PARTITIONS"])
def test_a_user_that_fills_the_node_leaves_a_share_for_another_and_keeps_its_own(monkeypatch, limit):
    monkeypatch.setattr(module, limit, 4)
    sessions, (*ads, late) = ShareSessions(), (KEY._replace(member_id=name, user="ads") for name in "abcde")
    for key in ads:
        sessions.enter(fetch(OPENS, FIRST, key=key), 0)
    assert refusal(sessions, fetch(OPENS, FIRST, key=late)) == ErrorCode.SHARE_SESSION_LIMIT_REACHED
    for key in (shop := KEY._replace(user="shop")), *ads:
        assert sessions.enter(fetch(OPENS if key is shop else 1, FIRST, key=key), 0).partitions == {FIRST}
    sessions.close(shop)
    sessions.close(ads[0])
    assert sessions.enter(fetch(OPENS, FIRST, key=late), 0).partitions == {FIRST}


def test_partitions_are_limited_in_a_session_and_in_the_node(monkeypatch):
    monkeypatch.setattr(module, "MAX_SESSION_PARTITIONS", 2)
    monkeypatch.setattr(module, "MAX_PARTITIONS", 3)
    sessions, other = ShareSessions(), KEY._replace(member_id="other")
    sessions.enter(fetch(OPENS, FIRST, SECOND), 0)
    assert refusal(sessions, fetch(OPENS, FIRST, SECOND, key=other)) == ErrorCode.SHARE_SESSION_LIMIT_REACHED
    assert refusal(sessions, fetch(1, (TOPIC, 2))) == ErrorCode.SHARE_SESSION_LIMIT_REACHED
    assert len(sessions.enter(fetch(OPENS, FIRST, SECOND, key=other), 0).partitions) == 2


def test_the_oldest_leases_are_forgotten_above_the_limits(monkeypatch):
    monkeypatch.setattr(module, "MAX_SESSION_LEASES", 3)
    monkeypatch.setattr(module, "MAX_LEASES", 4)
    sessions = ShareSessions()
    one, other = sessions.enter(fetch(OPENS), 0), sessions.enter(fetch(OPENS, key=KEY._replace(member_id="o")), 0)
    sessions.note_sent(one, jobs(FIRST, *range(5)), b"x", 1000)
    sessions.note_sent(other, jobs(FIRST, 5, 6), b"x", 1000)
    assert [[place[2] for place in session.leases] for session in (one, other)] == [[2, 3, 4], [6]]
    sessions.close(KEY)
    sessions.note_sent(other, jobs(FIRST, 7, 8), b"x", 1000)
    assert len(other.leases) == 3


def test_an_idle_session_is_kept_for_its_leases():
    sessions, idle = ShareSessions(), KEY._replace(member_id="idle")
    sessions.note_sent(sessions.enter(fetch(OPENS), 0), jobs(FIRST, 1), b"x", 3_600_000)
    sessions.enter(fetch(OPENS, key=idle), 0)
    assert refusal(sessions, fetch(1, key=idle), IDLE_MS) == ErrorCode.SHARE_SESSION_NOT_FOUND
    assert sessions.has(KEY)
    assert refusal(sessions, fetch(1), IDLE_MS + 3_600_000) == ErrorCode.SHARE_SESSION_NOT_FOUND


def test_workers_have_names_of_their_own_within_the_limit():
    assert [key.worker("app") for key in (KEY, KEY._replace(user="ANONYMOUS"))] == ["ada/app-m", "app-m"]
    names = {KEY._replace(member_id=member_id).worker("x" * 300) for member_id in "ab"}
    assert [len(name) for name in names] == [MAX_WORKER_NAME] * 2
