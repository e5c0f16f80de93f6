"""Whom the client names in its calls, and what it does with channels that have reached somebody else."""

import asyncio
import contextlib

import grpc
import pytest

from penstock.client.errors import RequestTimeoutError
from penstock.client.network.callee import FOR_ONE_NODE, GONE_AFTER_S, ClusterIdentityGuard
from penstock.client.network.catalog import MetadataCatalog
from penstock.client.network.connection import BrokerConnectionPool
from penstock.client.network.dependencies import ClientDependencies
from penstock.client.network.session import ClientSession
from penstock.node.guard.access.call_rules import RULES
from penstock.node.services.rpc.callee_check import client_refusal
from penstock.protocol.callee import SUCCESSOR
from penstock.raft.callee import Callee
from penstock.raft.cluster_uuid import successor_of
from penstock.v1 import cluster_service_pb2 as pb
from tests.client.reference_server import Cluster
from tests.simulation.kernel.contract_worlds import SimWorld
from tests.simulation.kernel.rpc import SimChannel

pytestmark = pytest.mark.long


def test_the_methods_for_one_node_exist() -> None:
    assert set(RULES) >= FOR_ONE_NODE


def test_a_node_is_named_only_if_the_address_is_its_alone() -> None:
    nodes = [(1, "a", True), (2, "a", False), (3, "b", True), (4, "shared", False), (5, "shared", False)]
    brokers = [pb.Broker(node_id=node_id, host=host, port=1, fenced=fenced) for node_id, host, fenced in nodes]
    catalog = MetadataCatalog()
    catalog.learn(pb.ClusterMetadata(brokers=brokers), ())
    assert [catalog.callee_at(f"{host}:1") for host in ("a", "b", "shared", "other")] == [2, 3, None, None]


def refused_by(cluster: ClusterIdentityGuard, *nodes_know: str) -> list[bool]:
    return [client_refusal(Callee("c", uuid, 1), dict(cluster.named)) is not None for uuid in nodes_know]


@pytest.mark.parametrize("uuid", ["x", "upgraded:x"])
def test_a_client_that_knows_a_uuid_takes_no_metadata_without_it(uuid: str) -> None:
    cluster = ClusterIdentityGuard()
    assert [cluster.learn("c", said) for said in (uuid, "", "y", uuid)] == [True, False, False, True]


@pytest.mark.parametrize("may_start_afresh", [True, False])
def test_a_client_hears_once_that_its_cluster_was_recovered(may_start_afresh: bool) -> None:
    former = "c70d2d20-6fa9-4d7e-9cae-933f184b3eb0"
    recovered, cluster, told = successor_of(former, bytes(16)), ClusterIdentityGuard(), []
    cluster.learn("c", former)
    cluster.may_start_afresh = may_start_afresh
    cluster.on_gone.append(told.append)
    refusal = client_refusal(Callee("c", recovered, 1), dict(cluster.named))
    assert refusal is not None
    for _ in range(2):
        cluster.follow(refusal.metadata[SUCCESSOR])
    assert ["by a forced recovery" in error.message for error in told] == [True]
    assert refused_by(cluster, former, recovered) == [may_start_afresh, not may_start_afresh]


def stranger_stays(
    cluster: ClusterIdentityGuard, address: str, seconds: float = GONE_AFTER_S, since_s: int = 0
) -> None:
    for now_s in range(since_s, since_s + int(seconds) + 1):
        cluster.is_not_at(address, now_s)


def test_a_cluster_is_gone_only_if_it_is_nowhere_and_another_stays_at_most_bootstrap_addresses() -> None:
    cluster, everywhere = ClusterIdentityGuard(["a", "b", "dead"]), ["a", "b", "c", "dead"]
    cluster.addresses = ("a", "c")
    stranger_stays(cluster, "a")
    stranger_stays(cluster, "b", GONE_AFTER_S - 1)
    assert not cluster.is_gone(everywhere)
    cluster.is_not_at("b", GONE_AFTER_S)
    assert cluster.is_gone(everywhere)
    assert not cluster.is_gone(["a", "b", "dead"])
    cluster.has_answered()
    assert not cluster.is_gone(everywhere)


def test_of_a_stranger_that_comes_again_only_the_stays_count() -> None:
    cluster = ClusterIdentityGuard(["a"])
    stranger_stays(cluster, "a", 2)
    stranger_stays(cluster, "a", GONE_AFTER_S - 3, since_s=18)
    assert not cluster.is_gone(["a"])
    stranger_stays(cluster, "a", 1, since_s=100)
    assert cluster.is_gone(["a"])


@pytest.mark.parametrize(
    ("one", "other", "is_same"),
    [
        ("x", "x", True),
        ("x", "y", False),
        ("", "upgraded:x", True),
        ("", "x", True),
        ("upgraded:x", "upgraded:y", False),
    ],
)
def test_whether_two_clients_may_have_the_same_cluster(one: str, other: str, is_same: bool) -> None:
    first, second = ClusterIdentityGuard(), ClusterIdentityGuard()
    first.learn("c", one)
    second.learn("c", other)
    assert (first.may_be(second), second.may_be(first)) == (is_same, is_same)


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
        connections = BrokerConnectionPool(
            None, lambda address, _, options: SimChannel(world.network, "c", address, options)
        )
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
