"""Random schedules of a group that assigns the work itself."""

import pytest

from tests.node.coordinators.group.client_assigned.mutants import MUTANTS, Mutant
from tests.node.coordinators.group.client_assigned.world import Violation, World

SEEDS = 40
BUDGET = 100
"""Seeds to try from a mutant's first one on. If more are needed, the schedules have changed: update the first seed."""


def test_each_partition_has_one_owner_and_nobody_is_fenced_who_was_not_replaced() -> None:
    owned = 0
    for seed in range(SEEDS):
        world = World(seed)
        world.run()
        owned += world.owned
    assert owned > 10 * SEEDS  # the schedules did real work


@pytest.mark.parametrize("mutant", MUTANTS, ids=lambda mutant: mutant.name)
def test_a_rule_taken_away_is_missed(mutant: Mutant) -> None:
    with mutant.apply():
        for seed in range(mutant.first_seed, mutant.first_seed + BUDGET):
            try:
                World(seed).run()
            except Violation as violation:
                if str(violation).startswith(mutant.shows):
                    return
    pytest.fail("no seed finds it")
