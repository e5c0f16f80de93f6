"""A running node loses its links to the others, while clients still reach it."""

import asyncio
from collections.abc import Iterator
from dataclasses import replace
from itertools import permutations
from pathlib import Path

import pytest

from penstock.chaos.links import Link, Links
from penstock.chaos.toxiproxy import ToxiproxyServer
from penstock.client.local.plan import ClusterPlan, make_plan
from penstock.client.local.ports import free_ports
from tests.chaos.proxied import started
from tests.cluster.remedies.operating import LIMITS, UNHEALTHY, Operator, follows, operating
from tests.nodes import formatted

pytestmark = [pytest.mark.nightly, pytest.mark.timeout(600)]


@pytest.fixture
def server(tmp_path: Path) -> Iterator[ToxiproxyServer]:
    yield from started(tmp_path)


@pytest.fixture
def plan() -> ClusterPlan:
    return make_plan(free_ports(6), limits=LIMITS)


@pytest.fixture
def links(server: ToxiproxyServer, plan: ClusterPlan) -> Links:
    """The links from and to node 3."""
    pairs = (pair for pair in permutations((1, 2, 3), 2) if 3 in pair)
    return Links.create(server, {Link(source, target): plan.nodes[target - 1].peer for source, target in pairs})


@pytest.fixture
def operator(tmp_path: Path, plan: ClusterPlan, links: Links) -> Iterator[Operator]:
    def overrides(node_id: int) -> dict[int, str]:
        return {link.target: links.address(link) for link in links.all if link.source == node_id}

    nodes = tuple(replace(node, peer_override=overrides(node.node_id)) for node in plan.nodes)
    with operating(formatted(tmp_path / "cluster", replace(plan, nodes=nodes))) as made:
        made.keep("kept", [3, 1, 2])
        yield made


@follows("`NO_CONTROLLER`", "**The controller is unreachable.**")
def test_only_the_node_that_is_cut_off_has_no_controller(operator: Operator, links: Links) -> None:
    first, _, third = (f"--bootstrap-server {node.client}" for node in operator.cluster.plan.nodes)
    process = operator.cluster.process(3)
    operator.page_says("`--bootstrap-server`")
    operator.create("meanwhile", [3, 1, 2])
    asyncio.run(links.cut(links.all))
    operator.health_says("NO_CONTROLLER", options=third, code=UNHEALTHY)
    assert "NO_CONTROLLER" not in operator.health_says("BROKER_CUT_OFF", "broker 3", options=first, code=UNHEALTHY)
    operator.write("meanwhile", b"taken")
    asyncio.run(links.heal_all())
    operator.wait_healthy()
    assert operator.read("meanwhile") == ["taken"]
    assert operator.cluster.process(3) == process
