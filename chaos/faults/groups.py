"""Faults of consumer groups: a killed or frozen coordinator, and constant rebalances. The workload must have groups."""

import asyncio
import random
from typing import ClassVar

from penstock.chaos.faults.base import Effect, Fault, FaultError, Group, Hit, Injected, Params, Shape, Site
from penstock.chaos.faults.choosing import Chosen
from penstock.chaos.faults.process import EndFault, PauseFault
from penstock.chaos.faults.storms import RebalanceStormMembers
from penstock.chaos.faults.targets import draw_order, running_in_order

STORM_HZ = 10.0
"""How many members join each second, and leave again."""
STAYS_S = (0.05, 0.6)
"""How long a member stays."""


def _without_groups(site: Site) -> str | None:
    return None if site.groups else "the workload has no consumer groups"


def _group(site: Site, params: Params) -> Group:
    return site.groups[int(params["group"] * len(site.groups))]


def _draw(rng: random.Random, shape: Shape) -> Params:
    """Draw a group, as a position among all groups, and an order of nodes."""
    # The factor keeps the rounded position below 1, so that it always gives a valid index.
    return {"group": round(rng.random() * 0.999, 3), **draw_order(rng, shape)}


async def _coordinator(site: Site, params: Params) -> Chosen:
    """Return the coordinator of the drawn group, or the first running node of the order."""
    group = _group(site, params)
    running_nodes = await running_in_order(site, params)
    node_id = await site.roles.coordinator(group.name)
    if node_id in running_nodes:
        return [node_id], f"coordinates group {group.name}"
    return running_nodes[:1], "drawn: no coordinator is known"


class KillCoordinator(EndFault):
    """A killed coordinator: the next one must know every member and every commit."""

    name = "kill-coordinator"
    summary = "kill -9 the coordinator of a consumer group; start it again"

    def missing(self, site: Site) -> str | None:
        """As Fault."""
        return _without_groups(site) or super().missing(site)

    def draw(self, rng: random.Random, shape: Shape) -> Params:
        """As Fault."""
        return _draw(rng, shape)

    async def choose(self, site: Site, params: Params) -> Chosen:
        """As ProcessFault."""
        return await _coordinator(site, params)


class PauseCoordinator(PauseFault):
    """A frozen coordinator, which does not notice that it was replaced."""

    name = "pause-coordinator"
    summary = "freeze (SIGSTOP) the coordinator of a consumer group for longer than its session timeout"

    def missing(self, site: Site) -> str | None:
        """As Fault."""
        return _without_groups(site) or super().missing(site)

    def draw(self, rng: random.Random, shape: Shape) -> Params:
        """As Fault."""
        return _draw(rng, shape)

    async def choose(self, site: Site, params: Params) -> Chosen:
        """As ProcessFault."""
        return await _coordinator(site, params)


class RebalanceStorm:
    """A group whose members change several times a second."""

    name: ClassVar[str] = "rebalance-storm"
    summary: ClassVar[str] = f"members join a consumer group and leave it, {STORM_HZ:g} times a second"

    def missing(self, site: Site) -> str | None:
        """As Fault."""
        return _without_groups(site)

    def draw(self, rng: random.Random, shape: Shape) -> Params:
        """As Fault."""
        return {**_draw(rng, shape), "seed": rng.randrange(1 << 30)}

    async def inject(self, site: Site, params: Params) -> Injected:
        """As Fault."""
        group = _group(site, params)
        node_ids = await running_in_order(site, params)
        addresses = {node_id: site.cluster.client_address(node_id) for node_id in node_ids}
        storm = RebalanceStormMembers(addresses, group, random.Random(params["seed"]))  # noqa: S311  repeatable, not secret
        return _Storming(storm, group)


class _Storming:
    """A storm in progress."""

    def __init__(self, storm: RebalanceStormMembers, group: Group) -> None:
        detail = f"members join group {group.name} and leave it, {STORM_HZ:g} times a second"
        self.effect = Effect(detail)
        self._storm = storm
        self._task = asyncio.create_task(storm.rage(STORM_HZ, STAYS_S))

    async def heal(self) -> Hit:
        """End the storm; all its members leave."""
        self._task.cancel()
        (outcome,) = await asyncio.gather(self._task, return_exceptions=True)
        await self._storm.close()
        if isinstance(outcome, Exception):
            raise FaultError(f"the storm has ended: {type(outcome).__name__}: {outcome}")
        return self._storm.hit()


FAULTS: tuple[Fault, ...] = (KillCoordinator(), PauseCoordinator(), RebalanceStorm())
