"""The recorded durations of the tests, which decide the order of a run and its shards.

`durations.json` has the seconds of each file in the two tiers of continuous integration, and none of the nightly tests.
`--record-durations` renews those of the files that ran.
"""

import json
from collections import Counter
from collections.abc import Collection, Iterable, Mapping
from pathlib import Path

import pytest

RECORD = Path(__file__).with_name("durations.json")
USUAL_S = 5.0
"""What a file is expected to take that has no record yet."""
BUDGETS_S = {"first": 550, "long": 5_500}
"""The most that the durations of a tier may add up to. Three and four processes share them, on two slow cores."""


def recorded() -> dict[str, dict[str, float]]:
    """Return the seconds by tier and file."""
    return json.loads(RECORD.read_text())


def expected(files: Iterable[str], tiers: Collection[str]) -> dict[str, float]:
    """Return the seconds that the tests of these tiers take in each file, the slowest file first."""
    record = recorded()
    known = {file for table in record.values() for file in table}
    seconds = {
        file: sum(record[tier].get(file, 0.0) for tier in tiers) if file in known else USUAL_S for file in sorted(files)
    }
    return dict(sorted(seconds.items(), key=lambda pair: -pair[1]))


def shards(seconds: Mapping[str, float], count: int) -> list[list[str]]:
    """Divide files, of which the slowest come first, into shards that take about equally long."""
    found: list[list[str]] = [[] for _ in range(count)]
    totals = [0.0] * count
    for file, took in seconds.items():
        shortest = totals.index(min(totals))
        found[shortest].append(file)
        totals[shortest] += took
    return found


class Recorder:
    """A plugin that writes the durations of a run of one tier into RECORD."""

    def __init__(self, tier: str) -> None:
        self._tier = tier
        self._seconds: Counter[str] = Counter()

    def pytest_runtest_logreport(self, report: pytest.TestReport) -> None:
        """Count setups and teardowns too: they start and stop the nodes."""
        self._seconds[report.nodeid.partition("::")[0].removeprefix("tests/")] += report.duration

    def pytest_sessionfinish(self) -> None:
        """Replace the records of the files that ran, and drop those of files that are gone."""
        record = recorded()
        table = record[self._tier] | {file: round(seconds, 1) for file, seconds in self._seconds.items()}
        record[self._tier] = {file: table[file] for file in sorted(table) if (RECORD.parent / file).exists()}
        RECORD.write_text(json.dumps(record, indent=1) + "\n")
