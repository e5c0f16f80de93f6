"""A cluster for one benchmark."""

import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import replace
from pathlib import Path

from penstock.client.local.cluster import DevCluster
from penstock.client.local.plan import make_plan
from penstock.client.local.ports import free_ports


@contextmanager
def new_cluster(nodes: int, path: Path | None, *, kafka: bool = False) -> Iterator[DevCluster]:
    """Run a new cluster in a directory of its own below `path`. Both are gone at the end.

    With `kafka`, the nodes also listen for Kafka's clients.
    """
    with tempfile.TemporaryDirectory(prefix="penstock-bench-", dir=path) as folder:
        ports = free_ports(3 * nodes if kafka else 2 * nodes)
        plan = make_plan(ports[: 2 * nodes])
        if kafka:
            pairs = zip(plan.nodes, ports[2 * nodes :], strict=True)
            plan = replace(plan, nodes=tuple(replace(node, kafka_port=port) for node, port in pairs))
        with serving(DevCluster.create(Path(folder), plan)) as cluster:
            yield cluster


@contextmanager
def serving(cluster: DevCluster) -> Iterator[DevCluster]:
    """Start a cluster, wait until it serves, and stop it at the end."""
    try:
        cluster.start()
        cluster.wait_serving()
        yield cluster
    finally:
        cluster.stop()
