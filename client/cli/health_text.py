"""The problems of a cluster's health, as a table for people. Pure."""

from collections.abc import Iterable, Sequence

from penstock.client import HealthProblem
from penstock.client.cli.output import Table
from penstock.client.cli.times import duration_text
from penstock.protocol.health_lines import health_lines


def health_rows(problems: Iterable[HealthProblem]) -> Sequence[tuple[str, str]]:
    """Return reason and text of each line, in the order of the problems."""
    return [(line.reason, line.text) for line in health_lines(problems)]


def health_table(problems: Iterable[HealthProblem]) -> Table:
    """Return the lines, each with the time for which the oldest of its problems has lasted."""
    rows = [(line.reason, _age(line.problems), line.text) for line in health_lines(problems)]
    return Table(("reason", "for", "message"), rows)


def _age(problems: Sequence[HealthProblem]) -> str | None:
    oldest = max(problems, key=lambda problem: problem.age_ms or 0)
    return None if oldest.age_ms is None else f"{'> ' * oldest.is_older}{duration_text(oldest.age_ms)}"
