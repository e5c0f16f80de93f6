"""Metadata for all topics: made in portions from cached topics, and the same bytes as a plain answer."""

import asyncio
import random
from dataclasses import replace
from types import SimpleNamespace
from typing import Any

import pytest

from benchmarks.metadata.metadata_steps import kafka_context, large_image
from penstock.node.kafka import metadata
from penstock.node.kafka.admin.cluster import describe_cluster
from penstock.node.kafka.api import DisconnectError, RequestContext
from penstock.node.kafka.listener_view import ListenerView
from penstock.node.kafka.messages.describe_cluster import DescribeClusterRequest
from penstock.node.kafka.messages.metadata import METADATA_RESPONSE, MetadataRequest, MetadataRequestTopic
from penstock.raft.metadata.image import MetadataImage, TopicInfo
from penstock.raft.metadata.view import MetadataCache
from tests.raft.metadata.generated_images import images

pytestmark = pytest.mark.long

ALL = MetadataRequest(None)


def plain(request: MetadataRequest, context: RequestContext) -> bytes:
    """Return the answer to a request that names each topic which the client may see."""
    image, permissions = context.services.image, context.permissions
    named = [MetadataRequestTopic(name=name) for name in sorted(image.topic_ids) if permissions.may(2, name)]
    found = metadata.response(image, request._replace(topics=named), metadata.controller_of(image, 2), permissions)
    return metadata._written(found, context.version)


def user(hidden: str) -> Any:
    def may(_: int, name: str) -> bool:
        return not name.endswith(hidden)

    found = SimpleNamespace(asker=hidden, may=may, permits=may, operations=lambda _, name: len(name) << int(hidden))
    found.to = lambda _: found
    return found


async def show(view: MetadataCache, image: MetadataImage) -> None:
    view.publish(image)
    await view.wait_for(image.version, 60)


@pytest.fixture
def encoded(monkeypatch: pytest.MonkeyPatch) -> list[TopicInfo]:
    made, topic = [], metadata._topic
    monkeypatch.setattr(metadata, "_topic", lambda image, one: made.append(one) or topic(image, one))
    monkeypatch.setattr(metadata, "PARTITIONS_AT_ONCE", 20)
    return made


@pytest.mark.usefixtures("encoded")
@pytest.mark.parametrize("version", METADATA_RESPONSE.writers)
async def test_successive_answers_are_the_plain_ones(version: int) -> None:
    view, rng = MetadataCache(), random.Random(version)
    first = kafka_context(view, version)
    for image in images(version):
        await show(view, image)
        for one in (version, rng.randrange(14)):
            context = first._replace(version=one, permissions=user(rng.choice("123")))
            request = MetadataRequest(None if one else [], *(rng.random() < 0.5 for _ in range(3)))
            if any(node.kafka_address and not node.fenced for node in image.nodes.values()):
                assert await metadata.answer(request, context) == plain(request, context)
            else:
                with pytest.raises(DisconnectError):
                    await metadata.answer(request, context)


def with_live(image: MetadataImage, *node_ids: int) -> MetadataImage:
    nodes = {node_id: replace(node, fenced=node_id not in node_ids) for node_id, node in image.nodes.items()}
    return replace(image, version=image.version + 1, nodes=nodes)


@pytest.mark.parametrize(
    ("handle", "asked"),
    [
        (metadata.answer, ALL),
        (metadata.answer, MetadataRequest([])),
        (metadata.answer, MetadataRequest([MetadataRequestTopic(name="t")])),
        (describe_cluster, DescribeClusterRequest()),
    ],
)
@pytest.mark.parametrize(("listener", "left"), [("", ()), ("outside", (2, 3))])
async def test_no_answer_has_an_empty_list_of_brokers(handle, asked, listener: str, left: tuple[int, ...]) -> None:
    """After one, librdkafka may never connect again. Only node 1 has the listener `outside`."""
    image = large_image(3, 2, 1, random.Random(0))
    first = image.nodes[1]
    outside = first.listener("outside")._replace(name="outside", kafka=first.kafka_address)
    image = with_live(replace(image, nodes={**image.nodes, 1: replace(first, listeners=(outside,))}), 1)
    context = kafka_context(view := MetadataCache(image), 12)
    context.connection.listener = ListenerView(listener)
    assert await handle(asked, context)
    await show(view, with_live(image, *left))
    with pytest.raises(DisconnectError):
        await handle(asked, context)


@pytest.mark.usefixtures("encoded")
async def test_the_last_node_may_be_fenced_while_the_topics_are_encoded() -> None:
    image = large_image(3, 30, 10, random.Random(0))
    asking = asyncio.create_task(metadata.answer(ALL, kafka_context(view := MetadataCache(image), 12)))
    await asyncio.sleep(0)
    view.publish(with_live(image))
    with pytest.raises(DisconnectError):
        await asking


@pytest.mark.parametrize("topics", [0, 126, 127, 300])
async def test_the_count_of_topics_may_take_several_bytes(topics: int) -> None:
    context = kafka_context(MetadataCache(large_image(3, topics, 1, random.Random(0))), 12)
    assert await metadata.answer(ALL, context) == plain(ALL, context)


async def test_only_the_topics_of_a_changed_node_are_encoded_anew(encoded: list[TopicInfo]) -> None:
    image = large_image(30, 40, 2, random.Random(0))
    context = kafka_context(view := MetadataCache(image), 12)
    await metadata.answer(ALL, context)
    encoded.clear()
    await show(view, replace(image, version=1001, nodes={**image.nodes, 1: replace(image.nodes[1], fenced=True)}))
    await metadata.answer(ALL, context)
    assert encoded == [one for one in image.topics.values() if any(1 in info.replicas for info in one.partitions)]


async def test_a_turn_of_the_loop_encodes_one_portion_for_all_clients(encoded: list[TopicInfo]) -> None:
    image = large_image(5, 30, 10, random.Random(0))
    context = kafka_context(view := MetadataCache(image), 12)
    leaving, *asking = [asyncio.create_task(metadata.answer(ALL, context)) for _ in range(5)]
    while not all(task.done() for task in asking):
        before = len(encoded)
        await asyncio.sleep(0)
        assert len(encoded) - before <= 4, "a portion may end and the next begin"
        if len(encoded) >= 10 and view.image is image:
            leaving.cancel()
            nodes = {**image.nodes, 1: replace(image.nodes[1], fenced=True)}
            view.publish(replace(image, version=1001, nodes=nodes))
    assert view.image is not image
    assert {task.result() for task in asking} == {plain(ALL, context)}, "each has the metadata of its end"
