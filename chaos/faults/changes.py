"""Faults that make an operator's changes to a running cluster, and kill the controller in the middle of each.

Clients should notice none of it: they may wait for a new leader, but get no error. Each change is complete, and the
cluster healthy, before the next one begins. Afterwards the voters are the same as before, and no node is left drained.
Voters are the nodes of the controller quorum. `base` defines `Fault`, whose methods are marked "As Fault" here.
"""

import asyncio
import random
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace
from typing import ClassVar

from penstock.chaos.cluster import Action
from penstock.chaos.faults.base import Effect, Fault, FaultError, Hit, Injected, Params, Shape, Site
from penstock.chaos.faults.reassigning import live_nodes, missing_spare, with_spare
from penstock.chaos.faults.targets import POLL_S, draw_order, goes_on, needs, running, start_missing, until_healthy
from penstock.client import Admin, ClusterDescription, PenstockError, TopicPartition

TIMEOUT_MS = 60_000
"""The timeout of an operator's call, which must cover a time without a controller."""


@dataclass(frozen=True, slots=True)
class Desk:
    """What an operator works with during one change: a client, and a view of the cluster."""

    site: Site
    admin: Admin
    cluster: ClusterDescription
    """The cluster as it was before the change."""
    others: Sequence[int]
    """Live voters other than the controller, in the random order that the fault has drawn."""

    @property
    def observer(self) -> int:
        """A live node that is no voter."""
        observers = [broker.node_id for broker in self.cluster.brokers if not broker.voter and not broker.fenced]
        if not observers:
            raise FaultError("every live node is a voter")
        return observers[-1]

    async def move(self, replicas: Mapping[TopicPartition, Sequence[int]]) -> str:
        """Start these reassignments. Return a text with their number."""
        refused = [one.error for one in await self.admin.reassign_partitions(replicas) if one.error is not None]
        if refused:
            raise FaultError(f"{len(refused)} of {len(replicas)} partitions are not moved: {refused[0]}")
        return f"{len(replicas)} partitions"

    async def empty(self, node_id: int, successor: int | None = None) -> str:
        """Take all partitions and leaderships from a node."""
        plan = await self.admin.plan_without_node(node_id, successor)
        await self.admin.retire_broker(node_id)
        return await self.move(plan.replicas)

    async def until_complete(self) -> None:
        """Wait until nothing is moving, and no voter is being changed."""
        while (await self.admin.describe_cluster()).voter_change or await self.admin.list_reassignments():  # noqa: ASYNC110  it is another process's state
            await asyncio.sleep(POLL_S)


class _Change:
    """One kind of change."""

    async def begin(self, desk: Desk) -> str:
        """Ask for the change. Return what it does."""
        raise NotImplementedError

    async def finish(self, desk: Desk) -> None:
        """Do what is left for an operator once the change is complete."""

    def missing(self, site: Site) -> str | None:
        """As Fault."""
        return missing_spare(site) or needs(site, Action.START, Action.KILL, Action.STOP)

    def draw(self, rng: random.Random, shape: Shape) -> Params:
        """As Fault."""
        return draw_order(rng, shape)

    async def inject(self, site: Site, params: Params) -> Injected:
        """Begin the change, and kill the controller. First start a spare node, if replicas have nowhere else to go."""
        cluster, old_controller = await with_spare(site), await site.roles.controller()
        voters = {broker.node_id for broker in cluster.brokers if broker.voter and not broker.fenced}
        other_voters = [node for node in params["order"] if node in voters - {old_controller}]
        async with Admin(site.cluster.bootstrap, timeout_ms=TIMEOUT_MS) as admin:
            desk = Desk(site, admin, cluster, other_voters)
            detail = await self.begin(desk)
            moving_count = len(await admin.list_reassignments())
        controller = await site.roles.controller()
        if controller is None:
            raise FaultError("there is no controller to kill")
        await site.cluster.do(Action.KILL, controller)
        keeps_majority = await goes_on(site.cluster, [controller])
        effect = Effect(f"{detail}; kill controller {controller}", (controller,), keeps_majority)
        return _Begun(self, desk, effect, moving_count)


class _Begun:
    """A change that the next controller has to complete."""

    def __init__(self, change: _Change, desk: Desk, effect: Effect, moving: int) -> None:
        self.effect = effect
        self._change, self._desk, self._moving = change, desk, moving

    async def heal(self) -> Hit:
        """Start the node, and wait until the change is complete and the cluster is healthy."""
        cluster = self._desk.site.cluster
        await start_missing(cluster, self.effect.nodes)
        async with Admin(cluster.bootstrap, timeout_ms=TIMEOUT_MS) as admin:
            desk = replace(self._desk, admin=admin)
            await desk.until_complete()
            await self._change.finish(desk)
            await desk.until_complete()
        await until_healthy(cluster, await running(cluster, cluster.node_ids))
        return Hit(hit=True, evidence=f"{self._moving} partitions were moving then, and the change is complete")


