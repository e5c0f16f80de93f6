"""Faults of machines: one goes silent without closing its connections, or changes its address as a pod does.

Nodes and clients use the machine's host name, which resolves to the new address once the machine is back.
"""

import asyncio
from typing import ClassVar

from penstock.chaos.cluster import Action, Cluster, ClusterError
from penstock.chaos.faults import choosing
from penstock.chaos.faults.base import Effect, Fault, Hit, Injected, Params, Site
from penstock.chaos.faults.choosing import Chosen
from penstock.chaos.faults.process import ProcessFault
from penstock.chaos.faults.targets import do_all, named, needs, start_missing

PROBE_S = 0.5
"""An address that neither accepts nor refuses a connection for this long is silent."""


class _WithoutPower:
    """Machines that are switched off."""

    def __init__(self, cluster: Cluster, effect: Effect, *, moves: bool) -> None:
        self.effect = effect
        self._cluster = cluster
        self._moves = moves

    async def heal(self) -> Hit:
        """Switch them on and start their nodes."""
        cluster, nodes = self._cluster, self.effect.nodes
        silent = [node_id for node_id in nodes if await _is_silent(cluster.client_address(node_id))]
        try:
            if self._moves:
                await do_all(cluster, Action.MOVE, nodes)
        finally:
            await do_all(cluster, Action.POWER_ON, nodes)
            await start_missing(cluster, nodes)
        return Hit(bool(silent), f"{named(silent)} neither took nor refused a connection")


async def _is_silent(address: str) -> bool:
    host, _, port = address.rpartition(":")
    try:
        async with asyncio.timeout(PROBE_S):
            _, writer = await asyncio.open_connection(host.strip("[]"), int(port))
    except OSError as error:  # a TimeoutError too
        return not isinstance(error, ConnectionRefusedError)
    writer.close()
    return False


class SilentMachine(ProcessFault):
    """A machine loses power, and comes back at its address."""

    name: ClassVar[str] = "silent-machine"
    summary: ClassVar[str] = "a node's machine drops all packets and forgets its connections; back at the same address"
    stops_first: ClassVar[bool] = False
    moves: ClassVar[bool] = False

    def missing(self, site: Site) -> str | None:
        """As Fault."""
        more = [Action.START, *[Action.STOP] * self.stops_first, *[Action.MOVE] * self.moves]
        return super().missing(site) or needs(site, *more)

    def actions(self) -> tuple[Action, Action]:
        """Return the action, and the one that undoes it."""
        return Action.POWER_OFF, Action.POWER_ON

    async def choose(self, site: Site, params: Params) -> Chosen:
        """As ProcessFault."""
        return await choosing.drawn(site, params)

    async def inject(self, site: Site, params: Params) -> Injected:
        """As Fault."""
        effect = await self.effect(site, params)
        try:
            if self.stops_first:
                await do_all(site.cluster, Action.STOP, effect.nodes)
            await do_all(site.cluster, Action.POWER_OFF, effect.nodes)
        except ClusterError, asyncio.CancelledError:
            await _WithoutPower(site.cluster, effect, moves=False).heal()
            raise
        return _WithoutPower(site.cluster, effect, moves=self.moves)


class LostMachine(SilentMachine):
    """A machine loses power, and another one gets its name and disk."""

    name: ClassVar[str] = "lost-machine"
    summary: ClassVar[str] = "a node's machine drops all packets for good; back under its name at another address"
    moves: ClassVar[bool] = True


class ReplacedMachine(LostMachine):
    """A node stops gracefully and comes back at another address, as in a rolling update of pods."""

    name: ClassVar[str] = "replaced-machine"
    summary: ClassVar[str] = "stop a node in good order; its address goes silent; back under its name at another one"
    stops_first: ClassVar[bool] = True


FAULTS: tuple[Fault, ...] = (SilentMachine(), LostMachine(), ReplacedMachine())
