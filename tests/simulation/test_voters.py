"""Worlds in which an operator changes the voters, under faults, and wipes the disk of each former voter at once.

Each change is carried out in the order of the product. In another order, the worlds fail.
"""

from collections.abc import Mapping
from dataclasses import replace

import pytest

from penstock.node.cluster.controller.voter_changes import ChangeStep, RecordVoterRemoved, next_change
from penstock.raft.metadata.image import MetadataImage
from tests.simulation.consensus.options import Options
from tests.simulation.consensus.world import World
from tests.violation import Violation

SEEDS = 20


def world(seed: int, **given: object) -> World:
    """Three or five voters and two other nodes. No disk is lost but those of former voters."""
    options = Options.of(seed, observers=2, changes_per_s=0.0, wishes_per_s=0.6, **given)
    weights = {kind: weight for kind, weight in options.weights.items() if kind not in {"wipe", "found"}}
    return World(seed, replace(options, weights=weights, rewinds=False))


@pytest.mark.parametrize("first", [0, pytest.param(1, marks=pytest.mark.nightly)])
def test_a_former_voter_can_be_wiped_at_once(first: int) -> None:
    fulfilled = sum(world(seed).run().wishes.fulfilled for seed in range(first, SEEDS if first else 1))
    assert fulfilled > 0


def recorded_first(image: MetadataImage, voters: Mapping[int, bytes], leader: int | None) -> ChangeStep | None:
    """Say that a node is no voter before the configuration says so."""
    wish = image.voter_change
    return RecordVoterRemoved(wish.node_id) if wish and not wish.voter else next_change(image, voters, leader)


def test_a_removal_that_is_recorded_before_it_is_committed_stops_the_cluster() -> None:
    with pytest.raises(Violation, match="not converged"):
        world(2, next_change=recorded_first).run()
