"""Client-assigned groups on a coordinator: who may commit, and what the next coordinator knows."""

import asyncio
from collections.abc import AsyncIterator, Sequence
from contextlib import nullcontext
from typing import cast

import pytest

from penstock.node.coordinators.group.client_assigned.core import (
    AssignmentProtocol,
    ClassicJoinRequest,
    ClassicMemberStatus,
    JoinGroupResult,
    JoinOrSyncRefusal,
    SyncGroupResult,
)
from penstock.node.coordinators.group.coordinator import GroupCoordinator
from penstock.node.coordinators.group.offsets.records import OffsetCommitRecord, OffsetCommitValue
from penstock.node.kafka.groups.consumer_protocol import write_subscription
from penstock.node.process.clock import monotonic_ms
from penstock.node.requests.offset_lookup import LeaderOffsetFetcher
from penstock.node.services.coordination.group_service import reset_offsets
from penstock.node.services.coordination.offset_deletion import check_unsubscribed
from penstock.protocol.errors import PenstockError, from_status
from penstock.protocol.reasons import Reason
from penstock.v1 import group_service_pb2 as pb
from penstock.v1.consumer_service_pb2 import EarliestOffset, FoundOffset
from tests.node.coordinators.group.test_local_coordinators import PARTITION, TOPIC, WALL_MS, Node, image_of, leading
from tests.waiting import until

REQUEST = ClassicJoinRequest("m", "", "app", "host", 60_000, 60_000, "connect", (AssignmentProtocol("p", b"here"),))


@pytest.fixture
async def node() -> AsyncIterator[Node]:
    node = Node()
    yield node
    node.coordinators.close()


async def member(coordinator: GroupCoordinator, request: ClassicJoinRequest = REQUEST) -> None:
    """Let a member join and sync. Time does not pass, so the test ends the wait for others."""
    joining = asyncio.create_task(coordinator.client_assigned.join("g", request))
    await asyncio.sleep(0)
    core = coordinator.client_assigned.find("g")
    assert core is not None
    coordinator.client_assigned.tick(core._open_ms)
    joined = await joining
    assert isinstance(joined, JoinGroupResult)
    assert isinstance(
        await coordinator.client_assigned.sync("g", "m", joined.generation, {"m": b"work"}), SyncGroupResult
    )


def commit(member_id: str, generation: int = 1) -> pb.CommitOffsetsRequest:
    offsets = [pb.OffsetCommit(topic_id=TOPIC, offset=9)]
    return pb.CommitOffsetsRequest(group_id="g", member_id=member_id, generation=generation, offsets=offsets)


async def refusal(coordinator: GroupCoordinator, request: pb.CommitOffsetsRequest) -> Reason:
    with pytest.raises(PenstockError) as caught:
        await coordinator.commit_outside_stream(request)
    return caught.value.reason


async def test_rule_20_only_its_members_commit_for_a_client_assigned_group(node: Node) -> None:
    coordinator = await leading(node, image_of())
    await member(coordinator)
    (result,) = (await coordinator.commit_outside_stream(commit(""))).results
    assert from_status(result.error).reason is Reason.GROUP_NOT_EMPTY
    assert await refusal(coordinator, commit("other")) is Reason.UNKNOWN_MEMBER
    assert await refusal(coordinator, commit("m", generation=0)) is Reason.STALE_GENERATION
    (result,) = (await coordinator.commit_outside_stream(commit("m"))).results
    assert not result.HasField("error")
    assert coordinator.offsets("g")[PARTITION].offset == 9
    with pytest.raises(PenstockError) as caught:
        await coordinator.delete("g", validate_only=True)
    assert caught.value.reason is Reason.GROUP_NOT_EMPTY


@pytest.mark.parametrize(
    ("protocol_type", "metadata", "why"),
    [
        ("consumer", write_subscription(["other", "another"], {"t": [0]}), None),
        ("consumer", write_subscription(["other", "t"], {}), "subscribe to topic 't'"),
        ("consumer", write_subscription(["other"], {})[:10], "do not say"),
        ("consumer", b"\0\0\xff\xff\xff\xff", "do not say"),
        ("connect", write_subscription(["other"], {}), "do not say"),
    ],
)
async def test_members_protect_the_offsets_of_the_topics_that_they_may_read(
    node: Node, protocol_type: str, metadata: bytes, why: str | None
) -> None:
    coordinator = await leading(node, image_of())
    request = REQUEST._replace(protocol_type=protocol_type, protocols=(AssignmentProtocol("p", metadata),))
    await member(coordinator, request)
    with pytest.raises(PenstockError, match=why) if why else nullcontext():
        check_unsubscribed(node.image.groups["g"], {PARTITION}, coordinator)


