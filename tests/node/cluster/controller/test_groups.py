"""Groups at the controller: changes, the required feature level, and the topic __offsets."""

from collections.abc import AsyncIterator

import pytest

from penstock.internal.v1 import controller_pb2 as pb
from penstock.internal.v1 import metadata_pb2 as metadata
from penstock.protocol.reasons import Outcome, Reason
from penstock.raft.machine import MAX_COMMAND_BYTES
from penstock.raft.metadata import apply_groups
from penstock.raft.metadata.command import (
    OLDEST_LEVEL,
    SUPPORTED_LEVEL,
    encode,
    group_commands,
)
from penstock.raft.metadata.image import OFFSETS_TOPIC, TopicInfo
from penstock.v1 import common_pb2 as common
from penstock.v1 import topic_service_pb2 as v1
from tests.node.cluster.controller.controller_driver import ControllerDriver, T, refusal
from tests.raft.metadata.metadata_world import CLUSTER

APPLIED = metadata.REFUSAL_UNSPECIFIED


@pytest.fixture
async def driver() -> AsyncIterator[ControllerDriver]:
    driver = ControllerDriver(offsets_topic_partitions=5)
    await driver.rule()
    yield driver
    await driver.controller.stop()


async def ensure(driver: ControllerDriver, name: str = OFFSETS_TOPIC) -> TopicInfo:
    response = await driver.controller.ensure_internal_topic(pb.EnsureInternalTopicRequest(name=name), T)
    assert response.metadata_version == driver.view.image.version
    return driver.view.image.topics[response.topic_id]


def change(driver: ControllerDriver, group_id: str = "g", **fields: object) -> metadata.GroupChange:
    """Return the creation of an empty group by its coordinator."""
    info = driver.view.image.offsets_partition(group_id)
    assert info is not None
    values = {"group_id": group_id, "coordinator": info.leader, "leader_epoch": info.leader_epoch, "time_ms": 1}
    return metadata.GroupChange(**(values | fields))  # type: ignore[arg-type]


async def alter(driver: ControllerDriver, *changes: metadata.GroupChange) -> list[int]:
    response = await driver.controller.alter_groups(pb.AlterGroupsRequest(changes=changes), T)
    assert response.metadata_version == driver.view.image.version
    return [result.refusal for result in response.changes]


@pytest.mark.parametrize("prefix", ["ads.", ""], ids=["quota", "cluster"])
async def test_groups_beyond_a_limit_write_nothing_to_the_log(
    driver: ControllerDriver, monkeypatch: pytest.MonkeyPatch, prefix: str
) -> None:
    await ensure(driver)
    if prefix:
        quota = metadata.AlterPrefixQuota(prefix=prefix, put={"groups": 1})
        await driver.controller.alter_access(pb.AlterAccessRequest(prefix_quota=quota), T)
    else:
        monkeypatch.setattr(apply_groups, "MAX_GROUPS", 1)
    assert await alter(driver, change(driver, "ads.a"), change(driver, "ads.b")) == [APPLIED, metadata.REFUSAL_LIMIT]
    version = driver.view.image.version
    request = pb.AlterGroupsRequest(changes=[change(driver, f"ads.{number}") for number in range(100)])
    results = (await driver.controller.alter_groups(request, T)).changes
    assert {(one.refusal, one.prefix) for one in results} == {(metadata.REFUSAL_LIMIT, prefix)}
    assert driver.view.image.version == version
    assert await alter(driver, change(driver, "ads.a")) == [metadata.REFUSAL_STALE]  # the repetition of a creation
    epoch = driver.view.image.groups["ads.a"].group_epoch
    assert await alter(driver, change(driver, "ads.a", group_epoch=epoch, delete=True)) == [APPLIED]
    assert await alter(driver, change(driver, "ads.b")) == [APPLIED]


# ---- the topic __offsets


async def test_the_topic_of_offsets_is_made_when_it_is_first_needed(driver: ControllerDriver) -> None:
    topic = await ensure(driver)
    assert (topic.name, topic.internal, len(topic.partitions)) == (OFFSETS_TOPIC, True, 5)
    assert {len(info.replicas) for info in topic.partitions} == {3}
    assert len({info.leader for info in topic.partitions}) == 3
    assert (topic.config.cleanup_policy, topic.config.min_insync_replicas) == (common.CLEANUP_POLICY_COMPACT, 2)
    assert (topic.config.min_compaction_lag_ms, topic.config.min_dirty_ratio) == (600_000, 0.3)


