"""A fault in which all disks but one are full, and replicas move to the node that has room (rule 122).

`base` defines `Fault`, whose methods are marked "As Fault" here.
"""

import asyncio
import random
from collections import Counter
from collections.abc import Callable
from dataclasses import replace
from typing import ClassVar

from penstock.chaos.cluster import Action
from penstock.chaos.disks import Disks
from penstock.chaos.faults.base import FaultError, Injected, Params, Shape, Site
from penstock.chaos.faults.disks import fill_disks
from penstock.chaos.faults.reassigning import (
    live_nodes,
    missing_addresses,
    missing_spare,
    reassign_some,
    settled,
    with_spare,
)
from penstock.chaos.faults.repair import missing_here
from penstock.chaos.faults.targets import POLL_S
from penstock.client import ClusterDescription

TIMEOUT_S = 90.0
"""How long the nodes may take to notice their full disks, and then the moves to end."""


class MoveOffFull:
    """Full nodes give replicas away. The injection fails unless the moves end while the disks are still full."""

    name: ClassVar[str] = "move-off-full"
    summary: ClassVar[str] = "fill all disks but one, and move replicas to that node; later free the space again"

    def missing(self, site: Site) -> str | None:
        """As Fault."""
        return missing_here(site, Disks.missing_fill, Action.START) or missing_addresses(site) or missing_spare(site)

    def draw(self, rng: random.Random, shape: Shape) -> Params:
        """As Fault."""
        del shape
        return {"seed": rng.getrandbits(32)}

    async def inject(self, site: Site, params: Params) -> Injected:
        """As Fault."""
        description = await with_spare(site)
        load = Counter(node_id for placement in settled(description) for node_id in placement.replicas)
        receiver, *others = sorted(live_nodes(description), key=load.__getitem__)
        filled = await fill_disks(site, others, 0, f"replicas move to node {receiver}")
        try:
            # One node may never notice: the partitions stop before it has to append anything.
            description = await _until(site, lambda now: _full_count(now) >= len(others) - 1, "too few nodes are full")
            await _give_away(site, description, receiver, random.Random(params["seed"]))  # noqa: S311  not secret
        except BaseException:
            await filled.heal()
            raise
        return filled


async def _give_away(site: Site, description: ClusterDescription, receiver: int, rng: random.Random) -> None:
    """Move one replica of each partition to the receiver, unless it has one, and wait for the end."""
    requested = []
    for placement in settled(description):
        if receiver not in placement.replicas:
            leaving = rng.choice(placement.replicas)
            target = tuple(receiver if node_id == leaving else node_id for node_id in placement.replicas)
            requested.append(replace(placement, target=target))
    targets = {placement.key: placement.target for placement in await reassign_some(site, requested)}

    def have_ended(now: ClusterDescription) -> bool:
        """The workload may delete topics meanwhile."""
        present = {(topic.topic_id, one.partition): one.replicas for topic in now.topics for one in topic.partitions}
        return all(present.get(key, target) == target for key, target in targets.items())

    await _until(site, have_ended, "moves have not ended")


def _full_count(description: ClusterDescription) -> int:
    return sum(broker.store_state == "full" for broker in description.brokers)


async def _until(site: Site, holds: Callable[[ClusterDescription], bool], problem: str) -> ClusterDescription:
    try:
        async with asyncio.timeout(TIMEOUT_S):
            while (description := await site.roles.describe()) is None or not holds(description):  # noqa: ASYNC110  polls
                await asyncio.sleep(POLL_S)
    except TimeoutError as error:
        raise FaultError(f"{problem} after {TIMEOUT_S:g} s") from error
    return description
