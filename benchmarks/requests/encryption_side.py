"""One of the two clusters of `benchmarks.encryption`, and what clients cost there."""

import os
import time
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from dataclasses import replace
from pathlib import Path
from typing import NamedTuple

from benchmarks.common.procfs import usage
from benchmarks.requests.encryption_clients import PARTITIONS, Client, Servers, Topic, Work
from penstock.client import Admin
from penstock.client.local.cluster import DevCluster
from penstock.client.local.plan import make_plan
from penstock.client.local.ports import free_ports

NODES = 3
RIGHTS = {"access_control": "off", "administrators": []}
"""Access control is off in both clusters, so that they differ only in TLS."""


class Result(NamedTuple):
    """The result of one producer or consumer. CPU time is in milliseconds for each megabyte of values."""

    mb_s: float
    node_ms_mb: float
    """The CPU time of all nodes together."""
    client_ms_mb: float


class Side:
    """A cluster with ports for both kinds of clients."""

    def __init__(self, home: Path, *, secure: bool) -> None:
        ports = free_ports(3 * NODES)
        plan = make_plan(ports[NODES:], secure=secure, security=RIGHTS)
        nodes = [replace(node, kafka_port=port) for node, port in zip(plan.nodes, ports[:NODES], strict=True)]
        self._cluster = DevCluster.create(home, replace(plan, nodes=tuple(nodes)))

    def start(self) -> None:
        """Start the nodes and wait until they serve."""
        self._cluster.start()
        self._cluster.wait_serving()

    def stop(self) -> None:
        """Stop the nodes."""
        self._cluster.stop()

    async def measure(self, client: Client, topic: Topic) -> tuple[Result, Result]:
        """Create a topic, fill it and read it. Return what the producer and the consumer cost."""
        cluster = self._cluster
        environment = cluster.client_environment
        servers = Servers(",".join(node.client for node in cluster.plan.nodes), cluster.bootstrap, environment)
        with _environment(environment):
            await _create(servers.grpc, topic)
            produced = await self._cost(client.produce, servers, topic)
            return produced, await self._cost(client.consume, servers, topic)

    async def _cost(self, work: Work, servers: Servers, topic: Topic) -> Result:
        nodes_s, client_s = self._cpu_s(), time.process_time()
        seconds = await work(servers, topic)
        nodes_s, client_s = self._cpu_s() - nodes_s, time.process_time() - client_s
        megabytes = topic.records * topic.record_bytes / 1e6
        return Result(megabytes / seconds, nodes_s * 1000 / megabytes, client_s * 1000 / megabytes)

    def _cpu_s(self) -> float:
        processes = map(self._cluster.process, self._cluster.node_ids)
        return sum(usage(process.pid).cpu_s for process in processes if process is not None)


async def _create(servers: str, topic: Topic) -> None:
    async with Admin(servers) as admin:
        await admin.create_topic(topic.name, PARTITIONS)


@contextmanager
def _environment(variables: Mapping[str, str]) -> Iterator[None]:
    """Set the variables that tell Penstock's clients how to connect, and remove them at the end."""
    os.environ.update(variables)
    try:
        yield
    finally:
        for name in variables:
            del os.environ[name]