async def test_who_asks_again_gets_the_one_that_is_there(driver: ControllerDriver) -> None:
    first = await ensure(driver)
    version = driver.view.image.version
    assert await ensure(driver) == first
    assert driver.view.image.version == version


async def ensure_id(driver: ControllerDriver) -> bytes:
    request = pb.EnsureInternalTopicRequest(name=OFFSETS_TOPIC)
    return (await driver.controller.ensure_internal_topic(request, T)).topic_id


async def test_made_by_another_in_between_it_is_found(driver: ControllerDriver) -> None:
    placed = metadata.PartitionPlacement(replicas=[1], isr=[1], leader=1)
    config = metadata.StoredTopicConfig(min_insync_replicas=1, max_batch_bytes=1024, cleanup_policy=2, timestamp_type=1)
    made = metadata.CreateTopic(topic_id=b"x" * 16, name=OFFSETS_TOPIC, partitions=[placed], config=config)
    made.internal = True

    def first() -> None:
        driver.raft.apply(encode(metadata.MetadataCommand(create_topic=made)))

    driver.raft.before_apply.append(first)
    assert await ensure_id(driver) == b"x" * 16
    assert len(driver.view.image.topics) == 1


@pytest.mark.parametrize(("nodes", "minimum"), [(1, 1), (2, 1), (4, 2)])
async def test_it_has_as_many_replicas_as_there_are_nodes_at_most_three(nodes: int, minimum: int) -> None:
    driver = ControllerDriver()
    driver.raft.voters = {1: "node1:9092"}
    await driver.rule(nodes=nodes)
    topic = await ensure(driver)
    assert len(topic.partitions) == 16
    assert {len(info.replicas) for info in topic.partitions} == {min(3, nodes)}
    assert topic.config.min_insync_replicas == minimum
    await driver.controller.stop()


async def test_until_the_voters_were_all_there_once_it_waits() -> None:
    """Otherwise a group created while the cluster starts would have a single replica of its offsets forever."""
    driver = ControllerDriver()
    await driver.rule(nodes=1)
    error = await refusal(ensure(driver))
    assert (error.reason, error.outcome) == (Reason.LEADER_NOT_AVAILABLE, Outcome.RETRIABLE)
    assert "before nodes 2, 3 have registered once" in error.message
    await driver.register(2)
    assert "before node 3 has registered once" in (await refusal(ensure(driver))).message
    assert not driver.view.image.topics
    await driver.register(3)
    assert {len(info.replicas) for info in (await ensure(driver)).partitions} == {3}
    await driver.controller.stop()


async def test_while_nodes_are_down_it_is_placed_on_them_too(driver: ControllerDriver) -> None:
    """Otherwise it would have too few replicas forever. These nodes catch up when they are back."""
    await driver.controller.leave(pb.LeaveRequest(node_id=2, node_epoch=driver.view.image.nodes[2].node_epoch), T)
    topic = await ensure(driver)
    for info in topic.partitions:
        assert sorted(info.replicas) == [1, 2, 3]
        assert info.isr == (1, 3)
    assert topic.config.min_insync_replicas == 2


async def test_without_a_live_node_it_is_not_made(driver: ControllerDriver) -> None:
    for node_id in (1, 2, 3):
        node_epoch = driver.view.image.nodes[node_id].node_epoch
        await driver.controller.leave(pb.LeaveRequest(node_id=node_id, node_epoch=node_epoch), T)
    assert (await refusal(ensure(driver))).reason is Reason.LEADER_NOT_AVAILABLE
    assert not driver.view.image.topics


async def test_no_other_topic_is_made_so(driver: ControllerDriver) -> None:
    for name in ("__other", "orders", ""):
        error = await refusal(ensure(driver, name))
        assert error.reason is Reason.INVALID_ARGUMENT
        assert OFFSETS_TOPIC in error.message


