"""WatchMetadata sends an answer if, and only if, it may differ from the last one in more than its version."""

import asyncio
import contextlib
import random
from collections.abc import AsyncIterator
from dataclasses import replace
from types import SimpleNamespace
from typing import Any
from unittest import mock

import pytest

from benchmarks.metadata.metadata_steps import large_image
from penstock.node.guard.access.authorizer import PERMISSIONS
from penstock.node.guard.quotas.meter import UNLIMITED
from penstock.node.network import api_messages
from penstock.node.services.admin.cluster_service import ClusterService
from penstock.node.services.rpc.metadata_reader import MetadataReader
from penstock.protocol.errors import PenstockError
from penstock.protocol.reasons import Reason
from penstock.raft.metadata.access import AccessControlImage
from penstock.raft.metadata.image import ConsumerGroupMetadata, MetadataImage, PendingVoterChange
from penstock.raft.metadata.view import MetadataCache
from penstock.v1 import cluster_service_pb2 as pb
from tests.raft.metadata.generated_images import images

IMAGE = large_image(3, 2, 2, random.Random(0))
FIRST = pb.TopicSelection(names=["topic-0"])
UNUSED: Any = None
TURNS = 10
"""Of the event loop: more than an image needs to reach a watch."""


class Node:
    def __init__(self, image: MetadataImage = IMAGE) -> None:
        self.view, self.controller = MetadataCache(image), 1
        reader = self.reader = MetadataReader(self.view, lambda: True)
        unused = dict.fromkeys(("client", "health", "undraining", "faults", "restarts", "scrubber", "locator"), UNUSED)
        self.service = ClusterService(
            1, reader, lambda: self.controller, UNUSED, UNUSED, UNUSED, quotas=UNLIMITED, **unused
        )

    async def show(self, image: MetadataImage) -> None:
        self.view.publish(replace(image, version=self.view.image.version + 1))
        for _ in range(TURNS):
            await asyncio.sleep(0)

    @contextlib.asynccontextmanager
    async def watch(self, selection: pb.TopicSelection | None) -> AsyncIterator[list[pb.ClusterMetadata]]:
        async def read() -> None:
            async for answer in self.service.WatchMetadata(pb.WatchMetadataRequest(topics=selection), UNUSED):
                got.append(answer.metadata)  # noqa: PERF401  tests read the list meanwhile

        got: list[pb.ClusterMetadata] = []
        task = asyncio.create_task(read())
        await asyncio.sleep(0)
        try:
            yield got
        finally:
            self.service.close()
            await task


@pytest.mark.parametrize("selection", [None, pb.TopicSelection(names=["t1", "t2"]), pb.TopicSelection(names=[""])])
@pytest.mark.parametrize("seed", range(3))
async def test_the_last_answer_is_always_the_present_one(seed: int, selection: pb.TopicSelection | None) -> None:
    node = Node()
    async with node.watch(selection) as got:
        for image in images(seed):
            await node.show(image)
            topics = [one for one in image.topics.values() if selection is None or one.name in selection.names]
            assert got[-1] == api_messages.metadata_message(replace(image, version=got[-1].metadata_version), 1, topics)


async def test_a_node_that_is_cut_off_does_not_say_that_a_topic_is_missing() -> None:
    node = Node()
    node.reader.check_serving = mock.Mock(side_effect=PenstockError(Reason.NOT_SERVING, "cut off"))
    unknown = pb.WatchMetadataRequest(topics=pb.TopicSelection(names=["newer"]))
    with pytest.raises(PenstockError, match="cut off"):
        await anext(node.service.WatchMetadata(unknown, UNUSED))
    async with node.watch(FIRST) as got:
        assert len(got[0].topics) == 1


async def test_what_the_answer_does_not_show_sends_nothing() -> None:
    node, other = Node(), IMAGE.topics[IMAGE.topic_ids["topic-1"]]
    async with node.watch(FIRST) as got, node.watch(None) as everything:
        await node.show(replace(IMAGE, groups={"g": ConsumerGroupMetadata("g", 1)}, next_producer_id=9))
        await node.show(replace(IMAGE, access=AccessControlImage()))
        await node.show(replace(IMAGE, topics={**IMAGE.topics, other.topic_id: replace(other, config_epoch=1)}))
        assert (len(got), len(everything)) == (1, 2)


@pytest.mark.parametrize(
    "change", [{"voter_change": PendingVoterChange(2, voter=True)}, {"cluster_uuid": "new"}, {"feature_level": 99}]
)
async def test_a_change_of_the_cluster_is_sent(change: dict[str, Any]) -> None:
    node = Node()
    async with node.watch(FIRST) as got:
        await node.show(replace(IMAGE, **change))
        assert [one.metadata_version for one in got] == [IMAGE.version, IMAGE.version + 1]


async def test_another_controller_is_sent_with_the_next_version() -> None:
    node = Node()
    async with node.watch(FIRST) as got:
        node.controller = 2
        await node.show(IMAGE)
        await node.show(IMAGE)
        assert [one.controller for one in got] == [1, 2]


async def test_a_right_that_is_granted_or_taken_is_sent() -> None:
    def may(*_: object) -> bool:
        return node.view.image.access is not IMAGE.access

    node, permissions = Node(), SimpleNamespace(is_enforced=True, may=may, permits=may)
    PERMISSIONS.set(permissions)  # it ends with the task of this test
    async with node.watch(FIRST) as got:
        await node.show(replace(IMAGE, access=AccessControlImage()))
        await node.show(IMAGE)
        assert [(len(one.topics), len(one.denied_topics)) for one in got] == [(0, 1), (1, 0), (0, 1)]


def test_a_topic_is_converted_once_for_all_clients_until_the_cache_is_full(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(api_messages, "CACHED_PARTITIONS", 3)
    cache, (first, second) = api_messages.TopicMessageCache(), IMAGE.topics.values()
    message = cache.message(first)
    assert cache.message(first) is message
    cache.message(second)
    assert cache.message(first) is not message
