"""Fetch sessions: what a client must repeat, and what it is told."""

import pytest

from penstock.node.kafka.errors import ErrorCode
from penstock.node.kafka.messages.fetch import (
    EpochEndOffset,
    FetchPartition,
    FetchRequest,
    FetchTopic,
    ForgottenTopic,
    PartitionData,
)
from penstock.node.kafka.records.fetch_session import FetchPartitionKey, FetchSession, asked, forgotten

pytestmark = pytest.mark.long

A, B = FetchPartitionKey("t", 0), FetchPartitionKey("t", 1)


def begun() -> FetchSession:
    session = FetchSession(7)
    session.wanted = {A: FetchPartition(0), B: FetchPartition(1)}
    return session


def found(place: FetchPartitionKey, mark: int = 5, **more) -> PartitionData:
    return PartitionData(place.partition, 0, mark, mark, 0, **more)


def test_a_request_names_partitions_by_name_or_id():
    topics = [FetchTopic("t", b"i" * 16, [FetchPartition(0), FetchPartition(1)])]
    request = FetchRequest(topics=topics, forgotten_topics_data=[ForgottenTopic("t", b"i" * 16, [1])])
    assert list(asked(request, by_id=False)) == [A, B]
    assert list(asked(request, by_id=True)) == [FetchPartitionKey(b"i" * 16, 0), FetchPartitionKey(b"i" * 16, 1)]
    assert forgotten(request, by_id=False) == [B]


def test_only_the_next_request_of_the_session_continues_it():
    session = begun()
    assert session.problem(FetchRequest(session_id=8, session_epoch=1)) == ErrorCode.FETCH_SESSION_ID_NOT_FOUND
    assert session.problem(FetchRequest(session_id=7, session_epoch=2)) == ErrorCode.INVALID_FETCH_SESSION_EPOCH
    assert session.problem(FetchRequest(session_id=7, session_epoch=1)) is None
    session.update({A: FetchPartition(0, fetch_offset=3)}, [B])
    assert session.wanted == {A: FetchPartition(0, fetch_offset=3)}
    assert session.problem(FetchRequest(session_id=7, session_epoch=1)) == ErrorCode.INVALID_FETCH_SESSION_EPOCH
    assert session.problem(FetchRequest(session_id=7, session_epoch=2)) is None


def test_only_news_are_told():
    session = begun()
    assert session.changes({A: found(A), B: found(B)}).keys() == {A, B}
    assert session.changes({A: found(A), B: found(B)}) == {}
    assert session.changes({A: found(A, mark=6), B: found(B)}).keys() == {A}
    assert session.changes({A: found(A, mark=6), B: found(B, records=[b"r"])}).keys() == {B}


def test_an_error_and_its_end_are_news_each_time():
    session = begun()
    session.changes({A: found(A)})
    failed = found(A)._replace(error_code=ErrorCode.NOT_LEADER_OR_FOLLOWER)
    assert session.changes({A: failed}) == {A: failed}
    assert session.changes({A: failed}) == {A: failed}
    assert session.changes({A: found(A)}).keys() == {A}


def test_a_log_that_differs_from_what_was_read_is_news_each_time():
    """Else a client that has read records of a lost leader would wait for ever."""
    session = begun()
    diverged = PartitionData(0, 0, -1, diverging_epoch=EpochEndOffset(3, 4))
    for _ in range(2):
        assert session.changes({A: diverged}) == {A: diverged}


def test_who_got_records_is_read_last_the_next_time():
    session = begun()
    session.changes({A: found(A, records=[b"r"]), B: found(B)})
    assert list(session.wanted) == [B, A]


def test_a_session_goes_by_ids_or_by_names():
    """Else it answers without the id of a topic, and the client drops the records and asks again, for ever."""
    request = FetchRequest(session_id=7, session_epoch=1)
    for by_id in (False, True):
        assert FetchSession(7, by_id=by_id).problem(request, by_id=by_id) is None
        assert FetchSession(7, by_id=by_id).problem(request, by_id=not by_id) == ErrorCode.FETCH_SESSION_TOPIC_ID_ERROR
