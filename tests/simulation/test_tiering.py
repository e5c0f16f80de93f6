"""Whole clusters with tiered topics end well, really read from their tiers, and show deliberate bugs."""

from functools import cache

import pytest

from tests.mutation import caught
from tests.simulation import tiering
from tests.simulation.tiering.mutants import MUTANTS

FACTS = ("moves of records off a disk", "reads from the tier", "reads of queues from the tier", "objects deleted")
SEEDS = (11, 13, 9)
"""The searches for most deliberate bugs begin at these. The last one ends with a location that stays out of reach."""
run = cache(tiering.run)


@pytest.mark.parametrize("seed", SEEDS)
def test_a_world_ends_well(seed):
    assert run(seed).failure is None, f"replay: make replay WORLD=tiering SEED={seed}"


def test_records_leave_the_disks_and_are_read_from_the_tier():
    assert [name for name in FACTS if not any(run(seed).facts.get(name) for seed in SEEDS)] == []


def test_health_tells_of_a_fault_that_stays():
    assert run(9).facts["TIER_UNREADABLE demanded"]


@pytest.mark.nightly
@pytest.mark.parametrize("mutant", MUTANTS, ids=lambda mutant: mutant.name)
def test_a_deliberate_bug_is_caught(mutant):
    assert caught(mutant) is not None
