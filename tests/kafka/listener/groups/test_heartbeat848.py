"""Members of KIP-848, heartbeat by heartbeat, at the real handler. test_model848.py tries all orders."""

import asyncio
from types import SimpleNamespace

import pytest

from penstock.internal.v1 import metadata_pb2 as pb
from penstock.node.kafka.api import DisconnectError
from penstock.node.kafka.errors import ErrorCode
from penstock.node.kafka.groups.classic_apis import join_group
from penstock.node.kafka.groups.consumer_apis import consumer_group_heartbeat
from penstock.node.kafka.groups.members import KafkaGroupMembers
from penstock.node.kafka.groups.offset_apis import offset_commit
from penstock.node.kafka.groups.reconciliation import (
    BUSY_INTERVAL_MS,
    IDLE_INTERVAL_MS,
    PATIENCE,
    TURN,
    ConsumerMember,
    MemberHeartbeat,
    generation_of,
)
from penstock.node.kafka.messages.consumer_group_heartbeat import (
    ConsumerGroupHeartbeatRequest,
    TopicPartitions,
)
from penstock.node.kafka.messages.offset_commit import (
    OffsetCommitRequest,
    OffsetCommitRequestPartition,
    OffsetCommitRequestTopic,
)
from penstock.raft.metadata.image import GroupPartition
from tests.kafka.listener.groups.test_apis import BEAT, JOIN, RANGE, Client
from tests.node.coordinators.group.membership.metadata import GROUP, create, metadata, move_leadership
from tests.node.coordinators.group.membership.stand import Stand, turns

pytestmark = pytest.mark.long

REBALANCE_MS = 20_000


class Group:
    """Topics a and b have one partition each, so a string of their names is an assignment."""

    def __init__(self):
        self.stand = Stand(metadata(a=1, b=1))
        self.names = {topic_id: name for name, topic_id in self.stand.world.image.topic_ids.items()}
        self.connections = 0

    def connect(self):
        self.connections += 1
        return Client(self.stand, self.connections)

    async def move(self, *members):
        await self.stand.close()
        move_leadership(self.stand.world, 2)
        self.stand = Stand(self.stand.world)
        for member in members:
            member.client = self.connect()

    async def make_b_again(self):
        """The new topic is B in assignments."""
        world = self.stand.world

        def change():
            world.do(delete_topic=pb.DeleteTopic(topic_id=world.image.topic_ids["b"]))
            create(world, "b", 1, topic_id="b-again")

        self.stand.do(change)
        self.names[world.image.topic_ids["b"]] = "B"
        await turns()

    async def joined(self, member_id, topics, **fields):
        member = Member(self, member_id, topics, fields)
        await member.join()
        return member

    async def settled(self, member_id, topics, **fields):
        member = await self.joined(member_id, topics, **fields)
        await member.beat(member.told)
        return member


class Member:
    """Says only what the test lets it say."""

    def __init__(self, group, member_id, topics, fields):
        self.group, self.id, self.client = group, member_id, group.connect()
        self.all = {"subscribed_topic_names": list(topics), "rebalance_timeout_ms": REBALANCE_MS, **fields}
        self.epoch, self.told, self.answer = 0, None, None

    async def join(self):
        self.epoch = 0
        return await self.beat("", full=True)

    async def leave(self, epoch=-1):
        self.epoch = epoch
        assert await self.beat() == self.told

    async def beat(self, named=None, *, full=False, **fields):
        """Return what it was told last, or the error."""
        ids = {name: topic_id for topic_id, name in self.group.names.items()}
        partitions = None if named is None else [TopicPartitions(ids[name], [0]) for name in named]
        request = ConsumerGroupHeartbeatRequest(GROUP, self.id, self.epoch, topic_partitions=partitions, **fields)
        self.client._services.image = self.group.stand.world.image
        self.answer = await self.client.ask(consumer_group_heartbeat, request._replace(**self.all if full else {}), 1)
        await turns()
        if self.answer.error_code:
            return ErrorCode(self.answer.error_code)
        self.epoch = self.answer.member_epoch
        if self.answer.assignment is not None:
            self.told = "".join(sorted(self.group.names[one[0]] for one in self.answer.assignment.topic_partitions))
        return self.told


