"""Coordinators are created and closed with the leadership of their partition, and load before they serve.

The partition is a log in memory. The test decides when it is led.
"""

import asyncio
from collections.abc import AsyncIterator, Callable, Sequence
from dataclasses import replace
from typing import cast

import pytest

from penstock.internal.v1 import metadata_pb2
from penstock.internal.v1.group_room_pb2 import GroupRoomRequest
from penstock.node.coordinators.group.coordinator import GroupCoordinator, GroupCoordinatorDependencies
from penstock.node.coordinators.group.local_coordinators import LocalGroupCoordinators
from penstock.node.coordinators.group.membership.dependencies import MembershipDependencies
from penstock.node.coordinators.group.membership.join_request import GroupLimits
from penstock.node.coordinators.group.membership.shell import GroupMembershipManager
from penstock.node.coordinators.group.offsets.committer import Found, LogEndOffsetCache
from penstock.node.coordinators.group.offsets.offsets_log import records_of
from penstock.node.coordinators.group.offsets.records import (
    OffsetCommitRecord,
    OffsetCommitValue,
    OffsetsRecord,
    RebalanceRecord,
    encode,
)
from penstock.node.coordinators.internal_log import coordinator as life_cycle
from penstock.node.coordinators.internal_log.coordinator import CoordinatorState
from penstock.node.coordinators.internal_log.local_coordinators import CoordinatorHostNode
from penstock.node.partitions import (
    AppendRequest,
    AppendResult,
    Done,
    Partition,
    PartitionReadRequest,
    TimestampAndOffset,
)
from penstock.node.partitions.cleanup.cleaner import RetentionClock
from penstock.node.partitions.transaction_ports import (
    Participant,
    TransactionKey,
    TransactionRegistrar,
    TransactionRegistrationStatus,
)
from penstock.node.process.clock import monotonic_ms
from penstock.node.requests.offset_lookup import LeaderOffsetFetcher
from penstock.node.services.coordination.group_service import reset_offsets
from penstock.protocol.batch import NewRecord, build, header_of
from penstock.protocol.errors import PenstockError, from_status
from penstock.protocol.reasons import Reason
from penstock.raft.metadata.image import (
    NO_LEADER,
    OFFSETS_TOPIC,
    Address,
    ConsumerGroupMetadata,
    GroupPartition,
    MetadataImage,
    NodeInfo,
    PartitionInfo,
    TopicInfo,
)
from penstock.raft.metadata.topic_config import TopicConfig
from penstock.storage import LogBatch, PartitionKey
from penstock.v1 import common_pb2
from penstock.v1 import group_service_pb2 as pb
from penstock.v1.consumer_service_pb2 import EarliestOffset, OffsetQuery
from tests.waiting import until

OFFSETS, TOPIC = bytes(15) + b"o", bytes(15) + b"t"
KEY = PartitionKey(OFFSETS, 0)
PARTITION = GroupPartition(TOPIC, 0)
WALL_MS = 1_000_000
NODES = {
    node_id: NodeInfo(node_id, 1, b"", b"", Address("host", 9000 + node_id), Address("host", 9500 + node_id))
    for node_id in (1, 2)
}


def image_of(leader: int = 1, epoch: int = 7, groups: Sequence[str] = ("g",)) -> MetadataImage:
    infos = (PartitionInfo(0, (1, 2), (1, 2), (), leader, epoch, 0, 1),)
    topics = {
        OFFSETS: TopicInfo(OFFSETS, OFFSETS_TOPIC, TopicConfig(), infos, internal=True),
        TOPIC: TopicInfo(TOPIC, "t", TopicConfig(), infos),
    }
    return MetadataImage(
        nodes=NODES,
        topics=topics,
        topic_ids={topic.name: topic_id for topic_id, topic in topics.items()},
        groups={group_id: ConsumerGroupMetadata(group_id, group_epoch=1, emptied_ms=WALL_MS) for group_id in groups},
    )


