"""Faults that fill a disk, or make its syncs fail or slow. Other disk faults are in `power` and `disk_loss`.

`base` defines `Fault`, whose methods are marked "As Fault" here, and `Hit`: whether a fault had an effect.
"""

import asyncio
import random
from abc import ABC, abstractmethod
from collections.abc import Sequence
from typing import ClassVar

from penstock.chaos.cluster import Action
from penstock.chaos.disks import DiskError, Disks
from penstock.chaos.faults import choosing
from penstock.chaos.faults.base import Effect, Fault, FaultError, Hit, Injected, Params, Shape, Site
from penstock.chaos.faults.choosing import Chosen
from penstock.chaos.faults.disk_loss import BitFlips, LostDisk, Truncation
from penstock.chaos.faults.node_logs import LogSince
from penstock.chaos.faults.power import PowerLossAll, PowerLossNode
from penstock.chaos.faults.repair import blocking, choose_one, disks_of, draw_one, missing_here
from penstock.chaos.faults.targets import goes_on, named, running, start_missing
from penstock.chaos.shims.faulty_disk import FOREVER, FaultyDisk

LEAVE_BYTES = (0, 0, 1 << 16, 1 << 20)
"""Free space on a full disk, mostly none. More could stay unnoticed: a node checks its disk only every 16 MiB."""
FULL_WORDS = ("appends are refused",)
"""Words in the log of a node that has noticed that its disk is full."""
FAIL_SYNCS = (1, 3, FOREVER)
"""How many syncs fail. One of these is drawn."""
FAIL_AFTER = 20
"""At most this many syncs succeed before the first one fails."""
DELAYS_MS = (20, 1000)
SHARED_DELAY_MS = 1_600
"""A commit of the Raft journal has two syncs, and so outlasts the default election and session timeouts."""


class _Full(ABC):
    """The base of the faults that fill disks to the last block."""

    name: ClassVar[str]
    summary: ClassVar[str]

    def missing(self, site: Site) -> str | None:
        """As Fault."""
        return missing_here(site, Disks.missing_fill)

    def draw(self, rng: random.Random, shape: Shape) -> Params:
        """As Fault."""
        return {**draw_one(rng, shape), "leave_bytes": rng.choice(LEAVE_BYTES)}

    @abstractmethod
    async def choose(self, site: Site, params: Params) -> Chosen:
        """Return the nodes and the reason for the choice. Raises FaultError if none is running."""

    async def inject(self, site: Site, params: Params) -> Injected:
        """As Fault. If only one node is full, the others continue: it gives up its leaderships and leaves the ISRs."""
        nodes, why = await self.choose(site, params)
        return await fill_disks(site, nodes, int(params["leave_bytes"]), why)


async def fill_disks(site: Site, nodes: Sequence[int], leave_bytes: int, why: str) -> Injected:
    """Fill the disks of these nodes, until the result is healed. Raises FaultError."""
    disks = disks_of(site)
    detail = f"the disk of {named(nodes)} filled up to {leave_bytes} bytes: {why}"
    full = _Filled(site, Effect(detail, tuple(nodes), await goes_on(site.cluster, nodes)))
    try:
        async with asyncio.TaskGroup() as group:
            filling = [group.create_task(blocking(disks.fill, node_id, leave_bytes)) for node_id in nodes]
    except BaseExceptionGroup as errors:
        await full.heal()
        raise FaultError(str(errors.exceptions[0])) from errors
    except asyncio.CancelledError:
        await full.heal()
        raise
    full.left = [task.result() for task in filling]
    return full


class _Filled:
    """Nodes whose disks are full."""

    def __init__(self, site: Site, effect: Effect) -> None:
        self.effect = effect
        self.left: list[int] = []
        """The free bytes that were left on each disk."""
        self._site = site
        self._logs = [LogSince(site.cluster.log_path(node_id)) for node_id in effect.nodes]

    async def heal(self) -> Hit:
        """Free the space again."""
        disks, nodes = disks_of(self._site), self.effect.nodes
        refused = [await asyncio.to_thread(log.said, FULL_WORDS) for log in self._logs]
        for node_id in nodes:
            await blocking(disks.unfill, node_id)
        started = await start_missing(self._site.cluster, nodes)
        evidence = f"{self.left} bytes were free; {sum(map(bool, refused))} of {len(nodes)} nodes refused appends"
        return Hit(any(refused), evidence + (f"; {named(started)} had ended" if started else ""))


class DiskFull(_Full):
    """One node has a full disk."""

    name = "disk-full"
    summary = "fill the disk of one node; later free the space again"

    async def choose(self, site: Site, params: Params) -> Chosen:
        """As _Full."""
        return await choose_one(site, params)


class DiskFullAll(_Full):
    """All nodes have full disks."""

    name = "disk-full-all"
    summary = "fill the disks of all nodes; later free the space again"

    async def choose(self, site: Site, params: Params) -> Chosen:
        """As _Full."""
        return await choosing.everybody(site, params)


