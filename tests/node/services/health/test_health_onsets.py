"""For how long the problems of the metadata have lasted."""

import pytest

from penstock.node.services.health.problems import HealthProblemAgeTracker, problems
from tests.raft.metadata.metadata_world import World

pytestmark = pytest.mark.long


def ages(
    onsets: HealthProblemAgeTracker, world: World, now_ms: int, controller: int | None = 1
) -> dict[str, tuple[int, bool]]:
    onsets.observe(world.image, controller, now_ms)
    found = problems(world.image, controller)
    onsets.date(found, now_ms)
    assert all(problem.HasField("age_ms") for problem in found)
    return {
        f"{problem.reason} {problem.metadata.get('node_id', '')}".strip(): (problem.age_ms, problem.is_older)
        for problem in found
    }


def test_each_problem_is_as_old_as_its_last_beginning() -> None:
    world, onsets = World.with_nodes(3), HealthProblemAgeTracker()
    world.create("t")
    assert ages(onsets, world, 1_000) == {}
    world.alter_isr([1, 2])
    assert ages(onsets, world, 2_000) == {"UNDER_REPLICATED": (0, False)}
    world.fence(3)
    assert ages(onsets, world, 5_000) == {"BROKER_FENCED 3": (0, False), "UNDER_REPLICATED": (3_000, False)}
    world.fence(2)
    assert ages(onsets, world, 6_000, None) == {
        "NO_CONTROLLER": (0, False),
        "BROKER_FENCED 2": (0, False),
        "BROKER_FENCED 3": (1_000, False),
        "UNDER_MIN_ISR": (0, False),
    }
    assert "NO_CONTROLLER" not in ages(onsets, world, 7_000)
    assert ages(onsets, world, 9_000, None)["NO_CONTROLLER"] == (0, False)


def test_what_was_there_at_the_first_look_may_be_older() -> None:
    world, onsets = World.with_nodes(3), HealthProblemAgeTracker()
    world.fence(3)
    ages(onsets, world, 1_000)
    world.fence(2)
    assert ages(onsets, world, 4_000) == {"BROKER_FENCED 2": (0, False), "BROKER_FENCED 3": (3_000, True)}
