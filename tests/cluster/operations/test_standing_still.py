"""Applications that stand still are named in warnings. The node runs in this process, so that it can be impatient."""

import asyncio
from functools import partial

import pytest

from penstock.client import Admin, Producer
from penstock.client.local.plan import make_plan, node_config
from penstock.client.local.ports import free_ports
from penstock.node.broker import Broker
from penstock.node.services.health import group_lags, progress
from penstock.node.settings.config import load
from penstock.protocol.health import serves
from penstock.v1 import consumer_service_pb2
from tests.cluster.conftest import CALM
from tests.cluster.groups.grouping import Member, Nodes
from tests.cluster.queues.test_queue_monitoring import said, until
from tests.nodes import formatted

pytestmark = pytest.mark.long


async def test_groups_subscribers_and_transactions_are_named_while_they_stand_still(tmp_path, monkeypatch):
    monkeypatch.setattr(progress, "WAIT_MS", 0)
    monkeypatch.setattr(progress, "ROUND_MS", 0)
    monkeypatch.setattr(group_lags, "WATCH_S", 0)
    monkeypatch.setattr(group_lags, "UNCOMMITTED_S", 0)
    alone = formatted(tmp_path / "cluster", make_plan(free_ports(2), limits=CALM))
    (tmp_path / "node.toml").write_text(node_config(alone.plan, alone.plan.nodes[0], alone.data_dir(1)))
    node = asyncio.create_task(Broker(load(tmp_path / "node.toml")).run())
    try:
        await until(lambda: asyncio.to_thread(serves, alone.bootstrap), lambda is_serving: is_serving or node.done())
        async with Nodes(alone) as nodes, Admin(alone.bootstrap) as admin:
            for stand_still in (_group, _subscriber, _transaction):
                await stand_still(nodes, admin, await nodes.topic(2, records=1))
    finally:
        node.cancel()
        await asyncio.gather(node, return_exceptions=True)


async def _warning(admin, reason, look=None, **about):
    found = await until(look or partial(said, admin, **about), lambda found: reason in found)
    assert reason not in [problem.reason for problem in (await admin.health()).problems]
    return found[reason].message


async def _group(nodes, admin, topic):
    await nodes.commit("g", {(topic.topic_id, 0): 0})
    first = await Member(nodes, "g", "first", [topic.name]).join()
    await first.has(2)
    async with Producer(nodes.cluster.bootstrap) as producer:

        async def after_a_record():
            await producer.send(topic.name, b"more", partition=0)
            return await said(admin, group="g")

        assert f"commits nothing in partition 0 of {topic.name!r}" in await _warning(
            admin, "GROUP_STALLED", after_a_record
        )
    first.releases = False
    second = await Member(nodes, "g", "second", [topic.name]).join()
    assert "member 'first'" in await _warning(admin, "REBALANCE_WAITS", group="g")
    await asyncio.gather(first.stop(), second.stop())


async def _subscriber(nodes, admin, topic):
    await nodes.commit("s", {(topic.topic_id, 0): 0})
    stream = nodes.consumer(1).Subscribe(consumer_service_pb2.SubscribeRequest(topics=[topic.name], group="s"))
    response = await stream.read()
    await _warning(admin, "SUBSCRIBER_STALLED", group="s")
    await nodes.consumer(1).Acknowledge(consumer_service_pb2.AcknowledgeRequest(position=response.position))
    await until(partial(said, admin, group="s"), lambda found: not found)
    stream.cancel()


async def _transaction(nodes, admin, topic):
    async with Producer(nodes.cluster.bootstrap, transactional_id="shop") as producer:
        async with producer.transaction() as transaction:
            await transaction.send(topic.name, b"one")
            await _warning(admin, "TRANSACTION_OPEN", transactional_id="shop")
        await until(partial(said, admin, transactional_id="shop"), lambda found: not found)
