"""Clients that reach only one node, as behind a load balancer that always chooses the same one."""

import asyncio
import json
import time
from dataclasses import replace

import grpc
import pytest

from penstock.cli import run
from penstock.client import Admin, Consumer, Producer, TopicPartition
from penstock.client.errors import InvalidRequestError
from penstock.client.local.plan import make_plan
from penstock.client.local.ports import free_ports
from penstock.node.guard.access.first_administrator import name_administrator
from penstock.node.process.clock import wall_ms
from penstock.protocol.calls import from_call
from penstock.protocol.errors import PenstockError
from penstock.protocol.reasons import Reason
from penstock.v1 import cluster_service_pb2, consumer_service_pb2, producer_service_pb2, topic_service_pb2
from tests.access.callers import Caller
from tests.cluster.conftest import CALM
from tests.commands import run_command
from tests.nodes import formatted, running
from tests.refusing import REFUSING
from tests.waiting import until

pytestmark = pytest.mark.long

WAIT_S = 60.0
VALUES = [b"0", b"1", b"2"]
"""One for each partition, and each node leads one."""


def advertising(folder, address_of):
    plan = make_plan(free_ports(6), limits=CALM)
    nodes = tuple(replace(node, client_advertise=address_of(plan, node)) for node in plan.nodes)
    return running(formatted(folder, replace(plan, nodes=nodes)))


@pytest.fixture(scope="module")
def shared(tmp_path_factory):
    """The address of node 1, which all nodes advertise."""
    with advertising(tmp_path_factory.mktemp("shared"), lambda plan, _: plan.nodes[0].client) as cluster:
        yield cluster.plan.nodes[0].client


@pytest.fixture(scope="module")
def hidden_nodes(tmp_path_factory):
    """Each node advertises an address that leads nowhere."""
    port = REFUSING.rpartition(":")[2]
    with advertising(tmp_path_factory.mktemp("tunnel"), lambda _, node: f"127.0.0.{node.node_id}:{port}") as cluster:
        yield cluster.plan.nodes


@pytest.fixture
def tunnel(hidden_nodes):
    """The real address of node 1."""
    return hidden_nodes[0].client


@pytest.fixture(params=["shared", "tunnel"])
def address(request):
    return request.getfixturevalue(request.param)


async def filled(address, topic):
    async with Admin(address) as admin:
        await admin.create_topic(topic, 3)
        assert {one.leader for one in (await admin.describe_topic(topic)).partitions} == {1, 2, 3}
    with grpc.insecure_channel(address) as channel:
        caller = Caller(channel)
        for partition, value in enumerate(VALUES):
            request = producer_service_pb2.PublishRequest(
                topic=topic, partition=partition, records=[{"value": value}], request_id=f"{topic}-{partition}"
            )
            await asyncio.to_thread(caller.persistently, caller.producer.Publish, request)


@pytest.mark.parametrize("group", ["", "a", "b", "c"])
async def test_subscribe_gives_the_records_of_all_leaders(shared, group):
    topic = f"subscribed-{group}"
    await filled(shared, topic)
    with grpc.insecure_channel(shared) as channel:
        request = consumer_service_pb2.SubscribeRequest(topics=[topic], group=group)
        stream, values = Caller(channel).consumer.Subscribe(request, timeout=WAIT_S), []
        while len(values) < len(VALUES):
            values += [record.value for record in next(stream).records]
        stream.cancel()
    assert sorted(values) == VALUES


async def test_an_admin_gets_the_answer_of_each_node(address):
    await filled(address, "asked")
    async with Admin(address) as admin:
        assert [one.offset for one in await admin.list_offsets("asked", "latest")] == [1, 1, 1]
        trimmed = await admin.trim_topic("asked", "latest")
        assert [(one.log_start_offset, one.error) for one in trimmed] == [(1, None)] * 3
        for node in await admin.list_logs(topics=["asked"]):
            assert (node.error, [log.node_id for log in node.logs]) == (None, [node.node_id] * 3)
        assert [one.error for one in await admin.list_clients(measure_ms=100)] == [None] * 3
        for node_id in (1, 2, 3):
            assert (await admin.store_room(node_id)).node_id == node_id
            assert not await admin.undrain_broker(node_id, validate_only=True)


