"""The advice for the problems of a cluster's health, as text for people. Pure."""

from collections.abc import Iterable, Sequence

from penstock.client import HealthProblem
from penstock.protocol.health_advice import ADVICE, Advice, advice_for, advice_for_all

__all__ = ["ADVICE", "Advice", "advice_for", "advice_lines"]


def advice_lines(problems: Iterable[HealthProblem]) -> Sequence[str]:
    """Return the text for people: each reason once, with the names of its first problem."""
    by_reason: dict[str, list[HealthProblem]] = {}
    for problem in problems:
        by_reason.setdefault(problem.reason, []).append(problem)
    lines = []
    for reason, alike in by_reason.items():
        if (advice := advice_for_all(alike)) is not None:
            lines += ["", reason, f"  for clients: {advice.effect}", f"  what helps: {advice.remedy}"]
    return lines
