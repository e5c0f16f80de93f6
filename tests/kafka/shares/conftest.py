"""The cluster of the tests of share groups."""

import shutil
from dataclasses import replace

import pytest

from penstock.client.local.plan import make_plan
from penstock.client.local.ports import free_ports
from tests.cluster.conftest import CALM
from tests.nodes import formatted, running


@pytest.fixture(scope="module")
def kafka(request, tmp_path_factory):
    """As for Kafka's other tests, but calm: a raw call is made once, at the node that led when the test began."""
    ports = free_ports(9)
    plan = make_plan(ports[:6], limits=CALM)
    nodes = tuple(replace(node, kafka_port=port) for node, port in zip(plan.nodes, ports[6:], strict=True))
    cluster = formatted(tmp_path_factory.mktemp("kafka"), replace(plan, nodes=nodes))
    with running(cluster):
        yield cluster
    if not request.session.testsfailed:
        shutil.rmtree(cluster.home)
