"""The bytes of topics, also if nodes are older, down or silent."""

import asyncio
from itertools import chain, repeat
from operator import call
from types import SimpleNamespace

import pytest

from penstock.client import Admin, PartitionDescription
from penstock.client.admin import topic_sizes
from tests.client.admin.test_admin import fill
from tests.client.reference_server import Cluster

pytestmark = pytest.mark.long


def test_replicas_count_as_for_the_quota() -> None:
    def topic(name: str, *replicas: int, adding: tuple[int, ...] = (), isr: tuple[int, ...] = (1, 2, 3)):
        partition = PartitionDescription(0, None, 0, 0, replicas, isr, (), adding=adding)
        return SimpleNamespace(name=name, topic_id=b"t", partitions=(partition,))

    topics = [topic("all", 1, 2), topic("one silent", 3, 2, 1), topic("moving", 1, 2, adding=(2,)), topic("lost", 3)]
    by_node = {1: {(b"t", 0): 100}, 2: {(b"t", 0): 10}}
    assert topic_sizes.totals(topics, by_node) == {"all": 110, "one silent": 120, "moving": 100}
    assert topic_sizes.totals([topic("behind", 2, 1, isr=(1,))], by_node) == {"behind": 200}


async def test_the_sizes_of_logs_are_added_up_beside_a_node_that_is_down(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(topic_sizes, "TIMEOUT_MS", 60_000)
    cluster.create("orders", 3)
    fill(cluster, "orders", 2, 2)
    async with Admin(cluster.bootstrap()) as admin:
        size, topics = sum(log.size_bytes for log in (await admin.list_logs([1]))[0].logs), await admin.list_topics()
        await cluster.brokers[3].stop()
        assert size > 0
        assert await admin.stored_bytes(topics) == {"orders": 3 * size}


async def test_frozen_nodes_leave_the_sizes_unknown(cluster: Cluster, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(topic_sizes, "TIMEOUT_MS", 50)
    monkeypatch.setattr(topic_sizes, "_of_node", lambda *_: asyncio.Event().wait())
    cluster.create("orders")
    async with Admin(cluster.bootstrap()) as admin:
        assert await admin.stored_bytes(await admin.list_topics()) == {}


async def test_a_frozen_node_that_is_asked_for_the_others_hides_no_size(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    calls = chain([lambda _: asyncio.Event().wait()], repeat(topic_sizes.cluster.list_brokers))
    monkeypatch.setattr(topic_sizes.cluster, "list_brokers", lambda caller: call(next(calls), caller))
    monkeypatch.setattr(topic_sizes, "TIMEOUT_MS", 60_000)
    cluster.create("orders")
    async with Admin(cluster.bootstrap()) as admin:
        assert await admin.stored_bytes(await admin.list_topics()) == {"orders": 0}
