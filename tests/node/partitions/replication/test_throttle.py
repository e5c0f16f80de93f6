"""The limit for copying to nodes that a reassignment adds."""

from penstock.node.partitions.replication.source import ReassignmentThrottle


def test_reads_are_spread_so_that_the_limit_holds() -> None:
    pace = ReassignmentThrottle(1_000)
    assert [pace.reserve(500, 10_000) for _ in range(4)] == [0, 500, 1_000, 1_500]
    assert pace.reserve(500, 11_900) == 100
    assert pace.reserve(500, 60_000) == 0, "what was not used earlier does not count"


def test_what_was_not_read_is_free_for_others() -> None:
    pace = ReassignmentThrottle(1_000)
    pace.reserve(1_000, 0)
    pace.give_back(900)
    assert pace.reserve(1_000, 0) == 100


def test_no_limit() -> None:
    pace = ReassignmentThrottle(0)
    assert [pace.reserve(1 << 30, 0) for _ in range(3)] == [0, 0, 0]
    pace.give_back(1)
