"""Faults that kill or freeze the coordinator of a queue (Kafka's share group). They need a workload with queues."""

import random

from penstock.chaos.faults.base import Fault, Params, Shape, Site
from penstock.chaos.faults.choosing import Chosen
from penstock.chaos.faults.process import EndFault, PauseFault
from penstock.chaos.faults.targets import draw_order, running_in_order


def _without_queues(site: Site) -> str | None:
    return None if site.queues else "the workload has no queues"


def _draw(rng: random.Random, shape: Shape) -> Params:
    """Draw a queue, as a position among all queues, and an order of nodes."""
    # The factor keeps the rounded position below 1, so that it always gives a valid index.
    return {"queue": round(rng.random() * 0.999, 3), **draw_order(rng, shape)}


async def _coordinator(site: Site, params: Params) -> Chosen:
    """Return the coordinator of the drawn queue, or the first running node of the order."""
    queue = site.queues[int(params["queue"] * len(site.queues))]
    running_nodes = await running_in_order(site, params)
    node_id = await site.roles.queue_coordinator(queue)
    if node_id in running_nodes:
        return [node_id], f"coordinates queue {queue}"
    return running_nodes[:1], "drawn: no coordinator is known"


class KillQueueCoordinator(EndFault):
    """A killed coordinator: the next one must know every lease and every settlement."""

    name = "kill-queue-node"
    summary = "kill -9 the coordinator of a queue; start it again"

    def missing(self, site: Site) -> str | None:
        """As Fault."""
        return _without_queues(site) or super().missing(site)

    def draw(self, rng: random.Random, shape: Shape) -> Params:
        """As Fault."""
        return _draw(rng, shape)

    async def choose(self, site: Site, params: Params) -> Chosen:
        """As ProcessFault."""
        return await _coordinator(site, params)


class PauseQueueCoordinator(PauseFault):
    """A frozen coordinator, which resumes with pending calls, and with leases that its successor has ended."""

    name = "pause-queue-node"
    summary = "freeze (SIGSTOP) the coordinator of a queue for longer than its session timeout"

    def missing(self, site: Site) -> str | None:
        """As Fault."""
        return _without_queues(site) or super().missing(site)

    def draw(self, rng: random.Random, shape: Shape) -> Params:
        """As Fault."""
        return _draw(rng, shape)

    async def choose(self, site: Site, params: Params) -> Chosen:
        """As ProcessFault."""
        return await _coordinator(site, params)


FAULTS: tuple[Fault, ...] = (KillQueueCoordinator(), PauseQueueCoordinator())
