"""Common parts of the process and membership faults: choosing nodes, and stopping and starting them."""

import asyncio
import random
from collections.abc import Awaitable, Collection, Iterable

from penstock.chaos.cluster import Action, Cluster, ClusterError
from penstock.chaos.faults.base import FaultError, Params, Shape, Site
from penstock.chaos.roles import ASK_TIMEOUT_MS
from penstock.client import Admin, PenstockError

NODES_DOWN = 1
"""How many nodes may be down so that every partition has min_insync_replicas (2) of its 3 replicas."""
POLL_S = 0.1


def majority_without(voters: Collection[int], away: Collection[int]) -> bool:
    """Whether a majority of voters and min_insync replicas of each partition work without these nodes."""
    remaining = set(voters).difference(away)
    return 2 * len(remaining) > len(voters) and len(set(away)) <= NODES_DOWN


def draw_order(rng: random.Random, shape: Shape) -> Params:
    """Draw a random order of the nodes. A fault takes the first one if it cannot find the node with a role."""
    return {"order": rng.sample(shape.nodes, len(shape.nodes))}


def needs(site: Site, *actions: Action) -> str | None:
    """Return which action is not possible here, and why, or None."""
    return next((reason for action in actions if (reason := site.cluster.missing(action))), None)


async def running(cluster: Cluster, node_ids: Iterable[int]) -> list[int]:
    """Return the running nodes, in the given order."""
    nodes = tuple(node_ids)
    answers = await asyncio.gather(*(cluster.is_running(node_id) for node_id in nodes))
    return [node_id for node_id, runs in zip(nodes, answers, strict=True) if runs]


async def running_in_order(site: Site, params: Params) -> list[int]:
    """Return the running nodes in the drawn order. Raises FaultError if none is running."""
    order = [int(node_id) for node_id in params["order"]]
    known = set(site.cluster.node_ids)
    running_nodes = await running(site.cluster, [node_id for node_id in order if node_id in known])
    if not running_nodes:
        raise FaultError("no node is running")
    return running_nodes


async def do_all(cluster: Cluster, action: Action, node_ids: Iterable[int]) -> None:
    """Perform the action on all these nodes at once. When all are done, raises the first ClusterError, if any.

    It is no error if an overlapping fault has ended a node meanwhile.
    """
    await _all_of([_do_unless(cluster, action, node_id, runs=False) for node_id in node_ids])


async def start_missing(cluster: Cluster, node_ids: Iterable[int]) -> list[int]:
    """Start the nodes that are not running, and return them. At the end, raises the first ClusterError, if any."""
    nodes = tuple(node_ids)
    running_nodes = set(await running(cluster, nodes))
    down = [node_id for node_id in nodes if node_id not in running_nodes]
    await _all_of([_do_unless(cluster, Action.START, node_id, runs=True) for node_id in down])
    return down


async def resume(cluster: Cluster, node_ids: Iterable[int]) -> None:
    """Resume the nodes that exist. At the end, raises the first ClusterError, if any."""
    running_nodes = await running(cluster, node_ids)
    await _all_of([_do_unless(cluster, Action.RESUME, node_id, runs=False) for node_id in running_nodes])


async def answering(site: Site, node_ids: Iterable[int]) -> list[int]:
    """Return the nodes that answer clients, in the given order."""
    nodes = tuple(node_ids)
    answers = await asyncio.gather(*(site.roles.describe([node_id]) for node_id in nodes))
    return [node_id for node_id, answer in zip(nodes, answers, strict=True) if answer is not None]


async def _do_unless(cluster: Cluster, action: Action, node_id: int, *, runs: bool) -> None:
    """Perform the action. Ignore an error if `is_running` then equals `runs`: another fault has got there first."""
    try:
        await cluster.do(action, node_id)
    except ClusterError:
        if await cluster.is_running(node_id) is not runs:
            raise


async def _all_of(works: Iterable[Awaitable[None]]) -> None:
    outcomes = await asyncio.gather(*works, return_exceptions=True)
    for outcome in outcomes:
        if isinstance(outcome, BaseException):
            raise outcome


async def goes_on(cluster: Cluster, hit: Collection[int]) -> bool:
    """Whether the cluster keeps working without the nodes in `hit` and the voters that are already down."""
    running_nodes = await running(cluster, cluster.voters)
    return majority_without(cluster.voters, {*hit, *set(cluster.voters).difference(running_nodes)})


def named(node_ids: Iterable[int]) -> str:
    """Return "node 2" or "nodes 1, 3"."""
    nodes = sorted(node_ids)
    return f"node{'s' if len(nodes) != 1 else ''} {', '.join(map(str, nodes)) or '(none)'}"


async def until_healthy(cluster: Cluster, node_ids: Iterable[int]) -> None:
    """Wait until each of these nodes reports all partitions served and fully replicated. The caller sets a timeout."""
    for node_id in node_ids:
        while not await _shows_health(cluster, node_id):  # noqa: ASYNC110  it is another process's state
            await asyncio.sleep(POLL_S)


async def _shows_health(cluster: Cluster, node_id: int) -> bool:
    try:
        async with Admin(cluster.client_address(node_id), timeout_ms=ASK_TIMEOUT_MS) as admin:
            return (await admin.health()).healthy
    except PenstockError:
        return False