@pytest.fixture
async def group():
    group = Group()
    yield group
    await group.stand.close()


async def test_a_partition_moves_when_its_owner_has_named_the_rest_and_heartbeats_are_frequent_until_then(group):
    first = await group.settled("first", "ab")
    assert (first.told, first.answer.assignment, first.answer.heartbeat_interval_ms) == ("ab", None, IDLE_INTERVAL_MS)
    second = await group.joined("second", "b")
    assert (await first.beat(), await first.beat(), await second.beat()) == ("a", "a", "")
    assert first.answer.heartbeat_interval_ms == second.answer.heartbeat_interval_ms == BUSY_INTERVAL_MS
    assert (await first.beat("a"), await second.beat()) == ("a", "b")


async def test_rule_46_what_a_member_reads_is_open_while_its_application_gets_what_it_was_told(group):
    first, second = await group.joined("first", "ab"), await group.joined("second", "b")
    for _ in range(3 * TURN):
        await first.beat("", full=True)
        assert await second.beat() == ""
    await first.beat("ab")
    assert (await first.beat("a"), await second.beat()) == ("a", "b")


async def test_rule_46_who_repeats_everything_is_told_again_to_read_what_it_may_have(group):
    """It names what it has already, so it would be silent about that assignment."""
    first, second = await group.joined("first", "ab"), await group.joined("second", "b")
    first.client = group.connect()
    assert (await first.beat("a", full=True), await second.beat()) == ("ab", "")
    assert (await first.beat("ab"), await first.beat("a"), await second.beat()) == ("a", "a", "b")


async def test_a_member_in_its_callback_is_told_nothing_more_so_what_comes_and_goes_meanwhile_does_not_wait(group):
    leaving = await group.settled("leaving", "b")
    busy = await group.joined("busy", "ab")
    await leaving.leave()
    assert await busy.beat() == "a"
    heir = await group.joined("heir", "b")
    assert (await busy.beat(), await heir.beat()) == ("a", "b")


async def test_a_new_coordinator_asks_a_silent_member_and_releases_what_it_never_told(group):
    leaving, silent = await group.settled("leaving", "b"), await group.settled("silent", "ab")
    await group.move(leaving, silent)
    assert [await silent.beat(), await silent.beat()] == ["a", ErrorCode.COORDINATOR_NOT_AVAILABLE]
    await leaving.leave()
    heir = await group.joined("heir", "b")
    assert (await silent.beat(), await heir.beat()) == ("a", "b")
    assert await silent.beat("a", full=True) == "a"
    assert [await silent.beat() for _ in range(3)] == ["a"] * 3


@pytest.mark.parametrize("first_request", ["silent", "full", "a late join"])
async def test_rule_46_a_new_coordinator_releases_nothing_that_the_member_may_have_been_told(group, first_request):
    busy = await group.joined("busy", "ab")
    epoch = busy.epoch
    await group.move(busy)
    heir = await group.joined("heir", "b")
    await {"silent": busy.beat, "full": lambda: busy.beat("", full=True), "a late join": busy.join}[first_request]()
    busy.client, busy.epoch = group.connect(), epoch
    assert (await busy.beat("", full=True), await heir.beat()) == ("ab", "")
    assert (await busy.beat("ab"), await busy.beat("a"), await heir.beat()) == ("a", "a", "b")


async def test_rule_46_a_late_leave_is_void_after_the_first_heartbeat_at_a_new_coordinator(group):
    member = await group.settled("member", "a")
    await group.move(member)
    older, member.client = member.client, group.connect()
    await member.beat("a", full=True)
    with pytest.raises(DisconnectError):
        await older.ask(consumer_group_heartbeat, ConsumerGroupHeartbeatRequest(GROUP, "member", -1), 1)
    assert await member.beat() == "a"


async def test_a_member_that_has_missed_an_answer_and_does_not_say_so_is_told_again(group):
    leaving, member = await group.settled("leaving", "b"), await group.settled("member", "ab")
    await leaving.leave()
    assert await member.beat() == "ab"
    member.told, member.client = "a", group.connect()
    assert [await member.beat(), await member.beat()] == ["a", ErrorCode.COORDINATOR_NOT_AVAILABLE]
    assert await member.beat("a", full=True) == "ab"


