"""Common parts of the network faults: they disturb links, measure their traffic, heal them, and report the effect.

A link is a Toxiproxy proxy from a node or client host to a node. A fault cuts it, or "strains" it with toxics such as
latency. `Links` keeps disturbances by "owner", and each injection is one, so overlapping faults do not undo each other.
A `Stream` is one direction of a link. `base` defines `Fault`, `Effect` and `Hit`: whether a fault had an effect.
"""

import asyncio
import contextlib
import itertools
import random
from abc import ABC, abstractmethod
from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from typing import ClassVar

from penstock.chaos.cluster import ClusterError
from penstock.chaos.faults import choosing, evidence
from penstock.chaos.faults.base import Effect, FaultError, Hit, Injected, Params, Shape, Site
from penstock.chaos.faults.evidence import Snapshot
from penstock.chaos.faults.reach import reach
from penstock.chaos.faults.targets import draw_order, running
from penstock.chaos.links import Cut, Link, Links
from penstock.chaos.toxics import BOTH, Stream, Toxic

ROLES = {
    "leader": choosing.leader,
    "controller": choosing.controller,
    "follower": choosing.follower,
    "drawn": choosing.drawn,
}
COUNTED_S = 2.0
"""How long healing waits for Toxiproxy's counters, which include a connection only shortly after its end. They are the
only evidence of a cut if Toxiproxy runs on another machine, whose open connections cannot be listed."""
POLL_S = 0.1
WATCH_S = 0.5
_injections = itertools.count(1)


@dataclass(frozen=True, slots=True)
class Cutting:
    """Links to cut, in one direction or both. `detail` describes this for the history; `nodes` are those affected."""

    streams: Mapping[Link, tuple[Stream, ...]]
    detail: str
    nodes: tuple[int, ...]
    how: Cut = Cut.DROP


@dataclass(frozen=True, slots=True)
class Strain:
    """Links and the toxics for them. `detail` and `nodes` are as in Cutting."""

    links: tuple[Link, ...]
    toxics: tuple[Toxic, ...]
    detail: str
    nodes: tuple[int, ...]


def both_ways(links: Iterable[Link]) -> dict[Link, tuple[Stream, ...]]:
    """Return both directions of these links."""
    return dict.fromkeys(links, BOTH)


def links_of(site: Site) -> Links:
    """Return the links. Raises FaultError if there are none."""
    if site.links is None:
        raise FaultError("no proxies")
    return site.links


def hosts_of(links: Links) -> tuple[str, ...]:
    """Return the client hosts that have links."""
    return tuple(dict.fromkeys(link.source for link in links.all if isinstance(link.source, str)))


def between(links: Links, some: Iterable[int], others: Iterable[int]) -> tuple[Link, ...]:
    """Return the links between two sets of nodes, both directions."""
    some, others = tuple(some), tuple(others)
    return (*links.select(some, others), *links.select(others, some))


def draw_target(rng: random.Random, shape: Shape) -> Params:
    """Draw a role, and an order of nodes in case the role is not known."""
    return {"role": rng.choice(sorted(ROLES)), **draw_order(rng, shape)}


async def target(site: Site, params: Params) -> tuple[int, str]:
    """Return the node with the drawn role, or the one given by `node`, and the reason. Raises FaultError."""
    if "node" in params:
        return int(params["node"]), "named"
    nodes, why = await ROLES[params["role"]](site, params)
    return nodes[0], why


async def effect_of(site: Site, detail: str, nodes: tuple[int, ...], cut: Iterable[Link]) -> Effect:
    """Return the effect if these links do not work."""
    cluster, links = site.cluster, links_of(site)
    running_nodes = await running(cluster, cluster.node_ids)
    remaining = reach(cluster.voters, running_nodes, links.all, set(cut))
    return Effect(detail, nodes, remaining.majority, remaining.cut_hosts)


class LinkFault(ABC):
    """Common parts of all link faults."""

    name: ClassVar[str]
    summary: ClassVar[str]
    needs_nodes: ClassVar[bool] = True
    needs_hosts: ClassVar[bool] = False
    """These two say which proxies the fault needs: those between nodes, and those from client hosts to nodes."""

    def missing(self, site: Site) -> str | None:
        """As Fault."""
        if site.links is None:
            return "no proxies"
        if self.needs_hosts and not hosts_of(site.links):
            return "no proxies between clients and nodes"
        if self.needs_nodes and (pair := _unlinked(site.cluster.voters, site.links)):
            return f"no proxy from node {pair.source} to node {pair.target}"
        return None

    def draw(self, rng: random.Random, shape: Shape) -> Params:
        """As Fault."""
        return draw_target(rng, shape)

    @abstractmethod
    async def inject(self, site: Site, params: Params) -> Injected:
        """As Fault."""


class CutFault(LinkFault):
    """Cuts links until it is healed."""

    @abstractmethod
    async def cutting(self, site: Site, params: Params) -> Cutting:
        """Choose what to cut. Raises FaultError."""

    async def inject(self, site: Site, params: Params) -> Injected:
        """As Fault."""
        cutting = await self.cutting(site, params)
        if not cutting.streams:
            raise FaultError("there is no link to cut")
        effect = await effect_of(site, cutting.detail, cutting.nodes, cutting.streams)
        return await CutLinks.begin(links_of(site), effect, cutting, new_owner(self.name))


