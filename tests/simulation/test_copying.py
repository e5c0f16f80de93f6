"""Whole clusters in which programs copy a topic in transactions: some seeds, and each deliberate bug of the client."""

import pytest

from tests.mutation import Mutant, caught
from tests.simulation.copying import run
from tests.simulation.copying.mutants import MUTANTS

pytestmark = pytest.mark.long


@pytest.mark.parametrize("seed", [0, 70])
def test_each_record_is_copied_once(seed: int) -> None:
    assert run(seed).failure is None, f"replay: make replay WORLD=copying SEED={seed}"


@pytest.mark.nightly
@pytest.mark.parametrize("mutant", MUTANTS, ids=lambda mutant: mutant.name)
def test_a_deliberate_bug_is_caught(mutant: Mutant) -> None:
    assert caught(mutant, range(mutant.first_seed, mutant.budget)) is not None
