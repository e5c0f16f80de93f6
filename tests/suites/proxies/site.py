"""Three nodes, set up as docs/operations/proxies.md says, and what a client of them knows."""

import http.client
import os
import re
import secrets
import shutil
import ssl
import subprocess
import sys
import tomllib
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Any

import grpc

from penstock.client.certificates.names import node_file, peer_file, user_environment
from penstock.client.local.cluster import DevCluster
from penstock.client.local.plan import ClusterPlan, NodePlan
from penstock.client.local.ports import free_ports
from penstock.client.security.credentials import credentials_from
from penstock.v1 import consumer_service_pb2 as consuming
from penstock.v1 import producer_service_pb2 as producing
from penstock.v1.access_service_pb2 import CreateTokenRequest
from penstock.v1.access_service_pb2_grpc import AccessServiceStub
from penstock.v1.consumer_service_pb2_grpc import ConsumerServiceStub
from penstock.v1.producer_service_pb2_grpc import ProducerServiceStub
from penstock.v1.topic_service_pb2 import CreateTopicRequest
from penstock.v1.topic_service_pb2_grpc import TopicServiceStub
from tests import waiting

ROOT = Path(__file__).parents[3]
PENSTOCK = str(Path(sys.executable).with_name("penstock"))
HOSTS = {1: "127.0.0.2", 2: "127.0.0.3", 3: "127.0.0.4"}
"""Traefik checks the health of all nodes at one port, so they need different addresses."""
NAME = "penstock.example.com"
"""The files verify the nodes' certificates by this name."""
WAIT_S = 120


def new_name(stem: str) -> str:
    """Return a name that no other topic or group has."""
    return f"{stem}-{secrets.token_hex(4)}"


wait_until = partial(waiting.wait_until, timeout_s=WAIT_S, every_s=0.2)


@dataclass
class Site:
    """A running cluster."""

    cluster: DevCluster
    tls: Path | None
    """The folder of the certificates."""
    address: str
    """What all nodes advertise."""
    environment: dict[str, str]
    """Of an administrator who knows only this address."""

    def channel(self, address: str = "", *options: tuple[str, int]) -> grpc.Channel:
        """Return a channel with its own connection, by default to the advertised address."""
        address, options = address or self.address, (("grpc.use_local_subchannel_pool", 1), *options)
        credentials = credentials_from(self.environment)
        if credentials is None:
            return grpc.insecure_channel(address, options)
        return grpc.secure_channel(address, credentials, options)

    def direct(self, node_id: int = 1) -> grpc.Channel:
        """Return a channel to a node, past the proxy."""
        return self.channel(self.cluster.plan.nodes[node_id - 1].client)

    def create_topic(self, name: str, partitions: int = 3, values: Sequence[str] = ()) -> str:
        """Create a topic with these records, past the proxy. Return its name."""
        with self.direct() as channel:
            TopicServiceStub(channel).CreateTopic(CreateTopicRequest(name=name, partitions=partitions), timeout=WAIT_S)
        self.publish(name, values)
        return name

    def publish(self, topic: str, values: Sequence[str], node_id: int = 1) -> None:
        """Append records, past the proxy."""
        with self.direct(node_id) as channel:
            for at in range(0, len(values), 50):
                records = [{"key_text": value[:8], "value_text": value} for value in values[at : at + 50]]
                request = producing.PublishRequest(topic=topic, records=records)
                ProducerServiceStub(channel).Publish(request, timeout=WAIT_S)

    def log(self, topic: str) -> list[Any]:
        """Return all records of a topic, read past the proxy."""
        request = consuming.SubscribeRequest(topics=[topic], text=True, until_end=True)
        with self.direct() as channel:
            responses = ConsumerServiceStub(channel).Subscribe(request, timeout=WAIT_S)
            return [record for response in responses for record in response.records]

    def command(self, *arguments: str) -> subprocess.CompletedProcess[str]:
        """Run `penstock` with the advertised address."""
        environment = os.environ | self.environment
        return subprocess.run(
            [PENSTOCK, *arguments], env=environment, capture_output=True, text=True, timeout=WAIT_S, check=False
        )

    def is_ready(self, node_id: int) -> bool:
        """Return what a proxy's health check sees."""
        place = HOSTS[node_id], self.cluster.plan.nodes[0].metrics_port
        connection = http.client.HTTPConnection(*place, timeout=5)
        if self.tls is not None:
            context = ssl.create_default_context(cafile=self.tls / "ca.pem")
            connection = http.client.HTTPSConnection(*place, timeout=5, context=context)
        try:
            with suppress(OSError):
                connection.request("GET", "/health/ready")
                return connection.getresponse().status == 200
            return False
        finally:
            connection.close()

    def start(self, node_ids: Sequence[int]) -> None:
        """Start these nodes, and wait until they are ready."""
        self.cluster.start(node_ids)
        wait_until(lambda: all(map(self.is_ready, node_ids)), what=f"the nodes {node_ids} are ready")


