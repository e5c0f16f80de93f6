"""Live leaders that cannot lead are replaced, and come back ever later."""

import pytest

from penstock.internal.v1 import metadata_pb2 as pb
from penstock.node.cluster.controller.election import (
    FORGIVEN_DELAYS,
    NO_IMPAIRMENTS,
    PendingElectionTracker,
    successions,
)
from penstock.node.cluster.controller.handover import successors
from penstock.node.cluster.links.table import SLOW_FOLLOWER_WEIGHT, SLOW_WEIGHT, UNFIT_WEIGHT
from penstock.raft.metadata.isr import is_needed
from tests.raft.metadata.metadata_world import World

DELAY_MS, STALL_MS = 10_000, 9_000


class Cluster:
    """One partition that node 1 should lead, and a controller's elections."""

    def __init__(self):
        self.world = World.with_nodes()
        self.world.create("t", (1, 2, 3))
        self.tracker, self.now_ms = PendingElectionTracker(DELAY_MS, STALL_MS), 0
        self.wait()

    def wait(self, impairments=NO_IMPAIRMENTS):
        """Hold the next election. Return after how long it came, and who won; None if none is due."""
        self.tracker.update(self.world.image, self.now_ms, impairments)
        if (rest_ms := self.tracker.rest_ms(self.now_ms)) is None:
            assert not self.tracker.due(self.now_ms + 10**9)
            return None
        assert not rest_ms or not self.tracker.due(self.now_ms + rest_ms - 1)
        self.now_ms += rest_ms
        result = self.world.do(elect_leaders=pb.ElectLeaders(elections=self.tracker.due(self.now_ms)))
        assert [change.refusal for change in result.changes] == [0]
        self.tracker.update(self.world.image, self.now_ms, impairments)
        return rest_ms, self.world.partition().leader


def test_rule_70_an_impaired_node_gives_way_at_once_and_stays_away():
    cluster = Cluster()
    assert cluster.wait({1: 0}) is None
    assert cluster.wait({1: 1, 2: 1}) == (0, 3)
    assert cluster.wait({1: 0}) is None
    assert cluster.wait({1: 1, 2: 1}) is None
    assert cluster.wait({1: 1, 2: 1, 3: 1}) is None
    assert cluster.wait() == (DELAY_MS, 1)


def test_rule_70_an_impaired_node_that_has_lost_its_followers_gives_way_to_an_eligible_one():
    cluster = Cluster()
    cluster.world.alter_isr([1, 2])
    cluster.world.alter_isr([1])
    assert cluster.wait({1: 1}) == (0, 2)
    assert (cluster.world.partition().isr, cluster.world.partition().elr) == ((2,), (1,))
    assert cluster.wait({1: 1}) is None  # while node 3 catches up


def test_rule_70_leaders_of_a_partition_that_stays_below_its_minimum_change_ever_more_rarely():
    cluster = Cluster()
    cluster.world.alter_isr([1, 2])
    cluster.world.alter_isr([1])
    assert [cluster.wait() for _ in range(3)] == [(STALL_MS, 2), (2 * STALL_MS, 1), (4 * STALL_MS, 2)]
    cluster.world.alter_isr([2, 3])
    assert cluster.wait() is None
    cluster.world.alter_isr([2])
    assert cluster.wait() == (STALL_MS, 3)


def test_rule_70_who_has_started_since_it_was_in_sync_replaces_only_an_impaired_leader():
    cluster = Cluster()
    cluster.world.alter_isr([1, 2])
    cluster.world.fence(2)
    assert cluster.wait() is None
    cluster.world.restart(2, "on a snapshot")
    assert cluster.world.partition().elr == (2,)
    assert cluster.wait() is None
    assert cluster.wait({1: 1}) == (0, 2)


def test_rule_70_an_impaired_node_gives_way_to_the_replica_that_has_run_longest():
    cluster = Cluster()
    cluster.world.restart(2, "on a snapshot")
    assert cluster.wait({1: 1}) == (0, 3)


