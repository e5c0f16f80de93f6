"""Worlds of transactions: a fixed number of seeds, replay, and some mutants."""

import json
import os
import subprocess
import sys
from pathlib import Path

import pytest

from penstock.node.coordinators.internal_log import log as internal_log
from penstock.node.coordinators.transaction.records import TransactionStateTable
from penstock.protocol import count_limits
from penstock.protocol.reasons import Reason
from tests.mutation import Mutant, caught
from tests.simulation.transactions import crowded, from_json, new_world, plan_of, run, strained, to_json
from tests.simulation.transactions.grouping import GROUP
from tests.simulation.transactions.mutants import MUTANTS
from tests.simulation.transactions.plan import CALM

pytestmark = pytest.mark.long

ROOT = Path(__file__).parents[2]
CHUNK = 10
SEEDS = 20


@pytest.mark.parametrize("first", range(0, SEEDS, CHUNK))
def test_no_schedule_tears_a_transaction(first: int) -> None:
    committed = 0
    for seed in range(first, first + CHUNK):
        result = run(seed)
        assert result.failure is None, f"make replay WORLD=transactions SEED={seed}"
        committed += result.facts["committed"]
    assert committed > CHUNK


@pytest.mark.parametrize("seeds", [range(12), pytest.param(range(12, 100), marks=pytest.mark.nightly)], ids=str)
def test_rule_40_evicted_ids_tear_no_transaction(seeds: range, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(count_limits, "EVICTION_PERCENT", 0)
    results = [run(seed, kinds=crowded.KINDS) for seed in seeds]
    assert {result.seed: result.failure for result in results if result.failure} == {}
    assert min(sum(result.facts.get(fact, 0) for result in results) for fact in ("forgotten", "committed")) > len(seeds)


@pytest.mark.parametrize("seeds", [range(24), pytest.param(range(24, 300), marks=pytest.mark.nightly)], ids=str)
def test_rare_troubles_of_coordinators_tear_no_transaction(seeds: range, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(internal_log, "BATCH_RECORDS", 1)  # other writes come between the parts of a table
    results = [run(seed, kinds=strained.KINDS) for seed in seeds]
    assert {result.seed: result.failure for result in results if result.failure} == {}
    for fact in ("committed", "no producer id", "gap", "delete", "abort after commit"):
        assert any(result.facts.get(fact) for result in results), fact


@pytest.mark.nightly
def test_rule_40_a_replaced_instance_would_begin_anew_if_any_id_were_evicted(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(count_limits, "EVICTION_PERCENT", 0)
    monkeypatch.setattr(TransactionStateTable, "dispensable", TransactionStateTable.__iter__)
    assert any("was replaced, and has begun anew" in str(run(seed, kinds=crowded.KINDS).failure) for seed in range(100))


@pytest.mark.nightly
def test_a_seed_is_the_same_world_in_another_process() -> None:
    script = "from tests.simulation.transactions import run; print([run(seed).hash for seed in (8, 7)])"
    environment = os.environ | {"PYTHONHASHSEED": "77"}
    done = subprocess.run(
        [sys.executable, "-c", script], cwd=ROOT, env=environment, capture_output=True, text=True, check=True
    )
    assert json.loads(done.stdout) == [run(seed).hash for seed in (7, 8)][::-1]


def test_a_plan_survives_json_and_runs_with_steps_left_out() -> None:
    plan = plan_of(3)
    assert from_json(json.loads(json.dumps(to_json(plan)))) == plan
    assert run(3, plan).hash == run(3).hash
    half = run(3, plan[::2])
    assert half.failure is None
    assert half.hash != run(3).hash


def test_rule_31_a_replaced_coordinator_tells_no_old_position() -> None:
    """It does not know what its successor has committed. A program would read the same records again."""
    with new_world(0) as world:
        world.commit()
        former = world.offsets.leader.service
        world.loop.run(world.offsets.lead, CALM)
        world.commit()
        assert [one.offset for one in former.offsets(GROUP).values()] == [1]
        answers: list = []
        world.loop.run(world.run, former.settled(GROUP, None, 10.0), answers.append)
        world.wait(20.0)
        assert [error.reason for error in answers] == [Reason.LEADER_NOT_AVAILABLE]


@pytest.mark.nightly
@pytest.mark.parametrize("mutant", MUTANTS, ids=lambda mutant: mutant.name)
def test_every_mutant_is_caught(mutant: Mutant) -> None:
    assert caught(mutant) is not None