class _Syncs(ABC):
    """The base of the faults in which syncs of one node's disk fail or are slow."""

    name: ClassVar[str]
    summary: ClassVar[str]

    def missing(self, site: Site) -> str | None:
        """As Fault."""
        return missing_here(site, lambda disks: disks.preloads.missing_disk, Action.START)

    @abstractmethod
    def draw(self, rng: random.Random, shape: Shape) -> Params:
        """As Fault."""

    @abstractmethod
    def begin(self, disk: FaultyDisk, params: Params) -> str:
        """Start the fault and return a description."""

    async def inject(self, site: Site, params: Params) -> Injected:
        """As Fault."""
        nodes, why = await choose_one(site, params)
        disk = faulty_disk_of(site, nodes[0])
        keeps_majority = await goes_on(site.cluster, nodes)
        before = disk.counts()
        detail = f"{self.begin(disk, params)} on {named(nodes)}: {why}"
        return _BadSyncs(site, disk, Effect(detail, tuple(nodes), keeps_majority), before.failed + before.delayed)


def faulty_disk_of(site: Site, node_id: int) -> FaultyDisk:
    """Return the control of a node's disk. Raises FaultError."""
    try:
        disk = disks_of(site).preload(node_id).disk
    except DiskError as error:
        raise FaultError(str(error)) from error
    if disk is None:
        raise FaultError(f"node {node_id} was started without the library that makes its disk fail")
    return disk


class _BadSyncs:
    """A node whose disk fails or is slow."""

    def __init__(self, site: Site, disk: FaultyDisk, effect: Effect, before: int) -> None:
        self.effect = effect
        self._site = site
        self._disk = disk
        self._before = before
        """How many syncs had failed or were delayed before this fault."""

    async def heal(self) -> Hit:
        """Repair the disk, and start the node if it has ended itself (docs/operations/start.md: exit code 70)."""
        self._disk.heal()
        counts = self._disk.counts()
        still_running = await running(self._site.cluster, self.effect.nodes)
        await start_missing(self._site.cluster, self.effect.nodes)
        hits = counts.failed + counts.delayed - self._before
        state = "the node kept running" if still_running else "the node had ended"
        return Hit(hits > 0, f"{hits} syncs failed or were delayed; {state}")


class FsyncErrors(_Syncs):
    """Syncs fail with EIO, after which nobody knows what is durable."""

    name = "fsync-errors"
    summary = "fsync, fdatasync and synchronous writes of one node fail with EIO; restart the node if it ends itself"

    def draw(self, rng: random.Random, shape: Shape) -> Params:
        """As Fault."""
        return {**draw_one(rng, shape), "syncs": rng.choice(FAIL_SYNCS), "after": rng.randrange(FAIL_AFTER)}

    def begin(self, disk: FaultyDisk, params: Params) -> str:
        """As _Syncs."""
        syncs, after = int(params["syncs"]), int(params["after"])
        disk.fail(syncs, after)
        return f"{'all syncs' if syncs == FOREVER else f'{syncs} syncs'} fail after {after} more"


class SlowDisk(_Syncs):
    """A slow disk."""

    name = "slow-disk"
    summary = "each sync of one node takes up to a second longer"

    def draw(self, rng: random.Random, shape: Shape) -> Params:
        """As Fault."""
        return {**draw_one(rng, shape), "delay_ms": rng.randint(*DELAYS_MS)}

    def begin(self, disk: FaultyDisk, params: Params) -> str:
        """As _Syncs."""
        disk.delay(params["delay_ms"])
        return f"each sync takes {params['delay_ms']} ms longer"


class SlowDisksAll(SlowDisk):
    """Storage that all nodes share is slow."""

    name = "slow-disks-all"
    summary = "each sync of every node takes 1.6 s longer"

    def draw(self, rng: random.Random, shape: Shape) -> Params:
        """As Fault."""
        return {**super().draw(rng, shape), "delay_ms": SHARED_DELAY_MS}

    async def inject(self, site: Site, params: Params) -> Injected:
        """As Fault."""
        disks = {
            node_id: faulty_disk_of(site, node_id) for node_id in await running(site.cluster, site.cluster.node_ids)
        }
        before = sum(disk.counts().delayed for disk in disks.values())
        details = {self.begin(disk, params) for disk in disks.values()}
        return _SlowSyncs(list(disks.values()), Effect(f"{', '.join(details)} on all nodes", tuple(disks)), before)


class _SlowSyncs:
    """Several slow disks. `before` is how many of their syncs were delayed before this fault."""

    def __init__(self, disks: list[FaultyDisk], effect: Effect, before: int) -> None:
        self.effect = effect
        self._disks = disks
        self._before = before

    async def heal(self) -> Hit:
        """As Injected."""
        for disk in self._disks:
            disk.heal()
        hits = sum(disk.counts().delayed for disk in self._disks) - self._before
        return Hit(hits > 0, f"{hits} syncs were delayed")


FAULTS: tuple[Fault, ...] = (
    PowerLossNode(),
    PowerLossAll(),
    DiskFull(),
    DiskFullAll(),
    FsyncErrors(),
    SlowDisk(),
    BitFlips(),
    Truncation(),
    LostDisk(),
)
