"""Three real nodes and the listener `outside`: node 1 serves gRPC itself, node 2 by grpcio, and node 3 lacks it.

Nobody connects to the advertised names. Node N leads partition N - 1 of the topic.
"""

import asyncio
from collections.abc import Iterator
from dataclasses import replace
from typing import Any, NamedTuple

import grpc
import pytest
from google.rpc.status_pb2 import Status

from penstock.client import Admin
from penstock.client.local import cluster as local
from penstock.client.local.plan import ClusterPlan, NodePlan, make_plan, node_config
from penstock.client.local.ports import free_ports
from penstock.node.kafka.errors import ErrorCode
from penstock.protocol.errors import from_status
from penstock.protocol.loop_grpc.headers import DETAILS_KEY
from penstock.v1 import cluster_service_pb2, consumer_service_pb2, group_service_pb2, queue_service_pb2
from penstock.v1.cluster_service_pb2_grpc import ClusterServiceStub
from penstock.v1.common_pb2 import ACKS_ALL, ISOLATION_READ_COMMITTED
from penstock.v1.consumer_service_pb2_grpc import ConsumerServiceStub
from penstock.v1.group_service_pb2_grpc import GroupServiceStub
from penstock.v1.producer_service_pb2 import ProduceRequest
from penstock.v1.producer_service_pb2_grpc import ProducerServiceStub
from penstock.v1.queue_service_pb2_grpc import QueueServiceStub
from tests.access.kafka_requests import batch
from tests.cluster.conftest import CALM
from tests.commands import Commands
from tests.kafka.access.raw_client import RawClient, part
from tests.nodes import formatted, running
from tests.waiting import wait_until

pytestmark = pytest.mark.long

OF_GRPC = {1: ("one.example", 9094), 2: ("two.example", 9094), 3: ("node-3-has-no-listener-outside.invalid", 1)}
OF_KAFKA = {1: ("one.example", 9095), 2: ("two.example", 9095)}
ALL = cluster_service_pb2.GetMetadataRequest()
CALL = {"timeout": 60}


class Site(NamedTuple):
    cluster: local.DevCluster
    ports: dict[tuple[int, str], int]
    """Of the listener, by node and protocol."""
    topic_id: bytes


@pytest.fixture(scope="module")
def site(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Site]:
    free = list(free_ports(13))
    ports = {(node_id, protocol): free.pop() for node_id in (1, 2) for protocol in ("client", "kafka")}
    small = {"offsets_topic_partitions": 3, "queues_topic_partitions": 1}
    plan = make_plan(free[:6], limits={**CALM, **small})
    plan = replace(plan, nodes=tuple(replace(node, kafka_port=free.pop()) for node in plan.nodes))

    def config(plan: ClusterPlan, node: NodePlan, data_dir: Any) -> str:
        one = node.node_id
        text = 'grpc_library = "grpcio"\n' * (one == 2) + node_config(plan, node, data_dir)
        if one == 3:
            return text
        return f"""{text}
            [listeners.outside]
            listen = {{client = "127.0.0.1:{ports[one, "client"]}", kafka = "127.0.0.1:{ports[one, "kafka"]}"}}
            advertise = {{client = "{OF_GRPC[one][0]}:9094", kafka = "{OF_GRPC[one][0]}:9095"}}
        """

    async def create(bootstrap: str) -> bytes:
        async with Admin(bootstrap) as admin:
            return (await admin.create_topic("t", assignments=[[1], [2], [3]])).topic_id

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(local, "node_config", config)
        with running(formatted(tmp_path_factory.mktemp("listeners"), plan)) as cluster:
            topic_id = asyncio.run(create(cluster.bootstrap))
            for node in plan.nodes:
                with grpc.insecure_channel(node.client) as channel:
                    ask = ClusterServiceStub(channel).GetMetadata
                    wait_until(lambda ask=ask: ask(ALL, **CALL).metadata.topics, bool)
            yield Site(cluster, ports, topic_id)
    cluster.delete()


def address(of: Any) -> tuple[str, int]:
    return of.host, of.port


def hint(status: Status) -> tuple[int, tuple[str, int]]:
    told = from_status(status).metadata
    return int(told.get("leader") or told["coordinator"]), (told["host"], int(told["port"]))


def outcome(call: Any, request: Any) -> Any:
    """Return the response, or the status of the error."""
    try:
        return call(request, **CALL)
    except grpc.RpcError as error:
        return Status.FromString(dict(error.trailing_metadata())[DETAILS_KEY])


def found(call: Any, request: Any) -> Any:
    return wait_until(lambda: outcome(call, request), lambda answer: not isinstance(answer, Status))


