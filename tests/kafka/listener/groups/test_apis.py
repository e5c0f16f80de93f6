"""The requests of members, from message to message: what they get, and what bad input gets."""

import asyncio
from collections.abc import AsyncIterator
from types import SimpleNamespace
from typing import Any

import pytest

from penstock.node.coordinators.group.client_assigned.core import SavedClassicGroup, SavedClassicMember
from penstock.node.coordinators.group.client_assigned.shell import ClientAssignedGroupManager
from penstock.node.kafka.api import ConnectionState, DisconnectError, HandlerState, RequestContext
from penstock.node.kafka.authorization import open_permissions
from penstock.node.kafka.errors import GROUP_SUBSCRIBED_TO_TOPIC, ErrorCode
from penstock.node.kafka.groups.classic_apis import (
    NO_GENERATION,
    heartbeat,
    join_group,
    leave_group,
    sync_group,
)
from penstock.node.kafka.groups.consumer_apis import consumer_group_heartbeat
from penstock.node.kafka.groups.consumer_protocol import MAX_METADATA_BYTES, write_subscription
from penstock.node.kafka.groups.members import KafkaGroupMembers
from penstock.node.kafka.groups.offset_apis import offset_commit, offset_delete, offset_fetch
from penstock.node.kafka.messages.consumer_group_heartbeat import (
    ConsumerGroupHeartbeatRequest,
    TopicPartitions,
)
from penstock.node.kafka.messages.heartbeat import HeartbeatRequest
from penstock.node.kafka.messages.join_group import (
    JoinGroupRequest,
    JoinGroupRequestProtocol,
    JoinGroupResponse,
)
from penstock.node.kafka.messages.leave_group import LeaveGroupRequest, MemberIdentity
from penstock.node.kafka.messages.offset_commit import (
    OffsetCommitRequest,
    OffsetCommitRequestPartition,
    OffsetCommitRequestTopic,
)
from penstock.node.kafka.messages.offset_delete import (
    OffsetDeleteRequest,
    OffsetDeleteRequestPartition,
    OffsetDeleteRequestTopic,
)
from penstock.node.kafka.messages.offset_fetch import OffsetFetchRequest, OffsetFetchRequestGroup
from penstock.node.kafka.messages.sync_group import SyncGroupRequest
from penstock.node.kafka.messages.txn_offset_commit import (
    TxnOffsetCommitRequest,
    TxnOffsetCommitRequestPartition,
    TxnOffsetCommitRequestTopic,
)
from penstock.node.kafka.transactions import txn_offset_commit
from penstock.node.settings.config import NodeLimits
from penstock.protocol.errors import PenstockError
from penstock.protocol.reasons import Reason
from penstock.raft.metadata.image import GroupPartition
from tests.kafka.listener.groups.assignments import read_assignment
from tests.node.coordinators.group.membership.metadata import GROUP, leadership, metadata, move_leadership, parts
from tests.node.coordinators.group.membership.stand import Stand, turns

pytestmark = pytest.mark.long

RANGE = JoinGroupRequestProtocol("range", write_subscription(["t"], {}))
JOIN = JoinGroupRequest(GROUP, 10_000, 60_000, "", None, "consumer", [RANGE])
BEAT = ConsumerGroupHeartbeatRequest(GROUP, "m", 0, subscribed_topic_names=["t"], topic_partitions=[])
AGAIN = ErrorCode.COORDINATOR_LOAD_IN_PROGRESS


