"""Schemas are registered while one controller after the other is killed: no id is lost, and none means two schemas."""

import asyncio
import itertools
from collections import defaultdict
from collections.abc import Callable
from contextlib import AsyncExitStack

import grpc
import pytest

from penstock.client.local.cluster import DevCluster
from penstock.protocol.calls import from_call
from penstock.protocol.errors import PenstockError
from penstock.protocol.reasons import Outcome
from penstock.v1 import cluster_service_pb2 as cluster_pb
from penstock.v1 import schema_service_pb2 as pb
from penstock.v1.cluster_service_pb2_grpc import ClusterServiceStub
from penstock.v1.schema_service_pb2_grpc import SchemaServiceStub

pytestmark = pytest.mark.long

KILLS = 4
CLIENTS = 6
SHARED = 3
"""Clients that register the same schemas at the same time."""


def text(number: int) -> str:
    return f'{{"type":"record","name":"R{number}","fields":[]}}'


class Registering:
    """Clients that register one schema after the other at any node, and note the answers."""

    def __init__(self, channels: list[grpc.aio.Channel]) -> None:
        self._nodes = [SchemaServiceStub(channel) for channel in channels]
        self.answers: dict[str, set[int]] = defaultdict(set)
        self.places: dict[tuple[str, str], set[int]] = defaultdict(set)
        self.is_over = False

    async def client(self, number: int) -> None:
        """Clients in a group of SHARED have the same schemas, in subjects of their own and in a common one."""
        for count in itertools.count():
            if self.is_over:
                return
            schema = text(number // SHARED * 1_000_000 + count)
            for subject in (f"own-{number}-{count}", f"common-{number // SHARED}-{count}"):
                found = await self._register(subject, schema, number + count)
                self.answers[schema].add(found.id)
                self.places[subject, schema].add(found.version)

    async def _register(self, subject: str, schema: str, first: int) -> pb.SchemaVersion:
        request = pb.RegisterSchemaRequest(subject=subject, schema=pb.Schema(text=schema))
        for attempt in itertools.count():
            try:
                node = self._nodes[(first + attempt) % len(self._nodes)]
                return (await node.RegisterSchema(request, timeout=10)).registered
            except grpc.RpcError as error:
                _check_retriable(from_call(error))
                await asyncio.sleep(0.02)
        raise AssertionError


def _check_retriable(error: PenstockError) -> None:
    assert error.outcome is not Outcome.DEFINITE, error


async def controller(channels: list[grpc.aio.Channel]) -> int:
    """The controller, when a node knows one."""
    for channel in itertools.cycle(channels):
        try:
            listed = await ClusterServiceStub(channel).ListBrokers(cluster_pb.ListBrokersRequest(), timeout=5)
            if listed.HasField("controller"):
                return int(listed.controller)
        except grpc.RpcError:
            pass
        await asyncio.sleep(0.02)
    raise AssertionError


async def test_killed_controllers_lose_and_double_no_id(start_cluster: Callable[..., DevCluster]) -> None:
    cluster = start_cluster()
    async with AsyncExitStack() as stack:
        channels = [
            await stack.enter_async_context(grpc.aio.insecure_channel(node.client, [("grpc.enable_http_proxy", 0)]))
            for node in cluster.plan.nodes
        ]
        registering = Registering(channels)
        clients = [asyncio.create_task(registering.client(number)) for number in range(CLIENTS)]
        for kill in range(KILLS):
            enough = 10 * (kill + 1)
            while len(registering.answers) < enough:
                assert not any(client.done() for client in clients), clients
                await asyncio.sleep(0.02)
            node_id = await controller(channels)
            await asyncio.to_thread(cluster.kill, node_id)
            await asyncio.to_thread(cluster.start, [node_id])
            await asyncio.to_thread(cluster.wait_serving)
        registering.is_over = True
        await asyncio.gather(*clients)
        for channel in channels:
            await channel.channel_ready()
            await _check(SchemaServiceStub(channel), registering)


async def _check(node: SchemaServiceStub, registering: Registering) -> None:
    answers = registering.answers
    assert all(len(ids) == 1 for ids in answers.values())
    ids = {schema: next(iter(found)) for schema, found in answers.items()}
    assert sorted(ids.values()) == [*range(1, len(ids) + 1)]  # none was allocated twice, or for nothing
    assert all(versions == {1} for versions in registering.places.values())
    for schema, schema_id in ids.items():
        assert (await node.GetSchema(pb.GetSchemaRequest(id=schema_id))).schema.schema.text == schema
    listed, token = 0, ""
    while True:
        page = await node.ListSubjects(pb.ListSubjectsRequest(page_size=1000, page_token=token))
        assert all(len(subject.versions) == 1 for subject in page.subjects)
        listed, token = listed + len(page.subjects), page.next_page_token
        if not token:
            break
    assert listed == len(registering.places)
