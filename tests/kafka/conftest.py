"""Clusters that Kafka's clients can use."""

import shutil
from collections.abc import Iterator
from dataclasses import replace

import pytest

from penstock.client.local.cluster import DevCluster
from penstock.client.local.plan import make_plan
from penstock.client.local.ports import free_ports
from tests.nodes import formatted, running


@pytest.fixture(scope="module")
def kafka_limits() -> dict[str, int]:
    """The limits of `kafka`. A module or a folder overrides this."""
    return {}


@pytest.fixture(scope="module")
def kafka(
    request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory, kafka_limits: dict[str, int]
) -> Iterator[DevCluster]:
    """Three nodes with ports for Kafka's clients, for the tests of a module. `bootstrap` has these ports."""
    yield from _cluster(request, tmp_path_factory, kafka_limits)


@pytest.fixture
def kafka_of_its_own(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Iterator[DevCluster]:
    """The same for one test, with the default limits."""
    yield from _cluster(request, tmp_path_factory, {})


def _cluster(
    request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory, limits: dict[str, int]
) -> Iterator[DevCluster]:
    ports = free_ports(9)
    plan = make_plan(ports[:6], limits=limits)
    nodes = tuple(replace(node, kafka_port=port) for node, port in zip(plan.nodes, ports[6:], strict=True))
    cluster = formatted(tmp_path_factory.mktemp("kafka"), replace(plan, nodes=nodes))
    failures = request.session.testsfailed
    with running(cluster):
        yield cluster
    if request.session.testsfailed == failures:
        shutil.rmtree(cluster.home)