class Client:
    """Sends requests by one connection to the coordinator."""

    def __init__(self, stand: Stand, number: int = 1) -> None:
        self.client_assigned = ClientAssignedGroupManager({}, lambda _, __, ___: None, lambda: stand.now_ms)
        stand.members.client_assigned_members = self.client_assigned.count
        coordinator = SimpleNamespace(
            membership=stand.members, client_assigned=self.client_assigned, offsets=lambda *_: {}
        )
        coordinator.leader_epoch, coordinator.began_ms = leadership(stand.world)[1], 0
        coordinator.stored_commit = lambda *_: None
        coordinator.check_unused = stand.members.check_unused
        coordinators = SimpleNamespace(find=lambda _: coordinator, ensure_topic=self._ensure_topic)
        groups, config = SimpleNamespace(coordinators=coordinators), SimpleNamespace(limits=NodeLimits())
        locator = SimpleNamespace(owners=SimpleNamespace(check_transaction=self._check_transaction))
        self._services: Any = SimpleNamespace(groups=groups, config=config, image=stand.world.image, locator=locator)
        self._services.state = vars(stand).setdefault("state", HandlerState())  # of the node, for all its clients
        self.connection = ConnectionState(number, "127.0.0.1", opened_ms=0)  # it may be older than the term

    async def _ensure_topic(self, group_id: str, timeout_s: float) -> None:
        """It exists."""

    async def _check_transaction(self, *_: object) -> None:
        """Everybody may use every transaction."""

    async def ask(self, handle: Any, request: object, version: int = 9, api: str = "ConsumerGroupHeartbeat") -> Any:
        return await handle(
            request, RequestContext(version, "app", self.connection, self._services, open_permissions(api))
        )

    async def join(self, **fields: object) -> JoinGroupResponse:
        """Join with the id that the first answer gives."""
        first = await self.ask(join_group, JOIN._replace(**fields))  # type: ignore[arg-type]
        assert first.error_code == ErrorCode.MEMBER_ID_REQUIRED
        joined: JoinGroupResponse = await self.ask(join_group, JOIN._replace(member_id=first.member_id, **fields))  # type: ignore[arg-type]
        return joined

    def close(self) -> None:
        for closed in self.connection.on_close:
            closed()


@pytest.fixture
async def stand() -> AsyncIterator[Stand]:
    stand = Stand(metadata(t=4))
    yield stand
    await stand.close()


async def test_a_member_joins_is_told_its_partitions_and_leaves(stand: Stand) -> None:
    client = Client(stand)
    joined = await client.join()
    assert (joined.error_code, joined.protocol_name, joined.leader) == (ErrorCode.NONE, "range", "")
    sync = SyncGroupRequest(GROUP, joined.generation_id, joined.member_id)
    assert read_assignment((await client.ask(sync_group, sync, 5)).assignment) == {"t": [0, 1, 2, 3]}
    beat = HeartbeatRequest(GROUP, joined.generation_id, joined.member_id)
    assert (await client.ask(heartbeat, beat, 4)).error_code == ErrorCode.NONE
    leave = LeaveGroupRequest(GROUP, members=[MemberIdentity(joined.member_id), MemberIdentity("other")])
    results = (await client.ask(leave_group, leave, 5)).members
    assert [result.error_code for result in results] == [ErrorCode.NONE, ErrorCode.UNKNOWN_MEMBER_ID]
    stand.members.check_unused(GROUP)  # who hears that the member has left can delete the group
    assert (await client.ask(heartbeat, beat, 4)).error_code == ErrorCode.UNKNOWN_MEMBER_ID


@pytest.mark.parametrize(
    ("fields", "code"),
    [
        ({"group_id": "", "session_timeout_ms": 1}, ErrorCode.INVALID_GROUP_ID),
        ({"session_timeout_ms": 1}, ErrorCode.INVALID_SESSION_TIMEOUT),
        ({"session_timeout_ms": 2**31 - 1}, ErrorCode.INVALID_SESSION_TIMEOUT),
        ({"protocols": [RANGE] * 101}, ErrorCode.INVALID_REQUEST),
        ({"protocols": [RANGE._replace(name="n" * 250)]}, ErrorCode.INVALID_REQUEST),
        ({"protocols": []}, ErrorCode.INCONSISTENT_GROUP_PROTOCOL),
        ({"protocol_type": ""}, ErrorCode.INCONSISTENT_GROUP_PROTOCOL),
        ({"protocols": [RANGE._replace(metadata=b"\0\0\x7f\xff\xff\xff")]}, ErrorCode.INCONSISTENT_GROUP_PROTOCOL),
        ({"protocols": [RANGE._replace(metadata=bytes(MAX_METADATA_BYTES + 1))]}, ErrorCode.INVALID_REQUEST),
        ({"member_id": "m" * 250}, ErrorCode.INVALID_REQUEST),
        ({"group_instance_id": "i" * 250}, ErrorCode.INVALID_REQUEST),
    ],
)
async def test_a_join_that_makes_no_sense_is_refused(stand: Stand, fields: dict[str, Any], code: ErrorCode) -> None:
    answer = await Client(stand).ask(join_group, JOIN._replace(**{"member_id": "m", **fields}))
    assert answer.error_code == code
    assert not stand.world.image.groups


