import json

import pytest

from tests.suites.results import Outcome, Result, of_go, of_pytest, with_exit_code

pytestmark = pytest.mark.long


def events(*events):
    return ["# a line of the go command itself\n", *(json.dumps(event) + "\n" for event in events)]


def test_go_tests_have_their_ends_and_failed_ones_what_they_printed():
    found = of_go(
        events(
            {"Action": "start"},
            {"Action": "run", "Test": "TestA"},
            {"Action": "output", "Test": "TestA", "Output": "=== RUN   TestA\n"},
            {"Action": "output", "Test": "TestA", "Output": "    a_test.go:7: got 1 != 2\n"},
            {"Action": "run", "Test": "TestA/b"},
            {"Action": "output", "Test": "TestA/b", "Output": "fine\n"},
            {"Action": "pass", "Test": "TestA/b"},
            {"Action": "output", "Test": "TestA", "Output": "--- FAIL: TestA (0.10s)\n"},
            {"Action": "fail", "Test": "TestA"},
            {"Action": "run", "Test": "TestC"},
            {"Action": "skip", "Test": "TestC"},
            {"Action": "fail"},
        )
    )
    assert found == [
        Result("TestA", Outcome.FAILED, "a_test.go:7: got 1 != 2"),
        Result("TestA/b", Outcome.PASSED),
        Result("TestC", Outcome.SKIPPED),
    ]


def test_a_go_test_that_did_not_end_has_failed():
    found = of_go(events({"Action": "run", "Test": "TestA"}, {"Action": "output", "Output": "panic: timed out\n"}))
    assert found == [Result("TestA", Outcome.FAILED)]


def test_pytest_tests_fail_also_by_their_fixtures():
    report = """<testsuites><testsuite>
        <testcase classname="test.integration.test_a" name="test_x[gzip]" time="1" />
        <testcase classname="test.integration.test_a" name="test_y"><failure message="1">1 != 2</failure></testcase>
        <testcase classname="test.integration.test_a" name="test_z"><skipped message="not today" /></testcase>
        <testcase classname="test.integration.test_a" name="test_end" />
        <testcase classname="test.integration.test_a" name="test_end"><error message="still open" /></testcase>
    </testsuite></testsuites>"""
    assert of_pytest(report) == [
        Result("test_a::test_x[gzip]", Outcome.PASSED),
        Result("test_a::test_y", Outcome.FAILED, "1 != 2"),
        Result("test_a::test_z", Outcome.SKIPPED),
        Result("test_a::test_end", Outcome.FAILED, "still open"),
    ]


def test_an_interrupted_run_has_failed_though_its_tests_have_passed() -> None:
    passed, failed = [Result("a", Outcome.PASSED)], [Result("a", Outcome.FAILED)]
    assert [result.outcome for result in with_exit_code(passed, 2)] == [Outcome.PASSED, Outcome.FAILED]
    assert (with_exit_code(passed, 0), with_exit_code(failed, 1)) == (passed, failed)
