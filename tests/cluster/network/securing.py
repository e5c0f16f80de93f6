"""Clusters of real nodes whose listeners use TLS."""

from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import replace
from pathlib import Path

import grpc
import pytest

from penstock.client.local import cluster as local
from penstock.client.local.cluster import DevCluster
from penstock.client.local.plan import make_plan, node_config
from penstock.client.local.ports import free_ports
from penstock.protocol import health
from tests.certificates import Authority
from tests.nodes import formatted

NODES = (1, 2, 3)


class Secured:
    """Three nodes, their certificates, and a client's."""

    def __init__(self, folder: Path, **limits: int) -> None:
        self.clients = Authority(folder)
        self.nodes = Authority(folder, "nodes-ca")
        for node_id in NODES:
            self.renew(node_id)
        self.alice = self.clients.issue("alice")
        self.credentials = self.alice.credentials(self.clients.path)
        self.settings = dict.fromkeys(NODES, self.table(plaintext=False, mode="required"))
        """What each node's configuration says of security from its next start on; {} stands for its number."""
        ports = free_ports(12)
        plan = make_plan(ports[:6], limits=limits)
        nodes = zip(plan.nodes, ports[6:9], ports[9:], strict=True)
        nodes = tuple(replace(node, kafka_port=kafka, schemas_port=schemas) for node, kafka, schemas in nodes)
        self.cluster = formatted(folder / "cluster", replace(plan, nodes=nodes))

    def renew(self, node_id: int) -> None:
        """Replace the certificates of a node."""
        self.clients.issue(f"node-{node_id}")
        self.nodes.issue(f"peer-{node_id}")

    def table(self, *, plaintext: bool, mode: str) -> str:
        """Return the settings of a node."""
        here = self.clients.path.parent
        return f"""
            [security.tls]
            certificate = "{here}/node-{{0}}.pem"
            key = "{here}/node-{{0}}-key.pem"
            client_ca = "{self.clients.path}"
            plaintext = {str(plaintext).lower()}
            [security.peer_tls]
            certificate = "{here}/peer-{{0}}.pem"
            key = "{here}/peer-{{0}}-key.pem"
            ca = "{self.nodes.path}"
            mode = "{mode}"
            """

    def kafka(self) -> dict[str, str]:
        """Return how a client on librdkafka connects."""
        return {
            "bootstrap.servers": self.cluster.bootstrap,
            "security.protocol": "ssl",
            "ssl.ca.location": str(self.clients.path),
            "ssl.certificate.location": str(self.alice.certificate),
            "ssl.key.location": str(self.alice.key),
        }

    @contextmanager
    def patched(self) -> Iterator[DevCluster]:
        """Let the cluster's nodes have these settings, and ask them with TLS whether they serve."""

        def serves(address: str, *_: object) -> bool:
            with grpc.secure_channel(address, self.credentials, [("grpc.enable_http_proxy", 0)]) as channel:
                try:
                    answer = channel.unary_unary("/grpc.health.v1.Health/Check")(b"", timeout=1.0)
                except grpc.RpcError:
                    return health.serves(address)
            return answer == health._SERVING

        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(local, "serves", serves)
            patch.setattr(
                local,
                "node_config",
                lambda plan, node, data: (
                    node_config(plan, node, data) + self.settings[node.node_id].format(node.node_id)
                ),
            )
            yield self.cluster
