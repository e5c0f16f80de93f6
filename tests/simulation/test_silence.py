"""Worlds with a silence end well, and fail without the options that notice it."""

import pytest

from tests.mutation import caught
from tests.simulation import silence
from tests.simulation.silence import mutants
from tests.simulation.silence.world import KINDS


@pytest.mark.long
@pytest.mark.parametrize("seed", range(len(KINDS), 2 * len(KINDS)), ids=KINDS)
def test_a_world_ends_well(seed):
    result = silence.run(seed)
    assert result.failure is None, f"replay: make replay WORLD={mutants.WORLDS} SEED={seed}"
    assert result.facts["silences judged"]


@pytest.mark.long
@pytest.mark.parametrize("mutant", mutants.MUTANTS, ids=lambda mutant: mutant.name)
def test_a_deliberate_bug_is_caught(mutant):
    assert caught(mutant, range(mutant.first_seed, mutant.budget, len(KINDS))) is not None
