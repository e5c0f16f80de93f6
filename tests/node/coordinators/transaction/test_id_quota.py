"""New transactional ids wait for the controller's grant, if their prefix has a quota."""

import asyncio

import pytest

from penstock.internal.v1.controller_pb2 import TransactionalIdGrant
from penstock.node.coordinators.transaction import id_quota
from penstock.node.coordinators.transaction.id_quota import TransactionalIdQuota
from penstock.protocol.errors import PenstockError
from penstock.protocol.reasons import Reason
from tests.raft.metadata.golden import limit_prefix, note_usage
from tests.raft.metadata.metadata_world import World
from tests.waiting import until


class Node:
    def __init__(self):
        self.world = World.with_nodes(1)
        limit_prefix(self.world, "ads.", transactional_ids=2)
        self.heartbeats, self.writing, self.written = 0, [], asyncio.Event()
        self.quota = TransactionalIdQuota(lambda: self.world.image, self._ask)

    def _ask(self):
        self.heartbeats += 1

    async def init(self, name):
        """Return the refusal, or None."""
        try:
            async with self.quota.admission(name):
                self.writing.append(name)
                await self.written.wait()
        except PenstockError as error:
            return error
        return None

    async def begin(self, *names):
        tasks = [asyncio.create_task(self.init(name)) for name in names]
        await until(self.quota.wanted)
        return tasks

    def answer(self, count, used):
        self.quota.on_grants([TransactionalIdGrant(prefix="ads.", count=count, used=used)])


@pytest.fixture
def node(monkeypatch):
    monkeypatch.setattr(id_quota, "GRANT_WAIT_S", 60)
    return Node()


async def test_granted_ids_count_until_they_are_written_and_the_rest_is_refused_at_the_limit(node):
    tasks = await node.begin("ads.1", "ads.1", "ads.2", "ads.3", "shop.1")
    assert (node.quota.wanted(), node.writing) == ({"ads.": 3}, ["shop.1"])
    node.answer(1, 0)  # another node has a grant too, which it may not use
    assert (node.quota.wanted(), node.quota.granted()) == ({"ads.": 2}, [("ads.1", "ads.")])
    node.answer(0, 2)
    assert (node.quota.wanted(), node.quota.granted()) == ({}, [("ads.1", "ads.")])
    node.written.set()
    results = await asyncio.gather(*tasks)
    assert [error and error.reason for error in results] == [None, None, Reason.OVERLOADED, Reason.OVERLOADED, None]
    assert results[2].message.startswith("the prefix 'ads.' uses 2 of its quota transactional_ids=2: delete ids")
    assert node.quota.granted() == []


async def test_at_a_noted_limit_the_controller_is_not_asked(node):
    note_usage(node.world, ("ads.", "transactional_ids", 2))
    assert ((await node.init("ads.3")).metadata["quota"], node.heartbeats) == ("transactional_ids", 0)


async def test_a_removed_quota_ends_the_wait(node):
    (task,) = await node.begin("ads.1")
    limit_prefix(node.world, "ads.", "transactional_ids")
    node.quota.on_grants([])
    node.written.set()
    assert await task is None


async def test_waits_are_limited_in_number_and_time_and_leave_nothing(node, monkeypatch):
    monkeypatch.setattr(id_quota, "WAITING_IDS", 1)
    (task,) = await node.begin("ads.1")
    assert "already waiting" in (await node.init("ads.2")).message
    task.cancel()
    await asyncio.wait([task])
    monkeypatch.setattr(id_quota, "GRANT_WAIT_S", 0)
    assert (await node.init("ads.2")).reason is Reason.LEADER_NOT_AVAILABLE
    assert (node.quota.wanted(), node.quota.granted(), node.writing) == ({}, [], [])
