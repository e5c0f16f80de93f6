import os

import pytest

from tests.suites.kafka_tools import Call, made
from tests.suites.results import Outcome, Result

pytestmark = pytest.mark.long


def test_a_call_works_if_it_prints_a_line_as_expected():
    assert made(Call("call", "printf 'one\\n%s\\n' $WORD", "^two$"), {**os.environ, "WORD": "two"}) == Result(
        "call", Outcome.PASSED
    )


@pytest.mark.parametrize("command", ["echo one", "echo two; exit 3"])
def test_a_call_fails_by_its_output_or_its_exit_code(command):
    found = made(Call("call", command, "^two$"), dict(os.environ))
    assert found.outcome is Outcome.FAILED
    assert found.said.startswith(command)
