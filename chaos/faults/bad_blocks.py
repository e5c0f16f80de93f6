"""Damages the segments of all nodes while they run, and kills nodes or cuts their power while they repair."""

import asyncio
import random
import time
from dataclasses import replace
from typing import ClassVar

from penstock.chaos.damage import damage_replicas
from penstock.chaos.faults.base import Effect, Fault, FaultError, Hit, Injected, Params, Shape, Site
from penstock.chaos.faults.node_logs import LogSince
from penstock.chaos.faults.power import PowerLossAll, PowerLossNode
from penstock.chaos.faults.process import KillAll, KillNode
from penstock.chaos.faults.repair import blocking, disks_of, draw_one, missing_here
from penstock.chaos.faults.targets import POLL_S, named, running, start_missing
from penstock.client import Admin, PenstockError

REPLICAS, WHOLE_TIMEOUT_S = 3, 120.0
CRASHES: dict[str, Fault] = {one.name: one for one in (KillNode(), KillAll(), PowerLossNode(), PowerLossAll())}
FOUND, REPAIRED = "repairing them", "repaired the damage"
"""Words in a node's log when it has found damage, and when it has repaired it."""


class BadBlocks:
    """Damages blocks on all nodes, which must repair them by themselves. It begins only when all stores are intact."""

    name: ClassVar[str] = "bad-blocks"
    summary: ClassVar[str] = "damage segments of all running nodes; mostly kill some or cut their power in the repairs"

    def missing(self, site: Site) -> str | None:
        """As Fault."""
        return missing_here(site, lambda _: None if len(site.cluster.node_ids) == REPLICAS else "it needs three nodes")

    def draw(self, rng: random.Random, shape: Shape) -> Params:
        """As Fault. The same parameters choose the node that crashes."""
        return {**draw_one(rng, shape), "seed": rng.getrandbits(32), "crash": rng.choice([None, *CRASHES])}

    async def inject(self, site: Site, params: Params) -> Injected:
        """As Fault. The crash comes when all nodes have found damage, or one has repaired some."""
        if problem := await _until_intact(site):
            raise FaultError(f"more damage could cost a record its last copy: {problem}")
        damaged, rng = _Damaged(site), random.Random(params["seed"])  # noqa: S311  reproducible choices
        folders = {node: disks_of(site).data_dir(node) / "store" / "segments" for node in params["order"]}
        damaged.effect = Effect(detail := await blocking(damage_replicas, folders, rng))
        if (crash := CRASHES.get(params["crash"])) and not crash.missing(site):
            checks = asyncio.create_task(_until_intact(site))
            while not (checks.done() or all(damaged.said(FOUND)) or any(damaged.said(REPAIRED))):
                await asyncio.wait([checks], timeout=POLL_S / 10)
            checks.cancel()
            if len(await running(site.cluster, folders)) == REPLICAS:  # else the crash would hide that a node has ended
                damaged.crash = crashed = await crash.inject(site, params)
                damaged.effect = replace(crashed.effect, detail=f"{detail}; {crashed.effect.detail}")
        return damaged


class _Damaged:
    """Nodes with damaged segments."""

    def __init__(self, site: Site) -> None:
        self.effect, self._site = Effect(""), site
        self.crash: Injected | None = None
        self._logs = [LogSince(site.cluster.log_path(node)) for node in site.cluster.node_ids]

    async def heal(self) -> Hit:
        """Start the nodes that were crashed, and ask for checks until all are clean."""
        if self.crash is not None:
            await self.crash.heal()
        problem = await _until_intact(self._site)
        await start_missing(self._site.cluster, self._site.cluster.node_ids)
        evidence = f"the nodes logged {self.said(FOUND)} finds of damage and {self.said(REPAIRED)} repairs"
        return Hit(any(self.said(FOUND)), f"{evidence}; {problem or 'then checks left no damage'}", problem)

    def said(self, words: str) -> list[int]:
        """Count the lines with these words in each node's log."""
        return [log.said([words]) for log in self._logs]


async def _until_intact(site: Site) -> str:
    """Ask the nodes to check their stores until all are intact and healthy. Return why that failed, or ""."""
    nodes, until_s = site.cluster.node_ids, time.monotonic() + WHOLE_TIMEOUT_S
    while True:
        is_last = time.monotonic() > until_s  # so a check that is merely slow is no failure
        problem = "; ".join(filter(None, await asyncio.gather(*(_check(site, node) for node in nodes))))
        if ended := set(nodes).difference(await running(site.cluster, nodes)):
            return f"{named(ended)} ended"
        if is_last or not problem:
            return problem
        await asyncio.sleep(5 * POLL_S)


async def _check(site: Site, node: int) -> str:
    try:
        async with Admin(site.cluster.client_address(node)) as admin:
            problems = (await admin.check_store(node)).damaged or (await admin.health()).problems
    except PenstockError as error:
        return f"node {node} cannot check its store: {error}"
    return f"node {node} reports {problems[0]}" if problems else ""
