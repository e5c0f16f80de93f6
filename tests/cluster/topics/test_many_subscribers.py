"""As many subscribers as `limits.subscribers` allows work on one node, and the node keeps its session."""

import asyncio
from contextlib import AsyncExitStack
from pathlib import Path
from typing import Any

import grpc
import pytest

from penstock.client import Admin
from penstock.client.local.plan import make_plan
from penstock.client.local.ports import free_ports
from penstock.protocol.calls import from_call
from penstock.protocol.reasons import Reason
from penstock.v1 import consumer_service_pb2 as pb
from penstock.v1 import consumer_service_pb2_grpc, producer_service_pb2, producer_service_pb2_grpc
from tests.cluster.conftest import CALM
from tests.nghttp2 import needs_nghttp2
from tests.nodes import formatted, running

pytestmark = pytest.mark.nightly
PER_CONNECTION = 200
STALL_S = 120
"""The longest time in which no subscriber gets on."""


async def receive(stub: Any, stream: Any, value: bytes) -> bool:
    """Acknowledge responses up to the one with this value. False: the member has lost its partition meanwhile.

    That happens when the machine stalls. The commit may count all the same, or else the record comes again.
    """
    while True:
        response = await stream.read()
        call = stub.Acknowledge(pb.AcknowledgeRequest(position=response.position))
        try:
            await call
        except grpc.aio.AioRpcError as error:
            if from_call(error).reason not in {Reason.PARTITION_NOT_OWNED, Reason.OUTCOME_UNKNOWN}:
                raise
        if response.records[-1].value == value:
            return await call.code() is grpc.StatusCode.OK


async def all_receive(streams: list[tuple[Any, Any]], value: bytes) -> None:
    """No more than PER_CONNECTION read at a time, so that this process takes little of the machine."""
    places, acknowledged = asyncio.Semaphore(PER_CONNECTION), list[bool]()

    async def one(stub: Any, stream: Any) -> None:
        async with places:
            acknowledged.append(await receive(stub, stream, value))
        limit.reschedule(asyncio.get_running_loop().time() + STALL_S)

    async with asyncio.timeout(STALL_S) as limit, asyncio.TaskGroup() as tasks:
        for stub, stream in streams:
            tasks.create_task(one(stub, stream))
    assert sum(acknowledged) >= len(streams) - PER_CONNECTION


@pytest.mark.parametrize(("library", "count"), [pytest.param("nghttp2", 2_000, marks=needs_nghttp2), ("grpcio", 400)])
async def test_all_receive_and_acknowledge_in_their_groups(tmp_path: Path, library: str, count: int) -> None:
    """Each has three streams on the node's connection to itself."""
    cluster = formatted(tmp_path, make_plan(free_ports(2), limits=CALM | {"subscribers": count}))
    cluster.start()
    cluster.kill(1)
    settings = cluster.node_dir(1) / "node.toml"
    settings.write_text(f'grpc_library = "{library}"\n{settings.read_text()}')
    async with AsyncExitStack() as stack:
        stack.enter_context(running(cluster))
        async with Admin(cluster.bootstrap) as admin:
            await admin.create_topic("news", partitions=1, replication_factor=1)
        streams: list[tuple[Any, Any]] = []
        for first in range(0, count, PER_CONNECTION):
            own = grpc.aio.insecure_channel(cluster.bootstrap, [("grpc.use_local_subchannel_pool", 1)])
            stub = consumer_service_pb2_grpc.ConsumerServiceStub(await stack.enter_async_context(own))
            for number in range(first, first + PER_CONNECTION):
                streams.append((stub, stub.Subscribe(pb.SubscribeRequest(topics=["news"], group=f"g{number}"))))
                stack.callback(streams[-1][1].cancel)
        for value in (b"first", b"second"):
            request = producer_service_pb2.PublishRequest(topic="news", records=[{"value": value}])
            await producer_service_pb2_grpc.ProducerServiceStub(own).Publish(request, timeout=STALL_S)
            await all_receive(streams, value)
        assert "serves nobody" not in cluster.log_path(1).read_text()
