"""Each kind of client reads from the real node in its rack, as the nodes' metric shows."""

import re
import urllib.request
from collections.abc import Callable, Iterator
from dataclasses import replace

import grpc
import pytest

from penstock.client.blocking import Admin, Consumer, Producer
from penstock.client.local.cluster import DevCluster
from penstock.client.local.plan import make_plan
from penstock.client.local.ports import free_ports
from penstock.v1 import consumer_service_pb2, consumer_service_pb2_grpc
from tests.cluster.conftest import CALM
from tests.commands import run_process
from tests.nodes import formatted, running
from tests.waiting import wait_until

pytestmark = pytest.mark.long

VALUES = [b"%d" % number for number in range(20)]


@pytest.fixture(scope="module")
def racks(tmp_path_factory: pytest.TempPathFactory) -> Iterator[DevCluster]:
    """Node 1 leads the topic, and node 3 is in rack c."""
    ports = free_ports(12)
    plan = make_plan(ports[:6], limits=CALM, read_from_followers=True).with_metrics(ports[6:9])
    places = zip(plan.nodes, "abc", ports[9:], strict=True)
    plan = replace(plan, nodes=tuple(replace(node, rack=rack, kafka_port=port) for node, rack, port in places))
    with running(formatted(tmp_path_factory.mktemp("racks"), plan)) as cluster:
        with Admin(cluster.bootstrap) as admin:
            admin.create_topic("t", assignments=[[1, 2, 3]])
        with Producer(cluster.bootstrap) as producer:
            for value in VALUES:
                producer.send("t", value)
        yield cluster
    cluster.delete()


def sent_by_follower(cluster: DevCluster) -> float:
    with urllib.request.urlopen(f"http://127.0.0.1:{cluster.plan.nodes[2].metrics_port}/metrics", timeout=60) as page:
        (size,) = re.findall(r'penstock_rack_sent_bytes_total\{consumer_rack="same"\} (\S+)', page.read().decode())
    return float(size)


def with_our_client(cluster: DevCluster) -> list[bytes]:
    with Consumer(cluster.bootstrap, topics="t", rack="c") as consumer:
        return [record.value for _, record in zip(VALUES, consumer, strict=False)]


def with_the_command(cluster: DevCluster) -> list[bytes]:
    words = f"consume t --bootstrap-server {cluster.bootstrap} --from-beginning --exit-at-end --rack c".split()
    return run_process(*words, timeout_s=60, text=False).out.splitlines()


def with_subscribe(cluster: DevCluster) -> list[bytes]:
    with grpc.insecure_channel(cluster.plan.nodes[2].client) as channel:
        request = consumer_service_pb2.SubscribeRequest(topics=["t"], until_end=True)
        responses = consumer_service_pb2_grpc.ConsumerServiceStub(channel).Subscribe(request, timeout=60)
        return [record.value for response in responses for record in response.records]


def with_librdkafka(cluster: DevCluster) -> list[bytes]:
    kafka = pytest.importorskip("confluent_kafka")
    settings = {
        "bootstrap.servers": cluster.bootstrap,
        "group.id": "g",
        "client.rack": "c",
        "enable.auto.commit": False,
    }
    consumer = kafka.Consumer(settings)
    try:
        consumer.assign([kafka.TopicPartition("t", 0, 0)])
        return [message.value() for message in consumer.consume(len(VALUES), 60)]
    finally:
        consumer.close()


@pytest.mark.parametrize("read", [with_our_client, with_the_command, with_subscribe, with_librdkafka])
def test_the_follower_in_the_rack_serves(racks: DevCluster, read: Callable[[DevCluster], list[bytes]]) -> None:
    def served_by_follower() -> float:
        """The leader serves as long as the follower has not heard what is committed."""
        before = sent_by_follower(racks)
        assert read(racks) == VALUES
        return sent_by_follower(racks) - before

    wait_until(served_by_follower, lambda size: size >= sum(map(len, VALUES)))
