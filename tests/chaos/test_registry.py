"""The table of all faults: names that a plan and a history can rely on, and draws that JSON can hold."""

import json
import random

import pytest

from penstock.chaos.faults.base import Fault, Shape
from penstock.chaos.faults.registry import FAULTS, GROUPS
from penstock.chaos.plan import LENGTHS_S, STEPWISE, make_plan
from penstock.chaos.scenario import SCENARIOS

pytestmark = pytest.mark.long

SHAPES = (
    Shape(nodes=(1,), voters=(1,), hosts=("c1",)),
    Shape(nodes=(1, 2, 3), voters=(1, 2, 3), hosts=("c1", "c2")),
    Shape(nodes=(1, 2, 3, 4), voters=(1, 2, 3), hosts=("c1", "c2")),
    Shape(nodes=(1, 2, 3, 4, 5), voters=(1, 2, 3, 4, 5), hosts=("c1",)),
)


def test_no_name_is_given_twice() -> None:
    assert len(FAULTS) == sum(len(faults) for faults in GROUPS.values())


@pytest.mark.parametrize("seed", range(5))
def test_combined_plays_many_faults_in_two_minutes_and_all_in_its_own_time(seed: int) -> None:
    combined = SCENARIOS["combined"]
    assert len(make_plan(seed, 120.0, combined.profile, SHAPES[2], GROUPS)) >= 7
    plan = make_plan(seed, combined.duration_s, combined.profile, SHAPES[2], GROUPS)
    assert {planned.fault for planned in plan} == combined.profile.weights.keys()


def test_special_lengths_and_steps_are_those_of_faults_that_exist() -> None:
    assert LENGTHS_S.keys() <= FAULTS.keys()
    assert FAULTS.keys() >= STEPWISE


@pytest.mark.parametrize("shape", SHAPES, ids=lambda shape: f"{len(shape.nodes)} nodes")
@pytest.mark.parametrize("fault", FAULTS.values(), ids=lambda fault: fault.name)
def test_what_is_drawn_depends_on_the_seed_alone_and_is_json(fault: Fault, shape: Shape) -> None:
    for seed in range(20):
        drawn = fault.draw(random.Random(seed), shape)
        assert json.loads(json.dumps(drawn)).keys() == drawn.keys()
        assert fault.draw(random.Random(seed), shape) == drawn


@pytest.mark.parametrize("fault", FAULTS.values(), ids=lambda fault: fault.name)
def test_each_fault_says_in_a_line_what_it_does(fault: Fault) -> None:
    assert fault.summary
    assert "\n" not in fault.summary