async def test_members_must_look_for_another_coordinator_while_this_one_cannot_serve(stand: Stand) -> None:
    """KafkaJS does so after NOT_COORDINATOR only. After COORDINATOR_NOT_AVAILABLE it ends its consumer."""
    client = Client(stand)
    joined = await client.join()
    stand.is_serving = False
    beat = HeartbeatRequest(GROUP, joined.generation_id, joined.member_id)
    sync = SyncGroupRequest(GROUP, joined.generation_id, joined.member_id)
    answers = [
        await client.ask(join_group, JOIN._replace(member_id=joined.member_id)),
        await client.ask(sync_group, sync, 5),
        await client.ask(heartbeat, beat, 4),
        await client.ask(consumer_group_heartbeat, BEAT, 1),
    ]
    assert [answer.error_code for answer in answers] == [ErrorCode.NOT_COORDINATOR] * 4


async def test_a_member_that_joins_while_the_coordinator_moves_keeps_its_id(stand: Stand) -> None:
    """The group may have it already. KafkaJS would come back with another id after an error."""
    client = Client(stand)
    stand.gate.clear()
    joining = asyncio.create_task(client.ask(join_group, JOIN._replace(member_id="m")))
    for _ in range(5):
        await asyncio.sleep(0)
    stand.members.close(PenstockError(Reason.LEADER_NOT_AVAILABLE, "it has no leader now"))
    joined = await joining
    assert (joined.error_code, joined.member_id, joined.protocol_name) == (ErrorCode.NONE, "m", "range")
    sync = SyncGroupRequest(GROUP, joined.generation_id, joined.member_id)
    assert (await client.ask(sync_group, sync, 5)).error_code == ErrorCode.NOT_COORDINATOR
    another = Stand(stand.world)
    try:  # if the group does not have it after all, it joins now
        assert (await Client(another).ask(sync_group, sync, 5)).error_code == ErrorCode.REBALANCE_IN_PROGRESS
    finally:
        await another.close()


async def test_a_static_members_successor_waits_until_the_connection_of_the_former_one_closes(stand: Stand) -> None:
    former, successor = Client(stand, 1), Client(stand, 2)
    first = await former.ask(join_group, JOIN._replace(group_instance_id="i"))
    waiting = asyncio.create_task(successor.ask(join_group, JOIN._replace(group_instance_id="i")))
    for _ in range(20):
        await asyncio.sleep(0)
    assert not waiting.done()
    former.close()
    second = await waiting
    assert second.error_code == ErrorCode.NONE
    assert second.member_id != first.member_id
    beat = HeartbeatRequest(GROUP, first.generation_id, first.member_id, "i")
    assert (await former.ask(heartbeat, beat, 4)).error_code == ErrorCode.FENCED_INSTANCE_ID


async def test_a_static_member_that_assigns_the_work_itself_waits_for_its_predecessor_too(stand: Stand) -> None:
    former, successor = Client(stand, 1), Client(stand, 2)
    successor._services = former._services
    mine = JOIN._replace(group_instance_id="i", protocols=[RANGE._replace(name="mine")])
    joining = asyncio.create_task(former.ask(join_group, mine))
    for _ in range(50):
        await asyncio.sleep(0)
    former.client_assigned.tick(stand.now_ms + 1_000)
    first = await joining
    waiting = asyncio.create_task(successor.ask(join_group, mine))
    for _ in range(50):
        await asyncio.sleep(0)
    beat = HeartbeatRequest(GROUP, first.generation_id, first.member_id, "i")
    assert (await former.ask(heartbeat, beat, 4)).error_code == ErrorCode.NONE
    former.close()
    second = await waiting
    assert (second.error_code, second.member_id != first.member_id) == (ErrorCode.NONE, True)
    assert (await former.ask(heartbeat, beat, 4)).error_code == ErrorCode.FENCED_INSTANCE_ID


