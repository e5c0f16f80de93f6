"""What Kafka's clients learn of a cluster that starts."""

import asyncio
from dataclasses import replace
from types import SimpleNamespace
from typing import Any

import pytest

from penstock.node.kafka.api import DisconnectError, HandlerState
from penstock.node.kafka.startup_gate import OTHERS_S, SERVE_S, STARTING_S, startup_gate, wait_for_startup
from penstock.node.process.clock import loop_s
from penstock.raft.metadata.image import Address, MetadataImage, NodeInfo
from penstock.raft.metadata.view import MetadataCache
from tests.node.services.records.test_publish_fates import in_virtual_time
from tests.raft.metadata.metadata_world import World

pytestmark = pytest.mark.long


def cluster(*missing: int) -> MetadataImage:
    """Return three nodes with addresses for Kafka's clients."""
    nodes: dict[int, NodeInfo] = {
        node_id: replace(node, kafka_address=Address("127.0.0.1", 9092), fenced=node_id in missing)
        for node_id, node in World.with_nodes().image.nodes.items()
    }
    return replace(World.with_nodes().image, nodes=nodes)


class Node:
    """A node that has just started, and its metadata."""

    def __init__(self, image: MetadataImage) -> None:
        self.view = MetadataCache(image)
        self.first_served_s: float | None = None
        view, node = self.view, self

        class Services(SimpleNamespace):
            @property
            def image(self) -> MetadataImage:
                return view.image

        config = SimpleNamespace(voters=(1, 2, 3))
        self.services: Any = Services(
            view=view, config=config, state=HandlerState(), first_served_s=lambda: node.first_served_s
        )

    def show(self, image: MetadataImage) -> None:
        self.view.publish(replace(image, version=self.view.image.version + 1))


async def test_clients_wait_until_the_node_serves_and_the_others_are_back() -> None:
    """They saw nobody, or the nodes of the past, and could not create topics with three replicas."""
    node = Node(cluster())
    waiting = asyncio.create_task(wait_for_startup(node.services))
    for step in (lambda: node.show(cluster(1, 2, 3)), lambda: node.show(cluster(2, 3))):
        step()
        for _ in range(10):
            await asyncio.sleep(0)
        assert not waiting.done()
    node.first_served_s = loop_s()
    new = cluster()
    for image in (cluster(3), replace(new, nodes={1: new.nodes[1]})):
        node.show(image)
        for _ in range(10):
            await asyncio.sleep(0)
        assert not waiting.done()
    node.show(new)
    await waiting


async def test_in_a_rolling_restart_clients_learn_at_once_who_leads_now() -> None:
    """The next node stops seconds after this one has come back."""
    node = Node(cluster(1))
    startup_gate(node.services)
    node.first_served_s = loop_s()
    for image in (cluster(), cluster(2)):
        node.show(image)
        for _ in range(10):
            await asyncio.sleep(0)
    await wait_for_startup(node.services)


async def test_clients_wait_a_moment_only_for_a_node_that_stays_away() -> None:
    node = Node(cluster(2))
    node.first_served_s = loop_s() - OTHERS_S
    await wait_for_startup(node.services)


async def test_clients_of_a_node_that_cannot_serve_look_for_another_one(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("penstock.node.kafka.startup_gate.SERVE_S", 0.0)
    with pytest.raises(DisconnectError):
        await wait_for_startup(Node(cluster()).services)


@pytest.mark.parametrize(("age_s", "waits_s"), [(0, SERVE_S), (STARTING_S, 0)])
def test_a_node_that_stays_cut_off_after_its_start_lets_no_client_wait(age_s: float, waits_s: float) -> None:
    async def play() -> float:
        services = Node(cluster()).services
        startup_gate(services)
        await asyncio.sleep(age_s)
        began_s = loop_s()
        with pytest.raises(DisconnectError):
            await wait_for_startup(services)
        return loop_s() - began_s

    assert in_virtual_time(play()) == pytest.approx(waits_s, abs=0.2)
