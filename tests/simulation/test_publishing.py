"""Worlds with callers of Publish find the deliberate bugs in it."""

import pytest

from tests.mutation import caught
from tests.simulation.cluster import run
from tests.simulation.cluster.publishing_mutants import MUTANTS


@pytest.mark.nightly
@pytest.mark.parametrize("mutant", MUTANTS, ids=lambda mutant: mutant.name)
def test_a_deliberate_bug_is_found(mutant):
    seed = caught(mutant, range(mutant.budget))
    assert seed is not None
    assert run(seed).failure is None
