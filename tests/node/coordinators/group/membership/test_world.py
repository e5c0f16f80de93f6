"""Random schedules of a group with its coordinators and members. They must detect every rule that is broken."""

from collections import Counter

import pytest

from tests.mutation import Mutant, caught
from tests.node.coordinators.group.membership import short_lived
from tests.node.coordinators.group.membership.mutants import MUTANTS
from tests.node.coordinators.group.membership.schedule import run
from tests.node.coordinators.group.membership.world import GroupWorld

pytestmark = pytest.mark.long

SEEDS = 24


def test_invariants_hold_and_the_group_recovers_under_random_schedules() -> None:
    commits = 0
    for seed in range(SEEDS):
        world = GroupWorld()
        run(world, seed)
        commits += world.commits_done
    assert commits > 10 * SEEDS  # the schedules did real work


def test_invariants_hold_for_groups_that_come_and_go() -> None:
    facts = sum((short_lived.run(seed).facts for seed in range(SEEDS)), Counter())
    assert min(facts[what] for what in ("deletions", "early leaves", "refusals")) > SEEDS // 2


@pytest.mark.parametrize("mutant", MUTANTS, ids=lambda mutant: mutant.name)
def test_a_rule_taken_away_is_missed(mutant: Mutant) -> None:
    assert caught(mutant) is not None


def test_the_same_seed_is_the_same_run() -> None:
    worlds = [GroupWorld(), GroupWorld()]
    for world in worlds:
        run(world, 5)
    assert worlds[0].trace == worlds[1].trace
    assert worlds[0].group == worlds[1].group