class PlayedPartition:
    """A log in memory; appends are committed at once."""

    def __init__(self) -> None:
        self.key = KEY
        self.is_leader = False
        self.leader_epoch = 7
        self.log_start_offset = 0
        self.high_watermark = 0
        self.end_is_known = True
        self.has_new_gap = False
        self.refuses: PenstockError | None = None
        self.batches: list[LogBatch] = []
        self.watchers: list[Callable[[], None]] = []
        self.faults: list[int] = []
        self.given_up: asyncio.Future[int] = asyncio.get_running_loop().create_future()

    def on_progress(self, callback: Callable[[], None]) -> Callable[[], None]:
        self.watchers.append(callback)
        return lambda: self.watchers.remove(callback)

    name = "0 of '__offsets'"

    def note_fault(self) -> None:
        self.faults.append(self.leader_epoch)

    def give_up(self, leader_epoch: int) -> None:
        self.given_up.set_result(leader_epoch)

    def tell(self) -> None:
        for callback in list(self.watchers):
            callback()

    def latest(self, leader_epoch: int | None, isolation: int) -> TimestampAndOffset:
        del isolation
        self._check(leader_epoch)
        if not self.end_is_known:
            raise PenstockError(Reason.LEADER_NOT_AVAILABLE, "not known yet")
        return TimestampAndOffset(self.high_watermark, None, self.leader_epoch)

    async def read(self, request: PartitionReadRequest) -> list[LogBatch]:
        self._check(request.leader_epoch)
        await asyncio.sleep(0)
        return [batch for batch in self.batches if batch.last_offset >= request.offset][:1]

    def append_batch(self, request: AppendRequest, done: Done) -> None:
        self._check(request.leader_epoch)
        if self.refuses is not None:
            raise self.refuses
        base = self.high_watermark
        last = base + request.header.record_count - 1
        self.batches.append(LogBatch(base, last, self.leader_epoch, request.now_ms, request.header, request.payload))
        self.high_watermark = last + 1
        done(AppendResult(base, self.leader_epoch, request.now_ms, 0, common_pb2.DURABILITY_COMMIT, duplicate=False))

    def _check(self, leader_epoch: int | None) -> None:
        if not self.is_leader or leader_epoch != self.leader_epoch:
            raise PenstockError(Reason.NOT_LEADER, "not in this epoch")

    def holds(self, *records: OffsetsRecord) -> None:
        """Add records that a former leader wrote, one batch for each."""
        for record in records:
            batch = build([NewRecord(*encode(record), timestamp_ms=WALL_MS)])
            base = self.high_watermark
            self.batches.append(LogBatch(base, base, 6, WALL_MS, header_of(batch), batch.SerializeToString()))
            self.high_watermark = base + 1

    def written(self) -> list[OffsetsRecord]:
        return [record for batch in self.batches for _, record in records_of(batch)]


class Registers(TransactionRegistrar):
    """A coordinator of transactions that registers whoever asks."""

    def ask(
        self,
        transaction: TransactionKey,
        participant: Participant,
        answered: Callable[[TransactionRegistrationStatus], None],
    ) -> None:
        del transaction, participant
        asyncio.get_running_loop().call_soon(answered, TransactionRegistrationStatus.REGISTERED)

    def abort(self, transaction: TransactionKey, participant: Participant, cause: str) -> None:
        raise AssertionError((transaction, participant, cause))


