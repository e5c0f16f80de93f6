"""What the marks `long` and `nightly` do beside selecting tests with `-m`, and the order of a file's tests."""

import re
from pathlib import Path

import pytest

from tests import sharing
from tests.systems import needs

FAST = "not long and not nightly"
"""What `make test` passes to `-m`."""
LONG_TIMEOUT_S = 900
"""Of a marked test without one of its own. A busy machine takes ten times as long as an idle one."""
_MARKED_FILE = re.compile(r"^pytestmark = \[?\s*pytest\.mark\.(long|nightly)\b", re.MULTILINE)


def pytest_ignore_collect(collection_path: Path, config: pytest.Config) -> bool | None:
    """Spare `make test` the files that are marked as a whole. Importing them takes half a minute in each process."""
    is_candidate = config.option.markexpr == FAST and collection_path.match("test_*.py")
    return True if is_candidate and _MARKED_FILE.search(collection_path.read_text()) else None


@pytest.hookimpl(tryfirst=True)  # before pytest-random-order shuffles
def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    """Put the tests with clusters of their own last in their file, so that the shared one is started only once."""
    turns = {path: turn for turn, path in enumerate(dict.fromkeys(item.path for item in items))}
    items.sort(key=lambda item: (turns[item.path], sharing.has_own_cluster(item)))


def pytest_itemcollected(item: pytest.Item) -> None:
    """Give a marked test more time, and skip a test that needs another system."""
    marks = {mark.name for mark in item.iter_markers()}
    if marks & {"long", "nightly"} and "timeout" not in marks:
        item.add_marker(pytest.mark.timeout(LONG_TIMEOUT_S))
    if why := needs.why_not_here(item.nodeid.removeprefix("tests/")):
        item.add_marker(pytest.mark.skip(reason=why))
