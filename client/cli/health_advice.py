"""The advice for the problems of a cluster's health, as text for people. Pure."""

from collections.abc import Iterable, Sequence

from penstock.client import HealthProblem
from penstock.protocol.health_advice import ADVICE, Advice, advice_for

__all__ = ["ADVICE", "Advice", "advice_for", "advice_lines"]


def advice_lines(problems: Iterable[HealthProblem]) -> Sequence[str]:
    """Return the text for people: each reason once, with the names of its first problem."""
    told: set[str] = set()
    lines = []
    for problem in problems:
        advice = None if problem.reason in told else advice_for(problem)
        told.add(problem.reason)
        if advice is not None:
            lines += ["", problem.reason, f"  for clients: {advice.effect}", f"  what helps: {advice.remedy}"]
    return lines
