"""Chooses the nodes that a fault hits: by their role at the injection, or in the random order in `params["order"]`.

Each function returns at least one running node, and the reason for the choice. Raises FaultError if none is running.
"""

from penstock.chaos.faults.base import FaultError, Params, Site
from penstock.chaos.faults.targets import running_in_order

type Chosen = tuple[list[int], str]


async def leader(site: Site, params: Params) -> Chosen:
    """Return the node that leads most partitions."""
    running_nodes = await running_in_order(site, params)
    node_id = await site.roles.busiest_leader()
    return (
        ([node_id], "leads most partitions")
        if node_id in running_nodes
        else (running_nodes[:1], "drawn: no leader is known")
    )


async def controller(site: Site, params: Params) -> Chosen:
    """Return the controller."""
    running_nodes = await running_in_order(site, params)
    node_id = await site.roles.controller()
    return (
        ([node_id], "the controller")
        if node_id in running_nodes
        else (running_nodes[:1], "drawn: no controller is known")
    )


async def follower(site: Site, params: Params) -> Chosen:
    """Return a node that is neither the controller nor the leader of most partitions."""
    running_nodes = await running_in_order(site, params)
    leading = {await site.roles.controller(), await site.roles.busiest_leader()}
    if None in leading:
        return running_nodes[:1], "drawn: who leads is not known"
    others = [node_id for node_id in running_nodes if node_id not in leading]
    return (
        (others[:1], "neither leads most nor controls")
        if others
        else (running_nodes[:1], "drawn: no other node is running")
    )


async def drawn(site: Site, params: Params) -> Chosen:
    """Return the first running node of the order."""
    return (await running_in_order(site, params))[:1], "drawn"


async def minority(site: Site, params: Params) -> Chosen:
    """Return the largest minority of voters. `few_voters` says if there is none."""
    voters = site.cluster.voters
    chosen = await _voters(site, params, (len(voters) - 1) // 2)
    return chosen, f"{len(chosen)} of {len(voters)} voters"


async def majority(site: Site, params: Params) -> Chosen:
    """Return the smallest majority of voters."""
    voters = site.cluster.voters
    chosen = await _voters(site, params, len(voters) // 2 + 1)
    return chosen, f"{len(chosen)} of {len(voters)} voters"


async def everybody(site: Site, params: Params) -> Chosen:
    """Return all running nodes."""
    return await running_in_order(site, params), "all that run"


def few_voters(site: Site) -> str | None:
    """Return why there is no minority of voters, or None."""
    count = len(site.cluster.voters)
    return None if count >= 3 else f"{count} voters have no minority"


async def _voters(site: Site, params: Params, count: int) -> list[int]:
    voters = set(site.cluster.voters)
    running_voters = [node_id for node_id in await running_in_order(site, params) if node_id in voters]
    if not running_voters:
        raise FaultError("no voter is running")
    return running_voters[:count]
