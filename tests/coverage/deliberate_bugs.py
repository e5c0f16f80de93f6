"""A plugin of pytest that leaves out the tests which build in a deliberate bug. Broken code takes branches of its own.

A test that uses tests/mutation.py is skipped where it would build its bug in. Any other has the mark `deliberate_bug`.
"""

from collections.abc import Iterator

import pytest

from tests import mutation

LEFT_OUT = "this run builds in no deliberate bug"


@pytest.fixture(autouse=True)
def _without_bugs() -> Iterator[None]:
    usual = mutation.before_a_bug
    mutation.before_a_bug = lambda: pytest.skip(LEFT_OUT)
    yield
    mutation.before_a_bug = usual


def pytest_itemcollected(item: pytest.Item) -> None:
    """Skip a marked test before its fixtures start."""
    if item.get_closest_marker("deliberate_bug"):
        item.add_marker(pytest.mark.skip(reason=LEFT_OUT))
