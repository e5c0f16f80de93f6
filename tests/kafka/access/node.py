"""A node with access control and a port for Kafka's clients."""

import shutil
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import replace
from pathlib import Path
from typing import Any

from penstock.client.local.cluster import DevCluster
from penstock.client.local.plan import make_plan
from penstock.client.local.ports import free_ports
from penstock.node.guard.access.first_administrator import name_administrator
from penstock.node.process.clock import wall_ms
from tests.nodes import formatted, running


@contextmanager
def secured_node(folder: Path, limits: dict[str, int] | None = None, **security: Any) -> Iterator[DevCluster]:
    """Run it with more settings of its section `security`. The file `token` is for its first administrator, `root`."""
    ports = free_ports(3)
    plan = make_plan(ports[:2], security={"access_control": "on", **security}, limits=limits or {})
    cluster = formatted(folder, replace(plan, nodes=(replace(plan.nodes[0], kafka_port=ports[2]),)))
    (cluster.home / "token").write_text(name_administrator(cluster.data_dir(1), "root", wall_ms()))
    with running(cluster):
        yield cluster
    shutil.rmtree(cluster.home)
