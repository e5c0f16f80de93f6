"""Partitions move while disks are full: the moves end where that costs no copy, and the space comes back."""

import pytest

from tests.simulation.cluster.filling import Scene, with_full_nodes

SEEDS = range(3 * len(Scene))


@pytest.mark.parametrize(
    "seed", [pytest.param(seed, marks=pytest.mark.long if seed < 2 else pytest.mark.nightly) for seed in SEEDS]
)
def test_rule_122_partitions_move_while_disks_are_full(seed: int) -> None:
    result = with_full_nodes(seed).run()
    assert result.failure is None
    assert result.facts["stores noted as full"]
