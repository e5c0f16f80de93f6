"""A node with access control, and users who call it."""

import shutil
from collections.abc import Iterator
from dataclasses import replace
from typing import Any

import grpc
import pytest

from penstock.client.local.cluster import DevCluster
from penstock.client.local.plan import make_plan
from penstock.client.local.ports import free_ports
from penstock.node.guard.access.first_administrator import name_administrator
from penstock.node.process.clock import wall_ms
from tests.access.callers import Caller
from tests.access.http_caller import HttpCaller
from tests.access.world import World
from tests.nodes import formatted, running

ONE_COORDINATOR = {"offsets_topic_partitions": 1, "transactions_topic_partitions": 1}


@pytest.fixture(scope="module")
def secured(tmp_path_factory: pytest.TempPathFactory, request: pytest.FixtureRequest) -> Iterator[DevCluster]:
    """One node that enforces access rights. `root` is its first administrator."""
    ports = free_ports(5)
    security = {"access_control": "on", "administrators": ["operator"]}
    plan = make_plan(ports[:2], security=security, limits=ONE_COORDINATOR)
    plan = plan.with_schemas(ports[2:3]).with_console(ports[4:])
    plan = replace(plan, nodes=(replace(plan.nodes[0], kafka_port=ports[3]),))
    plan = replace(plan, tier_location=str(tmp_path_factory.mktemp("tier")))
    cluster = formatted(tmp_path_factory.mktemp("secured"), plan)
    token = name_administrator(cluster.data_dir(1), "root", wall_ms())
    (cluster.home / "token").write_text(token)
    with running(cluster):
        yield cluster
    if not request.session.testsfailed:
        shutil.rmtree(cluster.home)


@pytest.fixture(scope="module")
def channel(secured: DevCluster) -> Iterator[Any]:
    """A connection to the node, which all users share: each call says who calls."""
    with grpc.insecure_channel(secured.plan.nodes[0].client) as opened:
        yield opened


@pytest.fixture(scope="module")
def root(secured: DevCluster, channel: Any) -> Caller:
    """The first administrator."""
    caller = Caller(channel, (secured.home / "token").read_text())
    caller.wait_until_known()
    return caller


@pytest.fixture(scope="module")
def coordinated(root: Caller, root_http: HttpCaller) -> None:
    """Groups and transactions have a coordinator."""
    World(root, root_http).begins()


@pytest.fixture
def world(root: Caller, root_http: HttpCaller, coordinated: None) -> Iterator[World]:
    """Things that only administrators may see."""
    made = World(root, root_http)
    yield made
    made.close()


@pytest.fixture(scope="module")
def registry_url(secured: DevCluster) -> str:
    """Address of the schema registry."""
    return f"http://127.0.0.1:{secured.plan.nodes[0].schemas_port}"


@pytest.fixture(scope="module")
def root_http(root: Caller, registry_url: str) -> HttpCaller:
    """The first administrator, by HTTP."""
    return HttpCaller(registry_url, root.metadata[0][1])
