"""Compares what a program has seen on Penstock with what it has seen on Kafka. Pure.

Results must be the same. Any other observation is a trouble, and Penstock may give a program fewer of those than Kafka
does, but no others. A difference passes only if DELIBERATE names its row in the table of differences.
"""

from collections.abc import Sequence, Set
from fnmatch import fnmatchcase
from typing import NamedTuple

from tests.suites.programs.catalogue import Program
from tests.suites.programs.observations import RESULT, Observation


class Deliberate(NamedTuple):
    """An observation that only Penstock gives, on purpose. The first two fields are patterns as in a shell."""

    program: str
    """`client.program`"""
    observation: str
    difference: str
    """The name of a row of DIFFERENCES in node/kafka/differences.py."""


DELIBERATE: tuple[Deliberate, ...] = ()


class Verdict(NamedTuple):
    """How a program's runs differ."""

    faults: list[str]
    deliberate: list[str]


def judge(
    program: Program, penstock: Set[Observation], kafka: Set[Observation], rows: Sequence[Deliberate] = DELIBERATE
) -> Verdict:
    """Return the differences between the observations of a program."""
    verdict = Verdict([f"only on Kafka: {one}" for one in sorted(kafka - penstock) if one.kind == RESULT], [])
    for one in sorted(penstock - kafka):
        names = [
            row.difference
            for row in rows
            if fnmatchcase(str(program), row.program) and fnmatchcase(str(one), row.observation)
        ]
        if names:
            verdict.deliberate.append(f"{one} ({names[0]})")
        else:
            verdict.faults.append(f"only on Penstock: {one}")
    return verdict
