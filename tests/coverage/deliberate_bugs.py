"""A plugin of pytest that leaves out the tests which build in a deliberate bug. They test the tests.

A test that uses tests/mutation.py is skipped where it would build its bug in. Any other has the mark `deliberate_bug`.
"""

from collections.abc import Iterator

import pytest

from tests import mutation, tiers

LEFT_OUT = "this run builds in no deliberate bug"


def pytest_addoption(parser: pytest.Parser) -> None:
    """Add an option of its own, since a second -k or -m replaces the first."""
    parser.addoption("--without-bugs", choices=("all", "nightly"), help="leave out these tests of deliberate bugs")


@pytest.fixture(autouse=True)
def _without_bugs(request: pytest.FixtureRequest) -> Iterator[None]:
    usual = mutation.before_a_bug
    if _must_stay_intact(request.node):
        mutation.before_a_bug = lambda: pytest.skip(LEFT_OUT)
    yield
    mutation.before_a_bug = usual


def pytest_itemcollected(item: pytest.Item) -> None:
    """Skip a marked test before its fixtures start."""
    if item.get_closest_marker("deliberate_bug") and _must_stay_intact(item):
        item.add_marker(pytest.mark.skip(reason=LEFT_OUT))


def _must_stay_intact(test: pytest.Item) -> bool:
    return test.config.option.without_bugs in {"all", tiers.tier_of(test)}
