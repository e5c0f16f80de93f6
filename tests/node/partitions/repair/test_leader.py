"""What a leader does for repairs, on the pure core (rules 74, 76)."""

import pytest

from penstock.node.partitions.replication.events import HIGHEST_OFFSET, SendLogStartState, StartReplicating
from penstock.node.partitions.replication.leader import LeaderCore
from tests.mutation import Edit
from tests.node.partitions.replication.test_rules import (
    LAG_MS,
    A,
    B,
    C,
    at,
    bounds,
    join,
    leader_of,
    over,
    proposal_in,
    session,
    view_of,
)

pytestmark = pytest.mark.long


def test_rule_74_no_follower_goes_on_from_below_tombstones_that_a_repair_takes_away() -> None:
    leader = leader_of(bounds(10, mark=10), isr=(A, B))
    join(leader, B, 10)
    join(leader, C, 3)
    assert leader.set_repairing(6) == [over(C)]
    assert leader.on_open(C, session(C, 2), at(3)) == [over(C, 2)]
    leader.set_repairing(0)  # it has failed
    assert StartReplicating(C, session(C, 3), 3) in leader.on_open(C, session(C, 3), at(3))


def test_rule_76_a_leader_that_is_alone_gives_way_only_to_who_has_all_that_is_committed() -> None:
    leader = LeaderCore(A, view_of((A,), elr=frozenset({B})), bounds(10, mark=6), LAG_MS, 0)
    join(leader, C, 7)
    assert not leader.keeps_elr_out(9)
    join(leader, B, 5)
    assert not leader.keeps_elr_out(9)
    leader.on_fetch(B, session(B), at(7))
    assert leader.keeps_elr_out(9)
    assert not leader.keeps_elr_out(7)


def test_rule_76_a_new_leader_with_a_low_watermark_lets_no_member_start_again() -> None:
    leader = leader_of(bounds(10, mark=0), isr=(A, B, C))
    outputs = leader.on_open(B, session(B), at(12)._replace(tombstones_below=HIGHEST_OFFSET))
    assert (proposal_in(outputs).lost, outputs[1:]) == ((B,), [over(B)])


def test_rule_76_a_member_of_the_elr_is_copied_anew_only_after_it_has_left() -> None:
    leader = LeaderCore(A, view_of((A,), elr=frozenset({B})), bounds(10, mark=6), LAG_MS, 0)
    asking = at(8)._replace(tombstones_below=HIGHEST_OFFSET)
    outputs = leader.on_open(B, session(B), asking)
    assert (proposal_in(outputs).isr, outputs[1:]) == ((A, B), [over(B)])
    leaving = proposal_in(leader.on_view(view_of((A, B), 2), 0))
    assert (leaving.isr, leaving.lost) == ((A,), (B,))
    assert leader.on_open(B, session(B, 2), asking) == [over(B, 2)]
    leader.on_view(view_of((A,), 3), 0)
    assert leader.on_open(B, session(B, 3), asking) == [SendLogStartState(B, session(B, 3)), over(B, 3)]


def test_rule_76_another_member_of_the_elr_joins_first_so_that_it_stays_eligible() -> None:
    """C cannot reach the start of the epoch if the leader's end is damaged."""
    asking = at(8)._replace(tombstones_below=HIGHEST_OFFSET)
    leader = LeaderCore(A, view_of((A,), elr=frozenset({B, C})), bounds(10, mark=6), LAG_MS, 0)
    join(leader, C, 6)
    first = proposal_in(leader.on_open(B, session(B), asking))
    assert first.isr == (A, C)
    leader.on_proposal_refused(first)
    assert proposal_in(leader.on_open(B, session(B, 2), asking)).isr == (A, B)


def test_rule_76_no_member_joins_first_if_the_elr_stays_anyway() -> None:
    """One that lags would leave again at once, and then join again in place of the member that asks."""
    view = view_of((A,), elr=frozenset({B, C}))._replace(min_insync_replicas=3)
    leader = LeaderCore(A, view, bounds(10, mark=6), LAG_MS, 0)
    join(leader, C, 6)
    assert proposal_in(leader.on_open(B, session(B), at(8)._replace(tombstones_below=HIGHEST_OFFSET))).isr == (A, B)


@pytest.mark.parametrize(("elr", "offset"), [({B}, 6), ({B, C}, 5)])
def test_rule_76_no_replica_joins_first_that_may_lack_committed_records(elr: set[int], offset: int) -> None:
    leader = LeaderCore(A, view_of((A,), elr=frozenset(elr)), bounds(10, mark=6), LAG_MS, 0)
    join(leader, C, offset)
    assert proposal_in(leader.on_open(B, session(B), at(8)._replace(tombstones_below=HIGHEST_OFFSET))).isr == (A, B)


@pytest.mark.parametrize("piece", ["self._repairing_below = tombstones_below", "each.acked < tombstones_below"])
def test_a_mutant_of_set_repairing_is_noticed(piece: str) -> None:
    """This is the mutant "followers go on" of rule 74: they miss tombstones."""
    with Edit(LeaderCore, "set_repairing", piece, "False").apply(), pytest.raises(AssertionError):
        test_rule_74_no_follower_goes_on_from_below_tombstones_that_a_repair_takes_away()
