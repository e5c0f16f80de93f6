"""Random schedules of a group that assigns the work itself."""

from collections import Counter

import pytest

from tests.mutation import Mutant, caught
from tests.node.coordinators.group.client_assigned import working
from tests.node.coordinators.group.client_assigned.mutants import MUTANTS
from tests.node.coordinators.group.client_assigned.world import World

pytestmark = pytest.mark.long

SEEDS = 40


def test_each_partition_has_one_owner_and_nobody_is_fenced_who_was_not_replaced() -> None:
    owned = 0
    for seed in range(SEEDS):
        world = World(seed)
        world.run()
        owned += world.owned
    assert owned > 10 * SEEDS  # the schedules did real work


def test_no_commit_counts_for_what_another_process_reads() -> None:
    facts = sum((working.run(seed).facts for seed in range(SEEDS)), Counter())
    assert min(facts[what] for what in ("commit ok", "commit stale", "commit unknown", "busy", "withdrawn")) > 10


@pytest.mark.parametrize("mutant", MUTANTS, ids=lambda mutant: mutant.name)
def test_a_rule_taken_away_is_missed(mutant: Mutant) -> None:
    assert caught(mutant) is not None
