"""Random schedules of transactions that commit a group's offsets. They must detect every rule that is broken."""

import pytest

from tests.mutation import Mutant, caught
from tests.node.coordinators.group.offsets.mutants import MUTANTS
from tests.node.coordinators.group.offsets.staging_world import run

pytestmark = pytest.mark.long

SEEDS = 40


async def test_offsets_are_committed_once_and_every_transaction_ends_under_random_schedules() -> None:
    committed = 0
    for seed in range(SEEDS):
        committed += (await run(seed)).committed
    assert committed > 5 * SEEDS  # the schedules did real work


@pytest.mark.parametrize("mutant", MUTANTS, ids=lambda mutant: mutant.name)
def test_a_rule_taken_away_is_missed(mutant: Mutant) -> None:
    assert caught(mutant) is not None
