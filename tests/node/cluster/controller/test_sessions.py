"""When the controller considers a node dead."""

import pytest

from penstock.node.cluster.controller.heartbeats import NodeSessionTable


@pytest.fixture
def sessions() -> NodeSessionTable:
    """Return a table in which node 1 has a new session from time 0. Timeout 1500 ms, heartbeat every 300 ms."""
    sessions = NodeSessionTable(session_timeout_ms=1500, heartbeat_interval_ms=300)
    sessions.grant(1, 0)
    return sessions


def test_a_fresh_session_lasts_its_time(sessions: NodeSessionTable) -> None:
    assert not sessions.is_overdue(1, 1499)
    assert sessions.is_overdue(1, 1500)


def test_a_heartbeat_begins_it_anew(sessions: NodeSessionTable) -> None:
    sessions.heard(1, 1000)
    assert not sessions.is_overdue(1, 2499)
    assert sessions.is_overdue(1, 2500)


def test_a_refused_connection_kills_who_was_never_heard(sessions: NodeSessionTable) -> None:
    assert sessions.is_late(1, 0)
    sessions.refused(1, 1)
    assert sessions.is_overdue(1, 1)


def test_a_refused_connection_kills_who_was_heard_only_when_the_next_heartbeat_is_late(
    sessions: NodeSessionTable,
) -> None:
    sessions.heard(1, 1000)
    sessions.refused(1, 1001)
    assert not sessions.is_overdue(1, 1450)
    assert sessions.is_overdue(1, 1451)
    sessions.heard(1, 1460)  # the problem is its address, not the node
    assert not sessions.is_overdue(1, 2000)


def test_a_late_heartbeat_is_worth_a_look_until_there_was_an_answer(sessions: NodeSessionTable) -> None:
    sessions.heard(1, 1000)
    assert not sessions.is_late(1, 1450)
    assert sessions.is_late(1, 1451)
    sessions.refused(1, 1452)
    assert not sessions.is_late(1, 1453)


def test_a_second_node_of_the_same_id_waits_for_the_first_ones_session(sessions: NodeSessionTable) -> None:
    assert sessions.is_silent(1, 0)
    sessions.heard(1, 0)
    assert not sessions.is_silent(1, 1499)
    assert sessions.is_silent(1, 1500)
    sessions.refused(1, 100)
    assert sessions.is_silent(1, 100)


def test_unknown_nodes_have_no_session(sessions: NodeSessionTable) -> None:
    sessions.forget(1)
    assert 1 not in sessions
    sessions.refused(1, 5)
    assert not sessions.is_overdue(1, 10_000)
    assert not sessions.is_late(1, 10_000)
    assert sessions.is_silent(1, 0)


def test_a_pause_of_the_controller_is_not_the_nodes_silence(sessions: NodeSessionTable) -> None:
    sessions.heard(1, 1000)
    sessions.grant(2, 1000)
    sessions.refused(1, 1100)
    sessions.postpone(5000)
    assert not sessions.is_overdue(1, 6450)
    assert sessions.is_overdue(1, 6451)
    assert not sessions.is_overdue(2, 7499)
    assert sessions.is_overdue(2, 7500)


def test_the_log_names_the_cause_that_holds(sessions: NodeSessionTable) -> None:
    assert sessions.trouble(1, 1500) == "no heartbeat for 1.5 s"  # since this controller began
    sessions.heard(1, 1000)
    assert sessions.trouble(1, 3100) == "no heartbeat for 2.1 s"
    sessions.refused(1, 3200)
    assert sessions.trouble(1, 3200) == "its address refuses connections"
