"""Worlds with frail streams, and with nodes that move: they end well, and show their deliberate bugs."""

from collections.abc import Callable
from types import ModuleType

import pytest

from tests.mutation import Mutant, caught
from tests.simulation import addresses, frail
from tests.simulation.addresses import mutants as of_addresses
from tests.simulation.frail import mutants as of_frail

pytestmark = pytest.mark.long

SEED = 1


@pytest.mark.parametrize(("worlds", "fact"), [(frail, "failed reads"), (addresses, "new addresses")])
def test_a_world_ends_well(worlds: ModuleType, fact: str) -> None:
    result = worlds.run(SEED)
    assert result.failure is None, f"replay: make replay WORLD={worlds.__name__.rpartition('.')[2]} SEED={SEED}"
    assert result.facts[fact]


@pytest.mark.parametrize(
    ("scene", "moves"),
    [(addresses.run_with_moving_voters, 3), (addresses.run_with_voters_moving_during_a_promotion, 2)],
)
def test_a_node_without_a_vote_is_found_after_all_voters_have_moved(
    scene: Callable[[int], addresses.Result], moves: int
) -> None:
    result = scene(SEED)
    assert result.failure is None
    assert result.facts["new addresses"] == moves


@pytest.mark.nightly
@pytest.mark.parametrize(
    "mutant", [pytest.param(mutant, id=mutant.name) for table in (of_frail, of_addresses) for mutant in table.MUTANTS]
)
def test_a_deliberate_bug_is_caught(mutant: Mutant) -> None:
    seed = caught(mutant, range(mutant.first_seed, mutant.budget))
    assert seed is not None
    assert mutant.failure_of(seed) is None
