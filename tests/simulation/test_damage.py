"""Whole clusters whose blocks are damaged: the scenes, some rare worlds, and each deliberate bug."""

import pytest

from penstock.node.partitions.repair import repairer
from tests.mutation import Mutant, caught
from tests.simulation.damage import Action, run
from tests.simulation.damage.mutants import MUTANTS
from tests.simulation.damage.plan import SCENES

pytestmark = pytest.mark.long

RARE = [pytest.param(seed, marks=pytest.mark.nightly) for seed in (7069, 7525)]
"""The checks of losses once took these for failures."""


@pytest.mark.parametrize("seed", [*range(len(SCENES)), *RARE])
def test_damage_is_repaired_or_told(seed: int) -> None:
    assert run(seed).failure is None, f"replay: make replay WORLD=damage SEED={seed}"


def test_rule_76_a_new_leader_resigns_in_time_although_its_pauses_have_grown(monkeypatch) -> None:
    monkeypatch.setattr(repairer, "FIRST_PAUSE_MS", repairer.LAST_PAUSE_MS)
    assert run(4).failure is None


def test_rule_77_a_former_leader_cuts_the_end_that_it_has_given_up() -> None:
    result = run(2, (Action(3.0, "give_up_tail", 1, value=0.5), Action(6.5, "heal", 1, value=0.5)))
    assert (result.failure, result.facts["tails given up"]) == (None, 1)


@pytest.mark.nightly
def test_a_world_can_be_repeated() -> None:
    first, second = run(5), run(5)
    assert first.failure is None
    assert first.facts["repairs"]
    assert (first.hash, first.steps, first.facts) == (second.hash, second.steps, second.facts)


@pytest.mark.nightly
@pytest.mark.parametrize("mutant", MUTANTS, ids=lambda mutant: mutant.name)
def test_a_deliberate_bug_is_caught(mutant: Mutant) -> None:
    assert caught(mutant, [mutant.first_seed]) is not None
