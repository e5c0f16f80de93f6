"""Faults of membership: nodes are added, drained and removed, replicas and leaderships move.

Clients should not notice any of them, so all of them leave a majority of the voters (the controller quorum). Healing
does not undo them: added nodes stay, and replicas stay where they have moved. A "planned" or "spare" node is configured
for the run, but not started with the cluster. `settled` returns the partitions that are not being reassigned.
`params["order"]` is a random order of the nodes. `base` defines `Fault`, and `Hit`: whether a fault had an effect.
"""

import random
from dataclasses import replace
from typing import ClassVar

from penstock.chaos.cluster import Action, ClusterError
from penstock.chaos.faults.base import Effect, Fault, FaultError, Hit, Injected, Params, Shape, Site
from penstock.chaos.faults.reassigning import (
    PartitionPlacement,
    describe,
    drain,
    live_nodes,
    missing_addresses,
    missing_spare,
    reassign_some,
    settled,
    until_live,
    with_spare,
)
from penstock.chaos.faults.targets import draw_order, goes_on, named, needs, running, running_in_order, start_missing
from penstock.client import ClusterDescription

SHARE = (0.3, 1.0)
"""Share of the partitions that move."""


class _Done:
    """A fault that needs no healing."""

    def __init__(self, effect: Effect, hit: Hit) -> None:
        self.effect = effect
        self._hit = hit

    async def heal(self) -> Hit:
        """As Injected."""
        return self._hit


class AddNode:
    """A planned node joins the cluster and stays."""

    name: ClassVar[str] = "add-node"
    summary: ClassVar[str] = "start a planned node that is not a voter; it stays"

    def missing(self, site: Site) -> str | None:
        """As Fault."""
        if not set(site.cluster.node_ids).difference(site.cluster.voters):
            return "no nodes are planned in addition to the voters"
        return needs(site, Action.START, Action.KILL)

    def draw(self, rng: random.Random, shape: Shape) -> Params:
        """As Fault."""
        return draw_order(rng, shape)

    async def inject(self, site: Site, params: Params) -> Injected:
        """As Fault."""
        cluster = site.cluster
        spare = [node_id for node_id in params["order"] if node_id in {*cluster.node_ids} - {*cluster.voters}]
        running_nodes = await running(cluster, spare)
        new = [node_id for node_id in spare if node_id not in running_nodes][:1]
        if not new:
            return _Done(Effect("every node runs already"), Hit(hit=False, evidence="no planned node was left"))
        await cluster.do(Action.START, new[0])
        try:
            await until_live(site, lambda live: new[0] in live)
        except FaultError:
            await cluster.do(Action.KILL, new[0])
            raise
        return _Done(Effect(f"start {named(new)}"), Hit(hit=True, evidence=f"{named(new)} has joined"))


class _Moved:
    """Replicas or leaderships that are moving."""

    def __init__(self, site: Site, detail: str, placements: list[PartitionPlacement]) -> None:
        self.effect = Effect(detail)
        self._site = site
        self._placements = placements

    async def heal(self) -> Hit:
        """Do not interrupt the moves. Return how many are done."""
        description = await self._site.roles.describe()
        if description is None:
            return Hit(hit=False, evidence=f"no node answers; {len(self._placements)} moves were accepted")
        done = self._done(description)
        return Hit(hit=done > 0, evidence=f"{done} of {len(self._placements)} {self._what} had moved")

    _what: ClassVar[str] = "partitions"

    def _done(self, description: ClusterDescription) -> int:
        current = {placement.key: placement for placement in settled(description)}
        return sum(
            placement.key in current and current[placement.key].replicas == placement.target
            for placement in self._placements
        )


class _LeadersMoved(_Moved):
    """Leaderships that are moving."""

    _what = "leaderships"

    def _done(self, description: ClusterDescription) -> int:
        current = {placement.key: placement.leader for placement in settled(description)}
        return sum(current.get(placement.key) == placement.target[0] for placement in self._placements)


class _DrawsShare:
    """A fault of partitions. It draws only their share and a seed: they are not known before the injection."""

    def draw(self, rng: random.Random, shape: Shape) -> Params:
        """As Fault."""
        del shape
        return {"share": round(rng.uniform(*SHARE), 3), "seed": rng.getrandbits(32)}


class MoveReplicas(_DrawsShare):
    """Partitions move to other nodes while they are written to."""

    name: ClassVar[str] = "move-replicas"
    summary: ClassVar[str] = "move some of the partitions to other nodes, including an added one"

    def missing(self, site: Site) -> str | None:
        """As Fault."""
        return missing_addresses(site) or missing_spare(site) or needs(site, Action.START)

    async def inject(self, site: Site, params: Params) -> Injected:
        """As Fault."""
        description = await with_spare(site)
        rng = random.Random(params["seed"])  # noqa: S311  to be repeatable, not secret
        live = live_nodes(description)
        placements = [
            placement for placement in _sample_partitions(rng, description, params) if _has_elsewhere(placement, live)
        ]
        requested = [replace(placement, target=_elsewhere(rng, placement, live)) for placement in placements]
        moving = await reassign_some(site, requested)
        return _Moved(site, f"move {len(moving)} partitions among {named(live)}", moving)


