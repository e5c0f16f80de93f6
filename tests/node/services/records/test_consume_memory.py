"""Consume streams together keep no more than the node's sum for responses, also while they wait and when they end."""

import asyncio
import contextlib
import gc
import tracemalloc
from collections.abc import AsyncIterator, Iterator
from typing import Any, NamedTuple

import grpc
import pytest

from penstock.node.network.budget import NodeBudget
from penstock.node.network.loop_grpc import memory as limits
from penstock.node.network.loop_grpc.memory import CallMemory
from penstock.node.network.loop_grpc.server import SharedLimits
from penstock.node.partitions import AppendRequest
from penstock.node.services.records.consumer_service import SERVICE, ConsumerService
from penstock.node.services.rpc.requests import RequestReader
from penstock.node.services.rpc.server import new_server
from penstock.node.settings.config import NodeLimits
from penstock.protocol.address import Address
from penstock.protocol.batch import NewRecord, build, header_of
from penstock.raft.metadata.view import MetadataCache
from penstock.v1 import common_pb2, consumer_service_pb2_grpc
from penstock.v1.consumer_service_pb2 import ConsumeRequest
from tests.nghttp2 import needs_nghttp2
from tests.node.network.loop_grpc import ends
from tests.node.network.loop_grpc.ends import frame, message, raw_client, reset
from tests.node.partitions.replica import KEY, TIMEOUT_MS, Replica
from tests.node.requests.locators import lone_locator
from tests.waiting import spin_until

pytestmark = needs_nghttp2
MIB = 1 << 20
LARGE = 900_000
SUM_BYTES = 8 * MIB
STREAMS = range(1, 80, 2)
"""With one response each, they would take four times the sum."""


class Node(NamedTuple):
    server: Any
    address: Address
    memory: CallMemory


@contextlib.asynccontextmanager
async def serving(*sizes: int) -> AsyncIterator[Node]:
    """Serve a partition that has a batch of each size."""
    replica = Replica()
    for size in sizes:
        batch = build([NewRecord(None, bytes(size), 1_700_000_000_000)])
        replica.send(AppendRequest(header_of(batch), batch.SerializeToString(), common_pb2.ACKS_ALL, 1, TIMEOUT_MS))
        replica.replicate()

    class Replicas:
        def find(self, key: object) -> object:
            return replica.partition if key == KEY else None

    locator = lone_locator(1, MetadataCache(), Replicas(), lambda: True)
    server = new_server((RequestReader(1_000),), ends.options(**ends.PATIENT), on_loop=True)
    memory = CallMemory(MIB, SUM_BYTES)
    server.share_limits(SharedLimits(NodeBudget(), lambda _: True, memory))
    server.add_generic_rpc_handlers((ConsumerService(locator, NodeLimits()).handler(),))
    address = Address("127.0.0.1", server.add_insecure_port("127.0.0.1:0"))
    await server.start()
    try:
        async with asyncio.timeout(ends.WAIT_S):
            yield Node(server, address, memory)
    finally:
        await server.stop(None)
    assert memory.responses.used == 0


@pytest.fixture(autouse=True)
def _no_checks(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "CHECK_S", 3_600)


@contextlib.contextmanager
def within_the_sum() -> Iterator[None]:
    """A node collects garbage rarely, so what is left in cycles counts."""
    gc.disable()
    tracemalloc.start()
    try:
        yield
        _, peak_bytes = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
        gc.enable()
    assert LARGE < peak_bytes < SUM_BYTES * 3 // 2


def requests(max_response_bytes: int = 0, records: int = 1_000) -> list[ConsumeRequest]:
    return [
        ConsumeRequest(start={"isolation": 1, "max_response_bytes": max_response_bytes}),
        ConsumeRequest(assign={"positions": [{"assignment_id": 1, "topic_id": KEY.topic_id}]}),
        ConsumeRequest(credit={"records": records, "bytes": 1 << 30}),
    ]


def consume(streams: range, max_response_bytes: int = 0) -> bytes:
    sent = b"".join(message(request.SerializeToString()) for request in requests(max_response_bytes))
    path = {":path": f"/{SERVICE}/Consume"}
    return b"".join(ends.call(stream, "", None, path) + frame(ends.DATA, sent, 0, stream) for stream in streams)


async def until_all_ask(node: Node) -> None:
    pool = node.memory.responses
    await spin_until(lambda: len(pool.waiting()) + len(pool.reservations) == len(STREAMS))


async def test_streams_that_end_together_while_they_wait() -> None:
    async with serving(LARGE) as node:
        with within_the_sum():
            async with raw_client(node.address) as client:
                client.writer.write(consume(STREAMS))
                await until_all_ask(node)
            await spin_until(lambda: not node.server.handlers)


async def test_streams_that_get_their_turn_together_and_find_more_than_they_have_reserved() -> None:
    async with serving(LARGE) as node, raw_client(node.address) as client:
        with within_the_sum():
            client.writer.write(consume(STREAMS[:3]))
            await spin_until(lambda: len(node.memory.responses.reservations) == 3)
            client.writer.write(consume(STREAMS[3:], max_response_bytes=1))
            await until_all_ask(node)
            client.writer.write(b"".join(map(reset, STREAMS[:3])))
            await spin_until(lambda: len(node.server.handlers) < 10)


async def test_streams_that_wait_for_their_next_turn() -> None:
    async with serving(LARGE, LARGE) as node, raw_client(node.address) as client:
        with within_the_sum():
            client.writer.write(consume(STREAMS))
            await until_all_ask(node)
            client.writer.write(b"".join(frame(ends.WINDOW_UPDATE, (1 << 30).to_bytes(4), 0, n) for n in (0, *STREAMS)))
            left = 2 * LARGE * len(STREAMS)
            while left > 0:
                left -= len((await client.next(ends.DATA)).payload)


async def batches_by_response(node: Node, count: int, asked: list[ConsumeRequest]) -> list[int]:
    """Read so many batches. When the first response is there, the stream gets credit for all of them."""
    counts, offsets = [], []
    async with grpc.aio.insecure_channel(str(node.address)) as channel:
        stream = consumer_service_pb2_grpc.ConsumerServiceStub(channel).Consume()
        for request in asked:
            await stream.write(request)
        while len(offsets) < count:
            found = [batch.base_offset for part in (await stream.read()).partitions for batch in part.batches]
            counts, offsets = [*counts, len(found)], offsets + found
            await stream.write(ConsumeRequest(credit={"records": count}))
    assert offsets == list(range(count))
    return counts


@pytest.mark.parametrize(
    ("sizes", "counts"),
    [((400_000,) * 5, [2, 2, 1]), ((200_000, LARGE, 1), [1, 2]), ((LARGE, LARGE, 1), [1, 2])],
)
async def test_a_batch_that_does_not_fit_begins_the_next_response(sizes: tuple[int, ...], counts: list[int]) -> None:
    async with serving(*sizes) as node:
        assert await batches_by_response(node, len(sizes), requests()) == counts


async def test_a_response_without_a_reservation_grows_no_further_when_it_is_large() -> None:
    """The first response is small, since the second batch is too large for the same read and credit ends there."""
    async with serving(MIB // 32, MIB, LARGE, LARGE, LARGE) as node:
        assert await batches_by_response(node, 5, requests(16 * MIB, records=1)) == [1, 1, 3]