async def test_an_address_that_leads_to_another_node_is_told_in_the_log_and_serves_an_admin(tunnel, caplog):
    await filled(tunnel, "misled")
    port = REFUSING.rpartition(":")[2]
    all_to_one = {f"127.0.0.{node_id}:{port}": tunnel for node_id in (1, 2, 3)}
    async with Admin(tunnel, address_map=all_to_one) as admin:
        assert [one.offset for one in await admin.list_offsets("misled", "latest")] == [1, 1, 1]
    async with Consumer(tunnel, address_map=all_to_one) as consumer:
        await consumer.assign({TopicPartition("misled", partition): 0 for partition in range(3)})
        await until(lambda: "keeps leading to another node" in caplog.text)


async def test_a_client_that_reaches_only_a_tunnel_says_so(tunnel, caplog):
    await filled(tunnel, "tunneled")
    async with Consumer(tunnel) as consumer:
        await consumer.assign({TopicPartition("tunneled", 0): 0})
        await until(lambda: f"reaches only {tunnel}; producers and consumers need each node" in caplog.text)


def healthy(capsys, *arguments):
    deadline = time.monotonic() + WAIT_S
    while (health := run_command(capsys, "cluster", "health", *arguments, "--format", "json", code=None)).code != 0:
        assert time.monotonic() < deadline, health
    return health.json


def test_health_is_good_at_a_shared_address_and_names_it(shared, capsys):
    (note,) = healthy(capsys, "-b", shared)["notes"]
    assert "share the address" in note


def unreachable(problems):
    return [one["metadata"]["node_id"] for one in problems if one["reason"] == "BROKER_UNREACHABLE"]


def test_health_warns_of_addresses_that_lead_nowhere_unless_it_is_told_of_a_proxy(tunnel, capsys):
    assert not unreachable(healthy(capsys, "-b", tunnel, "--behind-proxy")["warnings"])
    warnings = healthy(capsys, "-b", tunnel)["warnings"]
    assert unreachable(warnings) == ["1", "2", "3"]
    assert "--behind-proxy" in warnings[-1]["remedy"]


def test_health_fails_if_one_node_is_cut_off(hidden_nodes, tunnel, capsys):
    two_of_three = ",".join(f"{node.client_advertise}={node.client}" for node in hidden_nodes[:2])
    assert run(("cluster", "health", "-b", tunnel, "--address-map", two_of_three, "--format", "json")) == 10
    assert unreachable(json.loads(capsys.readouterr().out)["problems"]) == ["3"]
    healthy(capsys, "-b", tunnel, "--address-map", two_of_three, "--behind-proxy")


def test_the_columns_of_broker_list(shared, capsys):
    assert run(("broker", "list", "-b", shared, "--format", "tsv")) == 0
    header, *rows = [line.split("\t") for line in capsys.readouterr().out.splitlines()]
    assert (header[-2:], {len(row) for row in rows}) == (["checked", "commit"], {len(header)})


async def test_a_client_warns_of_an_address_that_only_some_nodes_share(tmp_path, caplog):
    with advertising(tmp_path, lambda plan, node: plan.nodes[min(node.node_id, 2) - 1].client) as cluster:
        first, second, _ = cluster.plan.nodes
        async with Producer(first.client):
            await until(lambda: f"several nodes advertise {second.client}" in caplog.text)


