"""Worlds of the store alone: they keep its rules, can be repeated, and show its deliberate bugs."""

import pytest

from tests.mutation import caught
from tests.simulation import store
from tests.simulation.store import mutants
from tests.simulation.store.plan import THEMES

pytestmark = pytest.mark.long

QUICK = ("acknowledged unsynced", "segment unsynced", "journal freed early", "format unsynced", "not undone")
"""Mutants that many worlds show. `make mutants WORLD=store` has all."""


def test_a_store_recovers_all_that_was_acknowledged():
    missing = {"torn journal", "recoveries that ended", "migrations that ended", "lost unlinks", "segments at rest"}
    for seed in range(40):
        result = store.run(seed)
        assert result.failure is None, f"replay: make replay WORLD=store SEED={seed}"
        missing -= result.facts.keys()
        if not missing and seed >= len(THEMES):
            break
    assert not missing


def test_more_worlds():
    seeds = (25, 35, 45, 118)  # 118 appends after a compaction for which there was no room
    failed = {seed: failure for seed in seeds if (failure := store.run(seed).failure) is not None}
    assert not failed, "replay: make replay WORLD=store SEED=..."


@pytest.mark.nightly
@pytest.mark.parametrize("name", QUICK)
def test_a_deliberate_bug_is_caught(name):
    (mutant,) = (one for one in mutants.MUTANTS if one.name == name)
    assert caught(mutant, range(60)) is not None


def test_each_rule_has_a_mutant():
    assert {mutant.rule for mutant in mutants.MUTANTS} >= {f"store {number}" for number in range(1, 10)}
