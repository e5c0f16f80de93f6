"""Whole clusters in which programs copy a topic in transactions: some seeds, and each deliberate bug of the client."""

import pytest

from tests.mutation import Mutant, caught
from tests.simulation.copying import run
from tests.simulation.copying.mutants import MUTANTS

SEEDS = 20
CHUNK = 5
WITH_RACKS = pytest.param(range(700_001, 700_011, 2), marks=pytest.mark.long)


@pytest.mark.parametrize(
    "seeds",
    [
        range(1),
        *(pytest.param(range(n, n + CHUNK), marks=pytest.mark.long) for n in range(1, SEEDS, CHUNK)),
        WITH_RACKS,
    ],
    ids=lambda seeds: f"from {seeds.start}",
)
def test_each_record_is_copied_once(seeds: range) -> None:
    failed = {seed: result.failure for seed in seeds if (result := run(seed)).failure is not None}
    assert not failed, "replay: make replay WORLD=copying SEED=..."


@pytest.mark.long
@pytest.mark.parametrize("mutant", MUTANTS, ids=lambda mutant: mutant.name)
def test_a_deliberate_bug_is_caught(mutant: Mutant) -> None:
    assert caught(mutant, range(mutant.first_seed, mutant.budget)) is not None
