"""One cause that hits many partitions is two lines in the log."""

import logging

import pytest

from penstock.node.process.log_output import RepeatedWarningFilter

LOG = logging.getLogger("penstock.test")
FAILED = "partition %s: append failed: %s"


@pytest.fixture
def seconds_pass(caplog):
    due = []
    folding = RepeatedWarningFilter(lambda _, call: due.append(call))
    caplog.handler.addFilter(folding)

    def call_all():
        while due:
            due.pop(0)()

    yield call_all
    caplog.handler.removeFilter(folding)


def test_the_first_is_written_at_once_and_the_others_are_counted(caplog, seconds_pass):
    for index in [*range(1_000), 7]:
        LOG.warning(FAILED, f"{index} of 'orders'", "the store is 100% full")
    assert caplog.messages == ["partition 0 of 'orders': append failed: the store is 100% full"]
    seconds_pass()
    _, summary = caplog.messages
    assert summary == (
        "1000 more warnings of one kind, about 999 partitions; "
        "the last: partition 7 of 'orders': append failed: the store is 100% full"
    )
    LOG.warning(FAILED, "3 of 'orders'", "again")
    seconds_pass()
    assert caplog.messages[2:] == ["partition 3 of 'orders': append failed: again"]


def test_a_single_further_one_is_written_as_it_is(caplog, seconds_pass):
    LOG.warning(FAILED, "a", "full")
    LOG.warning(FAILED, "b", "full")
    seconds_pass()
    assert caplog.messages == ["partition a: append failed: full", "partition b: append failed: full"]


def test_other_kinds_and_errors_are_not_held_back(caplog, seconds_pass):
    LOG.warning(FAILED, "a", "full")
    LOG.warning("partition %s: cannot move the log start", "a")
    for name in "ab":
        LOG.error("partition %s: a rule was broken", name)
        LOG.warning("fenced node %s", name)
    assert len(caplog.messages) == 6
