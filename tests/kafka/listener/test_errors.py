"""Kafka's error codes."""

import pytest
from kio.schema.errors import ErrorCode

from penstock.node.kafka.errors import CODES
from penstock.node.kafka.errors import ErrorCode as Code
from penstock.protocol.reasons import Outcome, Reason

pytestmark = pytest.mark.long


def test_each_reason_has_a_code():
    assert CODES.keys() == set(Reason)


def test_the_codes_are_kafkas():
    for code in Code:
        assert ErrorCode(int(code)).name.replace("_", "") == code.name.lower().replace("_", ""), code


def test_nothing_that_may_have_happened_is_called_a_refusal():
    """After these, an idempotent producer repeats the batch with the same sequence."""
    for reason in Reason:
        if reason.outcome is Outcome.UNKNOWN:
            assert CODES[reason] in {Code.REQUEST_TIMED_OUT, Code.UNKNOWN_SERVER_ERROR}
