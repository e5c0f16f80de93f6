"""The deliberate bugs of the client are noticed."""

import pytest

from tests.mutation import Mutant, caught
from tests.simulation.cluster.client_mutants import MUTANTS


@pytest.mark.nightly
@pytest.mark.parametrize("mutant", MUTANTS, ids=[mutant.name for mutant in MUTANTS])
def test_is_caught(mutant: Mutant) -> None:
    assert caught(mutant) is not None