@pytest.mark.parametrize("queue", ["q", "r", "s"])
async def test_a_worker_gets_all_jobs(address, queue):
    await filled(address, f"jobs-{queue}")
    values = []
    async with asyncio.timeout(WAIT_S), Consumer(address, queue=queue, topics=[f"jobs-{queue}"]) as consumer:
        async for job in consumer:
            values.append(job.value)
            consumer.done(job)
            await consumer.commit()
            if len(values) == len(VALUES):
                break
    assert sorted(values) == VALUES


async def test_clients_that_need_each_node_say_so(shared):
    await filled(shared, "refused")
    said = f"all 3 nodes advertise {shared}"
    async with Producer(shared) as producer:
        with pytest.raises(InvalidRequestError, match=said):
            await producer.send_and_wait("refused", b"never")
    for how in ({"topics": ["refused"]}, {"topics": ["refused"], "group": "refused"}):
        with pytest.raises(InvalidRequestError, match=said):
            async with asyncio.timeout(WAIT_S), Consumer(shared, **how) as consumer:
                await anext(aiter(consumer))
    async with Admin(shared) as admin:
        assert "refused" not in [group.group_id for group in await admin.list_groups()]
        assert [one.offset for one in await admin.list_offsets("refused", "latest")] == [1, 1, 1]


def test_a_backup_says_so_before_it_begins(shared, tmp_path, capsys):
    assert run(("backup", "create", str(tmp_path / "backups"), "-b", shared)) != 0
    assert f"all 3 nodes advertise {shared}" in " ".join(capsys.readouterr().err.split())


@pytest.mark.parametrize(
    ("node", "forward", "said"),
    [("2", False, "the call is for node 2"), ("9", True, "knows no node '9'"), ("02", True, "knows no node '02'")],
)
def test_a_call_is_passed_on_only_if_it_asks_for_that_and_names_a_node(shared, node, forward, said):
    metadata = [("penstock-node-id", node), *([("penstock-forward", "true")] * forward)]
    with grpc.insecure_channel(shared) as channel, pytest.raises(grpc.RpcError) as failure:
        Caller(channel).cluster.ListLogs(cluster_service_pb2.ListLogsRequest(), metadata=metadata, timeout=WAIT_S)
    error = from_call(failure.value)
    assert error.reason is Reason.NOT_SERVING
    assert said in error.message


def test_a_call_is_passed_on_only_with_the_rights_for_it(tmp_path):
    plan = make_plan(free_ports(4), security={"access_control": "on"}, limits=CALM)
    cluster = formatted(tmp_path, plan)
    token = name_administrator(cluster.data_dir(1), "root", wall_ms())
    (cluster.home / "token").write_text(token)
    with running(cluster), grpc.insecure_channel(plan.nodes[0].client) as channel:
        root, nobody = Caller(channel, token), Caller(channel)
        root.wait_until_known()
        request = topic_service_pb2.CreateTopicRequest(name="secret", partitions=1, replication_factor=2)
        topic_id = root.persistently(root.topics.CreateTopic, request).topic.topic_id
        guest = root.user("guest")
        for caller in (root, guest, nobody):
            caller.metadata += [("penstock-node-id", "2"), ("penstock-forward", "true")]
        logs = cluster_service_pb2.ListLogsRequest()
        assert root.persistently(root.cluster.ListLogs, logs).node_id == 2
        trim = topic_service_pb2.TrimPartitionsRequest(partitions=[{"topic_id": topic_id}])
        unknown = topic_service_pb2.TrimPartitionsRequest(partitions=[{"topic_id": b"n" * 16}])
        for caller, method, asked, reason in (
            (nobody, nobody.cluster.ListLogs, logs, Reason.UNAUTHENTICATED),
            (guest, guest.cluster.ListLogs, logs, Reason.ACCESS_DENIED),
            (guest, guest.topics.TrimPartitions, trim, Reason.ACCESS_DENIED),
            (guest, guest.topics.TrimPartitions, unknown, Reason.NOT_SERVING),  # node 2 might know it
        ):
            with pytest.raises(PenstockError) as refusal:
                caller.call(method, asked)
            assert refusal.value.reason is reason
