"""The list of known differences, and what a suite's results are beside it. Pure."""

import re
from collections.abc import Sequence
from dataclasses import dataclass
from typing import NamedTuple

from tests.suites.results import Outcome, Result

FLAKY = "fails now and then"
"""An entry whose reason begins with these words is not outdated when its tests pass."""


class Known(NamedTuple):
    """A test, or a pattern with `*` for several, that fails for a known reason."""

    suite: str
    pattern: str
    reason: str

    def fits(self, result: Result) -> bool:
        """Return whether the entry speaks of this test."""
        return re.fullmatch(".*".join(map(re.escape, self.pattern.split("*"))), result.test) is not None


def parse(text: str) -> list[Known]:
    """Read the list: in each line a suite, a test and the reason. Raises ValueError for a line without a reason."""
    entries = []
    for line in text.splitlines():
        if line.strip() and not line.startswith("#"):
            fields = line.split(maxsplit=2)
            if len(fields) < 3:
                raise ValueError(f"a known difference needs a suite, a test and a reason: {line}")
            entries.append(Known(*fields))
    return entries


@dataclass(frozen=True, slots=True)
class Comparison:
    """The results of one suite beside the list."""

    passed: int
    skipped: int
    expected: Sequence[tuple[Result, Known]]
    """Failures that the list names."""
    unexpected: Sequence[Result]
    """Failures that it does not name."""
    outdated: Sequence[Known]
    """Entries of the list for which nothing failed, although one of their tests ran or none exists."""


def compare(suite: str, results: Sequence[Result], known: Sequence[Known]) -> Comparison:
    """Compare the results of a suite with the list."""
    entries = [entry for entry in known if entry.suite == suite]
    failed = [result for result in results if result.outcome is Outcome.FAILED]
    expected = [(result, entry) for result in failed if (entry := _reason(result, entries))]
    named = {result.test for result, _ in expected}
    return Comparison(
        passed=sum(result.outcome is Outcome.PASSED for result in results),
        skipped=sum(result.outcome is Outcome.SKIPPED for result in results),
        expected=expected,
        unexpected=[result for result in failed if result.test not in named],
        outdated=[entry for entry in entries if _is_outdated(entry, results)],
    )


def _reason(result: Result, entries: Sequence[Known]) -> Known | None:
    return next((entry for entry in entries if entry.fits(result)), None)


def _is_outdated(entry: Known, results: Sequence[Result]) -> bool:
    outcomes = {result.outcome for result in results if entry.fits(result)}
    if entry.reason.startswith(FLAKY):
        return not outcomes
    return Outcome.FAILED not in outcomes and outcomes != {Outcome.SKIPPED}