class Leaders:
    """Leaders of partitions that take their time."""

    def __init__(self) -> None:
        self.may_answer = asyncio.Event()

    async def find(self, queries: Sequence[object], timeout_s: float, isolation: int) -> list[FoundOffset]:
        await self.may_answer.wait()
        return [FoundOffset(offset=0) for _ in queries]


async def test_offsets_are_not_reset_under_members_that_have_joined_meanwhile(node: Node) -> None:
    coordinator, leaders = await leading(node, image_of()), Leaders()
    await coordinator.commit_outside_stream(commit("", 0))
    request = pb.ResetOffsetsRequest(group_id="g", topics=["t"], earliest=EarliestOffset())

    def resetting() -> asyncio.Task[pb.ResetOffsetsResponse]:
        return asyncio.create_task(
            reset_offsets(request, coordinator, node.image, cast("LeaderOffsetFetcher", leaders), 1.0)
        )

    early = resetting()
    await asyncio.sleep(0)
    await member(coordinator)
    leaders.may_answer.set()
    (result,) = (await early).resets
    assert from_status(result.error).reason is Reason.GROUP_NOT_EMPTY
    assert coordinator.offsets("g")[PARTITION].offset == 9
    with pytest.raises(PenstockError, match="stop them first"):
        await resetting()


async def test_a_reset_leaves_no_offset_for_a_group_that_was_deleted_meanwhile(node: Node) -> None:
    """The next group of this name would begin there."""
    coordinator, leaders = await leading(node, image_of()), Leaders()
    request = pb.ResetOffsetsRequest(group_id="g", topics=["t"], earliest=EarliestOffset())
    resetting = asyncio.create_task(
        reset_offsets(request, coordinator, node.image, cast("LeaderOffsetFetcher", leaders), 1.0)
    )
    deleting = asyncio.create_task(coordinator.delete("g", validate_only=False))
    await until(lambda: node.proposed)
    node.show(image_of(groups=()))
    await deleting
    leaders.may_answer.set()
    with pytest.raises(PenstockError) as caught:
        await resetting
    assert caught.value.reason is Reason.UNKNOWN_GROUP
    assert coordinator.offsets("g") == {}


async def test_no_offset_expires_under_a_member_whose_generation_is_not_stored_yet(node: Node) -> None:
    node.partition.holds(OffsetCommitRecord("g", PARTITION, OffsetCommitValue(4, commit_time_ms=WALL_MS)))
    coordinator = await leading(node, image_of(groups=("g", "idle")))
    answer = joining(coordinator)
    await asyncio.sleep(0)
    node.now_ms = WALL_MS + 5_000
    node.coordinators.tick(0)
    await until(lambda: node.proposed)
    assert [change.group_id for change in node.proposed] == ["idle"]
    assert coordinator.offsets("g")[PARTITION].offset == 4
    answer.cancel()


def joining(coordinator: GroupCoordinator) -> asyncio.Task[object]:
    """Let a member join as the listener does, and wait for others."""
    coordinator.membership.act("g", lambda core, _: core.on_client_assigned_join())
    return asyncio.create_task(coordinator.client_assigned.join("g", REQUEST))


async def test_nobody_joins_a_group_on_its_way_out(node: Node) -> None:
    """If the controller is slow, the member could commit offsets, which would then be deleted with the group."""
    coordinator = await leading(node, image_of())
    node.now_ms = WALL_MS + 5_000  # the group expires
    node.coordinators.tick(0)
    await until(lambda: node.proposed)
    with pytest.raises(PenstockError) as caught:
        joining(coordinator)
    assert caught.value.reason is Reason.COORDINATOR_LOADING
    node.show(image_of(groups=()))
    node.answering.set()
    creating = asyncio.create_task(coordinator.membership.ensure_group("g"))
    await until(lambda: [change.delete for change in node.proposed] == [True, False])
    node.show(image_of())
    await creating
    coordinator.membership.act("g", lambda core, _: core.on_client_assigned_join())


