"""The options of a chaos scenario with a mirror, which copies a source cluster to a target, like MirrorMaker."""

import sys
from dataclasses import dataclass

SOURCE, TARGET = "source", "target"
"""Names of the clusters, and of the hosts of their clients."""
PENSTOCK = (sys.executable, "-P", "-m", "penstock")


@dataclass(frozen=True, slots=True)
class MirrorOptions:
    """Options of a scenario with two clusters."""

    loses_source: bool = False
    """Whether the source is killed under load, and the target is promoted by force. Otherwise the move is orderly."""
    backlog_s: float = 6.0
    """How long the source is written to before the mirror starts."""
    quiet_s: float = 4.0
    """How long the source must have had no writes before a promotion makes the target writable."""
    program: tuple[str, ...] = PENSTOCK
    """The command that runs the mirror. Tests use one with a deliberate bug."""
