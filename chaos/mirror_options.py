"""The options of a scenario with a mirror, besides its load and its faults."""

import sys
from dataclasses import dataclass

SOURCE, TARGET = "source", "target"
"""Names of the clusters, and of the hosts of their clients."""
PENSTOCK = (sys.executable, "-P", "-m", "penstock")


@dataclass(frozen=True, slots=True)
class MirrorOptions:
    """Options of a scenario with two clusters."""

    loses_source: bool = False
    """Whether the source is killed under load, and the promotion is forced. Else everything moves in good order."""
    backlog_s: float = 6.0
    """How long the source is written to before the mirror starts."""
    quiet_s: float = 4.0
    """How long a promotion makes sure that nobody writes at the source."""
    program: tuple[str, ...] = PENSTOCK
    """The command that runs the mirror. Tests use one with a deliberate bug."""
