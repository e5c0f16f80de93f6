"""A node that is cut off, or has not served yet, does not deny what it may not know: on no port."""

import shutil
from collections.abc import Iterator
from dataclasses import replace
from typing import NamedTuple

import grpc
import pytest

from penstock.client.local.cluster import DevCluster
from penstock.client.local.plan import NodePlan, make_plan
from penstock.client.local.ports import free_ports
from penstock.node.guard.access.first_administrator import name_administrator
from penstock.node.process.clock import wall_ms
from penstock.protocol.reasons import Reason
from penstock.v1 import cluster_service_pb2 as cluster_pb
from penstock.v1 import topic_service_pb2 as topic_pb
from tests.access.callers import WAIT_S, Caller
from tests.access.console_caller import ConsoleCaller
from tests.access.http_caller import HttpCaller
from tests.kafka.access.raw_client import RawClient
from tests.nodes import formatted, running
from tests.waiting import until

pytestmark = [pytest.mark.long, pytest.mark.own_cluster]
NEWER = "penstock_made_since"


class Outdated(NamedTuple):
    cluster: DevCluster
    node: NodePlan
    root: Caller
    bob: Caller
    """Has no rights, as far as the node knows."""


@pytest.fixture(scope="module")
def without_voter(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Outdated]:
    """An observer whose only voter has ended."""
    ports = free_ports(10)
    plan = make_plan(ports[:4], security={"access_control": "on"}).with_schemas(ports[4:6]).with_console(ports[6:8])
    nodes = tuple(replace(node, kafka_port=port) for node, port in zip(plan.nodes, ports[8:], strict=True))
    cluster = formatted(tmp_path_factory.mktemp("outdated"), replace(plan, nodes=nodes))
    token = name_administrator(cluster.data_dir(1), "root", wall_ms())
    with running(cluster), grpc.insecure_channel(nodes[1].client) as channel:
        root = Caller(channel, token)
        root.wait_until_known()
        bob = root.user("bob")
        bob.wait_until_known()
        cluster.kill(1)
        yield Outdated(cluster, nodes[1], root, bob)
    shutil.rmtree(cluster.home)


@pytest.mark.parametrize("restarts", [False, True], ids=["cut off", "starting"])
async def test_it_says_not_serving_in_place_of_no(without_voter: Outdated, restarts: bool) -> None:
    cluster, node, root, bob = without_voter
    if restarts:
        cluster.kill(2)
        cluster.start([2])
        await until(lambda: cluster.log_path(2).read_text().count("serves clients at") == 2)
        grpc.channel_ready_future(root.channel).result(WAIT_S)
    else:
        await until(lambda: "serves nobody" in cluster.log_path(2).read_text().rpartition('msg="serving')[2])
        assert root.call(root.cluster.GetHealth, cluster_pb.GetHealthRequest()).problems
    missing = cluster_pb.GetMetadataRequest(topics=cluster_pb.TopicSelection(names=["newer"]))
    strangers = Caller(root.channel, NEWER), Caller(root.channel, basic="newer:password"), Caller(root.channel)
    for caller in (root, bob, *strangers):
        assert caller.refusal(caller.cluster.GetMetadata, missing) is Reason.NOT_SERVING
        describe = topic_pb.DescribeTopicRequest(name="newer")
        assert caller.refusal(caller.topics.DescribeTopic, describe) is Reason.NOT_SERVING
        header = caller.metadata[0][1] if caller.metadata else ""
        registry = HttpCaller(f"http://127.0.0.1:{node.schemas_port}", header)
        if caller is not root or restarts:  # otherwise it waits for a controller first
            assert registry.call("GET", "/subjects/newer/versions").status == 503
    for caller in strangers[:2]:
        login = ConsoleCaller(f"http://127.0.0.1:{node.console_port}").log_in(caller.metadata)
        assert login is not None
        assert login.status == 503
    assert node.kafka_port is not None
    with RawClient(node.kafka_port) as client:
        client.call("SaslHandshake", mechanism="PLAIN")
        with pytest.raises(ConnectionError):
            client.call("SaslAuthenticate", auth_bytes=b"\0newer\0password")
    if not restarts:
        for api in ("Metadata", "DescribeCluster"):
            with RawClient(node.kafka_port, "bob", bob.token) as client, pytest.raises(ConnectionError):
                client.call(api)