async def test_a_new_coordinator_does_not_take_a_part_of_the_subscription_for_the_whole(group):
    member = await group.settled("member", "a")
    await group.move(member)
    await member.beat(subscribed_topic_regex="b")
    assert group.stand.world.image.groups[GROUP].members["member"].topics == ("a",)
    assert await member.beat("a", full=True) == "ab"


async def test_the_rebalance_timeout_begins_when_the_member_is_told_to_give_up(group):
    slow, heir = await group.joined("slow", "ab"), await group.joined("heir", "b")
    await group.stand.pass_time(REBALANCE_MS - 1)
    assert await slow.beat("ab") == "a"
    await group.stand.pass_time(REBALANCE_MS - 1)
    assert (await slow.beat(), await heir.beat()) == ("a", "")
    await group.stand.pass_time(1)
    assert await slow.beat() == ErrorCode.UNKNOWN_MEMBER_ID


# ---- a topic is made again


@pytest.mark.parametrize("has_moved", [False, True])
async def test_the_new_topic_is_told_and_takes_commits_when_the_member_has_given_up_the_deleted_one(group, has_moved):
    member = await group.settled("member", "ab")
    epoch = member.epoch
    await group.make_b_again()
    if has_moved:
        await group.move(member)
        for _ in range(PATIENCE + 2):
            await member.beat()
        assert (member.told, member.epoch) == ("ab", epoch)
        await member.beat("ab", full=True)
    assert {await member.beat() for _ in range(PATIENCE + 2)} == {"a"}
    (held_back,) = KafkaGroupMembers(group.stand.members, GROUP).held_back("member")
    assert (member.epoch, group.names[held_back.topic_id]) == (epoch, "B")
    assert await member.beat("a") == "Ba"
    assert generation_of(member.epoch) == group.stand.world.image.groups[GROUP].generation
    assert not KafkaGroupMembers(group.stand.members, GROUP).held_back("member")


async def test_a_commit_for_the_deleted_topic_is_not_called_stale_if_another_member_gets_the_new_one(group):
    member, other = await group.settled("member", "ab"), await group.joined("other", "b")
    await group.make_b_again()
    assert (await member.beat(), await other.beat()) == ("a", "B")
    offset = OffsetCommitRequestTopic("b", partitions=[OffsetCommitRequestPartition(0, 100)])
    commit = OffsetCommitRequest(GROUP, member.epoch, member.id, topics=[offset])
    (topic,) = (await member.client.ask(offset_commit, commit, 9)).topics
    assert [one.error_code for one in topic.partitions] == [ErrorCode.UNKNOWN_TOPIC_OR_PARTITION]


async def test_a_member_that_never_found_the_deleted_topic_gets_the_new_one_in_the_end(group):
    member = await group.joined("member", "b")
    epoch = member.epoch
    await group.make_b_again()
    assert [await member.beat() for _ in range(PATIENCE + 1)] == [""] * PATIENCE + ["B"]
    assert member.epoch == epoch
    await member.beat("B")
    assert member.epoch > epoch


# ---- members that come back


async def test_a_static_member_comes_back_with_its_own_id_at_once_and_nothing_moves(group):
    static = await group.settled("static", "ab", instance_id="one")
    generation = group.stand.world.image.groups[GROUP].generation
    await static.leave(-2)
    static.told = None
    assert await static.join() == "ab"
    assert group.stand.world.image.groups[GROUP].generation == generation


async def test_a_static_member_whose_first_request_at_a_new_coordinator_is_its_leave_is_replaced_at_once(group):
    static = await group.settled("static", "ab", instance_id="one")
    await group.move(static)
    await static.leave(-2)
    heir = await asyncio.wait_for(group.joined("heir", "ab", instance_id="one"), 60)
    assert heir.told == "ab"
    assert await static.join() == ErrorCode.FENCED_INSTANCE_ID


@pytest.mark.parametrize("says", ["join", "join with a new id", "leave"])
async def test_a_member_that_is_being_removed_ends_the_wait_for_its_session_by_saying_that_it_has_nothing(group, says):
    slow, heir = await group.settled("slow", "ab"), await group.joined("heir", "b")
    await slow.beat()
    await group.stand.pass_time(REBALANCE_MS)
    assert (await slow.beat(), await heir.beat()) == (ErrorCode.UNKNOWN_MEMBER_ID, "")
    if says == "leave":
        await slow.leave()
    else:
        slow.id, slow.client = ("slow", group.connect()) if says == "join" else ("anew", slow.client)
        assert await slow.join() == "a"
    assert await heir.beat() == "b"


