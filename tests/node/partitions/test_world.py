"""Random schedules of transactions in a partition, and its mutants."""

import pytest

from tests.mutation import Mutant, caught
from tests.node.partitions.mutants import MUTANTS
from tests.node.partitions.world import run

pytestmark = pytest.mark.long


@pytest.mark.parametrize("first_seed", range(0, 80, 20))
def test_no_schedule_tears_a_transaction(first_seed: int) -> None:
    committed = 0
    for seed in range(first_seed, first_seed + 20):
        committed += sum(run(seed).decided.values())
    assert committed > 10


@pytest.mark.parametrize("mutant", MUTANTS, ids=lambda mutant: mutant.name)
def test_every_mutant_is_caught(mutant: Mutant) -> None:
    assert caught(mutant) is not None
