"""Common parts of the disk and clock faults: choosing a node, blocking calls, and work on a stopped node."""

import asyncio
import random
from collections.abc import Awaitable, Callable, Mapping

from penstock.chaos.cluster import Action
from penstock.chaos.disks import DiskError, Disks
from penstock.chaos.faults import choosing
from penstock.chaos.faults.base import FaultError, Params, Shape, Site
from penstock.chaos.faults.choosing import Chosen
from penstock.chaos.faults.targets import draw_order, needs
from penstock.chaos.mounts import MountError

ATTEMPTS = 5
"""How often `while_down` tries its work. An attempt fails if another fault starts the node at the same time."""
NOT_OURS = "the nodes' disks and processes are not this program's"
CHOICES: Mapping[str, Callable[[Site, Params], Awaitable[Chosen]]] = {
    "leader": choosing.leader,
    "follower": choosing.follower,
    "controller": choosing.controller,
    "drawn": choosing.drawn,
}


def draw_one(rng: random.Random, shape: Shape) -> dict[str, object]:
    """Draw a role, and an order of nodes in case the role is not known."""
    return {**draw_order(rng, shape), "who": rng.choice(sorted(CHOICES))}


async def choose_one(site: Site, params: Params) -> Chosen:
    """Return the drawn node, and the reason for the choice. Raises FaultError if none is running."""
    return await CHOICES[str(params["who"])](site, params)


def disks_of(site: Site) -> Disks:
    """Return the disks. Raises FaultError if this program does not control them."""
    if site.disks is None:
        raise FaultError(NOT_OURS)
    return site.disks


def missing_here(site: Site, reason: Callable[[Disks], str | None], *actions: Action) -> str | None:
    """Return what is missing, or None: control of the disks, what `reason` requires of them, or an action."""
    return NOT_OURS if site.disks is None else reason(site.disks) or needs(site, *actions)


async def blocking[**P, T](work: Callable[P, T], *args: P.args, **kwargs: P.kwargs) -> T:
    """Run blocking work in a thread. Errors of disks are raised as FaultError."""
    try:
        return await asyncio.to_thread(work, *args, **kwargs)
    except (DiskError, MountError, OSError) as error:
        raise FaultError(str(error)) from error


async def while_down[T](site: Site, node_id: int, work: Callable[[], Awaitable[T]]) -> T:
    """Kill the node and do work on its disk. Repeat this if another fault started the node meanwhile."""
    for attempt in range(ATTEMPTS):
        if await site.cluster.is_running(node_id):
            await site.cluster.do(Action.KILL, node_id)
        try:
            return await work()
        except FaultError:
            if attempt == ATTEMPTS - 1 or not await site.cluster.is_running(node_id):
                raise
    raise FaultError(f"node {node_id} is started again and again by other faults")
