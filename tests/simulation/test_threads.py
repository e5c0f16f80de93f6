"""Worlds in which threads take their time, that end well."""

import pytest

from tests.simulation import threads

pytestmark = pytest.mark.long

SEED = 2


@pytest.mark.parametrize("seed", [SEED, SEED + 1])  # one like the ordinary worlds, one like the busy ones
def test_a_world_with_slow_threads_ends_well(seed: int) -> None:
    result = threads.run(seed)
    assert result.failure is None, f"replay: make replay WORLD=threads SEED={seed}"