@pytest.mark.parametrize("assignor", ["range", "mine"])
async def test_a_static_member_that_has_given_up_its_id_was_not_replaced(stand: Stand, assignor: str) -> None:
    """librdkafka heartbeats so after an outage, and would end its consumer: it took itself for its successor."""
    client, mine = Client(stand), JOIN._replace(group_instance_id="i", protocols=[RANGE._replace(name=assignor)])
    joining = asyncio.create_task(client.ask(join_group, mine))
    for _ in range(50):
        await asyncio.sleep(0)
    client.client_assigned.tick(stand.now_ms + 1_000)
    beat = HeartbeatRequest(GROUP, (await joining).generation_id, "", "i")
    assert (await client.ask(heartbeat, beat, 4)).error_code == ErrorCode.UNKNOWN_MEMBER_ID


READING = RANGE._replace(metadata=write_subscription(["t"], {"t": [0, 1]}))


@pytest.mark.parametrize("insists", [False, True])
@pytest.mark.parametrize("instance_id", [None, "i"])
async def test_a_member_that_has_given_up_its_id_is_told_to_give_up_its_partitions(
    stand: Stand, instance_id: str | None, insists: bool
) -> None:
    """librdkafka gives them up when it is told a new id, franz-go and kafka-python when it is assigned none."""
    client, join = Client(stand), JOIN._replace(group_instance_id=instance_id)
    told = await client.ask(join_group, join._replace(protocols=[READING]))
    assert told.error_code == ErrorCode.MEMBER_ID_REQUIRED
    join = join._replace(member_id=told.member_id)
    if insists:
        assert await assigned(client, join._replace(protocols=[READING])) == {}
        beat = HeartbeatRequest(GROUP, NO_GENERATION, told.member_id, instance_id)
        assert (await client.ask(heartbeat, beat, 4)).error_code == ErrorCode.REBALANCE_IN_PROGRESS
    assert not stand.world.image.groups
    await client.ask(join_group, join)
    assert await assigned(client, join._replace(protocols=[READING])) == {"t": [0, 1, 2, 3]}  # now they are its own


async def assigned(client: Client, join: JoinGroupRequest, *version: int) -> dict[str, list[int]]:
    """Join, and return what SyncGroup tells."""
    joined = await client.ask(join_group, join, *version)
    assert joined.error_code == ErrorCode.NONE
    sync = SyncGroupRequest(GROUP, joined.generation_id, joined.member_id, join.group_instance_id)
    synced = await client.ask(sync_group, sync, 5)
    assert synced.error_code == ErrorCode.NONE
    return read_assignment(synced.assignment)


async def test_a_member_that_is_too_old_to_be_told_an_id_is_told_to_give_up_its_partitions(stand: Stand) -> None:
    client = Client(stand)
    assert await assigned(client, JOIN._replace(protocols=[READING]), 3) == {}
    assert not stand.world.image.groups
    assert await assigned(client, JOIN, 3) == {"t": [0, 1, 2, 3]}


async def test_a_static_member_that_was_replaced_learns_it_from_the_next_coordinator(stand: Stand) -> None:
    former, successor = Client(stand, 1), Client(stand, 2)
    first = await former.ask(join_group, JOIN._replace(group_instance_id="i"))
    former.close()
    second = await successor.ask(join_group, JOIN._replace(group_instance_id="i"))
    another = Stand(stand.world)
    try:
        client = Client(another)
        for joined, code in ((first, ErrorCode.FENCED_INSTANCE_ID), (second, ErrorCode.NONE)):
            beat = HeartbeatRequest(GROUP, joined.generation_id, joined.member_id, "i")
            assert (await client.ask(heartbeat, beat, 4)).error_code == code
    finally:
        await another.close()


@pytest.mark.parametrize("assignor", ["range", "mine"])
async def test_offsets_in_the_transaction_of_a_static_member_that_was_replaced_are_refused_as_such(
    stand: Stand, assignor: str
) -> None:
    client, protocols = Client(stand), [RANGE._replace(name=assignor)]
    joined = []
    for _ in range(2):
        joining = asyncio.create_task(client.ask(join_group, JOIN._replace(group_instance_id="i", protocols=protocols)))
        for _ in range(50):
            await asyncio.sleep(0)
        client.client_assigned.tick(stand.now_ms + 1_000)
        joined.append(await joining)
    client._services.image = stand.world.image
    former = joined[0]
    topics = [TxnOffsetCommitRequestTopic("t", partitions=[TxnOffsetCommitRequestPartition(0, 5)])]
    request = TxnOffsetCommitRequest("id", GROUP, 1, 0, former.generation_id, former.member_id, "i", topics)
    (answer,) = (await client.ask(txn_offset_commit, request, 5, "TxnOffsetCommit")).topics
    assert [one.error_code for one in answer.partitions] == [ErrorCode.FENCED_INSTANCE_ID]


