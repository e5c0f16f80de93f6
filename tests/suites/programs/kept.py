"""The record of what the programs saw on Kafka, for runs without it. Owns the format of seen-on-kafka.txt."""

from collections.abc import Mapping, Set
from pathlib import Path

from tests.suites.programs.observations import Observation

FILE = Path(__file__).with_name("seen-on-kafka.txt")
_HEAD = "# What the programs saw on Kafka {version}. Written by `python -m tests.suites.programs --renew`.\n"


def parse(text: str) -> dict[str, frozenset[Observation]]:
    """Return the observations of each program. They are indented below its name."""
    found: dict[str, frozenset[Observation]] = {}
    program = ""
    for line in text.splitlines()[1:]:
        if line.startswith(" "):
            found[program] |= {Observation(*line.strip().split(" ", 1))}
        else:
            found[program := line] = frozenset()
    return found


def text(seen: Mapping[str, Set[Observation]], version: str) -> str:
    """Return what `parse` reads."""
    lines = [line for program in sorted(seen) for line in (program, *(f"  {one}" for one in sorted(seen[program])))]
    return _HEAD.format(version=version) + "".join(f"{line}\n" for line in lines)