class Reassign(_Change):
    """Partitions move to other nodes."""

    name: ClassVar[str] = "change-replicas"
    summary: ClassVar[str] = "reassign each partition to another node"

    async def begin(self, desk: Desk) -> str:
        """As _Change."""
        live = live_nodes(desk.cluster)
        # Each partition drops its first replica, and gets the first live node that has none of it yet.
        replicas = {
            TopicPartition(topic.name, one.partition): (*one.replicas[1:], new)
            for topic in desk.cluster.topics
            for one in topic.partitions
            for new in [node for node in live if node not in one.replicas][:1]
        }
        return f"reassign {await desk.move(replicas)}"


class Balance(_Change):
    """Bytes and leaderships are spread evenly."""

    name: ClassVar[str] = "change-balance"
    summary: ClassVar[str] = "balance bytes and leaderships over all nodes"

    async def begin(self, desk: Desk) -> str:
        """As _Change."""
        return f"balance {await desk.move((await desk.admin.plan_balance()).replicas)}"


class PreferredLeaders(_Change):
    """Leaderships go back to the preferred leaders."""

    name: ClassVar[str] = "change-leaders"
    summary: ClassVar[str] = "elect all preferred leaders"

    async def begin(self, desk: Desk) -> str:
        """As _Change."""
        return f"elect the preferred leaders of {len(await desk.admin.elect_preferred_leaders())} partitions"


class ReplicationFactor(_Change):
    """A topic gets another copy, and loses it again."""

    name: ClassVar[str] = "change-factor"
    summary: ClassVar[str] = "raise the replication factor of a topic, and lower it again"

    async def begin(self, desk: Desk) -> str:
        """As _Change."""
        return f"one replica more for {await self._set(desk, 1)}"

    async def finish(self, desk: Desk) -> None:
        """As _Change."""
        await self._set(desk, 0)

    @staticmethod
    async def _set(desk: Desk, more: int) -> str:
        """Give the topic with the most partitions `more` replicas than it had before the change."""
        topic = max(desk.cluster.topics, key=lambda topic: (len(topic.partitions), topic.name))
        plan = await desk.admin.plan_replication_factor(topic.name, topic.replication_factor + more)
        return await desk.move(plan.replicas)


class Drain(_Change):
    """A node gives all its partitions to the others."""

    name: ClassVar[str] = "change-drain"
    summary: ClassVar[str] = "drain a node, and start it again"

    async def begin(self, desk: Desk) -> str:
        """As _Change."""
        return f"drain node {desk.others[0]}: {await desk.empty(desk.others[0])}"

    async def finish(self, desk: Desk) -> None:
        """Restart the node, which ends its drain, so that it may get partitions again."""
        for action in (Action.STOP, Action.START):
            await desk.site.cluster.do(action, desk.others[0])


class Replace(Drain):
    """A node gives its partitions to another one."""

    name: ClassVar[str] = "change-successor"
    summary: ClassVar[str] = "replace a node by another one, and start it again"

    async def begin(self, desk: Desk) -> str:
        """As _Change."""
        node, successor = desk.others[:2]
        return f"replace node {node} by {successor}: {await desk.empty(node, successor)}"


class Decommission(_Change):
    """A node leaves for good, and comes back as a new one."""

    name: ClassVar[str] = "change-nodes"
    summary: ClassVar[str] = "decommission a node that is no voter, and start it again as a new one"

    async def begin(self, desk: Desk) -> str:
        """As _Change."""
        return f"decommission node {desk.observer}: {await desk.empty(desk.observer)}"

    async def finish(self, desk: Desk) -> None:
        """As _Change."""
        await desk.site.cluster.do(Action.STOP, desk.observer)
        while desk.observer in [broker.node_id for broker in await desk.admin.list_brokers()]:
            try:
                await desk.admin.retire_broker(desk.observer, unregister=True)
            except PenstockError:  # the controller refuses until it has noticed that the node has stopped
                await asyncio.sleep(POLL_S)
        await desk.site.cluster.do(Action.START, desk.observer)


class Voters(_Change):
    """A node becomes a voter, and stops being one."""

    name: ClassVar[str] = "change-voters"
    summary: ClassVar[str] = "add a voter, and remove it again"

    async def begin(self, desk: Desk) -> str:
        """As _Change."""
        await desk.admin.add_voter(desk.observer)
        return f"make node {desk.observer} a voter"

    async def finish(self, desk: Desk) -> None:
        """As _Change."""
        await desk.admin.remove_voter(desk.observer)


FAULTS: tuple[Fault, ...] = (
    Reassign(),
    Balance(),
    PreferredLeaders(),
    ReplicationFactor(),
    Drain(),
    Replace(),
    Decommission(),
    Voters(),
)
