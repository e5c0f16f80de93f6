"""The problems of a cluster's health, as lines for people. Pure.

One dead node may cause a problem in thousands of partitions. So partitions with the same problem share a line, and so
do nodes.
"""

from collections.abc import Iterable, Sequence
from typing import NamedTuple

from penstock.protocol.health_advice import Problem
from penstock.protocol.health_of_nodes import detail_of, of_nodes

NAMED_TOPICS = 3
"""A line names at most this many topics."""
_PLURALS = {"has ": "have ", "is ": "are ", "refuses ": "refuse "}


class Line[P: Problem](NamedTuple):
    """A line of the health report, for problems that are alike."""

    reason: str
    text: str
    problems: Sequence[P]


def health_lines[P: Problem](problems: Iterable[P]) -> Sequence[Line[P]]:
    """Return the lines, in the order of the problems."""
    lines: dict[tuple[str, str | None], list[P]] = {}
    for problem in problems:
        lines.setdefault((problem.reason, _shared(problem)), []).append(problem)
    return [Line(reason, _text(alike, shared), alike) for (reason, shared), alike in lines.items()]


def _shared(problem: Problem) -> str | None:
    """Return the words that the problems of a line have in common, or None for a line about nodes."""
    if detail_of(problem) is not None:
        return None
    subject, text = _divided(problem)
    return text if subject else problem.message


def _text(alike: Sequence[Problem], shared: str | None) -> str:
    if len(alike) > 1 and shared is None:
        return of_nodes(alike)
    if len(alike) > 1 and shared and _divided(alike[0])[0]:
        return f"{_partitions(alike)} {_of_many(shared)}"
    return alike[0].message


def _divided(problem: Problem) -> tuple[str, str]:
    """Divide the message of a partition's problem into the partition and what is said of it."""
    topic, partition = problem.metadata.get("topic"), problem.metadata.get("partition")
    subject = f"partition {partition} of {topic!r} "
    return (subject, problem.message.removeprefix(subject)) if problem.message.startswith(subject) else ("", "")


def _partitions(problems: Sequence[Problem]) -> str:
    topics = list(dict.fromkeys(problem.metadata["topic"] for problem in problems))
    named, more = ", ".join(map(repr, topics[:NAMED_TOPICS])), len(topics) - NAMED_TOPICS
    return f"{len(problems)} partitions of {named}{f' and {more} more topics' if more > 0 else ''}"


def _of_many(text: str) -> str:
    for one, many in _PLURALS.items():
        if text.startswith(one):
            return many + text.removeprefix(one)
    return text
