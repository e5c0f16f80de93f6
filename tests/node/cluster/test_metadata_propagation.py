"""A change is confirmed when every node that may serve has applied it."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack
from dataclasses import replace

import grpc
import pytest

from penstock.internal.v1 import applied_pb2_grpc
from penstock.node.cluster.metadata_propagation import AppliedMetadataVersionService, MetadataPropagationWaiter
from penstock.node.services.rpc.status import ErrorStatusInterceptor
from penstock.raft.metadata.image import Address, MetadataImage, NodeInfo
from penstock.raft.metadata.view import MetadataCache
from tests.refusing import REFUSING

ADDRESS = Address("host", 1)
BEFORE, AFTER = 7, 8
FOREVER_S = 3600.0


def image(version: int, *, fenced: bool = False) -> MetadataImage:
    nodes = {node_id: NodeInfo(node_id, 1, b"s", b"t", ADDRESS, ADDRESS) for node_id in (1, 2)}
    nodes[2] = replace(nodes[2], fenced=fenced)
    return MetadataImage(version=version, nodes=nodes)


class Asked(MetadataCache):
    """Says when somebody waits for a newer version."""

    def __init__(self) -> None:
        super().__init__(image(BEFORE))
        self.is_awaited = asyncio.Event()

    async def wait_for(self, version: int, timeout_s: float) -> MetadataImage:
        self.is_awaited.set()
        return await super().wait_for(version, timeout_s)


class Pair:
    """Two nodes. The first one asks the second one."""

    def __init__(self, channel: grpc.aio.Channel) -> None:
        self.asking, self.asked = MetadataCache(image(AFTER)), Asked()
        self.channel = channel
        self.others = MetadataPropagationWaiter(1, self.asking, self.to)
        self.leads, self.led_topics = asyncio.Event(), asyncio.Queue()

    async def to(self, node_id: int) -> grpc.aio.Channel:
        assert node_id == 2
        return self.channel

    async def until_it_leads(self, topic_id: bytes) -> None:
        self.led_topics.put_nowait(topic_id)
        await self.leads.wait()


@pytest.fixture
async def pair() -> AsyncIterator[Pair]:
    server = grpc.aio.server(interceptors=(ErrorStatusInterceptor(),))
    port = server.add_insecure_port("127.0.0.1:0")
    async with AsyncExitStack() as stack:
        made = Pair(await stack.enter_async_context(grpc.aio.insecure_channel(f"127.0.0.1:{port}")))
        applied_pb2_grpc.add_AppliedServiceServicer_to_server(
            AppliedMetadataVersionService(made.asked, made.until_it_leads), server
        )
        await server.start()
        stack.push_async_callback(server.stop, None)
        yield made


async def test_it_waits_for_a_node_that_is_behind(pair: Pair) -> None:
    waiting = asyncio.create_task(pair.others.apply(AFTER, FOREVER_S))
    await pair.asked.is_awaited.wait()
    assert not waiting.done()
    pair.asked.publish(image(AFTER))
    await waiting


async def test_with_a_topic_it_waits_for_its_leaders(pair: Pair) -> None:
    pair.asked.publish(image(AFTER))
    await pair.others.apply(AFTER, FOREVER_S)
    assert pair.led_topics.empty()
    waiting = asyncio.create_task(pair.others.apply(AFTER, FOREVER_S, topic_id=b"t"))
    assert await pair.led_topics.get() == b"t"
    assert not waiting.done()
    pair.leads.set()
    await waiting


async def test_a_fenced_node_is_not_waited_for(pair: Pair) -> None:
    waiting = asyncio.create_task(pair.others.apply(AFTER, FOREVER_S))
    await pair.asked.is_awaited.wait()
    pair.asking.publish(image(AFTER + 1, fenced=True))
    await waiting
    assert pair.asked.image.version == BEFORE


async def test_a_node_that_cannot_be_reached_delays_no_longer_than_the_timeout(
    caplog: pytest.LogCaptureFixture,
) -> None:
    async with grpc.aio.insecure_channel(REFUSING) as channel:
        await Pair(channel).others.apply(AFTER, 0.01)
    assert "nodes 2 have not applied metadata version 8 yet" in caplog.text
