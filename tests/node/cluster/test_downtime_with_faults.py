"""What `restart-check` says while nodes cannot reach each other, or are unfit."""

import pytest

from penstock.node.cluster import downtime_checks
from penstock.node.cluster.downtime_checks import KnownFaults, objections
from tests.mutation import SourceMutant
from tests.raft.metadata.metadata_world import World


def cut(*pairs, unfit=()):
    return KnownFaults(frozenset(map(frozenset, pairs)), frozenset(unfit))


def may_stop(world, faults):
    return [node_id for node_id in world.image.nodes if not objections(world.image, node_id, faults=faults)]


def cluster(*replicas, nodes=3, minimum=2):
    world = World.with_nodes(nodes)
    if replicas:
        world.create("t", replicas, minimum=minimum)
    return world


def test_a_leader_that_nobody_reaches_may_stop_and_nobody_else():
    world = cluster(1, 2, 3)
    world.alter_isr([1])
    assert may_stop(world, cut()) == [2, 3]
    assert may_stop(world, cut((1, 2), (1, 3))) == [1]


def test_the_last_replica_without_damage_must_stay():
    world = cluster(1, 2, 3)
    assert may_stop(world, KnownFaults(damaged=frozenset({("t/0", "1"), ("other/0", "2")}))) == [1, 2, 3]
    assert may_stop(world, KnownFaults(damaged=frozenset({("t/0", "1"), ("t/0", "2")}))) == [1, 2]


def test_it_may_stop_if_its_partition_refuses_writes_anyway():
    world = cluster(1, 2)
    assert 1 not in may_stop(world, cut((1, 2)))
    world.alter_isr([1])
    assert 1 in may_stop(world, cut((1, 2)))


def test_it_must_stay_if_nobody_else_has_all_records():
    world = cluster(1, 2, 3, minimum=1)
    world.alter_isr([1])
    assert may_stop(world, cut((1, 2), (1, 3))) == []


def test_the_voter_between_two_that_do_not_reach_each_other_must_stay():
    assert may_stop(cluster(), cut((2, 3))) == [2, 3]


def test_the_replica_between_two_that_do_not_reach_each_other_must_stay():
    assert may_stop(cluster(1, 2, 3, nodes=5), cut((2, 3))) == [2, 3, 4, 5]


def test_an_unfit_node_is_not_counted_on():
    assert may_stop(cluster(1, 2, 3), cut(unfit=[3])) == [3]


def test_the_only_heir_of_a_leader_with_a_fault_must_stay():
    world = cluster(1, 2, nodes=5)
    world.alter_isr([1])
    assert may_stop(world, cut(unfit=[1])) == [1, 3, 4, 5]


MUTANTS = [
    SourceMutant(
        test_a_leader_that_nobody_reaches_may_stop_and_nobody_else,
        downtime_checks,
        "_objection",
        "info.isr + info.elr",
        "info.isr",
    ),
    SourceMutant(
        test_it_may_stop_if_its_partition_refuses_writes_anyway,
        downtime_checks,
        "_objection",
        "is_at_fault and info.copies(info.isr) < minimum",
        "False",
    ),
    SourceMutant(
        test_it_must_stay_if_nobody_else_has_all_records,
        downtime_checks,
        "_objection",
        "info.isr + info.elr",
        "info.replicas",
    ),
    SourceMutant(
        test_the_voter_between_two_that_do_not_reach_each_other_must_stay,
        downtime_checks,
        "_quorum_objection",
        "faults.linked(rest)",
        "rest",
    ),
    SourceMutant(
        test_the_replica_between_two_that_do_not_reach_each_other_must_stay,
        downtime_checks,
        "_objection",
        "faults.linked(rest)",
        "rest",
    ),
    SourceMutant(
        test_the_last_replica_without_damage_must_stay, downtime_checks, "_objection", "gone | damaged_on", "gone"
    ),
    SourceMutant(test_an_unfit_node_is_not_counted_on, downtime_checks, "objections", ", *faults.unfit", ""),
    SourceMutant(
        test_the_only_heir_of_a_leader_with_a_fault_must_stay,
        downtime_checks,
        "objections",
        "faults != NO_FAULTS",
        "False",
    ),
]


@pytest.mark.parametrize("mutant", MUTANTS, ids=str)
def test_a_broken_rule_is_noticed(mutant):
    mutant.check()