class CutLinks:
    """Links that are cut."""

    def __init__(self, links: Links, effect: Effect, cutting: Cutting, owner: str) -> None:
        self.effect = effect
        self._links = links
        self._cutting = cutting
        self._owner = owner
        self._before: Snapshot = {}
        self._cut: Snapshot = {}
        """The links' traffic counters right after the cut. `_before` has them from before it."""

    @classmethod
    async def begin(cls, links: Links, effect: Effect, cutting: Cutting, owner: str) -> CutLinks:
        """Cut the links. If this fails half way, restore them."""
        cut = cls(links, effect, cutting, owner)
        cut._before = await links.traffic(cutting.streams)
        try:
            await cut_all(links, cutting, owner)
            cut._cut = await links.traffic(cutting.streams)
        except ClusterError, asyncio.CancelledError:
            with contextlib.suppress(ClusterError):
                await links.restore(cutting.streams, owner)
            raise
        return cut

    async def heal(self) -> Hit:
        """Restore the links."""
        try:
            at_end = await self._links.traffic(self._cutting.streams)
        finally:
            await self._links.restore(self._cutting.streams, self._owner)
        hit = evidence.of_cut(self._before, self._cut, at_end, at_end)
        if evidence.connections_known(at_end):
            return hit
        now = asyncio.get_running_loop().time
        deadline = now() + COUNTED_S
        while not hit.hit and now() < deadline:
            await asyncio.sleep(POLL_S)
            healed = await self._links.traffic(self._cutting.streams)
            hit = evidence.of_cut(self._before, self._cut, at_end, healed)
        return hit


class StrainFault(LinkFault):
    """Puts toxics on links until it is healed."""

    breaks: ClassVar[bool] = False
    """Whether its toxics end connections, so that the links do not count as working."""

    @abstractmethod
    async def strain(self, site: Site, params: Params) -> Strain:
        """Choose links and toxics. Raises FaultError."""

    async def inject(self, site: Site, params: Params) -> Injected:
        """As Fault."""
        strain = await self.strain(site, params)
        if not strain.links:
            raise FaultError("there is no link to disturb")
        effect = await effect_of(site, strain.detail, strain.nodes, strain.links if self.breaks else ())
        return await StrainedLinks.begin(links_of(site), effect, strain, new_owner(self.name), breaks=self.breaks)


class StrainedLinks:
    """Links with toxics."""

    def __init__(self, links: Links, effect: Effect, strain: Strain, owner: str) -> None:
        self.effect = effect
        self._links = links
        self._strain = strain
        self._owner = owner
        self._before: Snapshot = {}
        self._ended = 0
        """How many connections were seen to end."""
        self._watching: asyncio.Task[None] | None = None

    @classmethod
    async def begin(cls, links: Links, effect: Effect, strain: Strain, owner: str, *, breaks: bool) -> StrainedLinks:
        """Add the toxics. If this fails half way, remove them."""
        strained = cls(links, effect, strain, owner)
        strained._before = await links.traffic(strain.links)
        try:
            await links.degrade(strain.links, strain.toxics, owner)
        except ClusterError, asyncio.CancelledError:
            with contextlib.suppress(ClusterError):
                await links.restore(strain.links, owner)
            raise
        if breaks:
            strained._watching = asyncio.create_task(strained._count_ends())
        return strained

    async def heal(self) -> Hit:
        """Remove the toxics."""
        try:
            at_end = await self._links.traffic(self._strain.links)
            if self._watching is None:
                return evidence.of_strain(self._before, at_end)
            return evidence.of_breaks(self._before, at_end, self._ended)
        finally:
            if self._watching is not None:
                self._watching.cancel()
                await asyncio.gather(self._watching, return_exceptions=True)
            await self._links.restore(self._strain.links, self._owner)

    async def _count_ends(self) -> None:
        """Count ended connections by polling. Those that open and end between two polls are missed."""
        last = self._before
        while True:
            now = await self._links.traffic(self._strain.links)
            self._ended += evidence.ended_between(last, now)
            last = now
            await asyncio.sleep(WATCH_S)


async def cut_all(links: Links, cutting: Cutting, owner: str) -> None:
    """Cut all links, in groups that are cut in the same way. Raises ClusterError."""
    by_streams: dict[tuple[Stream, ...], list[Link]] = {}
    for link, streams in cutting.streams.items():
        by_streams.setdefault(streams, []).append(link)
    for streams, group in by_streams.items():
        await links.cut(group, cutting.how, streams, owner)


def new_owner(name: str) -> str:
    """Return an owner's name for one injection."""
    return f"{name}-{next(_injections)}"


def _unlinked(nodes: Iterable[int], links: Links) -> Link | None:
    known = set(links.all)
    pairs = (Link(a, b) for a, b in itertools.permutations(nodes, 2))
    return next((pair for pair in pairs if pair not in known), None)