async def test_rule_46_a_late_join_by_an_older_connection_gives_nothing_up(stand: Stand) -> None:
    former, present, other = Client(stand, 1), Client(stand, 2), Client(stand, 3)
    joined = await present.ask(join_group, JOIN._replace(member_id="m"))
    sync = SyncGroupRequest(GROUP, joined.generation_id, "m")
    assert read_assignment((await present.ask(sync_group, sync, 5)).assignment) == {"t": [0, 1, 2, 3]}
    waiting = asyncio.create_task(other.ask(join_group, JOIN._replace(member_id="o")))
    for _ in range(20):
        await asyncio.sleep(0)
    assert stand.world.image.groups[GROUP].members["m"].target != parts("t", 0, 1, 2, 3)  # two are to move
    assert (await former.ask(join_group, JOIN._replace(member_id="m"))).error_code == AGAIN
    for late in ((join_group, JOIN._replace(member_id="m")), (sync_group, sync)):
        with pytest.raises(DisconnectError):
            await former.ask(*late, 5)
    assert stand.world.image.groups[GROUP].members["m"].owned.keys() == parts("t", 0, 1, 2, 3)
    waiting.cancel()


async def _away_and_back(stand: Stand) -> Stand:
    """Return the coordinator of the same node, two terms later."""
    await stand.close()
    for node in (2, 1):
        move_leadership(stand.world, node)
    back = Stand(stand.world)
    vars(back)["state"] = vars(stand)["state"]
    return back


async def test_rule_46_a_late_join_gives_nothing_up_after_the_coordinator_has_been_away(stand: Stand) -> None:
    join = JOIN._replace(member_id="m")
    await Client(stand, 1).ask(join_group, join)  # its next ones are stuck in this connection and the next
    back = await _away_and_back(stand)
    waiting = asyncio.create_task(Client(back, 4).ask(join_group, JOIN._replace(member_id="o")))
    await turns()
    assert [(await Client(back, stuck).ask(join_group, join)).error_code for stuck in (1, 2)] == [AGAIN, AGAIN]
    await turns()
    assert back.world.image.groups[GROUP].members["m"].owned.keys() == parts("t", 0, 1, 2, 3)
    assert [(await Client(back, 3).ask(join_group, join)).error_code for _ in range(2)] == [AGAIN, ErrorCode.NONE]
    assert (await waiting).error_code == ErrorCode.NONE
    assert len(back.world.image.groups[GROUP].members["o"].owned) == 2
    await back.close()


async def test_rule_46_a_join_counts_at_once_by_a_connection_that_was_opened_in_this_term(stand: Stand) -> None:
    """kafka-go opens one for each join. After an error it joins as another member, and leaves the former behind."""
    join = JOIN._replace(member_id="m")
    await Client(stand, 1).ask(join_group, join)
    back = await _away_and_back(stand)
    client = Client(back, 3)
    client.connection.opened_ms = 1
    assert (await client.ask(join_group, join)).error_code == ErrorCode.NONE
    client.connection.id = 2
    assert (await client.ask(join_group, join)).error_code == AGAIN
    await back.close()


async def test_rule_46_a_late_join_does_not_count_for_a_member_that_assigns_the_work_itself(stand: Stand) -> None:
    """The next generation would begin while it works."""
    client = Client(stand)
    member = SavedClassicMember("m", "", "app", "127.0.0.1", 10_000, 60_000, b"", b"all")
    groups = ClientAssignedGroupManager(
        {GROUP: SavedClassicGroup(4, "connect", "mine", "m", (member,))}, lambda *_: None, lambda: 0
    )
    client._services.groups.coordinators.find(GROUP).client_assigned = groups
    join = JOIN._replace(member_id="m", protocol_type="connect", protocols=[RANGE._replace(name="mine")])
    assert (await client.ask(join_group, join)).error_code == AGAIN
    assert (await client.ask(heartbeat, HeartbeatRequest(GROUP, 4, "m"), 4)).error_code == ErrorCode.NONE
    assert (await client.ask(join_group, join)).generation_id == 5


