"""A node whose clients have limits."""

import shutil
from collections.abc import Iterator
from dataclasses import replace

import grpc
import pytest

from penstock.client.blocking import Admin
from penstock.client.local.cluster import DevCluster
from penstock.client.local.plan import make_plan
from penstock.client.local.ports import free_ports
from tests.cluster.conftest import CALM
from tests.nodes import formatted, running


@pytest.fixture(scope="module")
def node(tmp_path_factory: pytest.TempPathFactory, request: pytest.FixtureRequest) -> Iterator[DevCluster]:
    """One node with ports for both kinds of clients."""
    ports = free_ports(3)
    plan = make_plan(ports[:2], limits=CALM)
    plan = replace(plan, nodes=(replace(plan.nodes[0], kafka_port=ports[2]),))
    cluster = formatted(tmp_path_factory.mktemp("limited"), plan)
    with running(cluster):
        yield cluster
    if not request.session.testsfailed:
        shutil.rmtree(cluster.home)


@pytest.fixture(scope="module")
def admin(node: DevCluster) -> Iterator[Admin]:
    """Sets limits."""
    with Admin(node.bootstrap, timeout_ms=60_000) as admin:
        admin.create_topic("t", 1)
        yield admin


@pytest.fixture
def channel(node: DevCluster, request: pytest.FixtureRequest) -> Iterator[grpc.Channel]:
    """A connection of the client that is named as the test."""
    options = (("grpc.primary_user_agent", request.node.name), ("grpc.use_local_subchannel_pool", 1))
    with grpc.insecure_channel(node.plan.nodes[0].client, options=options) as channel:
        yield channel
