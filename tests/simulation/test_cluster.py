"""Whole-system worlds: some fixed seeds, replay, the real store, weaker durability, and the quickest mutants."""

import dataclasses
import gc
import json
import os
import subprocess
import sys
from collections.abc import Callable, Iterable, Iterator
from pathlib import Path

import pytest

from penstock.node.partitions.cleanup import cleaner
from tests.mutation import Mutant, caught
from tests.simulation.cluster import World, cleaning, run, scripted
from tests.simulation.cluster.mutants import MUTANTS
from tests.simulation.cluster.plan import options_of

pytestmark = pytest.mark.long

ROOT = Path(__file__).parents[2]
SEEDS = (53, 78, 133, 156, 700_045)
"""Their plans have many different faults. Some have groups, cleanup or a fourth node, and the high one has racks."""
REPLAYED = range(1_000, 1_006)
QUICK = ("HW not frozen", "ack before durable", "own end counted")


@pytest.fixture(autouse=True)
def no_collection() -> Iterator[None]:
    """No garbage is collected within a world, for speed."""
    gc.collect()
    gc.disable()
    yield
    gc.enable()


@pytest.mark.parametrize("seed", SEEDS)
def test_a_world_ends_well(seed: int) -> None:
    assert run(seed, store="memory").failure is None, f"replay: make replay WORLD=cluster SEED={seed}"


@pytest.mark.nightly
@pytest.mark.parametrize("durability", ["interval", "os"])
def test_worlds_where_commits_are_not_durable_by_themselves(durability: str) -> None:
    for seed in range(500, 505):
        options = dataclasses.replace(options_of(seed), durability=durability, single_copies=False)
        result = World(seed, options=options).run()
        gc.collect()
        assert result.failure is None, seed


@pytest.mark.nightly
def test_a_seed_is_the_same_world_in_another_process_and_in_another_order() -> None:
    ours = {seed: run(seed, store="memory").hash for seed in REPLAYED}
    assert _hashes(REPLAYED, hash_seed="1") == _hashes(reversed(REPLAYED), hash_seed="77") == ours


def _hashes(seeds: Iterable[int], hash_seed: str) -> dict[int, int]:
    """Run seeds in a process of their own, as the runner does."""
    asked = "".join(json.dumps({"module": "cluster", "seeds": [seed, seed + 1]}) + "\n" for seed in seeds)
    command = [sys.executable, "-m", "tests.simulation.runner.worker", "100", "cluster"]
    environment = os.environ | {"PYTHONHASHSEED": hash_seed}
    done = subprocess.run(command, cwd=ROOT, env=environment, input=asked, capture_output=True, text=True, check=True)
    _, *reports = [json.loads(line) for line in done.stdout.splitlines()]
    return {report[0]: report[1] for report in reports}


@pytest.mark.parametrize("seed", [pytest.param(0, marks=pytest.mark.long), pytest.param(1, marks=pytest.mark.nightly)])
def test_the_real_store_makes_the_same_world(seed: int, monkeypatch: pytest.MonkeyPatch) -> None:
    """Every answer of the store in memory is the real one's, or the traces would part."""
    # Retention counts a whole block as one batch, so it must not meet its limit of batches.
    monkeypatch.setattr(cleaning, "SMALL", [limit for limit in cleaning.SMALL if limit[0] is not cleaner])
    options = dataclasses.replace(options_of(seed), durability="commit")
    result = run(seed, store="lmdb", options=options)
    assert result.failure is None
    assert result == run(seed, store="memory", options=options)


@pytest.mark.parametrize(("seed", "durability"), [(500, "interval"), (501, "os")])
def test_worlds_on_the_real_store(seed: int, durability: str) -> None:
    options = dataclasses.replace(options_of(seed), durability=durability, single_copies=False)
    assert run(seed, store="lmdb", options=options).failure is None


@pytest.mark.nightly
@pytest.mark.parametrize("mutant", [one for one in MUTANTS if one.name in QUICK], ids=lambda mutant: mutant.name)
def test_a_deliberate_bug_is_found(mutant: Mutant) -> None:
    assert caught(mutant, range(mutant.budget)) is not None


@pytest.mark.nightly
@pytest.mark.parametrize("name", ["no resignation", "seed without tombstones", "topic by name"])
def test_a_scripted_world_fails_with_its_bug_and_not_without(name: str) -> None:
    (mutant,) = [one for one in MUTANTS if one.name == name]
    seed = caught(mutant)
    assert seed is not None
    assert mutant.failure_of(seed) is None


@pytest.mark.parametrize("script", [scripted.with_briefly_full_leaders, scripted.with_a_late_wipe])
def test_a_scripted_world_ends_well(script: Callable[[int], World]) -> None:
    assert script(0).run().failure is None


def test_the_quick_mutants_are_there() -> None:
    assert set(QUICK) <= {mutant.name for mutant in MUTANTS}