class Node:
    """The coordinators of node 1."""

    def __init__(self) -> None:
        self.image = MetadataImage(nodes=NODES)
        self.partition = PlayedPartition()
        self.serving = True
        self.trusted = True
        self.now_ms = WALL_MS
        self.proposed: list[metadata_pb2.GroupChange] = []
        self.answering = asyncio.Event()
        """The controller answers."""
        dependencies = GroupCoordinatorDependencies(
            image=lambda: self.image,
            ends=LogEndOffsetCache(lambda _: 1_000, self._find, lambda _: 0),
            wall=RetentionClock(lambda: self.now_ms, lambda: self.trusted),
            new_membership=self._new_membership,
            commit_timeout_ms=30_000,
            retention_ms=5_000,
            registrar=Registers(),
            producer_expiry_ms=5_000,
        )
        host = CoordinatorHostNode(1, dependencies.image, self, self._check_serving, self._ensure)
        self.coordinators = LocalGroupCoordinators(host, dependencies)

    def find(self, key: PartitionKey) -> Partition | None:
        return cast("Partition", self.partition) if key == KEY else None

    async def _find(self, queries: Sequence[OffsetQuery], timeout_s: float) -> list[Found]:
        raise AssertionError("nothing is asked of leaders here")

    def _check_serving(self) -> None:
        if not self.serving:
            raise PenstockError(Reason.NOT_SERVING, "no")

    async def _ensure(self, name: str, timeout_s: float) -> None:
        del timeout_s
        assert name == OFFSETS_TOPIC
        self.show(image_of())

    def _new_membership(self, coordinator: GroupCoordinator) -> GroupMembershipManager:
        dependencies = MembershipDependencies(
            1,
            coordinator.index,
            coordinator.leader_epoch,
            lambda: self.image,
            self._propose,
            serving=lambda: self.serving,
        )
        return GroupMembershipManager(dependencies, coordinator, GroupLimits())

    async def _propose(self, changes: Sequence[metadata_pb2.GroupChange]) -> list[metadata_pb2.ChangeResult]:
        self.proposed += changes
        await self.answering.wait()
        return [metadata_pb2.ChangeResult() for _ in changes]

    def show(self, image: MetadataImage) -> None:
        old, self.image = self.image, image
        self.coordinators.on_image(old, image)

    def lead(self, epoch: int = 7) -> None:
        self.partition.is_leader, self.partition.leader_epoch = True, epoch
        self.partition.tell()

    def refusal(self, group_id: str = "g") -> PenstockError:
        with pytest.raises(PenstockError) as caught:
            self.coordinators.find(group_id)
        return caught.value

    async def serves(self) -> GroupCoordinator:
        """Wait until the coordinator serves, and return it."""
        async with asyncio.timeout(10):
            while True:
                try:
                    return self.coordinators.find("g")
                except PenstockError as error:
                    if error.reason is not Reason.COORDINATOR_LOADING:
                        raise
                await asyncio.sleep(0)


@pytest.fixture
async def node() -> AsyncIterator[Node]:
    node = Node()
    yield node
    node.coordinators.close()


async def leading(node: Node, image: MetadataImage) -> GroupCoordinator:
    node.show(image)
    node.lead()
    return await node.serves()


async def test_who_coordinates_or_why_nobody_does(node: Node) -> None:
    assert node.refusal("").reason is Reason.INVALID_GROUP_ID
    assert node.refusal("g" * 250).reason is Reason.INVALID_GROUP_ID
    assert node.refusal().reason is Reason.UNKNOWN_GROUP  # no group has ever been created
    node.show(image_of(leader=2))
    elsewhere = node.refusal()
    assert elsewhere.reason is Reason.NOT_COORDINATOR
    where = {"coordinator": "2", "host": "host", "port": "9002", "leader_epoch": "7", "offsets_partition": "0"}
    assert elsewhere.metadata == where
    node.show(image_of(leader=NO_LEADER))
    assert node.refusal().reason is Reason.LEADER_NOT_AVAILABLE
    node.show(image_of(leader=1))
    assert node.refusal().reason is Reason.LEADER_NOT_AVAILABLE  # it does not lead yet
    node.lead()
    assert node.refusal().reason is Reason.COORDINATOR_LOADING
    assert (await node.serves()).leader_epoch == 7
    node.serving = False
    assert node.refusal().reason is Reason.NOT_SERVING


async def test_groups_are_listed_while_a_coordinator_loads(node: Node) -> None:
    node.show(image_of(leader=1))
    node.lead()
    assert node.refusal().reason is Reason.COORDINATOR_LOADING
    assert node.coordinators.client_assigned_groups() == {}


async def test_the_topic_is_made_by_those_who_may_make_a_group(node: Node) -> None:
    await node.coordinators.ensure_topic("g", 1.0)
    assert node.coordinators.offsets_partition("g").leader == 1
    with pytest.raises(PenstockError) as caught:
        await node.coordinators.ensure_topic("", 1.0)
    assert caught.value.reason is Reason.INVALID_GROUP_ID


async def test_rule_12_nothing_is_answered_before_the_end_that_stood_at_the_election_is_committed_and_read(
    node: Node,
) -> None:
    node.partition.holds(*(OffsetCommitRecord("g", PARTITION, OffsetCommitValue(offset)) for offset in range(5)))
    node.partition.end_is_known = False
    node.show(image_of())
    node.lead()
    for _ in range(20):
        await asyncio.sleep(0)
    assert node.refusal().reason is Reason.COORDINATOR_LOADING
    node.partition.end_is_known = True
    node.partition.tell()
    coordinator = await node.serves()
    assert {p: one.offset for p, one in coordinator.offsets("g").items()} == {PARTITION: 4}


