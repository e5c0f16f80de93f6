"""The plan of a cluster on one machine: its nodes, their ports, and each node's configuration file. Pure."""

import json
import secrets
from collections.abc import Mapping, Sequence
from dataclasses import asdict, dataclass, field, replace
from pathlib import Path
from typing import Any, Self

import tomli_w

from penstock.client.local.ports import Port
from penstock.protocol.address import address_text

HOST = "127.0.0.1"
ADMINISTRATOR = "admin"
"""The administrator of a secure cluster. The clients on this machine use this user's certificate."""
_ACCESS = {"access_control": "on", "administrators": [ADMINISTRATOR]}
"""Settings of a secure cluster, unless the plan has others."""


@dataclass(frozen=True, slots=True)
class NodePlan:
    """Ports and settings of one node."""

    node_id: int
    client_port: int
    peer_port: int
    rack: str = ""
    peer_override: Mapping[int, str] = field(default_factory=dict)
    """Addresses to dial instead of those that peers advertise, by node id. The chaos suite puts proxies there."""
    client_advertise: str = ""
    """Address that clients are told to use, if it differs from the listener's."""
    data_dir: str = ""
    """Data directory, if it is outside the cluster's folder, as on a separate disk."""
    wrapper: tuple[str, ...] = ()
    """Command that runs the server, put before the server's own command, for example `env NAME=value`."""
    kafka_port: int = 0
    """The port for Kafka clients, which gRPC clients can use too, or 0 if there is none."""
    kafka_advertise: str = ""
    """Address that Kafka's clients are told to use, if it differs from the listener's."""
    schemas_port: int = 0
    """The port for the schema registry's HTTP API, or 0 if there is none."""
    metrics_port: int = 0
    """The port for metrics and health over HTTP, or 0 if there is none."""
    console_port: int = 0
    """The port for the web console, or 0 if there is none."""
    host: str = HOST
    """The host on which the node listens. The chaos suite may give each node a named machine."""

    @property
    def ports(self) -> tuple[Port, ...]:
        """Ports that the node listens on. 0 stands for those that it does not have."""
        grpc = self.client_port, self.peer_port
        return *grpc, self.kafka_port, self.schemas_port, self.metrics_port, self.console_port

    @property
    def bootstrap(self) -> str:
        """Address for the first contact, by clients of either kind where there is a port for both."""
        return address_text(self.host, self.kafka_port or self.client_port)

    @property
    def client(self) -> str:
        """Address of the client listener."""
        return address_text(self.host, self.client_port)

    @property
    def peer(self) -> str:
        """Address of the peer listener."""
        return address_text(self.host, self.peer_port)


