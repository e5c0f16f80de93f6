"""Rule 30 on real nodes: one whose clock is days behind writes no old times, by which others would delete early."""

import sys
import time
from dataclasses import replace

import grpc
import pytest

from penstock.client import blocking
from penstock.client.local.plan import make_plan
from penstock.client.local.ports import free_ports
from penstock.v1 import producer_service_pb2 as pb
from penstock.v1.producer_service_pb2_grpc import ProducerServiceStub
from tests.cluster.conftest import CALM
from tests.nodes import formatted, running

pytestmark = pytest.mark.long

SLACK_MS = 600_000
NODE = """
import os, sys, time
real, mark = time.time_ns, sys.argv[1]
time.time_ns = lambda: real() - os.path.exists(mark) * 30 * 86_400 * 10**9
del sys.argv[1 : sys.argv.index("start")]
from penstock.node.main import main
main()
"""
"""Its clock is a month behind while a file exists. With the chaos suite's clock, all its calls would time out."""


@pytest.fixture(scope="module")
def behind(tmp_path_factory):
    return tmp_path_factory.mktemp("clock") / "behind"


@pytest.fixture(scope="module")
def cluster(behind, tmp_path_factory):
    plan = make_plan(free_ports(6), limits=CALM)
    first = replace(plan.nodes[0], wrapper=(sys.executable, "-P", "-c", NODE, str(behind)))
    with running(formatted(tmp_path_factory.mktemp("nodes"), replace(plan, nodes=(first, *plan.nodes[1:])))) as cluster:
        with blocking.Admin(cluster.bootstrap) as admin:
            for kind in ("create", "append"):
                admin.create_topic(kind, config={"timestamp_type": kind}, assignments=[[1, 2, 3]])
            while any(usage.retention_paused is not False for usage in admin.broker_usage()):
                pass  # until the clocks have been compared
        yield cluster


def published(stub, request):
    """Nodes that have just started serve before their replicas are in sync again."""
    deadline = time.monotonic() + 60
    while True:
        try:
            return stub.Publish(request, timeout=60, wait_for_ready=True)
        except grpc.RpcError as error:
            if error.code() is not grpc.StatusCode.UNAVAILABLE or time.monotonic() > deadline:
                raise


def stamped_by_node_1(cluster, topic):
    """Publish a record without a time, and return the one that it got."""
    with grpc.insecure_channel(cluster.plan.nodes[0].client) as channel:
        request = pb.PublishRequest(topic=topic, records=[pb.PublishRecord(value=b"x")])
        offset = published(ProducerServiceStub(channel), request).records[0].offset
    with blocking.Consumer(cluster.bootstrap, topics=[topic], start="earliest") as consumer:
        return next(record for record in consumer if record.offset == offset).timestamp_ms


@pytest.mark.parametrize("topic", ["create", "append"])
def test_rule_30_a_clock_that_falls_behind_stamps_nothing_old(cluster, behind, topic):
    behind.touch()
    assert stamped_by_node_1(cluster, topic) == pytest.approx(time.time() * 1000, abs=SLACK_MS)


@pytest.mark.own_cluster
def test_rule_30_nor_does_one_that_is_behind_from_the_start(cluster, behind):
    cluster.kill(1)
    behind.touch()
    cluster.start([1])
    cluster.wait_serving([1])
    assert stamped_by_node_1(cluster, "create") == pytest.approx(time.time() * 1000, abs=SLACK_MS)


@pytest.mark.own_cluster
def test_rule_30_nor_after_a_start_beside_only_one_other_node(cluster, behind):
    for node_id in (1, 2, 3):
        cluster.kill(node_id)
    behind.touch()
    cluster.start([1, 2])
    cluster.wait_serving([1, 2])
    assert stamped_by_node_1(cluster, "create") == pytest.approx(time.time() * 1000, abs=SLACK_MS)