@pytest.mark.parametrize("cause", ["deposed", "short log"])
async def test_rule_17_a_coordinator_that_cannot_read_to_the_end_serves_nobody(node: Node, cause: str) -> None:
    node.partition.holds(*(OffsetCommitRecord("g", PARTITION, OffsetCommitValue(offset)) for offset in range(2)))
    node.show(image_of())
    node.lead()
    if cause == "deposed":
        node.partition.is_leader = False
    else:
        node.partition.batches.pop()
    (coordinator,) = node.coordinators.all()
    await until(lambda: not coordinator._tasks)
    assert node.refusal().reason is Reason.COORDINATOR_LOADING
    assert node.partition.faults == []


async def test_what_one_coordinator_committed_the_next_one_knows(node: Node) -> None:
    coordinator = await leading(node, image_of())
    request = pb.CommitOffsetsRequest(group_id="g", offsets=[pb.OffsetCommit(topic_id=TOPIC, offset=9)])
    (result,) = (await coordinator.commit_outside_stream(request)).results
    assert not result.HasField("error")
    node.show(image_of(epoch=8))
    node.lead(epoch=8)
    assert coordinator.state is CoordinatorState.CLOSED
    later = await node.serves()
    assert later is not coordinator
    assert later.offsets("g")[PARTITION].offset == 9


async def test_a_commit_that_is_refused_as_a_whole_makes_no_group(node: Node) -> None:
    coordinator = await leading(node, image_of(groups=()))
    with pytest.raises(PenstockError) as caught:
        await coordinator.commit_outside_stream(pb.CommitOffsetsRequest(group_id="g"))
    assert caught.value.reason is Reason.INVALID_ARGUMENT
    request = pb.CommitOffsetsRequest(group_id="g", offsets=[pb.OffsetCommit(topic_id=bytes(16), offset=9)])
    (result,) = (await coordinator.commit_outside_stream(request)).results
    assert from_status(result.error).reason is Reason.UNKNOWN_TOPIC
    await asyncio.sleep(0)
    assert node.proposed == []


async def test_a_leadership_that_ends_refuses_what_waits_and_says_where_to_go(
    node: Node, monkeypatch: pytest.MonkeyPatch
) -> None:
    coordinator = await leading(node, image_of())
    appended: list[Done] = []
    monkeypatch.setattr(node.partition, "append_batch", lambda _, done: appended.append(done))
    first, second = (
        pb.CommitOffsetsRequest(group_id="g", offsets=[pb.OffsetCommit(topic_id=TOPIC, offset=offset)])
        for offset in (1, 2)
    )
    coordinator.commit(first, "")
    await asyncio.sleep(0)
    waiting = coordinator.commit(second, "")
    node.partition.is_leader = False
    node.show(image_of(leader=2, epoch=8))
    (result,) = await waiting
    assert from_status(result.error).reason is Reason.NOT_COORDINATOR
    assert node.refusal().metadata["coordinator"] == "2"
    assert len(appended) == 1


async def test_what_belongs_to_no_group_or_topic_of_the_metadata_is_deleted_by_the_next_coordinator(node: Node) -> None:
    gone = GroupPartition(bytes(16), 0)
    node.partition.holds(
        OffsetCommitRecord("g", PARTITION, OffsetCommitValue(4)),
        OffsetCommitRecord("g", gone, OffsetCommitValue(5)),
        OffsetCommitRecord("deleted", PARTITION, OffsetCommitValue(6)),
    )
    coordinator = await leading(node, image_of())
    for _ in range(10):
        await asyncio.sleep(0)
    assert set(node.partition.written()[3:]) == {
        OffsetCommitRecord("g", gone, None),
        OffsetCommitRecord("deleted", PARTITION, None),
    }
    assert list(coordinator.offsets("g")) == [PARTITION]


