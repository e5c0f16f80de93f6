"""A whole cluster with IPv6 addresses, and a node that listens on all addresses of both families."""

import socket
import urllib.request
from contextlib import ExitStack
from dataclasses import replace

import confluent_kafka
import grpc
import pytest

from penstock.client import blocking
from penstock.client.local.plan import make_plan
from penstock.client.local.ports import free_ports
from penstock.protocol.address import address_text
from tests.cluster.conftest import CALM
from tests.cluster.topics.test_subscribe import Node
from tests.commands import Commands
from tests.nodes import formatted, running

pytestmark = pytest.mark.long

try:
    socket.create_server(("::1", 0), family=socket.AF_INET6).close()
except OSError:
    pytest.skip("this machine has no IPv6", allow_module_level=True)

VALUES = [b"%d" % number for number in range(30)]


def planned(nodes, host):
    ports = free_ports(5 * nodes)
    plan = make_plan(ports[: 2 * nodes], limits=CALM).with_metrics(ports[2 * nodes : 3 * nodes])
    plan = plan.with_console(ports[4 * nodes :])
    kafka = zip(plan.nodes, ports[3 * nodes : 4 * nodes], strict=True)
    return replace(plan, nodes=tuple(replace(node, host=host, kafka_port=port) for node, port in kafka))


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with running(formatted(tmp_path_factory.mktemp("ipv6"), planned(3, "::1"))) as cluster:
        yield cluster


def read_as_a_group(bootstrap, topic, count):
    values = []
    with blocking.Consumer(bootstrap, topics=[topic], group=topic, start="earliest") as consumer:
        while len(values) < count:
            values += [record.value for record in consumer.poll(timeout=30) or pytest.fail("nothing came")]
    return values


def test_transactions_and_groups_of_the_python_client(cluster):
    with blocking.Admin(cluster.bootstrap) as admin:
        admin.create_topic("own", 3)
    with blocking.Producer(cluster.bootstrap, transactional_id="own") as producer, producer.transaction() as tx:
        for value in VALUES:
            tx.send("own", value, key=value)
    assert sorted(read_as_a_group(cluster.bootstrap, "own", len(VALUES)), key=int) == VALUES


def test_subscribe_through_every_node(cluster):
    with ExitStack() as channels:
        nodes = [Node(channels.enter_context(grpc.insecure_channel(node.client))) for node in cluster.plan.nodes]
        topic = nodes[0].new_topic(records=len(VALUES))
        for number, node in enumerate(nodes):
            values = []
            for response in node.subscribe(topics=[topic], group=f"group-{number}", until_end=True):
                values += [record.value for record in response.records]
                node.acknowledge(response)
            assert sorted(values, key=int) == VALUES


def test_kafkas_clients(cluster):
    with blocking.Admin(cluster.bootstrap) as admin:
        admin.create_topic("kafka", 3)
    producer = confluent_kafka.Producer({"bootstrap.servers": cluster.bootstrap})
    for value in VALUES:
        producer.produce("kafka", value, value)
    assert producer.flush(30) == 0
    assert sorted(read_as_a_group(cluster.bootstrap, "kafka", len(VALUES)), key=int) == VALUES


def test_the_command_line_shows_addresses_that_can_be_typed(cluster, capsys):
    penstock = Commands(capsys)
    for command in (("broker", "list"), ("cluster", "describe")):
        shown = penstock.text(*command, "-b", cluster.bootstrap)
        assert all(f"[::1]:{node.client_port}" in shown for node in cluster.plan.nodes), shown
    penstock.text("cluster", "health", "-b", cluster.bootstrap)


def test_a_node_on_all_addresses_serves_both_families_and_knows_a_client_by_one_address(tmp_path):
    plan = planned(1, "::")
    (node,) = plan.nodes
    node = replace(
        node, client_advertise=f"127.0.0.1:{node.client_port}", kafka_advertise=f"127.0.0.1:{node.kafka_port}"
    )
    cluster = formatted(tmp_path, replace(plan, nodes=(replace(node, host="::1"),)))
    write_settings = cluster._write_settings

    def on_all_addresses(planned_node):
        path = cluster.node_dir(1) / "node.toml"
        write_settings(planned_node)
        text = path.read_text().replace("[security]", "[security]\nallow_insecure_listen = true")
        for port in (node.client_port, node.kafka_port, node.metrics_port, node.console_port):
            text = text.replace(f"[::1]:{port}", f"[::]:{port}")
        path.write_text(text)

    cluster._write_settings = on_all_addresses
    with running(cluster):
        direct = urllib.request.build_opener(urllib.request.ProxyHandler({}))
        for host in ("127.0.0.1", "::1"):
            for port, path in ((node.metrics_port, "metrics"), (node.console_port, "")):
                with direct.open(f"http://{address_text(host, port)}/{path}", timeout=30) as answer:
                    assert answer.status == 200
            for port in (node.kafka_port, node.client_port):
                with blocking.Admin(address_text(host, port)) as admin:
                    admin.create_topic(f"topic-{len(host)}-{port}", 1)
        member = confluent_kafka.Consumer({"bootstrap.servers": node.kafka_advertise, "group.id": "group"})
        assigned = []
        member.subscribe([f"topic-3-{node.kafka_port}"], on_assign=lambda _, partitions: assigned.extend(partitions))
        try:
            for _ in range(300):
                if not assigned:
                    member.poll(0.1)
            with blocking.Admin(node.client_advertise) as admin:
                assert [one.host for one in admin.describe_group("group").members] == ["127.0.0.1"]
        finally:
            member.close()
