"""Worlds of the store alone: they keep its rules, can be repeated, and show its deliberate bugs."""

from collections import Counter

import pytest

from tests.simulation import store
from tests.simulation.store import mutants

QUICK = ("acknowledged unsynced",)
"""Mutants that many worlds show. `make mutants WORLD=store` has all."""


def test_a_store_recovers_all_that_was_acknowledged():
    facts = Counter()
    for seed in range(6):
        result = store.run(seed)
        assert result.failure is None, f"replay: make replay WORLD=store SEED={seed}"
        facts.update(result.facts)
    assert all(facts[what] for what in ("torn journal", "recoveries that ended", "segments at rest")), facts


@pytest.mark.long
def test_more_worlds():
    failed = {seed: failure for seed in range(6, 30) if (failure := store.run(seed).failure) is not None}
    assert not failed, "replay: make replay WORLD=store SEED=..."


@pytest.mark.long
@pytest.mark.parametrize("name", QUICK)
def test_a_deliberate_bug_is_caught(name):
    (mutant,) = (one for one in mutants.MUTANTS if one.name == name)
    assert mutants.caught(mutant, range(60)) is not None


def test_each_mutant_fits_the_source_and_each_rule_has_one():
    for mutant in mutants.MUTANTS:
        with mutant.apply():
            pass
    assert {mutant.number for mutant in mutants.MUTANTS} >= set(range(1, 10))
