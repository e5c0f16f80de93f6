"""A node that stops tells a proxy's health check before it refuses calls."""

import signal
from collections.abc import Callable

import grpc
import pytest
from grpc_health.v1 import health_pb2, health_pb2_grpc

from penstock.client.local.cluster import DevCluster
from tests.cluster.topics.test_subscribe import TIMEOUT_S, Node, values_of

pytestmark = pytest.mark.long


def test_a_node_that_is_not_ready_any_more_serves_during_its_delay(start_cluster: Callable[..., DevCluster]) -> None:
    cluster = start_cluster(1, shutdown_delay_ms=3_600_000)
    with grpc.insecure_channel(cluster.plan.nodes[0].client) as channel:
        cluster.signal(1, signal.SIGTERM)
        reports = health_pb2_grpc.HealthStub(channel).Watch(health_pb2.HealthCheckRequest(), timeout=TIMEOUT_S)
        next(report for report in reports if report.status == health_pb2.HealthCheckResponse.NOT_SERVING)
        node = Node(channel)
        topic = node.new_topic(partitions=1, records=2, replicas=1)
        assert values_of(node.subscribe(topics=[topic], until_end=True)) == [b"0", b"1"]
