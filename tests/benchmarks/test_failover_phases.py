"""The causes of a slow failover, from lines as nodes log them."""

from datetime import UTC, datetime

import pytest

from benchmarks.availability.failover_phases import Try, moments_in

pytestmark = pytest.mark.long

KILLED_S = datetime(2026, 12, 20, 12, 0, 0, tzinfo=UTC).timestamp()


def line(at_s: float, message: str) -> str:
    at = datetime.fromtimestamp(KILLED_S + at_s, UTC).isoformat(timespec="milliseconds").replace("+00:00", "Z")
    return f'time={at} level=INFO node=3 logger=penstock.node msg="{message}"'


LINES = [
    line(-1.0, "fenced node 2: its address refuses connections"),  # of an earlier try
    "Traceback (most recent call last):",
    line(0.050, "this node is the controller in term 7, from metadata version 80"),
    line(0.060, "fenced node 1: its address refuses connections"),
    line(0.250, "fenced node 2: its address refuses connections"),
    line(0.260, "chose the leaders of 4 partitions"),
    line(0.265, "this node leads 2 more partitions"),
    line(0.270, "this node leads 2 more partitions"),
]


def test_each_phase_ends_with_the_last_line_that_tells_of_it() -> None:
    moments = moments_in(LINES, 2, KILLED_S) | {"known": KILLED_S + 0.28, "written": KILLED_S + 0.31}
    found = Try(2, was_controller=True, killed_s=KILLED_S, moments=moments)
    assert {cause: round(seconds * 1000) for cause, seconds in found.phases().items()} == {
        "electing the controller": 50,
        "noticing the death": 200,
        "choosing the next leaders": 10,
        "the next leaders' start": 10,
        "the client finding the next leader": 10,
        "catching up": 30,
    }
    assert found.told().startswith("310 ms, controller 2: noticing the death (")


def test_what_no_log_tells_of_belongs_to_the_next_phase() -> None:
    found = Try(1, was_controller=False, killed_s=KILLED_S, moments={"written": KILLED_S + 0.4})
    assert found.phases()["catching up"] == pytest.approx(found.seconds) == pytest.approx(0.4)
