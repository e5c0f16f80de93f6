"""Worlds of queues: some seeds of both kinds, and each deliberate bug."""

from collections import Counter

import pytest

from penstock.node.coordinators.queue import operations
from penstock.node.coordinators.queue.core import QueueCoordinatorCore
from penstock.node.coordinators.queue.queue import Queue
from penstock.node.coordinators.queue.records import QueueLogTable
from tests.mutation import Edit, caught
from tests.simulation import queues
from tests.simulation.queues import mutants, queueing
from tests.simulation.queues.plan import FIRST_ORDER_SEED, FIRST_PAUSE_SEED, FIRST_RARE_SEED

pytestmark = pytest.mark.long

COMMON = (
    "done",
    "letters",
    "expiries",
    "lost deliveries",
    "extensions",
    "delays",
    "full queues",
    "late settlements",
    "backups of several pages",
)
RARE = ("trims of the state", "waits for replicas", "retried jobs", "purged or vanished")
OF_RARE_ACTIONS = (
    "split letter batches",
    "drop of oversized",
    "retry of delayed",
    "open jobs beside gaps",
    "invalid delays",
)
OF_RARE_ACTIONS += ("jobs from letters", "suspects that were given up")
OF_ORDERS = ("held keys", "jobs that were done late", "keys that waited for a holder")
OF_PAUSES = ("pauses", "leases that ended in a pause", "done")


def facts_of(worlds, seeds):
    facts = Counter()
    for seed in seeds:
        result = worlds.run(seed)
        assert result.failure is None, f"replay: make replay WORLD={worlds.__name__.rpartition('.')[2]} SEED={seed}"
        facts.update(result.facts)
    return facts


@pytest.mark.parametrize(
    ("seeds", "shown"),
    [
        pytest.param(range(14), COMMON, id="from 0"),
        pytest.param(range(FIRST_RARE_SEED + 3, FIRST_RARE_SEED + 13), OF_RARE_ACTIONS, id="with rare actions"),
        pytest.param(range(FIRST_PAUSE_SEED, FIRST_PAUSE_SEED + 5), OF_PAUSES, id="with pauses"),
        pytest.param([FIRST_ORDER_SEED + 7, FIRST_ORDER_SEED + 23], OF_ORDERS, id="with failures and overruns"),
        pytest.param([5_396], ("letters",), id="a letter returns to its first topic"),
        pytest.param(
            range(14, 100), (*RARE, "resets", "cursors that went back"), id="from 14", marks=pytest.mark.nightly
        ),
    ],
)
def test_each_job_is_done_or_one_dead_letter_and_has_one_worker_at_a_time(seeds, shown):
    facts = facts_of(queues, seeds)
    assert all(facts[what] for what in shown), facts


def test_the_same_holds_in_whole_clusters():
    assert facts_of(queueing, [0])["done"]


@pytest.mark.nightly
@pytest.mark.parametrize("mutant", mutants.MUTANTS, ids=lambda mutant: mutant.name)
def test_a_deliberate_bug_is_caught(mutant):
    seed = caught(mutant)
    assert seed is not None
    assert queues.run(seed).failure is None


@pytest.mark.nightly
def test_a_backup_that_skips_a_job_between_its_pages_is_caught(monkeypatch):
    Edit(operations, "read_state", "jobs[jobs_left].offset,", "jobs[jobs_left].offset + 1,").apply_with(monkeypatch)
    assert any("a backup lacks" in (queues.run(seed).failure or "") for seed in range(100))


@pytest.mark.nightly
@pytest.mark.parametrize(
    ("edit", "invariant"),
    [
        (Edit(QueueCoordinatorCore, "refuse_callers", "call.step > self._committed_steps", "False"), "AnswersAre"),
        (Edit(Queue, "on_letter_batch", "repack(letter_batch, singly=True)", "finish(letter_batch)"), "NoJobLost"),
        (Edit(QueueLogTable, "apply_gap", "stored.again_from is None", "False"), "NoJobLost"),
    ],
    ids=["a refused settlement is confirmed", "a large letter batch is dropped", "a gap is passed over"],
)
def test_a_bug_that_needs_a_rare_action_is_caught(edit, invariant):
    with edit.apply():
        seeds = range(FIRST_RARE_SEED, FIRST_RARE_SEED + 100)
        assert any((queues.run(seed).failure or "").startswith(invariant) for seed in seeds)