async def test_users_do_not_change_it(driver: ControllerDriver) -> None:
    topic = await ensure(driver)
    for work in (
        driver.alter(OFFSETS_TOPIC, config=v1.TopicConfig(min_dirty_ratio=0.1)),
        driver.add(OFFSETS_TOPIC, partitions=6),
        driver.delete(name=OFFSETS_TOPIC),
        driver.delete(topic_id=topic.topic_id),
    ):
        error = await refusal(work)
        assert (error.reason, "internal" in error.message) == (Reason.INVALID_ARGUMENT, True)
    assert (await refusal(driver.create(OFFSETS_TOPIC))).reason is Reason.INVALID_TOPIC_NAME
    assert driver.view.image.topics[topic.topic_id] is topic


# ---- changes


async def test_each_change_has_its_own_result(driver: ControllerDriver) -> None:
    await ensure(driver)
    results = await alter(
        driver, change(driver), change(driver), change(driver, "h"), change(driver, "", group_epoch=3)
    )
    assert results == [APPLIED, metadata.REFUSAL_STALE, APPLIED, metadata.REFUSAL_MALFORMED]
    assert [*driver.view.image.groups] == ["g", "h"]


async def test_a_former_coordinator_is_told_so(driver: ControllerDriver) -> None:
    await ensure(driver)
    assert await alter(driver, change(driver, leader_epoch=7)) == [metadata.REFUSAL_NOT_COORDINATOR]


async def test_many_changes_go_in_several_commands(driver: ControllerDriver) -> None:
    """Consensus limits the size of a command."""
    await ensure(driver)
    before = driver.raft.index
    member = metadata.GroupMemberRecord(member_id="m", topics=["t" * 249] * 1000)
    changes = [change(driver, f"g{number}", put=[member]) for number in range(5)]
    assert await alter(driver, *changes) == [APPLIED] * 5
    assert driver.raft.index == before + 3
    assert len(driver.view.image.groups) == 5


def test_commands_are_below_the_limit_and_whole() -> None:
    changes = [metadata.GroupChange(group_id=f"{number}", cause="x" * number) for number in range(300)]
    commands = list(group_commands(changes, 4096))
    assert [change for command in commands for change in command.changes] == changes
    assert max(command.ByteSize() for command in commands) < 4096
    assert len(commands) < 50
    assert list(group_commands([], 4096)) == []


async def test_a_change_that_is_too_large_is_refused_and_the_others_are_not(driver: ControllerDriver) -> None:
    """Consensus would not accept such a command, and would never answer."""
    await ensure(driver)
    large = change(driver, "large", cause="x" * MAX_COMMAND_BYTES)
    results = await alter(driver, change(driver, "g"), large, change(driver, "h"))
    assert results == [APPLIED, metadata.REFUSAL_LIMIT, APPLIED]
    assert await alter(driver, large) == [metadata.REFUSAL_LIMIT]
    assert [*driver.view.image.groups] == ["g", "h"]


async def test_too_many_changes_are_refused(driver: ControllerDriver) -> None:
    await ensure(driver)
    many = [metadata.GroupChange()] * 10_001
    assert (await refusal(alter(driver, *many))).reason is Reason.INVALID_ARGUMENT


async def test_a_node_asks_for_a_level_before_it_writes_what_needs_it() -> None:
    driver = ControllerDriver()
    driver.raft.apply(encode(metadata.MetadataCommand(genesis={"cluster_id": CLUSTER, "feature_level": OLDEST_LEVEL})))
    await driver.rule(2)
    await driver.register(3, supported_level=OLDEST_LEVEL)
    asked = pb.RequireLevelRequest(feature_level=SUPPORTED_LEVEL)
    error = await refusal(driver.controller.require_level(asked, T))
    assert (error.reason, "[3]" in error.message) == (Reason.UNSUPPORTED, True)
    await driver.register(3)
    for _ in range(2):
        assert (await driver.controller.require_level(asked, T)).metadata_version == driver.view.image.version
        assert driver.view.image.feature_level == SUPPORTED_LEVEL
    newer = pb.RequireLevelRequest(feature_level=SUPPORTED_LEVEL + 1)
    assert (await refusal(driver.controller.require_level(newer, T))).reason is Reason.UNSUPPORTED
    await driver.controller.stop()


async def test_only_the_controller_decides_about_groups(driver: ControllerDriver) -> None:
    await ensure(driver)
    asked = change(driver)
    driver.raft.lead(2, leader=False)
    assert (await refusal(alter(driver, asked))).reason is Reason.NO_CONTROLLER
    assert (await refusal(ensure_id(driver))).reason is Reason.NO_CONTROLLER
