"""Whole clusters with tiered topics end well, really read from their tiers, and show deliberate bugs."""

import pytest

from tests.mutation import caught
from tests.simulation import tiering
from tests.simulation.tiering.mutants import MUTANTS

FACTS = ("moves of records off a disk", "reads from the tier", "reads of queues from the tier", "objects deleted")


def facts_of(seed):
    result = tiering.run(seed)
    assert result.failure is None, f"replay: make replay WORLD=tiering SEED={seed}"
    assert [name for name in FACTS if not result.facts.get(name)] == []
    return result.facts


@pytest.mark.parametrize("seed", [23])
def test_records_leave_the_disks_and_are_read_from_the_tier(seed):
    facts_of(seed)


def test_health_tells_of_a_fault_that_stays():
    assert facts_of(21)["TIER_UNREADABLE demanded"]


@pytest.mark.parametrize("mutant", MUTANTS, ids=lambda mutant: mutant.name)
def test_a_deliberate_bug_is_caught(mutant):
    assert caught(mutant) is not None
