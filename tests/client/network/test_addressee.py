"""Whom the client names in its calls, and what it does with channels that have reached somebody else."""

import asyncio
import contextlib

import grpc
import pytest

from penstock.client.errors import RequestTimeoutError
from penstock.client.network.addressee import FOR_ONE_NODE, GONE_AFTER_S, KnownCluster
from penstock.client.network.catalog import Catalog
from penstock.client.network.connection import Connections
from penstock.client.network.dependencies import ClientDependencies
from penstock.client.network.session import ClientSession
from penstock.node.guard.access.call_rules import RULES
from penstock.node.services.client_addressee_check import refusal
from penstock.raft.addressee import Addressee
from penstock.v1 import cluster_service_pb2 as pb
from tests.client.reference_server import Cluster
from tests.simulation.kernel.contract_worlds import SimWorld
from tests.simulation.kernel.rpc import SimChannel


def test_the_methods_for_one_node_exist() -> None:
    assert set(RULES) >= FOR_ONE_NODE


def test_a_node_is_named_only_if_the_address_is_its_alone() -> None:
    nodes = [(1, "a", True), (2, "a", False), (3, "b", True), (4, "shared", False), (5, "shared", False)]
    brokers = [pb.Broker(node_id=node_id, host=host, port=1, fenced=fenced) for node_id, host, fenced in nodes]
    catalog = Catalog()
    catalog.learn(pb.ClusterMetadata(brokers=brokers), ())
    assert [catalog.addressee_at(f"{host}:1") for host in ("a", "b", "shared", "other")] == [2, 3, None, None]


def test_a_client_follows_its_cluster_through_the_upgrade_that_gives_it_a_uuid() -> None:
    cluster = KnownCluster()
    for said, nodes_know in (("", ["", "upgraded:", "upgraded:x"]), ("upgraded:x", ["upgraded:", "upgraded:x"])):
        assert cluster.learn("c", said)
        assert not any(refusal(Addressee("c", uuid, 1), dict(cluster.named)) for uuid in nodes_know)
    assert cluster.learn("c", "")  # from a node that is behind
    assert not cluster.learn("c", "y")
    assert not cluster.learn("d", "")
    assert (cluster.cluster_id, cluster.cluster_uuid) == ("c", "upgraded:x")
    starting = refusal(Addressee("c", "", 1), dict(cluster.named))
    assert starting is not None
    assert not starting.metadata


def test_a_cluster_is_gone_only_if_it_is_silent_and_another_stays_at_all_bootstrap_addresses() -> None:
    cluster = KnownCluster(["a", "b"])
    for address, now_s in (("a", 0), ("a", GONE_AFTER_S), ("b", 1), ("b", GONE_AFTER_S)):
        cluster.is_not_at(address, now_s)
        assert cluster.gone() is None
    cluster.is_not_at("b", GONE_AFTER_S + 1)
    assert cluster.gone() is not None
    cluster.has_answered()
    assert cluster.gone() is None


async def test_the_metadata_of_a_stranger_that_ignores_the_names_is_not_taken(cluster: Cluster) -> None:
    session = ClientSession(cluster.bootstrap(), None, ClientDependencies())
    async with contextlib.AsyncExitStack() as stack:
        stack.push_async_callback(session.close)
        session.connections.cluster.learn("another", "")
        with pytest.raises(RequestTimeoutError):
            await session.metadata.refresh(300)
        assert not session.metadata.catalog.brokers


def test_a_misled_channel_is_closed_when_its_last_call_has_ended() -> None:
    async def scenario(world):
        async def serve(_requests, _context):
            await asyncio.Future()

        methods = {"Stream": grpc.stream_stream_rpc_method_handler(serve)}
        await world.start(grpc.method_handlers_generic_handler("test", methods))
        connections = Connections(None, lambda address, _, options: SimChannel(world.network, "c", address, options))
        former = await connections.ready("s:7000")
        call = former.channel.stream_stream("/test/Stream")()
        former.addressed.is_misled = True
        assert await connections.ready("s:7000") is former
        await asyncio.sleep(1)
        assert await connections.ready("s:7000") is not former
        await asyncio.sleep(20)
        assert not call.done()
        call.cancel()
        await asyncio.sleep(0.1)
        assert former.channel.get_state() is grpc.ChannelConnectivity.SHUTDOWN
        await connections.close()

    SimWorld().run(scenario)
