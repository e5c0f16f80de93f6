"""Restarts of static members, and commits that keep a session, from message to message."""

import asyncio
from dataclasses import replace

import pytest

from penstock.node.coordinators.group.client_assigned.core import FIRST_JOIN_MS
from penstock.node.coordinators.group.client_assigned.shell import ClientAssignedGroupManager
from penstock.node.kafka.errors import ErrorCode
from penstock.node.kafka.groups.classic_apis import heartbeat, join_group, sync_group
from penstock.node.kafka.groups.consumer_apis import consumer_group_heartbeat
from penstock.node.kafka.groups.consumer_protocol import write_assignment, write_subscription
from penstock.node.kafka.groups.offset_apis import offset_commit
from penstock.node.kafka.messages.heartbeat import HeartbeatRequest
from penstock.node.kafka.messages.offset_commit import (
    OffsetCommitRequest,
    OffsetCommitRequestPartition,
    OffsetCommitRequestTopic,
)
from penstock.node.kafka.messages.sync_group import SyncGroupRequest, SyncGroupRequestAssignment
from penstock.protocol.limits import ABSENT_PREDECESSOR_MS
from penstock.v1 import group_service_pb2 as pb
from tests.kafka.listener.groups.assignments import read_assignment
from tests.kafka.listener.groups.test_apis import BEAT, JOIN, RANGE, Client, assigned, stand  # noqa: F401
from tests.node.coordinators.group.membership.metadata import GROUP
from tests.node.coordinators.group.membership.stand import Stand, turns
from tests.waiting import until

pytestmark = pytest.mark.long

# ruff: noqa: F811 - the argument of the tests is that fixture

STATIC = JOIN._replace(group_instance_id="i", session_timeout_ms=300_000)


@pytest.fixture(autouse=True)
def _short_retries(monkeypatch):
    monkeypatch.setattr("penstock.node.kafka.groups.members.RETRY_S", 0.001)


def connect(stand, number):
    client = Client(stand, number)
    client.connection.opened_ms = stand.now_ms + 1_000_000
    return client


