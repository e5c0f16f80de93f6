"""Faults of processes: nodes are killed, stopped or frozen. They are chosen by role, or in the order that was drawn.

Roles are looked up when the fault is injected. If a role is not known, the first running node of the order is taken,
and the detail says so. Healing starts or resumes the nodes, unless an overlapping fault has already done so.
"""

import asyncio
import random
from abc import ABC, abstractmethod
from typing import ClassVar

from penstock.chaos.cluster import Action, Cluster, ClusterError
from penstock.chaos.faults import choosing
from penstock.chaos.faults.base import Effect, Fault, Hit, Injected, Params, Shape, Site
from penstock.chaos.faults.choosing import Chosen
from penstock.chaos.faults.restarts import KillRepeatedly, RollingRestart
from penstock.chaos.faults.targets import (
    answering,
    do_all,
    draw_order,
    goes_on,
    named,
    needs,
    resume,
    running,
    start_missing,
)
from penstock.client import ClusterDescription


class _Ended:
    """Nodes that were killed or stopped."""

    def __init__(self, site: Site, effect: Effect, gone: list[int]) -> None:
        self.effect = effect
        self._site = site
        self._gone = gone

    async def heal(self) -> Hit:
        """Start the nodes."""
        nodes = self.effect.nodes
        started = await start_missing(self._site.cluster, nodes)
        evidence = f"{len(self._gone)} of {len(nodes)} nodes were running and were gone"
        by_others = set(self._gone).difference(started)
        return Hit(bool(self._gone), evidence + (f"; {named(by_others)} started by others" if by_others else ""))


class _Frozen:
    """Frozen nodes. Each gets a request, which it must not answer."""

    def __init__(self, site: Site, effect: Effect, served: list[int]) -> None:
        self.effect = effect
        self._site = site
        self._served = served
        self._questions = {
            node_id: asyncio.create_task(site.roles.describe([node_id])) for node_id in self.effect.nodes
        }

    async def heal(self) -> Hit:
        """Resume the nodes."""
        still_running = await running(self._site.cluster, self._served)
        silent = [node_id for node_id in still_running if not _is_answered(self._questions[node_id])]
        try:
            await resume(self._site.cluster, self.effect.nodes)
        finally:
            for question in self._questions.values():
                question.cancel()
            await asyncio.gather(*self._questions.values(), return_exceptions=True)
        return Hit(
            bool(silent),
            f"{len(silent)} of {len(self.effect.nodes)} nodes had answered before, still existed and did not answer",
        )


def _is_answered(question: asyncio.Task[ClusterDescription | None]) -> bool:
    return question.done() and not question.cancelled() and question.exception() is None and bool(question.result())


class ProcessFault(ABC):
    """The base of the faults that do an action on some nodes, and then its reverse."""

    name: ClassVar[str]
    summary: ClassVar[str]

    def missing(self, site: Site) -> str | None:
        """As Fault."""
        return needs(site, *self.actions())

    def draw(self, rng: random.Random, shape: Shape) -> Params:
        """As Fault."""
        return draw_order(rng, shape)

    @abstractmethod
    def actions(self) -> tuple[Action, Action]:
        """Return the action, and the one that undoes it."""

    @abstractmethod
    async def choose(self, site: Site, params: Params) -> Chosen:
        """Return the nodes and the reason for the choice. Raises FaultError if none is running."""

    async def effect(self, site: Site, params: Params) -> Effect:
        """Choose the nodes and return the effect."""
        nodes, why = await self.choose(site, params)
        detail = f"{self.actions()[0]} {named(nodes)}: {why}"
        return Effect(detail, tuple(nodes), await goes_on(site.cluster, nodes))


class EndFault(ProcessFault):
    """Nodes are killed."""

    def actions(self) -> tuple[Action, Action]:
        """Return the action, and the one that undoes it."""
        return Action.KILL, Action.START

    async def inject(self, site: Site, params: Params) -> Injected:
        """As Fault."""
        effect = await self.effect(site, params)
        were_running = await running(site.cluster, effect.nodes)
        try:
            await self._end(site.cluster, were_running)
        except ClusterError, asyncio.CancelledError:
            await resume(site.cluster, were_running)
            await start_missing(site.cluster, were_running)
            raise
        survivors = await running(site.cluster, were_running)
        return _Ended(site, effect, [node_id for node_id in were_running if node_id not in survivors])

    async def _end(self, cluster: Cluster, node_ids: list[int]) -> None:
        """End the nodes at the same moment. Before a kill they are frozen, so that none reacts to another's end."""
        if len(node_ids) > 1 and self.actions()[0] is Action.KILL and cluster.missing(Action.PAUSE) is None:
            await do_all(cluster, Action.PAUSE, node_ids)
        await do_all(cluster, self.actions()[0], node_ids)


