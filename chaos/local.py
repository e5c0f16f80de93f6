"""A new cluster for a chaos run: penstockd processes on this machine, with proxies between them and their own disks.

Owns the run's folder `cluster/` and everything in it. Every connection goes through a proxy. There is one for each
directed pair of nodes (`peer_override`), one for the client address that each node advertises, and one for each client
host and node (by the host's address map). Kafka's clients have no such map: all of them use the links of one host,
which the nodes advertise to them. Only clients that observe the cluster, and nodes whose addresses are to change,
connect directly. Where nodes have machines (see `machines`), there are no proxies at all.

Invariant: `start` and `do` finish what they have begun even if they are cancelled, so `end` finds all nodes.
"""

import asyncio
import signal
from collections import defaultdict
from collections.abc import Callable, Mapping, Sequence
from contextlib import nullcontext
from dataclasses import dataclass, field, replace
from pathlib import Path

from penstock.chaos import machines
from penstock.chaos.cluster import Action, ClusterError
from penstock.chaos.disks import Disks
from penstock.chaos.ending import to_the_end
from penstock.chaos.links import Link, Links
from penstock.chaos.toxiproxy import ToxiproxyServer
from penstock.client.local.cluster import PENSTOCKD, DevCluster, DevClusterError
from penstock.client.local.plan import HOST, NodePlan, make_plan
from penstock.client.local.ports import free_ports

ANY_HOST = "any"
"""Source of the links that nodes advertise, for clients without their own links."""
KAFKA_HOST = "kafka"
"""Client host of all of Kafka's clients."""
STOP_TIMEOUT_S = 30.0


@dataclass(frozen=True, slots=True)
class LocalOptions:
    """Size and program of the cluster."""

    nodes: int = 3
    """Voters, started with the cluster: 1, 3 or 5."""
    spare: int = 0
    """Further nodes that are planned but not started, for faults that add nodes. With 3 voters at most 1."""
    hosts: tuple[str, ...] = ("c1", "c2")
    limits: Mapping[str, int] = field(default_factory=dict)
    durability: str = "commit"
    log_level: str = "info"
    program: Sequence[str] = PENSTOCKD
    """The server to run. Tests use one with a deliberate bug."""
    kafka: bool = False
    """Whether the nodes have ports for Kafka's clients."""
    direct: bool = False
    """Whether nodes reach each other at their own addresses. Then no fault of links between them has an effect."""
    machines: bool = False
    """Whether each node has a simulated machine of its own: a network namespace."""
    racks: tuple[str, ...] = ()
    """The racks, which the nodes take in turn. Followers serve the consumers in their rack."""
    tier_location: str = ""
    secure: bool = False
    """Whether the nodes have TLS and access control, and require a login."""


@dataclass(frozen=True, slots=True)
class LinkPlan:
    """The links of a planned cluster."""

    upstreams: Mapping[Link, str]
    listen: Mapping[Link, str]

    def make(self, server: ToxiproxyServer) -> Links:
        """Create the links. Blocks. Raises ToxiproxyError."""
        return Links.create(server, self.upstreams, self.listen)


