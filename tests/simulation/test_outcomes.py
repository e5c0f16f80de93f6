"""In whole clusters, an error that says that nothing happened is true, for every public call that writes."""

import pytest

from tests.mutation import caught
from tests.simulation import outcomes
from tests.simulation.outcomes import mutants
from tests.simulation.outcomes.caller import METHODS
from tests.simulation.outcomes.writes import NOT_PLAYED, READING, WRITES


def test_every_call_that_writes_is_played_or_has_a_reason_not_to_be():
    writing = [method.name for method in METHODS.values() if not method.name.startswith(READING)]
    assert sorted(writing) == sorted([*WRITES, *NOT_PLAYED])


@pytest.mark.long
def test_without_faults_every_call_succeeds_and_its_effect_is_found():
    results = [outcomes.run(seed, ()) for seed in (0, 1)]
    assert [result.failure for result in results] == [None, None]
    assert [name for name in WRITES if not any(f"{name} succeeded" in result.facts for result in results)] == []


@pytest.mark.long
@pytest.mark.parametrize("seed", range(2))
def test_a_world_ends_well(seed):
    assert outcomes.run(seed).failure is None, f"replay: make replay WORLD=outcomes SEED={seed}"


@pytest.mark.nightly
@pytest.mark.parametrize("mutant", mutants.MUTANTS, ids=lambda mutant: mutant.name)
def test_a_deliberate_bug_is_caught(mutant):
    assert caught(mutant, range(mutant.budget)) is not None