@dataclass(frozen=True, slots=True)
class ClusterPlan:
    """The nodes of a cluster and their common settings. Saved as JSON, for later commands."""

    cluster_id: str
    nodes: tuple[NodePlan, ...]
    durability: str = "commit"
    log_level: str = "info"
    limits: Mapping[str, int] = field(default_factory=dict)
    security: Mapping[str, Any] = field(default_factory=dict)
    """Settings of the section `security` of each node."""
    secure: bool = False
    """Whether it uses TLS: see the module `security`."""
    auto_create_topics: bool = False
    """Whether a topic is created when a client of Kafka first names it."""
    read_from_followers: bool = False
    """Whether Kafka's consumers are sent to a replica in their rack."""
    tier_location: str = ""
    """Where the nodes read the old records of tiered topics."""

    @property
    def voters(self) -> tuple[NodePlan, ...]:
        """The nodes that vote in the metadata's Raft group: the first 1, 3 or 5. The others are observers."""
        count = len(self.nodes)
        return self.nodes[: 5 if count >= 5 else 3 if count >= 3 else 1]

    @property
    def base_port(self) -> Port:
        """The port at which clients first contact node 1."""
        return self.nodes[0].kafka_port or self.nodes[0].client_port

    def with_kafka(self, base_port: int) -> Self:
        """Return the plan with ports for Kafka's clients: base_port for node 1, the next one for its peers, and so on.

        The gRPC client ports follow after the Kafka and peer ports of all nodes. A Kafka port forwards gRPC clients
        there.
        """
        first_client_port = base_port + 2 * len(self.nodes)
        nodes = [
            replace(
                node,
                kafka_port=base_port + 2 * index,
                peer_port=base_port + 2 * index + 1,
                client_port=first_client_port + index,
            )
            for index, node in enumerate(self.nodes)
        ]
        return replace(self, nodes=tuple(nodes))

    def with_schemas(self, ports: Sequence[Port]) -> Self:
        """Return the plan with a port for the schema registry's HTTP API for each node."""
        nodes = [replace(node, schemas_port=port) for node, port in zip(self.nodes, ports, strict=True)]
        return replace(self, nodes=tuple(nodes))

    def with_metrics(self, ports: Sequence[Port]) -> Self:
        """Return the plan with a port for metrics and health for each node."""
        nodes = [replace(node, metrics_port=port) for node, port in zip(self.nodes, ports, strict=True)]
        return replace(self, nodes=tuple(nodes))

    def with_console(self, ports: Sequence[Port]) -> Self:
        """Return the plan with a port for the web console for each node."""
        nodes = [replace(node, console_port=port) for node, port in zip(self.nodes, ports, strict=True)]
        return replace(self, nodes=tuple(nodes))

    def on_ports_from(self, base_port: int) -> Self:
        """Return the plan with other ports, as `with_kafka` gives them.

        Nodes that have run know the former addresses of each other, which they keep with the metadata. So each is told
        where to find the others now.
        """
        moved = self.with_kafka(base_port).nodes
        nodes = [
            replace(node, peer_override={other.node_id: other.peer for other in moved if other is not node})
            for node in moved
        ]
        return replace(self, nodes=tuple(nodes))

    def to_json(self) -> str:
        """Return the text that `from_json` reads."""
        return json.dumps(asdict(self), indent=2)

    @classmethod
    def from_json(cls, text: str) -> Self:
        """Read a plan. Raises ValueError, KeyError or TypeError if the text is not one."""
        fields = json.loads(text)
        nodes = []
        for node in fields.pop("nodes"):
            override = {int(key): address for key, address in node.pop("peer_override").items()}
            wrapper = tuple(node.pop("wrapper", ()))
            nodes.append(NodePlan(**node, peer_override=override, wrapper=wrapper))
        return cls(nodes=tuple(nodes), **fields)


def make_plan(ports: Sequence[Port], **settings: Any) -> ClusterPlan:
    """Plan a new cluster with one node for each pair of ports. `settings` are further fields of ClusterPlan."""
    pairs = zip(ports[::2], ports[1::2], strict=True)
    nodes = tuple(NodePlan(index, client, peer) for index, (client, peer) in enumerate(pairs, start=1))
    return ClusterPlan(cluster_id=f"dev-{secrets.token_hex(4)}", nodes=nodes, **settings)


def node_config(plan: ClusterPlan, node: NodePlan, data_dir: Path) -> str:
    """Return the text of a node's configuration file (docs/operations/configuration.md)."""
    ports = {"schemas": node.schemas_port, "metrics": node.metrics_port, "console": node.console_port}
    listen = {"client": node.client, "peer": node.peer, "kafka": node.bootstrap if node.kafka_port else ""}
    listen |= {name: address_text(node.host, port) for name, port in ports.items() if port}
    sections: dict[str, dict[str, Any]] = {
        "listen": listen,
        "advertise": {"client": node.client_advertise, "kafka": node.kafka_advertise},
        "kafka": {"auto_create_topics": plan.auto_create_topics, "read_from_followers": plan.read_from_followers},
        "tier": {"location": plan.tier_location},
    }
    chosen = {name: {key: value for key, value in section.items() if value} for name, section in sections.items()}
    return tomli_w.dumps(
        {
            "node_id": node.node_id,
            "data_dir": str(data_dir.absolute()),
            "rack": node.rack,
            "durability": plan.durability,
            "log_level": plan.log_level,
            **{name: section for name, section in chosen.items() if section},
            "voters": {str(voter.node_id): voter.peer for voter in plan.voters},
            "peer_override": {str(node_id): address for node_id, address in node.peer_override.items()},
            "security": {**(_ACCESS if plan.secure else {}), **plan.security},
            "limits": plan.limits,
        }
    )