class LocalCluster:
    """A cluster of local processes with proxies and disks of its own. Implements `chaos.cluster.Cluster`."""

    def __init__(self, cluster: DevCluster, options: LocalOptions) -> None:
        self._cluster = cluster
        self._options = options
        self._plans = {node.node_id: node for node in cluster.plan.nodes}
        self._lock = asyncio.Lock()
        self._node_locks = defaultdict[int, asyncio.Lock](asyncio.Lock)
        self._machines = machines.Machines(cluster.home / "machines", self._plans)

    @classmethod
    def plan(cls, folder: Path, options: LocalOptions, disks: Disks) -> tuple[LocalCluster, LinkPlan]:
        """Plan a cluster and its links on free ports. Then create the links and call `route`. Raises ClusterError."""
        nodes = options.nodes + options.spare
        # Each node gets a link from each peer, from each client host, from ANY_HOST, and perhaps from KAFKA_HOST.
        # It also has three ports of its own: for clients, for peers, and for Kafka's clients.
        sources = nodes - 1 + len(options.hosts) + 1 + options.kafka
        ports = free_ports(nodes * (3 + sources))  # all at once: a port that is only planned still looks free
        plan = make_plan(
            ports[: 2 * nodes], durability=options.durability, log_level=options.log_level, limits=options.limits,
            read_from_followers=bool(options.racks), tier_location=options.tier_location,
            secure=options.secure, security={"require_login": True} if options.secure else {},
        )  # fmt: skip
        if len(plan.voters) != options.nodes:
            raise ClusterError(f"{options.nodes} voters with {options.spare} spare nodes are not possible")
        on_disks = [
            replace(
                node,
                data_dir=str(disks.data_dir(node.node_id)),
                wrapper=tuple(disks.wrapper(node.node_id)),
                kafka_port=port if options.kafka else 0,
                rack=options.racks[(node.node_id - 1) % len(options.racks)] if options.racks else "",
            )
            for node, port in zip(plan.nodes, ports[2 * nodes :], strict=False)
        ]
        cluster = cls(DevCluster.create(folder, replace(plan, nodes=tuple(on_disks)), options.program), options)
        if options.machines:
            cluster._put_on_machines()
        upstreams = cluster._upstreams()
        listen = {link: f"{HOST}:{port}" for link, port in zip(upstreams, ports[3 * nodes :], strict=True)}
        return cluster, LinkPlan(upstreams, listen)

    def _put_on_machines(self) -> None:
        for node_id, node in self._plans.items():
            wrapper = (*self._machines.wrapper(node_id), *node.wrapper)
            self._plans[node_id] = replace(node, host=machines.name_of(node_id), wrapper=wrapper)
        security = {"allow_insecure_listen": True}  # the network is private and has no route out
        self._cluster.save_plan(replace(self._cluster.plan, nodes=tuple(self._plans.values()), security=security))

    def _upstreams(self) -> dict[Link, str]:
        nodes = tuple(self._plans.values())
        peers = {Link(a.node_id, b.node_id): b.peer for a in nodes for b in nodes if a is not b}
        hosts = (*self._options.hosts, ANY_HOST)
        kafka = {Link(KAFKA_HOST, node.node_id): node.bootstrap for node in nodes if node.kafka_port}
        return peers | {Link(host, node.node_id): node.client for host in hosts for node in nodes} | kafka

    def route(self, links: Links) -> None:
        """Send every connection through its link, from the next start of each node on."""
        nodes = [self._routed(node, links) for node in self._cluster.plan.nodes]
        self._cluster.save_plan(replace(self._cluster.plan, nodes=tuple(nodes)))
        self._plans = {node.node_id: node for node in nodes}

    def _routed(self, node: NodePlan, links: Links) -> NodePlan:
        others = (other for other in self._plans if other != node.node_id and not self._options.direct)
        override = {other: links.address(Link(node.node_id, other)) for other in others}
        client = links.address(Link(ANY_HOST, node.node_id))
        kafka = links.address(Link(KAFKA_HOST, node.node_id)) if node.kafka_port else ""
        return replace(node, peer_override=override, client_advertise=client, kafka_advertise=kafka)

    def address_map(self, host: str, links: Links) -> dict[str, str]:
        """Return the addresses to which a host's clients connect instead of the advertised ones."""
        return {links.address(Link(ANY_HOST, node)): links.address(Link(host, node)) for node in self._plans}

    def advertised(self, links: Links) -> str:
        """Return the client addresses that the voters advertise, comma separated."""
        return ",".join(links.address(Link(ANY_HOST, node_id)) for node_id in self.voters)

    @property
    def administrator(self) -> Mapping[str, str]:
        """The environment variables with which the administrator connects, once the nodes have been started."""
        return self._cluster.client_environment

    # ---- chaos.cluster.Cluster

    @property
    def node_ids(self) -> tuple[int, ...]:
        """All nodes, voters first."""
        return self._cluster.node_ids

    @property
    def voters(self) -> tuple[int, ...]:
        """Nodes that vote."""
        return tuple(node.node_id for node in self._cluster.plan.voters)

    @property
    def bootstrap(self) -> str:
        """The nodes' client addresses, comma separated."""
        return ",".join(node.client for node in self._plans.values())

    @property
    def kafka(self) -> str:
        """The addresses that nodes advertise to Kafka's clients, comma separated, or "" if there are none."""
        return ",".join(node.kafka_advertise for node in self._plans.values() if node.kafka_advertise)

    def client_address(self, node_id: int) -> str:
        """Return a node's client address."""
        return self._plans[node_id].client

    def peer_address(self, node_id: int) -> str | None:
        """Return a node's peer address."""
        return self._plans[node_id].peer

    def missing(self, action: Action) -> str | None:
        """Return why an action is not possible."""
        if action is Action.MOVE and not self._options.direct:
            return "proxies hide the nodes' addresses from each other, except in the scenarios `addresses`"
        if action in (Action.POWER_OFF, Action.POWER_ON):
            return (
                machines.missing() if self._options.machines else "nodes have machines only in the scenarios `silence`"
            )
        return None

    async def do(self, action: Action, node_id: int) -> None:
        """Perform the action. Only one runs at a time, but several nodes can stop together."""
        actions: dict[Action, Callable[[int], object]] = {
            Action.KILL: self._cluster.kill,
            Action.START: lambda node: self._cluster.start([node]),
            Action.STOP: lambda node: self._cluster.stop([node], STOP_TIMEOUT_S),
            Action.PAUSE: lambda node: self._signal(node, signal.SIGSTOP),
            Action.RESUME: lambda node: self._signal(node, signal.SIGCONT),
            Action.REPLACE: self._cluster.replace_disk,
            Action.MOVE: self._machines.move if self._options.machines else self._move,
            Action.POWER_OFF: self._power_off,
            Action.POWER_ON: self._machines.power_on,
        }
        if action in (Action.POWER_OFF, Action.POWER_ON) and (reason := self.missing(action)):
            raise ClusterError(reason)
        async with self._node_locks[node_id], nullcontext() if action is Action.STOP else self._lock:
            await self._to_the_end(actions[action], node_id)

    def _power_off(self, node_id: int) -> None:
        self._machines.power_off(node_id)
        self._cluster.kill(node_id)

    def _move(self, node_id: int) -> None:
        taken = {port for node in self._plans.values() for port in node.ports}
        port = next(port for port in free_ports(len(taken) + 1) if port not in taken)
        self._plans[node_id] = replace(self._plans[node_id], peer_port=port)
        self._cluster.save_plan(replace(self._cluster.plan, nodes=tuple(self._plans.values())))

    def _signal(self, node_id: int, number: signal.Signals) -> None:
        if not self._cluster.signal(node_id, number):
            raise ClusterError(f"node {node_id} does not run")

    async def is_running(self, node_id: int) -> bool:
        """Whether the node's process is running."""
        return await asyncio.to_thread(self._cluster.is_running, node_id)

    def data_dir(self, node_id: int) -> Path | None:
        """Return the node's data directory."""
        return self._cluster.data_dir(node_id)

    def log_path(self, node_id: int) -> Path | None:
        """Return the node's log file."""
        return self._cluster.log_path(node_id)

    # ---- start and end

    async def start(self) -> None:
        """Start the voters and wait until they are ready. Raises ClusterError."""
        if self._options.machines:
            await self._to_the_end(self._machines.open)
        await self._to_the_end(self._cluster.start, self.voters)
        await self._blocking(self._cluster.wait_serving, self.voters)

    async def end(self) -> None:
        """Kill all nodes that still run, without waiting for an orderly stop."""

        def kill_all() -> None:
            for node_id in self.node_ids:
                self._cluster.signal(node_id, signal.SIGKILL)
            for node_id in self.node_ids:
                self._power_off(node_id)

        await self._to_the_end(kill_all)

    async def _to_the_end(self, function: Callable[..., object], *arguments: object) -> None:
        """Wait until the thread has ended: cancelling the waiting task would not stop it."""
        await to_the_end(self._blocking(function, *arguments))

    async def _blocking(self, function: Callable[..., object], *arguments: object) -> None:
        try:
            await asyncio.to_thread(function, *arguments)
        except DevClusterError as error:
            raise ClusterError(str(error)) from error