class LeaderTransfer(_DrawsShare):
    """Leaderships move although no node is down."""

    name: ClassVar[str] = "leader-transfer"
    summary: ClassVar[str] = "make another in-sync replica the preferred leader of some of the partitions"

    def missing(self, site: Site) -> str | None:
        """As Fault."""
        return missing_addresses(site)

    async def inject(self, site: Site, params: Params) -> Injected:
        """As Fault. The leaderships move after the cluster's preferred_leader_delay_ms (10 s by default)."""
        rng = random.Random(params["seed"])  # noqa: S311  to be repeatable, not secret
        placements = [
            placement
            for placement in _sample_partitions(rng, await describe(site), params)
            if _others_in_sync(placement)
        ]
        requested = [
            replace(placement, target=_led_by(rng.choice(_others_in_sync(placement)), placement))
            for placement in placements
        ]
        moving = await reassign_some(site, requested)
        return _LeadersMoved(site, f"give {len(moving)} partitions another preferred leader", moving)


class DrainNode:
    """A node is drained, as before it is removed."""

    name: ClassVar[str] = "drain-node"
    summary: ClassVar[str] = "move all replicas off a node, and wait until it has none"

    def missing(self, site: Site) -> str | None:
        """As Fault."""
        return missing_addresses(site) or missing_spare(site) or needs(site, Action.START)

    def draw(self, rng: random.Random, shape: Shape) -> Params:
        """As Fault."""
        return draw_order(rng, shape)

    async def inject(self, site: Site, params: Params) -> Injected:
        """As Fault."""
        node_id, count = await _drained(site, params)
        evidence = f"node {node_id} gave up {count} replicas and had none left"
        return _Done(Effect(f"drain node {node_id}: {count} partitions"), Hit(hit=count > 0, evidence=evidence))


class Decommission:
    """A node is drained and stopped."""

    name: ClassVar[str] = "decommission"
    summary: ClassVar[str] = "move all replicas off a node and stop it; later start it again, empty"

    def missing(self, site: Site) -> str | None:
        """As Fault."""
        return missing_addresses(site) or missing_spare(site) or needs(site, Action.START, Action.STOP)

    def draw(self, rng: random.Random, shape: Shape) -> Params:
        """As Fault."""
        return draw_order(rng, shape)

    async def inject(self, site: Site, params: Params) -> Injected:
        """As Fault."""
        node_id, count = await _drained(site, params)
        try:
            await site.cluster.do(Action.STOP, node_id)
        except ClusterError:
            await start_missing(site.cluster, [node_id])
            raise
        detail = f"drain node {node_id} of {count} replicas and stop it"
        effect = Effect(detail, (node_id,), await goes_on(site.cluster, [node_id]))
        return _StoppedNode(site, effect, gone=not await site.cluster.is_running(node_id))


class _StoppedNode:
    """A node without replicas that is stopped."""

    def __init__(self, site: Site, effect: Effect, *, gone: bool) -> None:
        self.effect = effect
        self._site = site
        self._gone = gone

    async def heal(self) -> Hit:
        """Start the node. It stays empty until replicas are moved to it."""
        await start_missing(self._site.cluster, self.effect.nodes)
        return Hit(hit=self._gone, evidence=f"{named(self.effect.nodes)} had no replicas and was stopped")


async def _drained(site: Site, params: Params) -> tuple[int, int]:
    """Drain the first running node of the order that has replicas. Return the node, and how many it had."""
    description = await with_spare(site)
    nodes_with_replicas = {node_id for placement in settled(description) for node_id in placement.replicas}
    candidates = [node_id for node_id in await running_in_order(site, params) if node_id in nodes_with_replicas]
    if not candidates:
        raise FaultError("no running node has a replica")
    return candidates[0], await drain(site, candidates[0])


def _sample_partitions(rng: random.Random, description: ClusterDescription, params: Params) -> list[PartitionPlacement]:
    placements = settled(description)
    if not placements:
        raise FaultError("there are no partitions, or all are being reassigned")
    return rng.sample(placements, max(1, round(float(params["share"]) * len(placements))))


def _has_elsewhere(placement: PartitionPlacement, live: list[int]) -> bool:
    """Whether there are enough live nodes for the partition's replicas, and one of them has no replica yet."""
    return len(live) >= len(placement.replicas) and not set(live) <= set(placement.replicas)


def _elsewhere(rng: random.Random, placement: PartitionPlacement, live: list[int]) -> tuple[int, ...]:
    """Draw as many live nodes as there are replicas, in any order, with one new node among them."""
    new = rng.choice([node_id for node_id in live if node_id not in placement.replicas])
    others = rng.sample([node_id for node_id in live if node_id != new], len(placement.replicas) - 1)
    return tuple(rng.sample([new, *others], len(placement.replicas)))


def _others_in_sync(placement: PartitionPlacement) -> list[int]:
    if placement.leader is None:
        return []
    return [node_id for node_id in placement.replicas if node_id in placement.isr and node_id != placement.leader]


def _led_by(leader: int, placement: PartitionPlacement) -> tuple[int, ...]:
    return (leader, *(node_id for node_id in placement.replicas if node_id != leader))


FAULTS: tuple[Fault, ...] = (AddNode(), MoveReplicas(), DrainNode(), Decommission(), LeaderTransfer())