async def test_what_a_former_coordinator_could_not_delete_is_not_shown_to_a_group_that_is_made_anew(node: Node) -> None:
    node.partition.holds(OffsetCommitRecord("deleted", PARTITION, OffsetCommitValue(6)))
    node.partition.refuses = PenstockError(Reason.NOT_ENOUGH_REPLICAS, "no")
    coordinator = await leading(node, image_of())
    node.show(image_of(groups=("g", "deleted")))
    for _ in range(10):
        await asyncio.sleep(0)
    assert coordinator.offsets("deleted") == {}
    node.partition.refuses = None
    node.coordinators.tick(0)
    assert node.partition.written()[1:] == [OffsetCommitRecord("deleted", PARTITION, None)]


async def test_a_generation_that_a_former_coordinator_did_not_note_is_noted(node: Node) -> None:
    image = image_of()
    group = replace(image.groups["g"], generation=3, cause="because", rebalanced_ms=5)
    await leading(node, replace(image, groups={"g": group}))
    for _ in range(10):
        await asyncio.sleep(0)
    (record,) = node.partition.written()
    assert isinstance(record, RebalanceRecord)
    assert (record.group_id, record.generation) == ("g", 3)
    assert record.rebalance is not None
    assert record.rebalance.cause == "because"


async def test_rule_30_nothing_expires_while_the_clock_is_not_trusted(node: Node) -> None:
    node.partition.holds(OffsetCommitRecord("g", PARTITION, OffsetCommitValue(4, commit_time_ms=WALL_MS)))
    coordinator = await leading(node, image_of())
    node.now_ms, node.trusted = WALL_MS + 5_000, False
    node.coordinators.tick(0)
    await asyncio.sleep(0)
    assert list(coordinator.offsets("g")) == [PARTITION]
    node.trusted = True
    node.coordinators.tick(10_000)
    for _ in range(10):
        await asyncio.sleep(0)
    assert coordinator.offsets("g") == {}
    assert node.partition.written()[-1] == OffsetCommitRecord("g", PARTITION, None)


async def test_offsets_that_expire_leave_one_line_however_many_groups_have_them(
    node: Node, caplog: pytest.LogCaptureFixture
) -> None:
    caplog.set_level("INFO", "penstock.node.coordinators.group.coordinator")
    groups = [f"g{number}" for number in range(30)]
    old, new = OffsetCommitValue(4, commit_time_ms=WALL_MS), OffsetCommitValue(4, commit_time_ms=WALL_MS + 5_000)
    node.partition.holds(*(OffsetCommitRecord(group, PARTITION, old) for group in groups))
    node.partition.holds(OffsetCommitRecord("recent", PARTITION, new))
    await leading(node, image_of(groups=[*groups, "recent"]))
    node.now_ms = WALL_MS + 5_000
    node.coordinators.tick(0)
    async with asyncio.timeout(60):
        while not (lines := [line for line in caplog.messages if "offsets_retention_ms" in line]):  # noqa: ASYNC110  a log has no event
            await asyncio.sleep(0)
    (line,) = lines
    assert line.startswith("30 offset(s) of 30 group(s) expire")
    assert line.count("1 of 'g") == 20


async def test_a_group_whose_time_is_over_stays_where_something_is_being_committed(
    node: Node, monkeypatch: pytest.MonkeyPatch
) -> None:
    coordinator = await leading(node, image_of())
    appended: list[Done] = []
    monkeypatch.setattr(node.partition, "append_batch", lambda _, done: appended.append(done))
    node.now_ms = WALL_MS + 5_000
    request = pb.CommitOffsetsRequest(group_id="g", offsets=[pb.OffsetCommit(topic_id=TOPIC, offset=9)])
    answer = coordinator.commit(request, "")
    node.coordinators.tick(0)
    for _ in range(10):
        await asyncio.sleep(0)
    appended[0](AppendResult(0, 7, 0, 0, common_pb2.DURABILITY_COMMIT, duplicate=False))
    (result,) = await answer
    assert not result.HasField("error")
    for _ in range(10):
        await asyncio.sleep(0)
    assert node.proposed == []  # an acknowledged commit would be deleted with the group
    assert coordinator.offsets("g")[PARTITION].offset == 9


