"""Named listeners in the metadata: their feature level, their limits, and what health says of them."""

from dataclasses import replace

import pytest

from penstock.cli.nodes.shared_addresses import shared_address_notes
from penstock.client.admin.cluster import _broker
from penstock.internal.v1 import metadata_pb2 as pb
from penstock.node.network.api_messages import broker_message
from penstock.node.services.health.problems import problems, warnings
from penstock.protocol.address import Address
from penstock.raft.metadata.command import LISTENERS_LEVEL
from penstock.raft.metadata.image import NodeListener
from penstock.raft.metadata.records import decode_image, encode_image
from tests.raft.metadata.metadata_world import World

AT = pb.NodeAddress(host="balancer", port=9094)
BOTH, ONLY_GRPC = pb.NodeListener(name="out", client=AT, kafka=AT), pb.NodeListener(name="out", client=AT)


def world_of(*listeners: list[pb.NodeListener], level: int = LISTENERS_LEVEL) -> World:
    world = World.with_nodes(0, level=level)
    world.listeners = dict(enumerate(listeners, 1))
    for node_id in world.listeners:
        world.register(node_id)
    return world


def test_a_snapshot_keeps_the_listeners() -> None:
    image = world_of([ONLY_GRPC]).image
    assert image.nodes[1].listeners == (NodeListener("out", Address("balancer", 9094)),)
    assert decode_image(encode_image(image)) == image


def test_below_their_feature_level_listeners_leave_no_trace() -> None:
    """A node of the former version neither keeps them nor refuses bad ones."""
    below = LISTENERS_LEVEL - 1
    assert world_of([BOTH], [BOTH] * 9, level=below).image == world_of([], [], level=below).image


@pytest.mark.parametrize(
    "bad", [[BOTH] * 5, [pb.NodeListener(client=AT)], [pb.NodeListener(name="out", kafka=pb.NodeAddress(host="h"))]]
)
def test_bad_listeners_are_refused(bad: list[pb.NodeListener]) -> None:
    world = world_of()
    world.listeners[1] = bad
    assert world.register(1).refusal == pb.REFUSAL_MALFORMED


def test_health_warns_of_serving_nodes_that_lack_a_listener() -> None:
    def said(image) -> list[str]:
        assert not problems(image, 1)
        return [one.message for one in warnings(image) if one.reason == "LISTENER_MISSING"]

    assert said(world_of([ONLY_GRPC], [ONLY_GRPC], [ONLY_GRPC]).image) == []
    assert said(world_of([BOTH], [ONLY_GRPC], []).image) == [
        "brokers [3] lack listeners.out.listen.client, which others have",
        "brokers [2, 3] lack listeners.out.listen.kafka, which others have",
    ]


def test_a_shared_address_gets_a_note() -> None:
    brokers = [_broker(broker_message(node)) for node in world_of([BOTH], [ONLY_GRPC], [BOTH]).image.nodes.values()]
    of_grpc, of_kafka = shared_address_notes(brokers)
    assert of_grpc.startswith("brokers [1, 2, 3] share the address balancer:9094. Publish, Subscribe")
    assert of_kafka.startswith("brokers [1, 3] share the address balancer:9094. Kafka's clients cannot work")
    assert not list(shared_address_notes(replace(one, fenced=one.node_id > 1) for one in brokers))