def test_rule_27_a_restarted_leader_is_followed_by_the_best_replica_and_gets_nothing_back_from_an_impaired_one():
    cluster, impairments = Cluster(), {2: 2, 3: 1}
    cluster.world.do(elect_leaders=pb.ElectLeaders(elections=successions(cluster.world.image, 1, impairments)))
    cluster.world.restart(1, "on a snapshot")
    assert cluster.world.partition().leader == 3
    assert cluster.wait(impairments) is None
    cluster.world.alter_isr([3])
    assert cluster.world.partition().elr == (2,)


@pytest.mark.parametrize("fault", ["fence", "note_store"])
def test_rule_70_a_leader_stays_if_no_other_could_do_better(fault):
    cluster = Cluster()
    for node in (2, 3):
        getattr(cluster.world, fault)(node)
    assert cluster.wait() is None


def test_rule_72_a_node_is_needed_where_the_others_are_too_few():
    world = World.with_nodes(4)
    world.create("t", (1, 2, 3))
    assert not any(is_needed(world.image, node) for node in (1, 2, 3, 4))
    world.fence(3)
    assert [is_needed(world.image, node) for node in (1, 2, 3, 4)] == [True, True, False, False]


def test_rule_124_a_full_member_does_not_stand_in_for_a_node_with_room():
    world = World.with_nodes()
    world.create("t", (1, 2, 3))
    world.fence(2)
    world.note_store(3, has_reserve=True)
    assert world.partition().isr == (1, 3)
    assert is_needed(world.image, 2)


def test_rule_72_a_preferred_leader_waits_twice_as_long_after_each_relapse():
    cluster, waits = Cluster(), []
    for led_ms in (0, 1_000, 1_000, 1_000, FORGIVEN_DELAYS * DELAY_MS):
        cluster.now_ms += led_ms
        cluster.wait({1: 1})
        waits.append(cluster.wait()[0] // DELAY_MS)
    assert waits == [1, 2, 4, 8, 1]


def test_rule_72_a_leader_that_stalls_for_no_known_reason_stays_away_much_longer():
    cluster, waits = Cluster(), []
    for _ in range(3):
        cluster.world.alter_isr([1])
        assert cluster.wait() == (STALL_MS, 2)
        cluster.world.alter_isr([1, 2, 3])
        waits.append(cluster.wait()[0] // DELAY_MS)
    assert waits == [8, 128, 512]


def test_rule_72_a_slow_leader_that_looks_well_without_partitions_stays_away_much_longer():
    cluster, waits = Cluster(), []
    for _ in range(3):
        assert cluster.wait({1: SLOW_WEIGHT}) == (0, 2)
        waits.append(cluster.wait()[0] // DELAY_MS)
    assert waits == [8, 128, 512]


def test_rule_72_a_load_that_makes_each_leader_slow_goes_round_only_once():
    cluster = Cluster()
    assert [cluster.wait({node: SLOW_WEIGHT}) for node in (1, 2, 3)] == [(0, 2), (0, 3), None]
    assert cluster.wait({3: UNFIT_WEIGHT}) == (0, 1)


def test_rule_72_a_follower_that_was_blamed_for_its_leader_can_replace_it():
    cluster = Cluster()
    cluster.world.alter_isr([1, 2])
    assert cluster.wait({2: SLOW_FOLLOWER_WEIGHT}) is None
    assert cluster.wait({1: SLOW_WEIGHT}) == (0, 2)


def test_rule_70_a_controller_hands_over_only_to_a_voter_that_is_better_off():
    assert successors(1, [1, 2, 3, 4], {1: 2, 2: 1, 4: 2}) == [3, 2]
    assert [successors(1, [1, 2, 3], {1: 1}, tries)[0] for tries in range(3)] == [2, 3, 2]
    assert successors(3, [1, 2, 3], {1: 1, 2: 1}) == []
