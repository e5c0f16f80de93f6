"""Other clusters, which get the peer addresses that a world's nodes have left.

Each is one real node and its own controller, with the id of the node whose addresses it gets. In half of the worlds
its cluster has the same name too, and if the world's was founded without a UUID, it still has none. It must never serve
a call of the world's nodes, or exchange consensus messages with them.
"""

import asyncio
import dataclasses
from collections.abc import Callable, Sequence
from functools import partial
from typing import TYPE_CHECKING, Any

import grpc

from penstock.node.network.handlers import changed
from penstock.node.settings.config import Endpoint, NodeConfig
from penstock.raft.callee import CONSENSUS_PATH, method_of
from penstock.raft.cluster_uuid import is_complete
from tests.simulation.cluster.consensus import SimRaft
from tests.simulation.cluster.machine import PEER_PORT, Machine, SimPlatform
from tests.simulation.kernel.network import Dial, End, Network
from tests.violation import Violation

if TYPE_CHECKING:
    from tests.simulation.cluster.world import World

NAMESAKES = 0.5
"""The share of the worlds that have them."""
GREETING_STREAMS = (CONSENSUS_PATH, "/penstock.internal.v1.ReplicationService/Replicate")
"""Their handlers compare the names in a greeting, so a cluster with another name may let these in."""


class ReassigningNetwork(Network):
    """A network in which an address that was left may belong to another host."""

    successor: Callable[[str, str, int], str | None] = staticmethod(lambda _dialing, _host, _port: None)

    def connect(
        self, dialing: str, host: str, port: int, answer: Callable[[End | str], None], address: int | None = None
    ) -> Dial:
        other = self.successor(dialing, host, port)
        if other is None:
            return super().connect(dialing, host, port, answer, address)
        return super().connect(dialing, other, PEER_PORT, answer)


class _Unwatched:
    """In place of the world's checks, which are about its own cluster."""

    def __getattr__(self, name: str) -> Callable[..., None]:
        return lambda *_: None


class _Surroundings:
    """The world as a stranger has it."""

    def __init__(self, world: World, node_id: int, cluster_id: str) -> None:
        self._world = world
        self.cluster_id = cluster_id
        self.checks = _Unwatched()
        self.folder = None
        upgrading = world.options.upgrading and cluster_id == world.cluster_id
        self.options = dataclasses.replace(world.options, upgrading=upgrading, slow_threads=False, durability="commit")
        self.voters = {node_id: Endpoint(f"s{node_id}", PEER_PORT)}

    def __getattr__(self, name: str) -> Any:
        return getattr(self._world, name)


class _Witness(grpc.aio.ServerInterceptor):
    """The innermost interceptor of a stranger: it sees what reaches a handler."""

    def __init__(self, world: World, allowed: Sequence[str]) -> None:
        self._world = world
        self._allowed = allowed

    async def intercept_service(self, continuation: Any, handler_call_details: Any) -> Any:
        handler, method = await continuation(handler_call_details), method_of(handler_call_details.method)
        return (
            handler
            if handler is None or method in self._allowed
            else changed(handler, lambda _: partial(self._serve, method))
        )

    async def _serve(self, method: str, *_: Any) -> None:
        self._world.fail(Violation(f"strangers: another cluster serves {method}"))
        await asyncio.Future()


class _StrangerPlatform(SimPlatform):
    def server(self, interceptors: Sequence[grpc.aio.ServerInterceptor] = (), overrides: Any = ()) -> grpc.aio.Server:
        machine: Any = self._machine
        of_namesakes = (CONSENSUS_PATH,) if machine.world.options.upgrading else ()  # its greetings compare journals
        witness = _Witness(machine.world, of_namesakes if machine.is_namesake else GREETING_STREAMS)
        return super().server((*interceptors, witness), overrides)


class Stranger(Machine):
    """The only node of another cluster."""

    platform = _StrangerPlatform

    def __init__(self, world: World, node_id: int) -> None:
        self.is_namesake = world.scheduler.rng("strangers").random() < NAMESAKES
        cluster_id = world.cluster_id if self.is_namesake else "other"
        surroundings: Any = _Surroundings(world, node_id, cluster_id)
        super().__init__(surroundings, node_id, founding=True, host=f"s{node_id}")
        self.journal_disk.identity = self.journal_disk.identity._replace(cluster_id=cluster_id)

    def config(self) -> NodeConfig:
        config = super().config()
        return dataclasses.replace(config, limits=dataclasses.replace(config.limits, session_timeout_ms=60_000))

    def watch_raft(self, raft: SimRaft) -> SimRaft:
        raft.on_send = lambda *_: self.world.fail(Violation("strangers: another cluster takes part in consensus"))
        return raft

    def takes_calls_of(self, machine: Machine) -> bool:
        """A node that does not know the UUID of its cluster cannot tell a namesake: docs/operations/addresses.md."""
        return not self.is_namesake or is_complete(machine.journal_disk.cluster_uuid or "")


class Strangers:
    """One for each node of a world whose nodes move."""

    def __init__(self, world: World) -> None:
        self._world = world
        self._machines = {machine.host: machine for machine in world.machines.values()}
        moving = world.machines.values() if world.options.new_addresses else ()
        self.all = {machine.host: Stranger(world, machine.node_id) for machine in moving}
        if self.all:
            world.network.successor = self._successor

    def _successor(self, dialing: str, host: str, port: int) -> str | None:
        stranger, caller = self.all.get(host), self._machines.get(dialing)
        if stranger is None or caller is None or not PEER_PORT <= port < self._machines[host].peer_address.port:
            return None
        if not stranger.journal_disk.cluster_uuid or not stranger.takes_calls_of(caller):
            return None
        self._world.checks.count("connections to strangers")
        return stranger.host
