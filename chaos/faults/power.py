"""Faults that simulate power failures: the disk stops, the process ends, and everything that was not synced is lost.

First all disks lose power at the same moment, then the processes are killed. What a node acknowledged in between was
synced before. Healing mounts the disks as they are then, and starts the nodes.
"""

import asyncio
import contextlib
import random
from abc import ABC, abstractmethod
from collections.abc import Iterable, Mapping
from pathlib import Path
from typing import ClassVar

from penstock.chaos.cluster import Action, ClusterError
from penstock.chaos.disks import Disks
from penstock.chaos.faults import choosing
from penstock.chaos.faults.base import Effect, FaultError, Hit, Injected, Params, Shape, Site
from penstock.chaos.faults.choosing import Chosen
from penstock.chaos.faults.repair import blocking, choose_one, disks_of, draw_one, missing_here, while_down
from penstock.chaos.faults.targets import do_all, draw_order, goes_on, named, running, start_missing

BACK_TIMEOUT_S = 5.0
"""How long a disk may stay in use before its node is killed again: another fault may have started it."""
type Files = Mapping[Path, tuple[int, int, int]]
"""Size, blocks and modification time of each file."""


class _PowerLoss(ABC):
    """The base of the faults in which some nodes lose power."""

    name: ClassVar[str]
    summary: ClassVar[str]

    def missing(self, site: Site) -> str | None:
        """As Fault."""
        return missing_here(site, Disks.missing_power_loss, Action.KILL, Action.START)

    def draw(self, rng: random.Random, shape: Shape) -> Params:
        """As Fault."""
        return draw_one(rng, shape)

    @abstractmethod
    async def choose(self, site: Site, params: Params) -> Chosen:
        """Return the nodes and the reason for the choice. Raises FaultError if none is running."""

    async def inject(self, site: Site, params: Params) -> Injected:
        """As Fault."""
        nodes, why = await self.choose(site, params)
        disks, were_running = disks_of(site), await running(site.cluster, nodes)
        effect = Effect(f"power of {named(nodes)} lost: {why}", tuple(nodes), await goes_on(site.cluster, nodes))
        files_before = await blocking(_files, disks, nodes)
        powered_off = _PoweredOff(site, effect, were_running, files_before)
        try:
            await blocking(disks.power_loss, nodes)
            await do_all(site.cluster, Action.KILL, were_running)
        except FaultError, ClusterError, asyncio.CancelledError:
            await powered_off.heal()
            raise
        return powered_off


class _PoweredOff:
    """Nodes without power."""

    def __init__(self, site: Site, effect: Effect, were_there: list[int], seen: Files) -> None:
        self.effect = effect
        self._site = site
        self._disks = disks_of(site)
        self._were_there = were_there
        self._before = seen

    async def heal(self) -> Hit:
        """Restore power and start the nodes."""
        nodes = self.effect.nodes
        unpowered = [node_id for node_id in nodes if self._disks.is_dark(node_id)]
        for node_id in unpowered:
            await self._restore_power(node_id)
        files = await blocking(_files, self._disks, unpowered)
        changed = sum(files.get(path) != stat for path, stat in self._before.items())
        segments = sum(path.parent.name == "segments" for path in self._before)
        await start_missing(self._site.cluster, nodes)
        evidence = (
            f"{len(self._were_there)} of {len(nodes)} nodes were running, {len(unpowered)} disks were without power; "
            f"{changed} of {len(self._before)} files differ from what was seen just before, {segments} were segments"
        )
        return Hit(bool(unpowered and self._were_there), evidence)

    async def _restore_power(self, node_id: int) -> None:
        await while_down(self._site, node_id, lambda: blocking(self._disks.power_back, node_id, BACK_TIMEOUT_S))


def _files(disks: Disks, node_ids: Iterable[int]) -> Files:
    files: dict[Path, tuple[int, int, int]] = {}
    for node_id in node_ids:
        for path in disks.data_dir(node_id).rglob("*"):
            with contextlib.suppress(FileNotFoundError):  # a running node removes segments
                stat = path.stat()
                files[path] = (stat.st_size, stat.st_blocks, stat.st_mtime_ns)
    return files


class PowerLossNode(_PowerLoss):
    """One node loses power."""

    name = "power-loss-node"
    summary = "one node loses power and everything that was not synced; start it again"

    async def choose(self, site: Site, params: Params) -> Chosen:
        """As _PowerLoss."""
        return await choose_one(site, params)


class PowerLossAll(_PowerLoss):
    """All nodes lose power. Only synced data is left."""

    name = "power-loss-all"
    summary = "all nodes lose power at once, and everything that was not synced; start them again"

    def draw(self, rng: random.Random, shape: Shape) -> Params:
        """As Fault."""
        return draw_order(rng, shape)

    async def choose(self, site: Site, params: Params) -> Chosen:
        """As _PowerLoss."""
        return await choosing.everybody(site, params)
