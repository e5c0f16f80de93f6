"""Whole clusters with tiered topics end well, really read from their tiers, and show deliberate bugs."""

from functools import cache

import pytest

from tests.mutation import caught
from tests.simulation import tiering
from tests.simulation.tiering import scenes
from tests.simulation.tiering.mutants import MUTANTS

pytestmark = pytest.mark.long

FACTS = ("moves of records off a disk", "reads from the tier", "reads of queues from the tier", "objects deleted")
SEEDS = (11, 13, 9)
"""The searches for most deliberate bugs begin at these. The last one ends with a location that stays out of reach."""
SCENE_FACTS = {
    "two services": ("late manifests", "rows with merged segments", "rows that have left packs", "listings of a part"),
    "trims": (
        "purged rows",
        "rows with trees of two levels",
        "copies from a later backup",
        "verifications whose backup is pruned",
    ),
    "no_replica": ("partitions that stay without a replica", "incomplete backups"),
    "index_copy_lost": ("lost copies of indexes",),
    "segment_damaged": ("verifications that find damage", "TIER_UNREADABLE demanded"),
    scenes.MIXED: ("backups killed", "backups stalled"),
    "racing trims": ("trims beside an attach", "trims"),
    "short listings": ("location lists short", "objects deleted"),
}
SLOW_SCENES = ("two services", "trims", "segment_damaged", "short listings")
run = cache(tiering.run)


@pytest.mark.parametrize("seed", [*SEEDS[:-1], pytest.param(SEEDS[-1], marks=pytest.mark.nightly)])
def test_a_world_ends_well(seed):
    assert run(seed).failure is None, f"replay: make replay WORLD=tiering SEED={seed}"


def test_records_leave_the_disks_and_are_read_from_the_tier():
    assert [name for name in FACTS if not any(run(seed).facts.get(name) for seed in SEEDS)] == []


@pytest.mark.nightly
def test_health_tells_of_a_fault_that_stays():
    assert run(9).facts["TIER_UNREADABLE demanded"]


@cache
def facts_of(scene, number=0):
    result = scenes.run(seed := scenes.first_seed(scene) + number)
    assert result.failure is None, f"replay: make replay WORLD={scenes.__name__} SEED={seed}"
    return result.facts


@pytest.mark.parametrize(
    ("scene", "facts"),
    [
        pytest.param(scene, facts, id=scene, marks=pytest.mark.nightly if scene in SLOW_SCENES else ())
        for scene, facts in SCENE_FACTS.items()
    ],
)
def test_a_scene_ends_well_and_meets_what_it_is_about(scene, facts):
    """Seeds differ in their limits, so it may take several."""
    assert [name for name in facts if not any(facts_of(scene, number).get(name) for number in range(20))] == []


@pytest.mark.nightly
@pytest.mark.parametrize("mutant", MUTANTS, ids=lambda mutant: mutant.name)
def test_a_deliberate_bug_is_caught(mutant):
    assert caught(mutant) is not None