async def test_rule_46_a_late_first_join_does_not_fence_the_static_member_that_has_sent_it(stand: Stand) -> None:
    present, join = Client(stand, 2), JOIN._replace(group_instance_id="i")
    joined = await present.ask(join_group, join)
    present.close()
    assert (await Client(stand, 1).ask(join_group, join)).error_code == AGAIN
    beat = HeartbeatRequest(GROUP, joined.generation_id, joined.member_id, "i")
    assert (await Client(stand, 3).ask(heartbeat, beat, 4)).error_code == ErrorCode.NONE


async def test_rule_46_a_leave_counts_by_an_older_connection_and_only_for_the_id_that_it_names(stand: Stand) -> None:
    """franz-go leaves by the connection that it has opened first."""
    first = await Client(stand, 2).ask(join_group, JOIN._replace(group_instance_id="i"))
    leave = LeaveGroupRequest(GROUP, members=[MemberIdentity(first.member_id, "i")])
    assert (await Client(stand, 1).ask(leave_group, leave, 5)).members[0].error_code == ErrorCode.NONE
    second = await Client(stand, 3).ask(join_group, JOIN._replace(group_instance_id="i"))
    assert (await Client(stand, 1).ask(leave_group, leave, 5)).members[0].error_code == ErrorCode.UNKNOWN_MEMBER_ID
    assert stand.world.image.groups[GROUP].members.keys() == {second.member_id}


async def test_heartbeats_of_the_classic_protocol_may_come_by_another_connection(stand: Stand) -> None:
    """As from franz-go."""
    joined = await Client(stand, 2).ask(join_group, JOIN._replace(member_id="m"))
    beat = HeartbeatRequest(GROUP, joined.generation_id, "m")
    for number in (1, 3):
        assert (await Client(stand, number).ask(heartbeat, beat, 4)).error_code == ErrorCode.NONE
    sync = SyncGroupRequest(GROUP, joined.generation_id, "m")
    assert (await Client(stand, 2).ask(sync_group, sync, 5)).error_code == ErrorCode.NONE


@pytest.mark.parametrize("member_epoch", [0, -1])
async def test_rule_46_a_late_heartbeat_by_an_older_connection_ends_no_membership(
    stand: Stand, member_epoch: int
) -> None:
    await Client(stand, 2).ask(consumer_group_heartbeat, BEAT, 1)
    with pytest.raises(DisconnectError):
        await Client(stand, 1).ask(consumer_group_heartbeat, BEAT._replace(member_epoch=member_epoch), 1)
    assert stand.members.serving_core(GROUP).removals() == {}


async def test_a_join_whose_connection_closes_leaves_no_member(stand: Stand) -> None:
    stand.gate.clear()
    joining = asyncio.create_task(Client(stand).ask(join_group, JOIN._replace(member_id="m")))
    for _ in range(5):
        await asyncio.sleep(0)
    joining.cancel()
    await asyncio.gather(joining, return_exceptions=True)
    core = stand.members.serving_core(GROUP)
    assert not core._joins


async def test_a_group_is_of_one_kind_while_it_has_members(stand: Stand) -> None:
    client = Client(stand)
    mine = JOIN._replace(protocols=[RANGE._replace(name="mine")], member_id="o")
    assigning = asyncio.create_task(client.ask(join_group, mine))
    for _ in range(50):
        await asyncio.sleep(0)
    assert client.client_assigned.has_members(GROUP)
    for handle, request in ((join_group, JOIN._replace(member_id="m")), (consumer_group_heartbeat, BEAT)):
        assert (await client.ask(handle, request, 1)).error_code == ErrorCode.INCONSISTENT_GROUP_PROTOCOL
    stream = stand.stream()
    stream.start("grpc")
    assert (await stream.error()).reason is Reason.GROUP_NOT_EMPTY
    client.client_assigned.leave(GROUP, "o")
    assert (await assigning).error_code == ErrorCode.UNKNOWN_MEMBER_ID
    assert (await client.join()).error_code == ErrorCode.NONE
    assert (await client.ask(join_group, mine)).error_code == ErrorCode.INCONSISTENT_GROUP_PROTOCOL


