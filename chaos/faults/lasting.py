"""Faults that leave one node partly working. The scenario `lasting` keeps each for long, and clients must go on."""

import asyncio
import random
from dataclasses import replace
from typing import ClassVar

from penstock.chaos.faults.base import Effect, Fault, Hit, Injected, Params, Shape, Site
from penstock.chaos.faults.disks import SlowDisk, SlowDisksAll, faulty_disk_of
from penstock.chaos.faults.disturbed import CutFault, Cutting, draw_target, links_of, target
from penstock.chaos.faults.process import KillMinority, KillNode, PauseNode
from penstock.chaos.faults.repair import choose_one, draw_one
from penstock.chaos.faults.strained import NarrowLink
from penstock.chaos.faults.targets import POLL_S, draw_order, goes_on, named, running
from penstock.chaos.links import Cut
from penstock.chaos.shims.faulty_disk import FaultyDisk
from penstock.chaos.toxics import BOTH, Stream

FIRST_READ_S = 20.0
"""How long `hung-reads` waits for the node to read a segment."""
LOSSES = {"refused": BOTH, "silent": BOTH, "no requests": (Stream.UPSTREAM,), "no responses": (Stream.DOWNSTREAM,)}


class CutSomeLinks(CutFault):
    """Some links of one node are dead. If all lead to one peer, nobody can tell which of the two is at fault."""

    name = "cut-some-links"
    summary = "connections to or from one node, with one peer or all, are refused or lose one direction or both"

    def draw(self, rng: random.Random, shape: Shape) -> Params:
        """As Fault."""
        way, loss = rng.choice(("to", "from", "to and from")), rng.choice(list(LOSSES))
        return {**draw_target(rng, shape), "way": way, "loss": loss, "one_peer": rng.random() < 0.5}

    async def cutting(self, site: Site, params: Params) -> Cutting:
        """As CutFault."""
        node, why = await target(site, params)
        links, way, loss = links_of(site), params["way"], params["loss"]
        peers = [peer for peer in params["order"] if peer != node][: 1 if params["one_peer"] else None]
        cut = links.select(peers, [node]) if way != "from" else ()
        cut += links.select([node], peers) if way != "to" else ()
        detail = f"connections {way} node {node} ({why}) with {named(peers)}: {loss}"
        nodes = (node, *peers) if params["one_peer"] else (node,)
        return Cutting(dict.fromkeys(cut, LOSSES[loss]), detail, nodes, Cut.REFUSE if loss == "refused" else Cut.DROP)


class Relapsing:
    """Freezes or kills one node again and again, and lets it run in between."""

    name: ClassVar[str] = "relapsing"
    summary: ClassVar[str] = "one node is frozen most of the time, or is killed every few seconds"

    def missing(self, site: Site) -> str | None:
        """As Fault."""
        return PauseNode().missing(site) or KillNode().missing(site)

    def draw(self, rng: random.Random, shape: Shape) -> Params:
        """As Fault."""
        kills, brief_s, long_s = rng.random() < 0.5, rng.choice((0.3, 1.0, 2.0)), rng.randint(4, 10)
        away_s, back_s = (brief_s, long_s) if kills else (long_s, brief_s)
        return {**draw_order(rng, shape), "kills": kills, "away_s": away_s, "back_s": back_s}

    async def inject(self, site: Site, params: Params) -> Injected:
        """As Fault."""
        fault = KillNode() if params["kills"] else PauseNode()
        return _Relapses(site, fault, await fault.inject(site, params), params)


class _Relapses:
    """A fault that a task heals and injects in turn."""

    def __init__(self, site: Site, fault: Fault, first: Injected, params: Params) -> None:
        self.effect = first.effect
        self._ending: asyncio.Future[None] = asyncio.Future()
        self._work = asyncio.create_task(self._repeat(site, fault, first, params))

    async def _repeat(self, site: Site, fault: Fault, injected: Injected, params: Params) -> Hit:
        hits = 0
        while True:
            await asyncio.wait([self._ending], timeout=params["away_s"])
            hits += (await injected.heal()).hit
            await asyncio.wait([self._ending], timeout=params["back_s"])
            if self._ending.done():
                return Hit(hits > 0, f"{fault.name} hit {hits} times")
            injected = await fault.inject(site, {"order": self.effect.nodes})

    async def heal(self) -> Hit:
        """As Injected."""
        self._ending.set_result(None)
        return await self._work


class HungDisk(SlowDisk):
    """One node's disk hangs."""

    name = "hung-disk"
    summary = "no sync of one node returns"

    def draw(self, rng: random.Random, shape: Shape) -> Params:
        """As Fault."""
        return {**super().draw(rng, shape), "delay_ms": 24 * 3_600_000}


class StarvedLinks(NarrowLink):
    """The links of one node carry as little as TCP does when packets are lost. Toxiproxy itself can lose none."""

    name = "starved-links"
    summary = "each connection between one node and the others carries only 30 to 60 KB a second; probes still pass"

    def draw(self, rng: random.Random, shape: Shape) -> Params:
        """As Fault."""
        return {**draw_target(rng, shape), "scope": "node", "kb_per_s": rng.randint(30, 60)}


class LoseMinority(KillMinority):
    """Kills the largest minority of voters, for scenarios whose topics are on all voters. Clients must then go on."""

    name = "lose-minority"
    summary = "kill -9 the largest minority of voters, which topics with a replica on each voter must survive"

    async def effect(self, site: Site, params: Params) -> Effect:
        """As ProcessFault."""
        effect, voters = await super().effect(site, params), site.cluster.voters
        left = set(await running(site.cluster, voters)).difference(effect.nodes)
        return replace(effect, majority=2 * len(left) > len(voters))


class HungReads:
    """One node's reads of its segments hang, while its writes go on."""

    name: ClassVar[str] = "hung-reads"
    summary: ClassVar[str] = "no read of one node's older records returns"

    def missing(self, site: Site) -> str | None:
        """As Fault."""
        return SlowDisk().missing(site)

    def draw(self, rng: random.Random, shape: Shape) -> Params:
        """As Fault."""
        return draw_one(rng, shape)

    async def inject(self, site: Site, params: Params) -> Injected:
        """As Fault. It begins with the first read, since the node cannot notice it sooner."""
        nodes, why = await choose_one(site, params)
        effect = Effect(f"reads hang on {named(nodes)}: {why}", tuple(nodes), await goes_on(site.cluster, nodes))
        hanging = _Hanging(faulty_disk_of(site, nodes[0]), effect)
        try:
            async with asyncio.timeout(FIRST_READ_S):
                while not hanging.reads:  # noqa: ASYNC110  the shim has no event
                    await asyncio.sleep(POLL_S)
        except TimeoutError:
            await hanging.heal()
        except asyncio.CancelledError:
            await hanging.heal()
            raise
        return hanging


class _Hanging:
    """A disk whose reads hang."""

    def __init__(self, disk: FaultyDisk, effect: Effect) -> None:
        self.effect, self._disk, self._before = effect, disk, disk.hung_reads()
        disk.hang_reads()

    @property
    def reads(self) -> int:
        return self._disk.hung_reads() - self._before

    async def heal(self) -> Hit:
        """As Injected."""
        self._disk.heal()
        return Hit(self.reads > 0, f"{self.reads} reads hung")


FAULTS: tuple[Fault, ...] = (
    CutSomeLinks(),
    Relapsing(),
    HungDisk(),
    HungReads(),
    StarvedLinks(),
    SlowDisksAll(),
    LoseMinority(),
)
