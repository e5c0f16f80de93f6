"""A consumer counts the records ahead of it, and has each offset listed once."""

import random

import pytest

from penstock.client.consumer import hidden
from penstock.client.consumer.hidden import HiddenOffsets


def ask(known: HiddenOffsets, log: str, position: int, most: int = 1_000) -> tuple[int, range]:
    """Play a leader that lists `most` offsets of a log of records (r) and hidden offsets (h)."""
    start = known.unlisted_from(position)
    searched = range(0) if start is None else range(start, min(len(log), start + most))
    known.tail = range(len(log.rstrip("h")), len(log))
    known.add(searched, [range(at, at + 1) for at in searched if log[at] == "h"])
    return known.records_from(position), searched


@pytest.mark.parametrize("seed", range(20))
def test_the_count_is_exact_while_the_log_grows_and_the_position_moves(seed: int) -> None:
    chance, known, log = random.Random(seed), HiddenOffsets(), ""
    for _ in range(50):
        log += "".join(chance.choices("rh", k=chance.randrange(5)))
        position = chance.randint(0, len(log))
        assert ask(known, log, position)[0] == log[position:].count("r")


def test_a_long_log_is_listed_once_and_in_parts() -> None:
    known = HiddenOffsets()
    answers = [ask(known, "rh" * 4, position, most=4) for position in (0, 1, 2)]
    assert answers == [(6, range(4)), (3, range(4, 8)), (3, range(0))]


def test_a_position_within_a_range_and_a_list_that_comes_twice() -> None:
    known = HiddenOffsets()
    known.unlisted_from(2)
    known.tail = range(9, 9)
    for _ in range(2):
        known.add(range(2, 9), [range(1, 6)])
    assert known.records_from(2) == 3
    known.unlisted_from(4)
    assert known.records_from(4) == 3


def test_no_more_is_asked_for_at_the_limit(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(hidden, "MAX_RANGES", 2)
    known = HiddenOffsets()
    ask(known, "rh" * 4, 0, most=4)
    assert [known.unlisted_from(position) for position in (0, 2)] == [None, 4]
