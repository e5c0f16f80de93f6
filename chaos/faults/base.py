"""The interface of all faults. A fault is drawn from a seed, injected and healed, and then says if it had an effect."""

import asyncio
import random
from collections.abc import Mapping
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, ClassVar, Protocol

from penstock.chaos.cluster import Cluster
lazy from penstock.chaos.disks import Disks
lazy from penstock.chaos.links import Links
lazy from penstock.chaos.mirror_processes import MirrorService
lazy from penstock.chaos.roles import Roles
lazy from penstock.chaos.tier import Tier

type Params = Mapping[str, Any]
"""The parameters of one injection, as JSON."""


@dataclass(frozen=True, slots=True)
class Shape:
    """The names of the nodes and hosts from which faults are drawn. A plan depends only on these and the seed."""

    nodes: tuple[int, ...]
    voters: tuple[int, ...]
    hosts: tuple[str, ...]
    """The client hosts."""


@dataclass(frozen=True, slots=True)
class Group:
    """A consumer group of the workload."""

    name: str
    topics: tuple[str, ...]


@dataclass(frozen=True, slots=True)
class Site:
    """The environment in which faults are injected."""

    cluster: Cluster
    roles: Roles
    links: Links | None = None
    """None if there are no proxies."""
    disks: Disks | None = None
    """None if this program does not control the nodes' disks."""
    folder: Path = Path()
    """A folder for files that faults need."""
    groups: tuple[Group, ...] = ()
    """Empty if the workload has no consumer groups."""
    queues: tuple[str, ...] = ()
    """The names of the workload's queues."""
    mirror: MirrorSite | None = None
    """None if the run has one cluster."""
    tier: Tier | None = None
    """None if the run has no tiered topics."""


@dataclass(slots=True)
class MirrorSite:
    """Two clusters, and the mirror between them."""

    clusters: Mapping[str, Site]
    """The clusters by name. Only the mirror connects through the proxies that the nodes advertise."""
    service: MirrorService
    lost: set[str] = field(default_factory=set)
    """Clusters whose nodes no fault may start again."""
    starting: asyncio.Lock = field(default_factory=asyncio.Lock)
    """A lock that is held while a fault may start nodes, and while a cluster is lost."""


@dataclass(frozen=True, slots=True)
class Hit:
    """Whether the fault had an effect, and the evidence."""

    hit: bool
    evidence: str
    """What was measured, for example "3 of 3 nodes were running and are gone"."""
    unrepaired: str = ""
    """What the nodes should have repaired by themselves, and have not. It makes the run invalid."""


@dataclass(frozen=True, slots=True)
class Effect:
    """What a fault does, as known after its injection."""

    detail: str
    """A description, with the nodes that were chosen."""
    nodes: tuple[int, ...] = ()
    """The affected nodes."""
    majority: bool = True
    """A majority of voters and min_insync replicas of each partition still work and reach each other."""
    cut_hosts: tuple[str, ...] = field(default=())
    """Client hosts that do not reach that majority."""


class Injected(Protocol):
    """A fault in effect."""

    effect: Effect

    async def heal(self) -> Hit:
        """Undo the fault, so that the cluster can recover. Called exactly once, even if the run is aborted."""
        ...


class Fault(Protocol):
    """One kind of fault. Raises nothing but ClusterError and FaultError from `inject` and `heal`."""

    name: ClassVar[str]
    summary: ClassVar[str]
    """A line for `penstock-chaos list`."""

    def missing(self, site: Site) -> str | None:
        """Return why the fault is not possible here (not root, a missing kernel feature or command), or None."""
        ...

    def draw(self, rng: random.Random, shape: Shape) -> Params:
        """Draw the targets, by role or id, and the strength. Pure."""
        ...

    async def inject(self, site: Site, params: Params) -> Injected:
        """Inject the fault. If this fails half way, undo what was done."""
        ...


class FaultError(Exception):
    """A fault could not be injected or healed; the message says why."""