async def test_a_group_whose_time_is_over_is_deleted(node: Node) -> None:
    await leading(node, image_of())
    node.now_ms = WALL_MS + 5_000
    node.coordinators.tick(0)
    for _ in range(10):
        await asyncio.sleep(0)
    assert [(change.group_id, change.delete) for change in node.proposed] == [("g", True)]


def committing(offset: int, group_id: str = "g") -> pb.CommitOffsetsRequest:
    return pb.CommitOffsetsRequest(group_id=group_id, offsets=[pb.OffsetCommit(topic_id=TOPIC, offset=offset)])


async def test_a_group_that_commits_while_others_expire_before_it_stays(
    node: Node, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("penstock.node.coordinators.group.coordinator.EXPIRING_GROUPS", 1)
    coordinator = await leading(node, image_of(groups=("a", "g", "z")))
    node.now_ms = WALL_MS + 5_000
    node.coordinators.tick(0)
    await until(lambda: node.proposed)
    (result,) = (await coordinator.commit_outside_stream(committing(9))).results
    assert not result.HasField("error")
    node.show(image_of(groups=("g", "z")))
    node.answering.set()
    await until(lambda: len(node.proposed) > 1)
    assert [change.group_id for change in node.proposed] == ["a", "z"]


async def test_a_deletion_that_its_caller_has_given_up_on_still_takes_the_offsets(
    node: Node, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The next group of this name would skip records."""
    monkeypatch.setattr("penstock.node.coordinators.group.membership.shell.CALL_TIMEOUT_S", 0.0)
    coordinator = await leading(node, image_of())
    await coordinator.commit_outside_stream(committing(9))
    with pytest.raises(PenstockError) as caught:
        await coordinator.delete("g", validate_only=False)
    assert caught.value.reason is Reason.OUTCOME_UNKNOWN
    node.show(image_of(groups=()))
    node.show(image_of())
    assert coordinator.offsets("g") == {}
    assert coordinator.groups_in(TOPIC) == []


async def test_a_deletion_of_offsets_that_is_written_late_takes_no_later_commit(node: Node) -> None:
    coordinator = await leading(node, image_of())
    await coordinator.commit_outside_stream(committing(9))
    node.partition.refuses = PenstockError(Reason.NOT_ENOUGH_REPLICAS, "for a moment")
    with pytest.raises(PenstockError) as caught:
        await coordinator.delete_offsets("g", {PARTITION}, 0.0)
    assert caught.value.reason is Reason.OUTCOME_UNKNOWN
    node.partition.refuses = None
    answer = coordinator.commit(committing(12), "")
    node.coordinators.tick(0)
    (result,) = await answer
    assert not result.HasField("error")
    assert [record.commit and record.commit.offset for record in node.partition.written()] == [9, None, 12]


async def test_a_node_that_stops_coordinates_no_more_whatever_it_is_told(node: Node) -> None:
    coordinator = await leading(node, image_of())
    node.coordinators.close()
    assert coordinator.state is CoordinatorState.CLOSED
    node.show(image_of(groups=("g", "h")))
    node.partition.tell()
    assert node.refusal().reason is Reason.LEADER_NOT_AVAILABLE


# ---- transactions

STAGED = TransactionKey(16, 3)


def staging(offset: int, group_id: str = "g", **fields: int) -> pb.StageOffsetsRequest:
    offsets = [pb.OffsetCommit(topic_id=TOPIC, offset=offset)]
    stamp = {"producer_id": STAGED.producer_id, "producer_epoch": STAGED.producer_epoch} | fields
    return pb.StageOffsetsRequest(group_id=group_id, offsets=offsets, **stamp)


async def staged(node: Node, offset: int) -> GroupCoordinator:
    """Return a coordinator whose group takes part in an open transaction."""
    coordinator = await leading(node, image_of())
    (result,) = (await coordinator.stage(staging(offset))).results
    assert not result.HasField("error")
    return coordinator


async def test_rule_17_the_next_coordinator_goes_on_with_what_is_staged(node: Node) -> None:
    await staged(node, 9)
    node.show(image_of(epoch=8))
    node.lead(epoch=8)
    later = await node.serves()
    assert later.offsets("g") == {}
    await node.coordinators.end_transaction("g", STAGED, committed=True)
    assert later.offsets("g")[PARTITION].offset == 9


async def test_a_position_is_read_when_nothing_can_change_it_any_more(node: Node) -> None:
    coordinator = await staged(node, 9)
    await coordinator.settled("g", {GroupPartition(TOPIC, 1)}, 10.0)
    reading = asyncio.ensure_future(coordinator.settled("g", {PARTITION}, 10.0))
    every = asyncio.ensure_future(coordinator.settled("g", None, 10.0))
    for _ in range(10):
        await asyncio.sleep(0)
    assert not reading.done()
    assert not every.done()
    await node.coordinators.end_transaction("g", STAGED, committed=True)
    await reading
    await every


async def test_rule_31_a_replaced_coordinator_does_not_say_that_its_offsets_are_settled(node: Node) -> None:
    """Its successor may have committed more. Only a record that is committed shows that there is none."""
    coordinator = await leading(node, image_of())
    node.partition.refuses = PenstockError(Reason.NOT_LEADER, "another node leads")
    with pytest.raises(PenstockError) as caught:
        await coordinator.settled("g", None, 10.0)
    assert caught.value.reason is Reason.LEADER_NOT_AVAILABLE


async def test_a_group_with_staged_offsets_is_neither_deleted_nor_reset_nor_expires(node: Node) -> None:
    coordinator = await staged(node, 9)
    commit = pb.CommitOffsetsRequest(group_id="g", offsets=[pb.OffsetCommit(topic_id=TOPIC, offset=1)])
    request = pb.ResetOffsetsRequest(group_id="g", earliest=EarliestOffset())
    leaders = cast("LeaderOffsetFetcher", None)  # nothing is asked
    for act in (
        lambda: coordinator.delete("g", validate_only=False),
        lambda: coordinator.delete("g", validate_only=True),
        lambda: coordinator.settled("g", None, 0.0),
        lambda: coordinator.commit_outside_stream(commit),
        lambda: reset_offsets(request, coordinator, node.image, leaders, 1.0),
    ):
        with pytest.raises(PenstockError) as caught:
            await act()
        assert caught.value.reason is Reason.GROUP_IN_TRANSACTION
    node.now_ms = WALL_MS + 100_000
    node.coordinators.tick(0)
    for _ in range(10):
        await asyncio.sleep(0)
    assert node.proposed == []
    await node.coordinators.end_transaction("g", STAGED, committed=False)
    node.coordinators.tick(100_000)
    for _ in range(10):
        await asyncio.sleep(0)
    assert [change.delete for change in node.proposed] == [True]


async def test_a_request_that_names_no_transaction_makes_no_group(node: Node) -> None:
    coordinator = await leading(node, image_of(groups=()))
    for fields in ({"producer_id": -1}, {"producer_epoch": -1}, {"producer_epoch": 32_767}):
        with pytest.raises(PenstockError) as caught:
            await coordinator.stage(staging(9, **fields))
        assert caught.value.reason is Reason.INVALID_ARGUMENT
    await asyncio.sleep(0)
    assert node.proposed == []


async def test_a_forwarded_call_waits_until_this_node_knows_the_topic(node: Node) -> None:
    """The first call of a cluster: another node has created the topic, and this one hears of it a moment later."""
    coordinators = node.coordinators
    await coordinators.ensure_topic("billing", 1.0)
    known = node.image
    node.image = replace(known, topics={}, topic_ids={})
    waiting = asyncio.create_task(coordinators.await_topic(30.0))
    await asyncio.sleep(0)
    assert not waiting.done()
    node.image = known
    await waiting
    assert coordinators.topic is not None


def _fail(*_: object, **__: object) -> None:
    raise ZeroDivisionError


@pytest.mark.parametrize("place", ["task", "tick", "timers", "metadata"])
async def test_a_coordinator_that_fails_gives_up_its_leadership(
    node: Node, place: str, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    """It served nobody, and kept the groups, until their partition got another leader for another reason."""
    monkeypatch.setattr(life_cycle, "PAUSE_S", 0.0)
    coordinator = await leading(node, image_of())
    if place == "task":
        coordinator._spawn(asyncio.to_thread(_fail))
    elif place == "tick":
        monkeypatch.setattr(coordinator, "_expire", _fail)
        node.coordinators.tick(10**12)
    elif place == "timers":
        monkeypatch.setattr(coordinator.membership, "_check_pause", _fail)
        coordinator.membership._wake.set()
    else:
        monkeypatch.setattr(coordinator.membership, "on_image", _fail)
        node.show(image_of(groups=()))
    async with asyncio.timeout(60):
        assert await node.partition.given_up == 7
    assert node.partition.faults == [7]
    assert coordinator.state is CoordinatorState.CLOSED
    assert "ZeroDivisionError" in caplog.text
    node.lead(epoch=8)
    assert await node.serves() is not coordinator


@pytest.mark.parametrize(
    ("most", "idle_ms", "deleted"),
    [(2, 4_000, ["idle"]), (2, 999, []), (3, 4_000, [])],
    ids=["full", "recent", "below the limit"],
)
async def test_groups_without_members_and_offsets_are_evicted(
    node: Node, monkeypatch: pytest.MonkeyPatch, most: int, idle_ms: int, deleted: list[str]
) -> None:
    monkeypatch.setattr("penstock.node.coordinators.group.eviction.MAX_GROUPS", most)
    monkeypatch.setattr("penstock.node.coordinators.group.eviction.CROWDED_RETENTION_MS", 1_000)
    node.partition.holds(OffsetCommitRecord("g", PARTITION, OffsetCommitValue(4, commit_time_ms=WALL_MS)))
    coordinator = await leading(node, image_of(groups=("g", "idle")))
    node.now_ms = WALL_MS + idle_ms
    node.coordinators.tick(0)
    for _ in range(20):
        await asyncio.sleep(0)
    assert [change.group_id for change in node.proposed if change.delete] == deleted
    assert list(coordinator.offsets("g")) == [PARTITION]


async def test_a_group_that_is_evicted_with_its_offsets_is_reported(
    node: Node, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    """The group that commits between the choice and its removal stays, and is not reported."""
    monkeypatch.setattr("penstock.node.coordinators.group.eviction.EXPIRING_GROUPS", 1)
    once = OffsetCommitValue(4, commit_time_ms=WALL_MS, first_commit_ms=WALL_MS)
    node.partition.holds(*(OffsetCommitRecord(group, PARTITION, once) for group in "agz"))
    coordinator = await leading(node, image_of(groups="agz"))
    node.now_ms = WALL_MS + 7 * 86_400_000
    evictor = node.coordinators.evictor
    found = await evictor.answer(GroupRoomRequest(count=5))
    removal = asyncio.create_task(evictor.answer(GroupRoomRequest(remove=[one.group_id for one in found.groups])))
    await until(lambda: node.proposed)
    await coordinator.commit_outside_stream(committing(9))
    node.show(image_of(groups="gz"))
    node.answering.set()
    await until(lambda: len(node.proposed) > 1)
    assert [change.group_id for change in node.proposed] == ["a", "z"]
    node.show(image_of(groups="g"))
    await removal
    assert [line.rpartition(": ")[2] for line in caplog.messages] == ["'a'", "'z'"]
    (warning,) = evictor.conditions(1)
    assert warning.reason == "GROUPS_REMOVED"
    assert "2 group(s)" in warning.message
    assert "last 'z', because the cluster's limit of groups had no room" in warning.message
    evictor.tick(monotonic_ms() + 86_400_000)
    assert not list(evictor.conditions(1))


@pytest.mark.parametrize("mark", [{}, {"mirror": "m"}, {"restoring": "b"}])
async def test_a_group_is_being_copied_while_its_topic_is(node: Node, mark: dict[str, str]) -> None:
    node.partition.holds(OffsetCommitRecord("g", PARTITION, OffsetCommitValue(4)))
    image = image_of(groups="g")
    topic = image.topics[PARTITION.topic_id]
    topics = {**image.topics, topic.topic_id: replace(topic, config=replace(topic.config, **mark))}
    assert (await leading(node, replace(image, topics=topics))).is_being_copied("g") == bool(mark)


async def test_the_producers_of_a_group_are_counted(node: Node) -> None:
    coordinator = await staged(node, 9)
    await node.coordinators.end_transaction("g", STAGED, committed=True)
    assert [(count.limit.label, count.used, count.holder) for count in coordinator.counts() if count.used] == [
        ("group_producers", 1, "group 'g'")
    ]
