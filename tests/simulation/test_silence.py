"""Worlds with a silence end well, and fail without the options that notice it."""

import pytest

from tests.mutation import caught
from tests.simulation import silence
from tests.simulation.silence import mutants
from tests.simulation.silence.world import KINDS

ALIKE = ("power_and_same_address", "silent_link")
"""These are milder forms of `power_and_new_address` and `silent_machine`."""


@pytest.mark.parametrize(
    "seed",
    [
        pytest.param(seed, id=kind, marks=pytest.mark.nightly if kind in ALIKE else pytest.mark.long)
        for seed, kind in enumerate(KINDS, len(KINDS))
    ],
)
def test_a_world_ends_well(seed):
    result = silence.run(seed)
    assert result.failure is None, f"replay: make replay WORLD={mutants.WORLDS} SEED={seed}"
    assert result.facts["silences judged"]


@pytest.mark.nightly
@pytest.mark.parametrize("mutant", mutants.MUTANTS, ids=lambda mutant: mutant.name)
def test_a_deliberate_bug_is_caught(mutant):
    assert caught(mutant, range(mutant.first_seed, mutant.budget, len(KINDS))) is not None
