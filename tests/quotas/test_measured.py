"""The quotas of prefixes that nodes measure, on three real nodes with both kinds of ports."""

import asyncio
import os
import shutil
from dataclasses import replace

import grpc
import pytest

from penstock.client import Admin, PenstockError, Producer
from penstock.client.local.plan import make_plan
from penstock.client.local.ports import free_ports
from penstock.protocol.calls import answer_of
from penstock.protocol.reasons import Reason
from penstock.v1 import producer_service_pb2 as pb
from penstock.v1.producer_service_pb2_grpc import ProducerServiceStub
from penstock.v1.queue_service_pb2 import QueueSettings
from tests.cluster.conftest import CALM
from tests.cluster.queues.queueing import GIVE_UP, raw_queue
from tests.names import new_name
from tests.nodes import formatted, running
from tests.waiting import until

RECORD = 100_000


@pytest.fixture(scope="module")
def cluster(request, tmp_path_factory):
    ports = free_ports(9)
    plan = make_plan(ports[:6], limits=CALM)
    nodes = tuple(replace(node, kafka_port=port) for node, port in zip(plan.nodes, ports[6:], strict=True))
    made = formatted(tmp_path_factory.mktemp("measured"), replace(plan, nodes=nodes))
    failures = request.session.testsfailed
    with running(made):
        yield made
    if request.session.testsfailed == failures:
        shutil.rmtree(made.home)


@pytest.fixture
async def admin(cluster):
    async with Admin(cluster.bootstrap, timeout_ms=60_000) as admin:
        yield admin


@pytest.fixture
def team():
    return f"{new_name('team')}."


async def until_usage(admin, prefix, holds):
    async def usage():
        return next((one for one in await admin.list_prefix_quotas() if one.prefix == prefix), None)

    return await until(usage, lambda one: one is not None and one.used is not None and holds(one))


async def publish(cluster, topic, *records, node=0, **fields):
    """Return the refusal, or None."""
    request = pb.PublishRequest(topic=topic, records=[pb.PublishRecord(**one) for one in records], **fields)
    async with grpc.aio.insecure_channel(cluster.plan.nodes[node].client) as channel:
        try:
            await answer_of(ProducerServiceStub(channel).Publish(request, timeout=60))
        except PenstockError as error:
            return error
    return None


async def until_refused(cluster, topic, **fields):
    record = {"key": b"probe", "value": b""}
    return await until(lambda: publish(cluster, topic, record, **fields), lambda one: one and "quota" in one.metadata)


async def fill(cluster, topic, records=3):
    async with Producer(cluster.bootstrap) as producer:
        for _ in range(records):  # a batch for each, since a trim frees whole batches
            await (await producer.send(topic, os.urandom(RECORD), key=b"k"))


async def test_a_prefix_at_its_limit_is_refused_alone_and_can_make_room(cluster, admin, team):
    big, small, other = f"{team}big", f"{team}small", new_name("other")
    await asyncio.gather(*(admin.create_topic(name, 1, 3) for name in (big, small, other)))
    await fill(cluster, big)
    assert await publish(cluster, small, {"value": b"once"}, request_id="before") is None
    await admin.set_prefix_quota(team, {"stored_bytes": 8 * RECORD})
    usage = await until_usage(admin, team, lambda one: one.is_reached)
    assert 9 * RECORD <= usage.used < 9.1 * RECORD  # three replicas
    for node in range(3):
        refusal = await until_refused(cluster, small, node=node)
        assert refusal.reason is Reason.STORE_FULL
        assert f"the prefix {team!r} uses 90" in refusal.message
        assert f"of its quota stored_bytes={8 * RECORD}: trim or delete topics" in refusal.message
        assert await publish(cluster, other, {"value": b"x"}, node=node) is None
    assert await publish(cluster, small, {"value": b"once"}, request_id="before") is None  # it is a duplicate
    await admin.trim_topic(big, 1)
    await until(lambda: publish(cluster, small, {"value": b"x"}), lambda refusal: refusal is None)
    await admin.set_prefix_quota(team, {"stored_bytes": RECORD})
    await until_refused(cluster, small)
    await admin.delete_topic(big)
    await until(lambda: publish(cluster, small, {"value": b"x"}), lambda refusal: refusal is None)


async def test_dead_letters_reach_the_teams_full_topic_on_each_node(cluster, admin):
    async with raw_queue(_WithGrpcPorts(cluster), letters=False, create=False) as queue:
        await admin.create_topic(queue.dead, assignments=[[1], [2], [3]])
        await queue.call("CreateQueue", settings=QueueSettings(dead_letter_topic=queue.dead), topics=[queue.topic])
        await queue.send(b"job")
        await admin.set_prefix_quota(queue.topic, {"stored_bytes": 0})
        for partition in range(3):
            await until_refused(cluster, queue.dead, partition=partition)
        await queue.settle(await queue.take_exactly(1), GIVE_UP)
        await queue.until(dying=0, leased=0)


class _WithGrpcPorts:
    def __init__(self, cluster):
        self.bootstrap = ",".join(node.client for node in cluster.plan.nodes)