class PauseFault(ProcessFault):
    """Nodes are frozen."""

    def actions(self) -> tuple[Action, Action]:
        """Return the action, and the one that undoes it."""
        return Action.PAUSE, Action.RESUME

    async def inject(self, site: Site, params: Params) -> Injected:
        """As Fault."""
        effect = await self.effect(site, params)
        served = await answering(site, effect.nodes)
        try:
            await do_all(site.cluster, Action.PAUSE, effect.nodes)
        except ClusterError, asyncio.CancelledError:
            await resume(site.cluster, effect.nodes)
            raise
        return _Frozen(site, effect, served)


class KillLeader(EndFault):
    """Kills the node with the most leaderships."""

    name = "kill-leader"
    summary = "kill -9 the node that leads most partitions; start it again"

    async def choose(self, site: Site, params: Params) -> Chosen:
        """As ProcessFault."""
        return await choosing.leader(site, params)


class KillController(EndFault):
    """Kills the controller."""

    name = "kill-controller"
    summary = "kill -9 the controller; start it again"

    async def choose(self, site: Site, params: Params) -> Chosen:
        """As ProcessFault."""
        return await choosing.controller(site, params)


class KillFollower(EndFault):
    """Kills a node that is neither the controller nor the busiest leader."""

    name = "kill-follower"
    summary = "kill -9 a node that is neither the controller nor the leader of most partitions; start it again"

    async def choose(self, site: Site, params: Params) -> Chosen:
        """As ProcessFault."""
        return await choosing.follower(site, params)


class KillNode(EndFault):
    """Kills any node."""

    name = "kill-node"
    summary = "kill -9 a node drawn by its id; start it again"

    async def choose(self, site: Site, params: Params) -> Chosen:
        """As ProcessFault."""
        return await choosing.drawn(site, params)


class KillMinority(EndFault):
    """Kills the largest minority of voters."""

    name = "kill-minority"
    summary = "kill -9 the largest minority of voters at once; start them again"

    def missing(self, site: Site) -> str | None:
        """As Fault."""
        return super().missing(site) or choosing.few_voters(site)

    async def choose(self, site: Site, params: Params) -> Chosen:
        """As ProcessFault."""
        return await choosing.minority(site, params)


class KillMajority(EndFault):
    """Kills so many voters that the others have no majority."""

    name = "kill-majority"
    summary = "kill -9 the smallest majority of voters at once; start them again"

    async def choose(self, site: Site, params: Params) -> Chosen:
        """As ProcessFault."""
        return await choosing.majority(site, params)


class KillAll(EndFault):
    """Kills all nodes. Only what is on disk is left."""

    name = "kill-all"
    summary = "kill -9 all nodes at once; start them again"

    async def choose(self, site: Site, params: Params) -> Chosen:
        """As ProcessFault."""
        return await choosing.everybody(site, params)


class RestartNode(EndFault):
    """Stops a node in good order."""

    name = "restart-node"
    summary = "stop a node in good order (SIGTERM); start it again"

    def actions(self) -> tuple[Action, Action]:
        """Return the action, and the one that undoes it."""
        return Action.STOP, Action.START

    async def choose(self, site: Site, params: Params) -> Chosen:
        """As ProcessFault."""
        return await choosing.drawn(site, params)


class StopAll(RestartNode):
    """Stops all nodes in good order, as an operator does. Clients see the last moments of each."""

    name = "stop-all"
    summary = "stop all nodes at once in good order (SIGTERM); start them again"

    async def choose(self, site: Site, params: Params) -> Chosen:
        """As ProcessFault."""
        return await choosing.everybody(site, params)


class PauseLeader(PauseFault):
    """Freezes a leader, which does not notice that it was replaced."""

    name = "pause-leader"
    summary = "freeze (SIGSTOP) the node that leads most partitions for longer than its session timeout"

    async def choose(self, site: Site, params: Params) -> Chosen:
        """As ProcessFault."""
        return await choosing.leader(site, params)


class PauseController(PauseFault):
    """Freezes the controller, which does not notice that it was replaced."""

    name = "pause-controller"
    summary = "freeze (SIGSTOP) the controller for longer than the session timeout"

    async def choose(self, site: Site, params: Params) -> Chosen:
        """As ProcessFault."""
        return await choosing.controller(site, params)


class PauseNode(PauseFault):
    """Freezes any node."""

    name = "pause-node"
    summary = "freeze (SIGSTOP) a node drawn by its id for longer than its session timeout"

    async def choose(self, site: Site, params: Params) -> Chosen:
        """As ProcessFault."""
        return await choosing.drawn(site, params)


class PauseAllBriefly(PauseFault):
    """Freezes all nodes for less than the session timeout (`plan.LENGTHS_S`)."""

    name = "pause-all-briefly"
    summary = "freeze (SIGSTOP) all nodes at once for less than the session timeout"

    async def choose(self, site: Site, params: Params) -> Chosen:
        """As ProcessFault."""
        return await choosing.everybody(site, params)


FAULTS: tuple[Fault, ...] = (
    KillLeader(),
    KillController(),
    KillFollower(),
    KillNode(),
    KillMinority(),
    KillMajority(),
    KillAll(),
    KillRepeatedly(),
    PauseLeader(),
    PauseController(),
    PauseNode(),
    PauseAllBriefly(),
    RestartNode(),
    RollingRestart(),
)
