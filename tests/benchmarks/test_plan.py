"""Which systems take turns with each other, and how much work a turn is."""

import pytest

from benchmarks.aims import AIMS
from benchmarks.plan import COMPARISONS, PUBLISHED, QUICK_LEFT_OUT, comparisons, sized
from benchmarks.registry import MODULES
from benchmarks.workloads import workloads

pytestmark = pytest.mark.long

EVERY = workloads(short=False)
KNOWN = {workload.name: workload for workload in EVERY}


def cells(planned):
    return {one.name: {(turn.system, turn.workload.name) for turn in one.turns} for one in planned}


def test_every_system_is_compared_with_penstock():
    assert {system for members in COMPARISONS.values() for system in members} == set(MODULES)
    assert all("penstock" in members for members in COMPARISONS.values())


def test_the_statistics_of_each_aim_are_measured_in_one_comparison():
    planned = cells(comparisons(MODULES, EVERY)).values()
    for part in (part for parts in AIMS.values() for part in parts):
        needed = {(system, name) for system, name, _ in (part.statistic, *part.under)}
        assert any(needed <= turns for turns in planned), part.text


def test_the_published_form_has_exactly_its_turns():
    planned = cells(comparisons(MODULES, EVERY, published=True))
    found = {(name.partition("-")[0], *turn) for name, turns in planned.items() for turn in turns}
    listed = {(name, system, one) for name, by in PUBLISHED.items() for system, names in by.items() for one in names}
    assert found == listed


def test_what_would_disturb_other_workloads_has_its_own_clusters():
    chosen = [KNOWN[name] for name in ("series", "parallel-1000", "consume-cold")]
    assert cells(comparisons(["penstock"], chosen)) == {
        "main": {("penstock", "series")},
        "main-partitions": {("penstock", "parallel-1000")},
        "main-cold": {("penstock", "consume-cold")},
    }


def test_the_quick_form_gives_many_partitions_only_to_penstock_and_the_ceiling():
    assert set(QUICK_LEFT_OUT) < set(KNOWN)
    planned = comparisons(MODULES, [KNOWN["parallel-1000"]], quick=True)
    assert [one.systems for one in planned] == [["limit", "penstock"]]


def test_a_turn_has_as_many_records_as_the_last_rate_gives():
    turn = sized(KNOWN["batch-64k"], 0.5, 40_000)
    assert (turn.records, turn.warm_records) == (20_000, 4_000)


@pytest.mark.parametrize("records_s", [None, 0.1, 333.3, 21_345.0])
def test_a_turn_has_whole_rounds_and_what_the_workers_in_go_accept(records_s):
    for turn in (sized(workload, 0.8, records_s) for workload in EVERY if not workload.seconds):
        for records in (turn.records, turn.warm_records):
            assert records % 20 == records % (turn.per_round or 1) == records % (turn.per_take or 1) == 0
            assert records >= max(turn.clients * (turn.per_take or 1), turn.partitions)