@pytest.mark.parametrize("protocol", ["classic", "KIP-848"])
@pytest.mark.parametrize("has_moved", [False, True])
async def test_a_silent_predecessor_is_replaced_before_its_session_ends(stand, protocol, has_moved):
    async def join(client, name):
        if protocol == "classic":
            return await assigned(client, STATIC)
        answer = await client.ask(consumer_group_heartbeat, BEAT._replace(member_id=name, instance_id="i"), 1)
        return {"t": list(answer.assignment.topic_partitions[0].partitions)}

    assert await join(connect(stand, 1), "former") == {"t": [0, 1, 2, 3]}
    (session_ms,) = (one.session_timeout_ms for one in stand.world.image.groups[GROUP].members.values())
    present = Stand(stand.world) if has_moved else stand
    try:
        waiting = asyncio.create_task(join(connect(present, 2), "successor"))
        await present.pass_time((ABSENT_PREDECESSOR_MS if has_moved else session_ms // 2) - 1)
        await turns()
        assert not waiting.done()
        await present.pass_time(1)
        assert await asyncio.wait_for(waiting, 5) == {"t": [0, 1, 2, 3]}
    finally:
        await present.close()


class OwnAssignor:
    """A group whose members assign. Its coordinator stores at once."""

    def __init__(self, stand):
        self.stand, self.client = stand, connect(stand, 1)
        loop = asyncio.get_running_loop()
        self.groups = ClientAssignedGroupManager({}, lambda _, __, done: loop.call_soon(done, True), self.now_ms)  # noqa: FBT003
        self.client._services.groups.coordinators.find(GROUP).client_assigned = self.groups
        stand.members.client_assigned_members = self.groups.count

    def now_ms(self):
        return self.stand.now_ms

    async def join(self, topics=("t",), version=9):
        protocols = [RANGE._replace(name="own", metadata=write_subscription(list(topics), {}))]
        joining = asyncio.create_task(self.client.ask(join_group, STATIC._replace(protocols=protocols), version))
        await until(lambda: self.groups.count(GROUP))
        self.groups.tick(self.now_ms() + FIRST_JOIN_MS)
        self.joined = await joining
        return self.joined

    async def sync(self, partitions=()):
        share = [SyncGroupRequestAssignment(self.joined.member_id, write_assignment({"t": list(partitions)}))]
        request = SyncGroupRequest(GROUP, self.joined.generation_id, self.joined.member_id, "i", assignments=share)
        return read_assignment((await self.client.ask(sync_group, request, 5)).assignment)

    async def beat(self):
        request = HeartbeatRequest(GROUP, self.joined.generation_id, self.joined.member_id, "i")
        return (await self.client.ask(heartbeat, request, 4)).error_code


@pytest.mark.parametrize(
    ("partitions", "topics", "generation"), [(range(4), "t", 1), (range(4), "tu", 2), (range(3), "t", 2)]
)
async def test_a_restarted_leader_assigns_only_if_something_is_to_assign(stand, partitions, topics, generation):
    group = OwnAssignor(stand)
    await group.join()
    await group.sync(partitions)
    joined = await group.join(topics)
    assert (joined.generation_id, joined.leader, joined.skip_assignment) == (
        generation,
        joined.member_id,
        generation == 1,
    )
    assert await group.sync([0]) == {"t": [0, 1, 2, 3] if generation == 1 else [0]}


async def test_a_group_without_a_leader_gets_its_new_partitions(stand):
    group = OwnAssignor(stand)
    former = await group.join(version=5)
    await group.sync(range(4))
    joined = await group.join(version=5)
    assert (joined.generation_id, joined.leader, joined.members) == (1, former.member_id, [])
    assert (await group.sync(), await group.beat()) == ({"t": [0, 1, 2, 3]}, ErrorCode.NONE)
    image = group.client._services.image
    topic = image.topics[image.topic_ids["t"]]
    grown = replace(topic, partitions=(*topic.partitions, topic.partitions[0]))
    group.client._services.image = replace(image, topics={topic.topic_id: grown})
    assert await group.beat() == ErrorCode.REBALANCE_IN_PROGRESS


async def test_a_waiting_member_does_not_join_consumers_of_the_other_kind_that_came_meanwhile(stand):
    successor, consumer = connect(stand, 2), connect(stand, 3)
    group = OwnAssignor(stand)
    for client in (successor, consumer):
        client._services.groups.coordinators.find(GROUP).client_assigned = group.groups
    former = await group.join()
    await group.sync(range(4))
    protocols = [RANGE._replace(name="own", metadata=write_subscription(["t"], {}))]
    waiting = asyncio.create_task(successor.ask(join_group, STATIC._replace(protocols=protocols)))
    await turns()
    assert not waiting.done()

    group.groups.leave(GROUP, former.member_id)
    await consumer.ask(consumer_group_heartbeat, BEAT._replace(member_id="consumer"), 1)
    await until(lambda: waiting.done() or group.groups.count(GROUP))

    assert (list(stand.world.image.groups[GROUP].members), group.groups.count(GROUP)) == (["consumer"], 0)
    assert (await waiting).error_code == ErrorCode.COORDINATOR_LOAD_IN_PROGRESS


async def commit(client, joined):
    async def store(request, **_):
        return pb.CommitOffsetsResponse(results=[pb.OffsetCommitResult()])

    client._services.groups.coordinators.find(GROUP).commit_outside_stream = store
    offset = OffsetCommitRequestTopic("t", partitions=[OffsetCommitRequestPartition(0, 1)])
    request = OffsetCommitRequest(GROUP, joined.generation_id, joined.member_id, topics=[offset])
    return (await client.ask(offset_commit, request, 8)).topics[0].partitions[0].error_code


async def test_a_commit_keeps_the_session_where_the_server_assigns(stand):
    client = connect(stand, 1)
    joined = await client.join()
    for _ in range(3):
        await stand.pass_time(JOIN.session_timeout_ms - 1)
        await commit(client, joined)
    assert joined.member_id in stand.world.image.groups[GROUP].members


async def test_a_commit_keeps_the_session_where_the_members_assign(stand):
    group = OwnAssignor(stand)
    joined = await group.join()
    assert await commit(group.client, joined) == ErrorCode.REBALANCE_IN_PROGRESS
    await group.sync(range(4))
    for _ in range(3):
        stand.now_ms += STATIC.session_timeout_ms - 1
        assert group.groups.find(GROUP).tick(stand.now_ms) == []
        assert await commit(group.client, joined) == ErrorCode.NONE
