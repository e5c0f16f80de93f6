"""A locator for a node that has no controller, no rack and no transactional ids."""

from collections.abc import Awaitable, Callable
from typing import Any

from penstock.node.coordinators.transaction.owners import NO_OWNERS
from penstock.node.process.counters import NodeCounters
from penstock.node.requests.locator import PartitionLocator


async def _no_barrier(_: float) -> int:
    return 0


def lone_locator(
    node_id: int,
    view: Any,
    replicas: Any,
    serving: Callable[[], bool],
    barrier: Callable[[float], Awaitable[int]] = _no_barrier,
) -> PartitionLocator:
    return PartitionLocator(
        node_id, view, replicas, serving, barrier=barrier, counters=NodeCounters(), rack="", owners=NO_OWNERS
    )
