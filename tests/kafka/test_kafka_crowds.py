"""Crowds of Kafka's producers pass through the leaders' lists, and their worlds find the deliberate bugs there."""

from dataclasses import replace

import pytest

from tests.mutation import caught
from tests.simulation.cluster import Action, World, plan_of, run
from tests.simulation.cluster.kafka_mutants import MUTANTS
from tests.simulation.cluster.kafka_port import LISTED, SIDE_BY_SIDE
from tests.simulation.cluster.plan import CROWD, FIRST_CROWDED_SEED, Options

SCENE = tuple(Action(2.0 + 0.1 * number, CROWD, 1 + number % 3) for number in range(6))
"""Crowds at each node, without faults."""
OPTIONS = replace(Options(), partitions=4, producers=0, consumers=0, commit_s=0.005)


@pytest.mark.long
def test_batches_wait_in_the_lists_of_several_partitions_at_once():
    result = World(0, SCENE, options=OPTIONS).run()
    assert result.failure is None
    assert result.facts[LISTED] >= 20
    assert result.facts[SIDE_BY_SIDE] >= 5


@pytest.mark.long
def test_a_batch_in_the_list_of_another_partition_is_noticed():
    with MUTANTS[0].apply():
        assert World(0, SCENE, options=OPTIONS).run().failure is not None


def test_half_of_the_fresh_plans_have_crowds():
    seeds = range(FIRST_CROWDED_SEED, FIRST_CROWDED_SEED + 20)
    assert sum(any(action.kind == CROWD for action in plan_of(seed)) for seed in seeds) == 10


@pytest.mark.nightly
@pytest.mark.parametrize("mutant", MUTANTS, ids=lambda mutant: mutant.name)
def test_a_deliberate_bug_is_found(mutant):
    seed = caught(mutant)
    assert seed is not None
    result = run(seed)
    assert result.failure is None
    assert result.facts[LISTED]