@pytest.mark.parametrize("protocol_type", ["consumer", "connect"])
async def test_offsets_are_not_deleted_under_members_that_assign_the_work_themselves(
    stand: Stand, protocol_type: str
) -> None:
    client = Client(stand)
    mine = JOIN._replace(protocols=[RANGE._replace(name="mine")], member_id="o", protocol_type=protocol_type)
    joining = asyncio.create_task(client.ask(join_group, mine))
    for _ in range(50):
        await asyncio.sleep(0)
    client.client_assigned.tick(stand.now_ms + 1_000)
    assert (await joining).error_code == ErrorCode.NONE
    client._services.image = stand.world.image
    topics = [OffsetDeleteRequestTopic("t", [OffsetDeleteRequestPartition(0)])]
    answer = await client.ask(offset_delete, OffsetDeleteRequest(GROUP, topics), 0)
    if protocol_type == "connect":  # nobody but its members knows what they read
        assert answer.error_code == ErrorCode.NON_EMPTY_GROUP
    else:
        assert answer.topics[0].partitions[0].error_code == GROUP_SUBSCRIBED_TO_TOPIC


@pytest.mark.parametrize("assignor", ["range", "mine"])
async def test_a_leave_that_names_nobody_removes_nobody(stand: Stand, assignor: str) -> None:
    client = Client(stand)
    protocol = RANGE._replace(name=assignor)
    joining = asyncio.create_task(client.join(protocols=[protocol]))  # who assigns the work waits for others
    for _ in range(50):
        await asyncio.sleep(0)
    for version, leave in ((2, LeaveGroupRequest(GROUP)), (5, LeaveGroupRequest(GROUP, members=[MemberIdentity("")]))):
        answer = await client.ask(leave_group, leave, version)
        assert {answer.error_code, *(one.error_code for one in answer.members)} - {0} == {ErrorCode.UNKNOWN_MEMBER_ID}
    joining.cancel()


async def test_a_member_of_kip_848_joins_and_confirms(stand: Stand) -> None:
    client = Client(stand)
    joined = await client.ask(consumer_group_heartbeat, BEAT, 1)
    (told,) = joined.assignment.topic_partitions
    assert list(told.partitions) == [0, 1, 2, 3]
    confirmed = BEAT._replace(member_epoch=joined.member_epoch, topic_partitions=[TopicPartitions(*told)])
    answer = await client.ask(consumer_group_heartbeat, confirmed, 1)
    assert (answer.error_code, answer.assignment, answer.member_epoch) == (ErrorCode.NONE, None, joined.member_epoch)
    assert (await client.ask(consumer_group_heartbeat, BEAT._replace(member_epoch=-1), 1)).error_code == ErrorCode.NONE
    stand.members.check_unused(GROUP)


@pytest.mark.parametrize(
    ("fields", "code"),
    [
        ({"member_epoch": 5}, ErrorCode.UNKNOWN_MEMBER_ID),
        ({"member_epoch": -1}, ErrorCode.UNKNOWN_MEMBER_ID),
        ({"server_assignor": "mine"}, ErrorCode.UNSUPPORTED_ASSIGNOR),
        ({"subscribed_topic_regex": "(?=x)"}, ErrorCode.INVALID_REGULAR_EXPRESSION),
        ({"member_id": "m" * 250}, ErrorCode.INVALID_REQUEST),
    ],
)
async def test_a_heartbeat_that_makes_no_sense_is_refused(
    stand: Stand, fields: dict[str, Any], code: ErrorCode
) -> None:
    answer = await Client(stand).ask(consumer_group_heartbeat, BEAT._replace(**fields), 1)
    assert answer.error_code == code
    assert not stand.world.image.groups


async def test_an_epoch_that_the_group_has_not_reached_is_fenced(stand: Stand) -> None:
    client = Client(stand)
    joined = await client.ask(consumer_group_heartbeat, BEAT, 1)
    ahead = BEAT._replace(member_epoch=joined.member_epoch + 2)
    assert (await client.ask(consumer_group_heartbeat, ahead, 1)).error_code == ErrorCode.FENCED_MEMBER_EPOCH