def told_by_grpc(port: int, node_id: int, topic_id: bytes) -> Iterator[tuple[int, tuple[str, int]]]:
    """Yield each node and address that a node names, in all kinds of answers."""
    other = {"topic_id": topic_id, "partition": node_id % 3}
    with grpc.insecure_channel(f"127.0.0.1:{port}") as channel:
        cluster, consumer, groups = (
            kind(channel) for kind in (ClusterServiceStub, ConsumerServiceStub, GroupServiceStub)
        )
        watched = next(cluster.WatchMetadata(cluster_service_pb2.WatchMetadataRequest(), **CALL))
        listed = cluster.ListBrokers(cluster_service_pb2.ListBrokersRequest(), **CALL)
        finding = queue_service_pb2.FindQueueCoordinatorRequest(queue="q")
        for one in (
            *cluster.GetMetadata(ALL, **CALL).metadata.brokers,
            *watched.metadata.brokers,
            *listed.brokers,
            found(QueueServiceStub(channel).FindQueueCoordinator, finding),
            found(groups.FindCoordinator, group_service_pb2.FindCoordinatorRequest(group_id="g")),
        ):
            yield one.node_id, address(one)
        beats = (group_service_pb2.HeartbeatRequest(group_id=f"g{n}", member_id="m") for n in range(10_000))
        yield hint(
            wait_until(lambda: outcome(groups.Heartbeat, next(beats)), lambda one: "host" in from_status(one).metadata)
        )
        produced = ProducerServiceStub(channel).Produce(iter([ProduceRequest(acks=ACKS_ALL, batches=[other])]), **CALL)
        yield hint(next(produced).results[0].error)
        asked = consumer_service_pb2.ListOffsetsRequest(
            isolation=ISOLATION_READ_COMMITTED, queries=[other | {"latest": {}}]
        )
        yield hint(consumer.ListOffsets(asked, **CALL).results[0].error)
        steps = (
            {"start": {"isolation": ISOLATION_READ_COMMITTED}},
            {"assign": {"positions": [other | {"assignment_id": 1}]}},
            {"credit": {"records": 1, "bytes": 1}},
        )
        consumed = consumer.Consume((consumer_service_pb2.ConsumeRequest(**step) for step in steps), **CALL)
        yield hint(next(consumed).partitions[0].error)


@pytest.mark.parametrize("node_id", [1, 2])
def test_the_port_decides_which_addresses_a_grpc_client_is_told(site: Site, node_id: int) -> None:
    nodes = site.cluster.plan.nodes
    main = {node.node_id: ("127.0.0.1", node.client_port) for node in nodes}
    for port, expected in (
        (site.ports[node_id, "client"], OF_GRPC),
        (nodes[node_id - 1].client_port, main),
        (site.ports[node_id, "kafka"], OF_GRPC),
        (nodes[node_id - 1].kafka_port, main),
    ):
        assert set(told_by_grpc(port, node_id, site.topic_id)) == set(expected.items())


def told_by_kafka(client: RawClient, topic_id: bytes) -> Iterator[list[Any]]:
    """Yield the nodes that node 1 names in each kind of answer. It does not lead partition 1."""
    yield client.call("Metadata", topics=None).brokers
    yield client.call("Metadata", topics=[part("Metadata", "MetadataRequestTopic", topic_id)]).brokers
    yield client.call("DescribeCluster").brokers
    keys = [f"g{number}" for number in range(20)]
    yield wait_until(
        lambda: [one for one in client.call("FindCoordinator", coordinator_keys=keys).coordinators if one.port > 0],
        bool,
    )
    yield client.call(
        "Produce", acks=-1, timeout_ms=1000, topic_data=[("t", topic_id, [(1, [batch()])])]
    ).node_endpoints
    topic = part("Fetch", "FetchTopic", "t", topic_id, [part("Fetch", "FetchPartition", 1)])
    yield client.call("Fetch", topics=[topic]).node_endpoints
    shared = {"group_id": "s", "member_id": "m", "max_records": 1, "topics": [(topic_id, [(1, 0, ())])]}
    yield wait_until(lambda: client.call("ShareFetch", **shared).node_endpoints, bool)


def test_the_port_decides_which_addresses_a_client_of_kafka_is_told(site: Site) -> None:
    nodes = site.cluster.plan.nodes
    main = {node.node_id: ("127.0.0.1", node.kafka_port) for node in nodes}
    for port, expected in ((site.ports[1, "kafka"], OF_KAFKA), (nodes[0].kafka_port, main)):
        with RawClient(port) as client:
            for named in told_by_kafka(client, site.topic_id):
                assert named
                assert all(address(one) == expected[getattr(one, "node_id", one[0])] for one in named), named


def test_a_client_of_kafka_learns_that_a_leader_lacks_its_listener(site: Site) -> None:
    with RawClient(site.ports[2, "kafka"]) as client:
        for version, code in ((5, ErrorCode.LEADER_NOT_AVAILABLE), (6, ErrorCode.LISTENER_NOT_FOUND)):
            (topic,) = (one for one in client.call("Metadata", version, topics=None).topics if one.name == "t")
            assert [(one.leader_id, one.error_code) for one in topic.partitions] == [(1, 0), (2, 0), (-1, code)]


def test_a_client_of_kafka_that_keeps_asking_the_wrong_node_for_offsets_is_disconnected(site: Site) -> None:
    """Only then does aiokafka renew its metadata. A client that names a leader epoch keeps its error."""

    def look_up(epoch: int) -> int:
        topic = part(
            "ListOffsets", "ListOffsetsTopic", "t", [part("ListOffsets", "ListOffsetsPartition", 1, epoch, -1)]
        )
        return client.call("ListOffsets", topics=[topic]).topics[0].partitions[0].error_code

    with RawClient(site.ports[1, "kafka"]) as client:
        assert {look_up(epoch) for epoch in (*[0] * 10, -1, -1, -1, 0)} == {ErrorCode.NOT_LEADER_OR_FOLLOWER}
        with pytest.raises(ConnectionError):
            look_up(-1)


def test_operators_see_the_addresses_and_who_lacks_them(site: Site, capsys: pytest.CaptureFixture[str]) -> None:
    penstock = Commands(capsys, site.cluster.bootstrap)
    head, first, _, third = penstock.text("broker", "list").lower().splitlines()[:4]
    assert head.split()[-2:] == ["outside.client", "outside.kafka"]
    assert (first.split()[-2:], third.split()[-2:]) == (["one.example:9094", "one.example:9095"], ["-", "-"])
    assert penstock("broker", "list")["brokers"][1]["listeners"] == [
        {"name": "outside", "address": "two.example:9094", "kafka_address": "two.example:9095"}
    ]
