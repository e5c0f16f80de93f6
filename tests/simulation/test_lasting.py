"""Worlds with lasting faults end well, and fail without the rules that heal the cluster and tell its health."""

import pytest

from tests.mutation import caught
from tests.simulation import lasting
from tests.simulation.lasting import mutants
from tests.simulation.lasting.plan import KINDS
from tests.simulation.lasting.promql import Scrapes, shipped_alerts

SEEDS = (8, 11, 700_013)
"""A seed's first fault is KINDS[seed % len(KINDS)]. The high one has racks. HEALING has the other faults."""
ALIKE = ("69 connections need not last", "69 a disk may hang")
"""A kept regression has the faults of the first. Other scripts have disks that hang or crawl."""


@pytest.mark.long
@pytest.mark.parametrize("seed", SEEDS, ids=lambda seed: f"{KINDS[seed % len(KINDS)]}-{seed}")
def test_a_world_ends_well(seed):
    result = lasting.run(seed)
    assert result.failure is None, f"replay: make replay WORLD=lasting SEED={seed}"
    assert result.facts["group: commits"]


@pytest.mark.nightly
@pytest.mark.parametrize("mutant", mutants.MUTANTS, ids=lambda mutant: mutant.name)
def test_a_deliberate_bug_is_caught(mutant):
    assert caught(mutant) is not None


@pytest.mark.parametrize(
    "mutant",
    [
        pytest.param(one, id=one.name, marks=pytest.mark.nightly if one.name in ALIKE else pytest.mark.long)
        for one in {one.worlds.plan: one for one in mutants.HEALING}.values()
    ],
)
def test_the_faults_that_show_a_deliberate_bug_are_healed_without_it(mutant):
    assert mutant.failure_of(0) is None


def _scraped():
    scrapes = Scrapes()
    scrapes.add(0.0, {"a": 'lag{kind="x"} 1\nlag{kind="y"} 4\ncalls_total 7\n', "b": 'lag{kind="x"} 2\n'})
    scrapes.add(20.0, {"a": 'lag{kind="x"} 3\nlag{kind="y"} 5\ncalls_total 2\nmost 10\n', "b": None})
    return scrapes


@pytest.mark.parametrize(
    ("expression", "values"),
    [
        ('up{job=~"pen.*"} == 0', [0]),
        ('lag{kind!="y"}', [3]),
        ("sum by (job) (lag) > 7", [8]),
        ("max by (kind) (lag) > 5", []),
        ("increase(calls_total[1m]) > 0", [2]),
        ("increase(calls_total[10s]) > 0", []),
        ("rate(lag[1m])", [0.1, 0.05]),
        ("lag > 4 and ignoring (kind) most", [5]),
        ("lag unless on (instance) most", []),
        ("calls_total / most >= 0.2", [0.2]),
        ("most < time()", [10]),
    ],
)
def test_an_expression_is_evaluated_as_in_prometheus(expression, values):
    assert list(_scraped().evaluate(expression).values()) == values


def test_each_shipped_alert_is_understood():
    assert len(shipped_alerts()) > 20
    assert _scraped().true_alerts() == ["PenstockNodeDown"]
