import pytest

from tests.suites.__main__ import LIST, SUITES
from tests.suites.known import Known, compare, parse
from tests.suites.results import Outcome, Result

pytestmark = pytest.mark.long

PASSED = Result("TestA", Outcome.PASSED)
FAILED = Result("test_b::test_c[1.5]", Outcome.FAILED, "1 != 2")
SKIPPED = Result("TestD", Outcome.SKIPPED)
RESULTS = [PASSED, FAILED, SKIPPED]


def test_the_list_has_an_entry_a_line():
    assert parse("# the tests\n\nfranz-go TestA  starts its own broker\n") == [
        Known("franz-go", "TestA", "starts its own broker")
    ]
    with pytest.raises(ValueError, match="franz-go TestA"):
        parse("franz-go TestA")


def test_our_list_speaks_of_suites_that_exist():
    assert {entry.suite for entry in parse(LIST.read_text())} <= set(SUITES)


def test_a_failure_that_the_list_does_not_name_is_unexpected():
    found = compare("suite", RESULTS, [Known("another", FAILED.test, "that one is known")])
    assert (found.passed, found.skipped, found.unexpected) == (1, 1, [FAILED])
    assert (found.expected, found.outdated) == ([], [])


@pytest.mark.parametrize("pattern", [FAILED.test, "test_b::*", "*[1.5]"])
def test_the_list_names_tests_or_patterns(pattern):
    entry = Known("suite", pattern, "ours is better")
    found = compare("suite", RESULTS, [entry])
    assert (found.expected, found.unexpected, found.outdated) == ([(FAILED, entry)], [], [])


@pytest.mark.parametrize(("pattern", "outdated"), [("TestA", True), ("TestNobodyHas", True), ("TestD", False)])
def test_an_entry_is_outdated_unless_its_tests_fail_or_are_skipped(pattern, outdated):
    entry = Known("suite", pattern, "was so once")
    assert compare("suite", RESULTS, [entry]).outdated == [entry] * outdated


@pytest.mark.parametrize(("pattern", "outdated"), [("TestA", False), ("TestNobodyHas", True)])
def test_an_entry_of_a_flaky_test_is_outdated_only_if_the_test_is_gone(pattern, outdated):
    entry = Known("suite", pattern, "fails now and then: a race in the test")
    assert compare("suite", RESULTS, [entry]).outdated == [entry] * outdated
