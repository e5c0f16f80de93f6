"""A table of mutants for the runner's own tests. Finding one leaves this module changed."""

import os
import signal
import time

from tests.mutation import Mutant
from tests.simulation.runner import toy

WORLDS = "tests.simulation.runner.toy"


searched: set[str] = set()


def _mutant(name: str, at: int | None, first_seed: int = 0) -> Mutant:
    """Return a mutant that is found at a seed, or never."""

    def worlds(seed: int) -> str | None:
        searched.add(name)
        if len(searched) > 1:
            raise RuntimeError(f"left by others: {searched}")
        if name == "raises":
            raise ValueError("no such rule")
        if name == "orphan":
            os.kill(os.getppid(), signal.SIGKILL)
        while name in ("endless", "orphan"):
            time.process_time()
        return "found" if seed == at else None

    return Mutant(name, "7", "a | b", worlds=worlds, budget=10, first_seed=first_seed)


MUTANTS: tuple[Mutant, ...] = (
    _mutant("found at once", 0),
    _mutant("found later", 5),
    _mutant("found from 100", 103, first_seed=100),
    _mutant("survives", None),
    _mutant("found too late", 10),
    _mutant("raises", 1),
    _mutant("endless", 1),
    _mutant("not the mutant", toy.LOST, first_seed=toy.LOST),
)
ORPHAN = _mutant("orphan", 1)
"""Kills its runner, and does not end."""
if "TOY_FILE" in os.environ:
    MUTANTS = (ORPHAN,)
