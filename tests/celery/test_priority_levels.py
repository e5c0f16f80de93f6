"""The levels of messages' priorities, and the options that decide them."""

from typing import Any

import pytest
from kombu import Connection

from penstock.client.celery import shared_warnings
from penstock.client.celery.priorities import (
    MAX_LEVELS,
    MaxPriority,
    Steps,
    read_max_priority,
    read_steps,
    scale_of,
    within_limit,
)
from penstock.client.celery.settings import settings_of

GIVEN = [None, -1, 0, 2, "3", 5.9, 6, 9, 300, "high", float("inf"), [1]]


@pytest.mark.parametrize(
    ("scale", "levels"),
    [
        (Steps((0, 3, 6, 9)), [0, 0, 0, 0, -3, -3, -6, -9, -9, 0, 0, 0]),
        (Steps((3, 6)), [-6, -6, -6, -6, -3, -3, -6, -6, -6, -6, -6, -6]),
        (Steps((5,)), [0] * len(GIVEN)),
        (MaxPriority(6), [0, 0, 0, 2, 3, 5, 6, 6, 6, 0, 0, 0]),
        (MaxPriority(0), [0] * len(GIVEN)),
    ],
)
def test_any_priority_has_a_level(scale: Steps | MaxPriority, levels: list[int]) -> None:
    assert [scale.level(priority) for priority in GIVEN] == levels


@pytest.mark.parametrize("scale", [Steps((0, 3, 6, 9)), Steps(tuple(range(10))), MaxPriority(255)])
def test_a_queues_levels_show_its_scale(scale: Steps | MaxPriority) -> None:
    assert scale_of({*scale.marks, scale.level(4)}) == scale
    assert scale_of(set()) is None


def test_beyond_the_limit_a_priority_counts_as_the_next_lower_one() -> None:
    used = range(10, 10 * MAX_LEVELS + 1, 10)
    assert [within_limit(level, used) for level in (0, 5, 10, 29, 255, -3)] == [0, 0, 10, 20, used[-1], 0]
    assert within_limit(29, used[1:]) == 29


def test_options_are_brought_within_their_ranges() -> None:
    assert read_steps([9, 0, 3, 3]) == (0, 3, 9)
    assert read_steps(range(100)) == tuple(range(11))
    assert [read_max_priority(given).highest for given in ("10", 1000)] == [10, 255]
    with pytest.raises(ValueError, match="is -1, not an integer from 0 to 255"):
        read_max_priority(-1)


@pytest.mark.parametrize(
    ("options", "steps", "warning"),
    [
        ({"sep": ":", "priority_steps": None}, (), ""),
        ({"queue_order_strategy": "sorted"}, (0, 3, 6, 9), ""),
        ({"queue_order_strategy": ["fifo"]}, (0, 3, 6, 9), "not one of round_robin, priority, sorted"),
        ({"priority_steps": 10}, (0, 3, 6, 9), "is 10, not a list of integers"),
        ({"priority_steps": [0, "5"]}, (0, 3, 6, 9), "has '5', which is no integer"),
    ],
)
def test_a_wrong_option_is_warned_of_and_not_refused(
    options: dict[str, Any], steps: tuple[int, ...], warning: str, caplog: pytest.LogCaptureFixture
) -> None:
    shared_warnings.LOGGED[:] = bytes(len(shared_warnings.LOGGED))
    connection = Connection("penstock://one", transport="penstock.client.celery:Transport", transport_options=options)
    assert settings_of(connection).priority_steps == steps
    assert [warning in line for line in caplog.messages] == [True] * bool(warning)
