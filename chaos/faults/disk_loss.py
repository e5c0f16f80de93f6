"""Faults that lose or damage the data of one node. Healing replaces the disk, as an operator does (`format --join`).

Only one disk is lost at a time: before the next one, the cluster must be healthy. The guarantee does not cover a second
lost disk (docs/operations/configuration.md, Durability).
"""

import asyncio
import random
from abc import ABC, abstractmethod
from typing import ClassVar

from penstock.chaos.cluster import Action, ClusterError
from penstock.chaos.damage import Damage
from penstock.chaos.disks import Disks
from penstock.chaos.faults.base import Effect, FaultError, Hit, Injected, Params, Shape, Site
from penstock.chaos.faults.choosing import few_voters
from penstock.chaos.faults.node_logs import LogSince
from penstock.chaos.faults.repair import blocking, choose_one, disks_of, draw_one, missing_here, while_down
from penstock.chaos.faults.targets import goes_on, named, start_missing, until_healthy

WHOLE_TIMEOUT_S = 60.0
"""How long to wait for a healthy cluster before a disk is lost."""
SEED_BITS = 32
DAMAGE_WORDS = ("damaged", "CORRUPTED", "holds no store", "the node must end")
"""Words in the log of a node that finds its data damaged or missing."""


class _DiskLoss(ABC):
    """The base of the faults in which one node loses its data."""

    name: ClassVar[str]
    summary: ClassVar[str]

    def missing(self, site: Site) -> str | None:
        """As Fault."""
        actions = (Action.KILL, Action.REPLACE, Action.START)
        return missing_here(site, lambda _: None, *actions) or few_voters(site)

    def draw(self, rng: random.Random, shape: Shape) -> Params:
        """As Fault."""
        return {**draw_one(rng, shape), "seed": rng.getrandbits(SEED_BITS)}

    async def inject(self, site: Site, params: Params) -> Injected:
        """As Fault."""
        await _wait_for_health(site)
        nodes, why = await choose_one(site, params)
        node_id, disks = nodes[0], disks_of(site)
        majority = await goes_on(site.cluster, nodes)
        await blocking(disks.lose, node_id)
        lost = _Lost(site, node_id)
        try:
            what = await while_down(site, node_id, lambda: blocking(self.lose, disks, node_id, params))
            await self.go_on(site, node_id)
        except FaultError, ClusterError, asyncio.CancelledError:
            await lost.heal()
            raise
        lost.effect = Effect(f"the disk of {named(nodes)} ({why}): {what}", tuple(nodes), majority)
        return lost

    @abstractmethod
    def lose(self, disks: Disks, node_id: int, params: Params) -> str:
        """Lose or damage the data, and return a description. Raises DiskError if that is not possible. Blocks."""

    @abstractmethod
    async def go_on(self, site: Site, node_id: int) -> None:
        """Start the node again, or not, as the fault requires."""


async def _wait_for_health(site: Site) -> None:
    try:
        async with asyncio.timeout(WHOLE_TIMEOUT_S):
            await until_healthy(site.cluster, site.cluster.voters)
    except TimeoutError:
        text = f"the cluster is not healthy after {WHOLE_TIMEOUT_S:.0f} s; the guarantee does not cover a lost disk now"
        raise FaultError(text) from None


class _Lost:
    """A node whose data is lost or damaged."""

    def __init__(self, site: Site, node_id: int) -> None:
        self.effect = Effect("")
        self._site = site
        self._node_id = node_id
        self._log = LogSince(site.cluster.log_path(node_id))

    async def heal(self) -> Hit:
        """Replace the disk."""
        cluster, disks = self._site.cluster, disks_of(self._site)
        was_running = await cluster.is_running(self._node_id)
        damage_lines = await asyncio.to_thread(self._log.said, DAMAGE_WORDS)

        async def replace() -> None:
            await blocking(disks.wipe, self._node_id)
            await cluster.do(Action.REPLACE, self._node_id)

        await while_down(self._site, self._node_id, replace)
        await start_missing(cluster, [self._node_id])
        disks.regain(self._node_id)
        state = "was running" if was_running else "was not running"
        log_text = "reported the damage in its log" if damage_lines else "reported no damage"
        return Hit(
            hit=True, evidence=f"{self.effect.detail}; the node {state} when its disk was replaced, and {log_text}"
        )


class _Damaged(_DiskLoss):
    """Starts a node with damaged data. The node must refuse to start, end itself, or never return wrong data."""

    how: ClassVar[Damage]

    def lose(self, disks: Disks, node_id: int, params: Params) -> str:
        """As _DiskLoss."""
        done = disks.damage(node_id, self.how, random.Random(params["seed"]))  # noqa: S311  reproducible choices
        return f"{done.path.relative_to(disks.data_dir(node_id))}: {done.detail}"

    async def go_on(self, site: Site, node_id: int) -> None:
        """As _DiskLoss."""
        await start_missing(site.cluster, [node_id])


class BitFlips(_Damaged):
    """Flipped bits in a data file."""

    name = "bit-flips"
    summary = "kill a node, flip bits in one of its data files, and start it; later replace its disk"
    how = Damage.BIT_FLIPS


class Truncation(_Damaged):
    """A truncated data file."""

    name = "truncation"
    summary = "kill a node, truncate one of its data files, and start it; later replace its disk"
    how = Damage.TRUNCATION


class LostDisk(_DiskLoss):
    """All data is lost."""

    name = "lost-disk"
    summary = "kill a node and remove its data; later replace its disk"

    def lose(self, disks: Disks, node_id: int, params: Params) -> str:
        """As _DiskLoss."""
        del params
        disks.wipe(node_id)
        return "its data is gone"

    async def go_on(self, site: Site, node_id: int) -> None:
        """As _DiskLoss. The node stays down until its disk is replaced."""
