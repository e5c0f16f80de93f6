"""Faults that kill nodes and start them again at new peer addresses, which the running nodes do not know.

Nodes that keep running keep the addresses that they read at their start. Clients reach the nodes as before.
"""

from abc import ABC
from dataclasses import replace
from typing import ClassVar

from penstock.chaos.cluster import Action
from penstock.chaos.faults import choosing
from penstock.chaos.faults.base import Fault, Hit, Injected, Params, Site
from penstock.chaos.faults.choosing import Chosen
from penstock.chaos.faults.process import EndFault
from penstock.chaos.faults.targets import named, needs, running, running_in_order


class _Moving:
    """Nodes that were killed, and get other addresses before they start again."""

    def __init__(self, site: Site, ended: Injected) -> None:
        self.effect = replace(ended.effect, detail=f"{ended.effect.detail}; back at another address")
        self._cluster = site.cluster
        self._ended = ended

    async def heal(self) -> Hit:
        """Move the nodes and start them."""
        running_nodes = await running(self._cluster, self.effect.nodes)
        moved = [node_id for node_id in self.effect.nodes if node_id not in running_nodes]
        try:
            for node_id in moved:
                await self._cluster.do(Action.MOVE, node_id)
        finally:
            await self._ended.heal()
        return Hit(bool(moved), f"{named(moved)} started with another peer address")


class _AddressFault(EndFault, ABC):
    """The base of the faults that change nodes' addresses."""

    def missing(self, site: Site) -> str | None:
        """As Fault."""
        return super().missing(site) or needs(site, Action.MOVE)

    async def inject(self, site: Site, params: Params) -> Injected:
        """As Fault."""
        return _Moving(site, await super().inject(site, params))


class NewAddress(_AddressFault):
    """One node moves."""

    name: ClassVar[str] = "new-address"
    summary: ClassVar[str] = "kill -9 a node drawn by its id, and start it with another peer address"

    async def choose(self, site: Site, params: Params) -> Chosen:
        """As ProcessFault."""
        return await choosing.drawn(site, params)


class NewAddresses(_AddressFault):
    """The whole cluster moves."""

    name: ClassVar[str] = "new-addresses"
    summary: ClassVar[str] = "kill -9 all nodes, and start each with another peer address"

    async def choose(self, site: Site, params: Params) -> Chosen:
        """As ProcessFault."""
        return await running_in_order(site, params), "all"


FAULTS: tuple[Fault, ...] = (NewAddress(), NewAddresses())
