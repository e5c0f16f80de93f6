"""The tier of each test: `make test`, `make test-long` or `make test-nightly`. tests/selection.py applies it.

A mark gives a test its tier: `first`, `long` or `nightly`. The mark `quick` means `first`, and `make test-quick` too.
The closest mark wins: that of the case, else of the function, else of the class, else of the file (`pytestmark`).
A test without a mark is in the first tier. Continuous integration runs the first tier and the long one.
"""

import re

import pytest

TIERS = ("first", "long", "nightly")
MARKS = {"quick": "first", "first": "first", "long": "long", "nightly": "nightly"}
"""The tier that each mark gives. Of two marks that are equally close, the one that comes later here wins."""

_LATER_FILE = re.compile(r"^pytestmark = \[?\s*pytest\.mark\.(long|nightly)\b", re.MULTILINE)


def mark_of(test: pytest.Item) -> str | None:
    """Return the mark that gives a test its tier, if it has one."""
    # pytest's own `get_closest_marker` puts the marks of a function before those of its case.
    of_case = test.callspec.marks if hasattr(test, "callspec") else []
    for marks in (of_case, *(node.own_markers for node in reversed(test.listchain()))):
        if names := {mark.name for mark in marks} & MARKS.keys():
            return max(names, key=list(MARKS).index)
    return None


def tier_of(test: pytest.Item) -> str:
    """Return the tier of a test."""
    return MARKS[mark_of(test) or "first"]


def is_needed(source: str, *, quick: bool) -> bool:
    """Say from the source of a file whether `make test` or `make test-quick` may run a test of it.

    Other files are not even imported. So `first` and `quick` must be written out in the file whose tests they mark,
    which test_tiers.py checks.
    """
    if "mark.quick" in source:
        return True
    return not quick and ("mark.first" in source or _LATER_FILE.search(source) is None)


def is_in(name: str, entries: tuple[str, ...]) -> bool:
    """Say whether a file or a test is one of the entries, or within one.

    An entry is a folder (with `/`), a file, a test, or one case of a test, below `tests/`.
    """
    return any(
        name == entry or name.startswith(entry if entry.endswith("/") else (f"{entry}::", f"{entry}["))
        for entry in entries
        if name.startswith(entry)
    )