async def test_heartbeats_are_well_while_the_group_is_loaded(stand: Stand) -> None:
    """As with Kafka's brokers: aiokafka's consumer ends when a heartbeat says so, and Java's after SyncGroup."""
    client = Client(stand)
    joined = await client.join()

    def loading(_: str) -> None:
        raise PenstockError(Reason.COORDINATOR_LOADING, "the offsets are still read")

    client._services.groups.coordinators.find = loading
    beat = HeartbeatRequest(GROUP, joined.generation_id, joined.member_id)
    assert (await client.ask(heartbeat, beat, 4)).error_code == ErrorCode.NONE
    sync = SyncGroupRequest(GROUP, joined.generation_id, joined.member_id)
    assert (await client.ask(sync_group, sync, 5)).error_code == ErrorCode.REBALANCE_IN_PROGRESS


async def test_a_coordinator_with_a_slow_log_is_asked_again_for_offsets(stand: Stand) -> None:
    """After NOT_COORDINATOR, librdkafka would hand its program an error."""

    async def settled(*_: object) -> None:
        raise PenstockError(Reason.LEADER_NOT_AVAILABLE, "it could not show in time that it still leads")

    client = Client(stand)
    client._services.groups.coordinators.find("g").settled = settled
    asked = OffsetFetchRequest(groups=[OffsetFetchRequestGroup(GROUP, topics=[])], require_stable=True)
    (group,) = (await client.ask(offset_fetch, asked, 9, "OffsetFetch")).groups
    assert group.error_code == ErrorCode.COORDINATOR_LOAD_IN_PROGRESS


async def test_a_static_member_that_subscribes_again_by_the_same_connection_does_not_wait_for_itself(
    stand: Stand,
) -> None:
    client = Client(stand)
    first = await client.ask(join_group, JOIN._replace(group_instance_id="i"))
    second = await client.ask(join_group, JOIN._replace(group_instance_id="i"))
    assert second.error_code == ErrorCode.NONE
    assert second.member_id != first.member_id
    sync = SyncGroupRequest(GROUP, second.generation_id, second.member_id)
    assert read_assignment((await client.ask(sync_group, sync, 5)).assignment) == {"t": [0, 1, 2, 3]}


async def test_what_a_member_does_not_know_yet_it_cannot_have_read(stand: Stand) -> None:
    """A commit for a topic that was deleted and made again is not one for the new topic."""
    client = Client(stand)
    joined = await client.ask(consumer_group_heartbeat, BEAT, 1)
    member = KafkaGroupMembers(stand.members, GROUP)
    (session,) = [member._known(joined.member_id)]
    assert session is not None
    topic_id = stand.world.image.topic_ids["t"]
    session.consumer.held_back = frozenset({GroupPartition(topic_id, 0)})
    offset = OffsetCommitRequestTopic("t", partitions=[OffsetCommitRequestPartition(0, 100)])
    commit = OffsetCommitRequest(GROUP, joined.member_epoch, joined.member_id, topics=[offset])
    (topic,) = (await client.ask(offset_commit, commit, 9)).topics
    assert [one.error_code for one in topic.partitions] == [ErrorCode.UNKNOWN_TOPIC_OR_PARTITION]


@pytest.mark.parametrize(
    ("is_classic", "version", "code"),
    [
        (True, 8, ErrorCode.ILLEGAL_GENERATION),
        (True, 9, ErrorCode.ILLEGAL_GENERATION),
        (False, 9, ErrorCode.STALE_MEMBER_EPOCH),
    ],
)
async def test_a_new_coordinator_refuses_a_commit_in_the_members_protocol_before_any_heartbeat(
    stand: Stand, is_classic: bool, version: int, code: ErrorCode
) -> None:
    """Java's consumers throw at the code of the other protocol."""
    former = Client(stand)
    joined = await (former.join() if is_classic else former.ask(consumer_group_heartbeat, BEAT, 1))
    successor = Stand(stand.world)
    client = Client(successor)

    async def refuse(*_: object, **__: object) -> None:
        raise PenstockError(Reason.STALE_GENERATION, "too old")

    client._services.groups.coordinators.find(GROUP).commit_outside_stream = refuse
    offset = OffsetCommitRequestTopic("t", partitions=[OffsetCommitRequestPartition(0, 1)])
    commit = OffsetCommitRequest(GROUP, 1, joined.member_id, topics=[offset])
    (topic,) = (await client.ask(offset_commit, commit, version)).topics
    await successor.close()
    assert [one.error_code for one in topic.partitions] == [code]
