"""Options of channels and servers that are left out. Worlds with a silence must show each."""

from types import ModuleType

from penstock.client.network import connection
from penstock.node.cluster import peers
from penstock.node.listeners import grpc_servers
from penstock.node.services.rpc import server
from penstock.node.settings.config import NodeLimits
from penstock.protocol.keepalive import ChannelOptions
from tests.mutation import Mutant, Patch, failures
from tests.simulation.silence import run

WORLDS = "tests.simulation.silence"
PINGS = ("keepalive", "ping_timeout", "max_pings")


def _without(module: ModuleType, name: str, *words: str) -> Patch:
    return module, name, tuple(option for option in getattr(module, name) if not any(w in option[0] for w in words))


def _servers_without(*words: str) -> tuple[Patch, Patch]:
    """The server for clients has some of these options from the node's settings."""

    def for_clients(limits: NodeLimits) -> ChannelOptions:
        return tuple(option for option in server.options_for_clients(limits) if not any(w in option[0] for w in words))

    return _without(server, "SERVER_OPTIONS", *words), (grpc_servers, "options_for_clients", for_clients)


def _mutant(name: str, what: str, first_seed: int, *patches: Patch) -> Mutant:
    return Mutant(name, "silence", what, patches, worlds=failures(run), budget=80, first_seed=first_seed)


_NOT_REPLACED = (connection, "REPLACE_AFTER_S", float("inf"))
MUTANTS = [
    _mutant("nodes do not ping", "channels between nodes wait for TCP", 5, _without(peers, "CHANNEL_OPTIONS", *PINGS)),
    _mutant("clients do not ping", "their channels wait for TCP", 8, _without(connection, "_OPTIONS", *PINGS)),
    _mutant(
        "clients keep an address",
        "they look a name up every 30 s",
        11,
        _without(connection, "_OPTIONS", "dns_min_time"),
        _NOT_REPLACED,
    ),
    _mutant("clients keep a channel", "a name that was unknown is looked up ever more rarely", 10, _NOT_REPLACED),
    _mutant("servers do not ping", "silent clients stay connected", 14, *_servers_without(*PINGS)),
    _mutant(
        "servers wait for pings",
        "a frozen client has gRPC's minute to answer",
        15,
        *_servers_without("ping_timeout"),
    ),
]
