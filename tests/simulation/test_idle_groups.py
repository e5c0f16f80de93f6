"""Offsets survive long idle times in a simulated cluster, and only the permitted groups are evicted."""

import pytest

from penstock.node.coordinators.group.membership import eviction_wait
from tests.mutation import caught
from tests.simulation.finishing import ScriptedWorld
from tests.simulation.idle_groups.mutants import MUTANTS
from tests.simulation.idle_groups.world import burst, failure_of

SEEDS = [pytest.param(seed, marks=pytest.mark.long if seed == 7 else pytest.mark.nightly) for seed in range(12)]


@pytest.mark.parametrize("seed", SEEDS)
def test_offsets_stay_and_only_groups_that_were_used_once_are_evicted(seed):
    assert failure_of(seed) is None


@pytest.mark.nightly
@pytest.mark.parametrize("mutant", MUTANTS, ids=lambda mutant: mutant.name)
def test_a_deliberate_bug_is_noticed(mutant):
    assert caught(mutant) is not None


@pytest.mark.long
def test_a_burst_of_new_groups_gets_the_places_of_idle_ones():
    assert ScriptedWorld(burst).run().failure is None


@pytest.mark.nightly
def test_the_burst_fails_if_new_groups_do_not_wait(monkeypatch):
    monkeypatch.setattr(eviction_wait, "EVICTION_WAIT_MS", 0)
    assert "quota groups=10" in str(ScriptedWorld(burst).run().failure)
