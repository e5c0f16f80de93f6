"""Worlds of queues with priorities: some seeds, and each deliberate bug."""

import pytest

from tests.mutation import caught
from tests.simulation.queues import ranked
from tests.simulation.queues.ranked import mutants
from tests.simulation.test_queues import facts_of

pytestmark = pytest.mark.long

SHOWN = ("done", "urgent jobs that passed others", "jobs of the share", "holds for reads", "holds of members")


@pytest.mark.parametrize(
    "seeds",
    [pytest.param(range(6), id="from 0"), pytest.param(range(6, 80), id="from 6", marks=pytest.mark.nightly)],
)
def test_higher_priorities_go_first_and_lower_ones_get_their_share(seeds):
    facts = facts_of(ranked, seeds)
    assert all(facts[what] for what in SHOWN), facts


@pytest.mark.nightly
@pytest.mark.parametrize("mutant", mutants.MUTANTS, ids=lambda mutant: mutant.name)
def test_a_deliberate_bug_is_caught(mutant):
    seed = caught(mutant)
    assert seed is not None
    assert ranked.run(seed).failure is None