@contextmanager
def site(folder: Path, *, with_tls: bool) -> Iterator[Site]:
    """Run a new cluster. With TLS it has access control, and asks for certificates."""
    shutil.rmtree(folder, ignore_errors=True)
    client, peer, metrics, front = free_ports(4)
    address = f"127.0.0.1:{front}"
    nodes = tuple(
        NodePlan(node_id, client, peer, client_advertise=address, metrics_port=metrics, host=host)
        for node_id, host in HOSTS.items()
    )
    plan = ClusterPlan("proxies", nodes, limits=_documented_limits(), security=_SECURITY if with_tls else {})
    cluster = DevCluster.create(folder, plan)
    found = Site(cluster, _certificates(cluster) if with_tls else None, address, {"PENSTOCK_BOOTSTRAP": address})
    try:
        found.start(tuple(HOSTS))
        if found.tls is not None:
            found.environment |= user_environment(found.tls, "admin")
            with found.direct() as channel:
                token = AccessServiceStub(channel).CreateToken(CreateTokenRequest(user="admin"), timeout=WAIT_S).token
            found.environment["PENSTOCK_TOKEN"] = token
        yield found
    finally:
        for node_id in HOSTS:
            cluster.kill(node_id)
            shutil.rmtree(cluster.data_dir(node_id), ignore_errors=True)


def _documented_limits() -> dict[str, int]:
    page = (ROOT / "docs/operations/proxies.md").read_text()
    return dict(tomllib.loads(re.findall(r"```toml\n(.*?)```", page, re.DOTALL)[0])["limits"])


_SECURITY = {
    "access_control": "on",
    "administrators": ["admin"],
    "tls": {"certificate": "node.pem", "key": "node-key.pem", "client_ca": "../tls/ca.pem"},
    "peer_tls": {"certificate": "peer.pem", "key": "peer-key.pem", "ca": "../tls/nodes-ca.pem"},
}


def _certificates(cluster: DevCluster) -> Path:
    """Make those of nodes, proxy and administrator. The proxy shows clients the certificate of a node."""
    folder = cluster.home / "tls"
    nodes = [f"--node={node_id}={host},{NAME}" for node_id, host in HOSTS.items()]
    command = [PENSTOCK, "certificates", "create", str(folder), *nodes, "--user=proxy", "--user=admin"]
    subprocess.run(command, check=True, capture_output=True, timeout=WAIT_S)
    for end in (".pem", "-key.pem"):
        shutil.copy(folder / f"{node_file(1)}{end}", folder / f"server{end}")
        for node_id in HOSTS:
            cluster.node_dir(node_id).mkdir(exist_ok=True)
            shutil.copy(folder / f"{node_file(node_id)}{end}", cluster.node_dir(node_id) / f"node{end}")
            shutil.copy(folder / f"{peer_file(node_id)}{end}", cluster.node_dir(node_id) / f"peer{end}")
    for name in ("server", "proxy"):
        both = (folder / f"{name}.pem").read_text() + (folder / f"{name}-key.pem").read_text()
        (folder / f"{name}-and-key.pem").write_text(both)
    return folder
