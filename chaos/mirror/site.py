"""What faults can reach in a run with two clusters."""

import asyncio
from dataclasses import dataclass, field
from typing import TYPE_CHECKING

from penstock.chaos.mirror.processes import MirrorService

if TYPE_CHECKING:
    from penstock.chaos.faults.base import Site


@dataclass(slots=True)
class MirrorSite:
    """Both clusters, and the mirror between them."""

    clusters: "dict[str, Site]"
    """By their names. The mirror alone uses the links that the nodes advertise."""
    service: MirrorService
    lost: set[str] = field(default_factory=set)
    """Clusters whose nodes no fault may start again."""
    starting: asyncio.Lock = field(default_factory=asyncio.Lock)
    """Held while a fault may start nodes, and while a cluster is lost."""