@pytest.mark.parametrize("connection", ["the same", "closed", "still open"])
async def test_a_static_member_that_is_being_removed_is_evicted_like_any_other(group, connection):
    slow = await group.settled("slow", "ab", instance_id="one")
    await group.joined("other", "b")
    await slow.beat()
    await group.stand.pass_time(REBALANCE_MS - 1)
    await slow.beat()
    await group.stand.pass_time(1)
    heir = Member(group, "heir", "ab", {"instance_id": "one"})
    if connection == "the same":
        heir.client = slow.client
    elif connection == "closed":
        slow.client.close()
    joining = asyncio.create_task(heir.join())
    for _ in range(3):
        await turns()
    assert heir.told == (None if connection == "still open" else "a")
    if connection == "still open":
        await slow.leave(-2)
    assert await joining == "a"
    assert len(group.stand.members.streams._streams) == 2


async def test_an_epoch_says_that_the_member_has_its_whole_target_only_when_its_release_is_stored(group):
    """The next coordinator would take a classic member for told of a partition whose release was lost."""
    member = await group.settled("member", "ab")
    await group.joined("heir", "b")
    await member.beat()
    group.stand.gate.clear()
    await member.beat("a")
    await member.beat()
    assert member.epoch % 2 == 0
    group.stand.gate.set()
    await turns()
    await member.beat()
    assert member.epoch % 2 == 1


# ---- members that assign the work themselves

STREAMS = JOIN._replace(protocols=[RANGE._replace(name="stream")], member_id="streams")
JOINS_A = BEAT._replace(subscribed_topic_names=["a"])


async def test_none_joins_while_the_change_that_adds_a_consumer_is_under_way_although_that_one_is_gone(group):
    client = group.connect()
    await group.stand.members.ensure_group(GROUP)
    group.stand.gate.clear()
    consumer = asyncio.create_task(client.ask(consumer_group_heartbeat, JOINS_A, 1))
    await turns()
    consumer.cancel()
    await turns()
    refused = await asyncio.wait_for(client.ask(join_group, STREAMS), 60)
    assert refused.error_code == ErrorCode.COORDINATOR_LOAD_IN_PROGRESS
    assert not client.client_assigned.has_members(GROUP)


async def test_a_consumer_that_a_late_change_has_added_beside_them_gets_nothing_and_does_not_shut_them_out(group):
    member = await group.settled("member", "a")
    await group.move(member)
    group.stand.members.client_assigned_members = lambda _: 1
    assert await member.join() == ErrorCode.INCONSISTENT_GROUP_PROTOCOL
    assert group.stand.members.serving_core(GROUP).on_client_assigned_join() == []


async def test_a_settled_member_gets_no_error_for_a_new_connection(group):
    """franz-go 1.20 gives up all its partitions at that error."""
    member = await group.settled("member", "ab")
    member.client = group.connect()
    assert [await member.beat() for _ in range(4)] == ["ab"] * 4
    heir = await group.joined("heir", "b")
    assert (await member.beat(), await member.beat("a"), await heir.beat()) == ("a", "a", "b")


@pytest.mark.parametrize("beats", [1, TURN + 1])
def test_who_names_a_withdrawn_partition_in_either_turn_gets_its_whole_rebalance_timeout(beats):
    a, b = GroupPartition(b"a", 0), GroupPartition(b"b", 0)
    member = ConsumerMember(frozenset({a, b}), frozenset({a}), frozenset({a, b}), connection=1)
    view = SimpleNamespace(partitions={a: 1}, revoked=frozenset({b}), is_whole=True, number=2)
    for _ in range(beats):
        member.on_heartbeat(MemberHeartbeat(1, 2), view, {b"a", b"b"})
    naming = MemberHeartbeat(1, 2, frozenset({a, b}))
    assert member.on_heartbeat(naming, view, {b"a", b"b"}).revokes == {b}
    assert member.on_heartbeat(naming, view, {b"a", b"b"}).revokes == set()
