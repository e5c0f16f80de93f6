"""The judge of the applications finds each kind of fault."""

import pytest

from tests.suites.applications import judge
from tests.suites.results import Outcome, Result

pytestmark = pytest.mark.long


@pytest.mark.parametrize(
    ("found", "complaints"),
    [
        ([3, 1, 2], []),
        ([1, 3], ["1 missing: 2"]),
        ([1, 2, 2, 3], ["1 repeated: 2"]),
        ([1, 1, 9], ["2 missing: 2, 3", "1 repeated: 1", "1 unexpected: 9"]),
        ([1, 2, 3, 4, 5, 6, 7], ["4 unexpected: 4, 5, 6, ..."]),
    ],
)
def test_each_value_must_come_once(found: list[int], complaints: list[str]) -> None:
    assert judge.exactly_once([1, 2, 3], found) == complaints


@pytest.mark.parametrize(
    ("found", "complaints"),
    [
        ([("b", 1), ("a", 1), ("a", 2)], []),
        ([("a", 2), ("a", 1), ("b", 1)], ["1 keys out of order: 'a'"]),
        ([("a", 1), ("b", 2), ("b", 1)], ["1 missing: ('a', 2)", "1 unexpected: ('b', 2)"]),
    ],
)
def test_only_the_values_of_one_key_have_an_order(found: list[tuple[str, int]], complaints: list[str]) -> None:
    assert judge.in_order([("a", 1), ("a", 2), ("b", 1)], found) == complaints


def test_only_the_expected_settings_are_compared() -> None:
    complaints = judge.settings({"a": "1", "b": "2", "c": "3"}, {"a": "1", "b": "9", "d": "4"})
    assert complaints == ["b is 9, not 2", "c is None, not 3"]


def test_a_complaint_fails_the_test() -> None:
    assert judge.result("copy", []) == Result("copy", Outcome.PASSED)
    assert judge.result("copy", ["1 missing: 2"]) == Result("copy", Outcome.FAILED, "1 missing: 2")