async def test_a_deletion_that_shows_late_takes_nothing_from_a_member_that_has_joined_since(
    node: Node, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The member was admitted before the deletion began, and has waited for its instance_id."""
    monkeypatch.setattr("penstock.node.coordinators.group.membership.shell.CALL_TIMEOUT_S", 0.0)
    coordinator = await leading(node, image_of())
    node.answering.set()
    coordinator.membership.act("g", lambda core, _: core.on_client_assigned_join())
    with pytest.raises(PenstockError) as caught:
        await coordinator.delete("g", validate_only=False)
    assert caught.value.reason is Reason.OUTCOME_UNKNOWN
    await until(lambda: node.proposed)
    await member(coordinator)
    (result,) = (await coordinator.commit_outside_stream(commit("m"))).results
    assert not result.HasField("error")
    node.show(image_of(groups=()))
    await until(lambda: [change.delete for change in node.proposed] == [True, False])
    node.show(image_of(epoch=8))
    node.lead(epoch=8)
    later = await node.serves()
    assert {partition: one.offset for partition, one in later.offsets("g").items()} == {PARTITION: 9}
    assert later.client_assigned.heartbeat("g", "m", 1) is ClassicMemberStatus.OK


async def test_a_member_that_joins_in_time_keeps_the_group(node: Node) -> None:
    coordinator = await leading(node, image_of())
    deleting = asyncio.create_task(coordinator.delete("g", validate_only=False))
    await asyncio.sleep(0)
    answer = joining(coordinator)
    with pytest.raises(PenstockError) as caught:
        await deleting
    assert caught.value.reason is Reason.GROUP_NOT_EMPTY
    assert node.proposed == []
    answer.cancel()


async def test_the_next_coordinator_goes_on_with_the_same_members(node: Node) -> None:
    coordinator = await leading(node, image_of())
    await member(coordinator)
    waiting = asyncio.create_task(coordinator.client_assigned.join("g", REQUEST._replace(member_id="n")))
    await asyncio.sleep(0)
    node.show(image_of(epoch=8))
    node.lead(epoch=8)
    with pytest.raises(PenstockError) as caught:
        await waiting
    assert caught.value.reason is Reason.LEADER_NOT_AVAILABLE
    later = await node.serves()
    assert later.client_assigned.heartbeat("g", "m", 1) is ClassicMemberStatus.OK
    assert await later.client_assigned.sync("g", "m", 1, {}) == SyncGroupResult("m", b"work", "connect", "p")
    assert await later.client_assigned.sync("g", "n", 1, {}) == JoinOrSyncRefusal("n", ClassicMemberStatus.UNKNOWN)


async def test_a_former_coordinator_tells_no_assignment(node: Node) -> None:
    coordinator = await leading(node, image_of())
    await member(coordinator)
    node.show(image_of(epoch=8))
    node.lead(epoch=8)
    with pytest.raises(PenstockError) as caught:
        await coordinator.client_assigned.sync("g", "m", 1, {})
    assert caught.value.reason is Reason.LEADER_NOT_AVAILABLE


@pytest.mark.parametrize("cause", ["no controller", "stood still"])
async def test_the_time_in_which_nobody_listens_does_not_count_against_sessions(node: Node, cause: str) -> None:
    """The member would work on beside the one that gets its work."""
    coordinator = await leading(node, image_of())
    await member(coordinator)
    now_ms = monotonic_ms()

    def pass_time(time_ms: int, step_ms: int = 500) -> None:
        nonlocal now_ms
        for _ in range(time_ms // step_ms):
            now_ms += step_ms
            coordinator.tick(now_ms)

    node.serving = cause != "no controller"
    pass_time(120_000, 120_000 if node.serving else 500)
    node.serving = True
    pass_time(30_000)
    assert coordinator.client_assigned.has_members("g")
    pass_time(32_000)
    assert not coordinator.client_assigned.has_members("g")


async def test_a_member_whose_connection_closed_no_longer_waits(node: Node) -> None:
    coordinator = await leading(node, image_of())
    joining = asyncio.create_task(coordinator.client_assigned.join("g", REQUEST))
    await asyncio.sleep(0)
    joining.cancel()
    await asyncio.gather(joining, return_exceptions=True)
    core = coordinator.client_assigned.find("g")
    assert core is not None
    coordinator.client_assigned.tick(core._open_ms)
    assert core.generation == 0


async def test_offsets_of_single_partitions_are_deleted(node: Node) -> None:
    coordinator = await leading(node, image_of())
    await coordinator.commit_outside_stream(commit("", 0))
    await coordinator.delete_offsets("g", {PARTITION}, 10.0)
    assert not coordinator.offsets("g")
