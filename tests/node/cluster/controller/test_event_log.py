"""What the controller's log says about changes in the cluster: one line for an event, and none for a refusal."""

import logging
from collections.abc import AsyncIterator

import pytest

from penstock.internal.v1 import controller_pb2 as pb
from penstock.internal.v1 import metadata_pb2 as metadata
from penstock.node.cluster import flapping_log
from penstock.node.cluster.controller.event_log import EventLogLine, event_lines
from tests.node.cluster.controller.controller_driver import ControllerDriver, T, refusal
from tests.node.cluster.controller.test_requests import assigned, reassigned
from tests.waiting import until


@pytest.fixture
async def driver(caplog, monkeypatch) -> AsyncIterator[ControllerDriver]:
    monkeypatch.setattr(flapping_log, "CALM_MS", 3_600_000)  # a stall of the test's process is no time of good work
    driver = ControllerDriver()
    await driver.rule()
    caplog.set_level(logging.INFO, "penstock.node.cluster.controller")
    yield driver
    await driver.controller.stop()


def told(caplog) -> list[str]:
    """Return the lines since the last call. Warnings begin with "!"."""
    lines = ["!" * (record.levelno > logging.INFO) + record.getMessage() for record in caplog.records]
    caplog.clear()
    return lines


async def alter(driver: ControllerDriver, *changes: metadata.IsrChange) -> None:
    await driver.controller.alter_partitions(pb.AlterPartitionsRequest(changes=changes), T)


async def test_the_life_of_a_node(driver: ControllerDriver, caplog) -> None:
    epoch = (await driver.register(4, version="7.1")).node_epoch
    await driver.controller.retire_node(pb.RetireNodeRequest(node_id=4), T)
    await driver.controller.leave(pb.LeaveRequest(node_id=4, node_epoch=epoch - 1), T)  # of a former process
    await driver.controller.leave(pb.LeaveRequest(node_id=4, node_epoch=epoch), T)
    epoch = (await driver.register(4, version="7.2")).node_epoch
    await driver.controller.leave(pb.LeaveRequest(node_id=4, node_epoch=epoch), T)
    await driver.controller.retire_node(pb.RetireNodeRequest(node_id=4, unregister=True), T)
    assert [line for line in told(caplog) if "feature level" not in line] == [
        "node 4 has joined the cluster, with Penstock 7.1",
        "node 4 is drained: its leaderships move to other nodes",
        "node 4 has stopped in an orderly way",
        "node 4 is back, with Penstock 7.2",
        "node 4 has stopped in an orderly way",
        "node 4 was removed from the cluster",
    ]


async def test_the_life_of_a_topic(driver: ControllerDriver, caplog) -> None:
    await driver.create(partitions=2, request_id="r")
    await driver.create(partitions=2, request_id="r")
    await refusal(driver.create())
    await driver.add(partitions=5)
    assert told(caplog) == [
        "topic 'orders' was created with 2 partitions",
        "topic 'orders' has 5 partitions instead of 2",
    ]


async def test_the_end_of_a_restore_hides_no_other_setting(driver: ControllerDriver, caplog) -> None:
    await driver.create(config={"restoring": "monday"})
    await driver.alter(config={"cleanup_policy": "CLEANUP_POLICY_COMPACT"}, reset=["restoring"])
    assert told(caplog)[-1] == (
        "topic 'orders' is no longer being restored from backup 'monday'; "
        "the settings of topic 'orders' were changed: cleanup_policy from 'delete' to 'compact'"
    )


async def test_a_restore_begins_and_ends(driver: ControllerDriver, caplog) -> None:
    await driver.create(config={"restoring": "monday"})
    await driver.alter(config={"retention_bytes": 1 << 30})
    await driver.alter(reset=["restoring"])
    assert [line for line in told(caplog) if "feature level" not in line] == [
        "topic 'orders' was created with 1 partition, and is being restored from backup 'monday'",
        "the settings of topic 'orders' were changed: retention_bytes from 0 to 1073741824",
        "topic 'orders' is no longer being restored from backup 'monday'",
    ]


async def test_replicas_fall_behind_and_catch_up_in_one_line_for_each_node(driver: ControllerDriver, caplog) -> None:
    topic_id = (await driver.create(assignments=assigned(*[[1, 2, 3]] * 5))).topic.topic_id
    told(caplog)
    changes = [metadata.IsrChange(topic_id=topic_id, partition=index, leader=1, isr=[1, 2]) for index in range(4)]
    changes[0].leader = 2  # refused
    await alter(driver, *changes, metadata.IsrChange(topic_id=topic_id, partition=4, leader=1, isr=[1, 3], lost=[2]))
    assert told(caplog) == [
        "!node 2 lacks records that it had, and copies them again: partition 4 of 'orders'",
        "node 3 is no longer in sync with node 1 for partition 1 of 'orders' and 2 more",
    ]
    back = metadata.IsrChange(topic_id=topic_id, partition=2, leader=1, partition_epoch=1, isr=[1, 2, 3])
    back.node_epochs.add(node_id=3, node_epoch=driver.view.image.nodes[3].node_epoch)
    await alter(driver, back)
    assert told(caplog) == ["node 3 has caught up with node 1: in sync for partition 2 of 'orders'"]


async def test_moves_begin_and_end(driver: ControllerDriver, caplog) -> None:
    epoch = (await driver.register(4)).node_epoch
    topic_id = (await driver.create(assignments=assigned([1, 2, 3], [1, 2, 3]))).topic.topic_id
    await reassigned(driver, (topic_id, 0, [1, 2, 4]), (topic_id, 1, [1, 2, 4]))
    await reassigned(driver, (topic_id, 1, []))
    change = metadata.IsrChange(topic_id=topic_id, leader=1, partition_epoch=1, isr=[1, 2, 3, 4])
    change.node_epochs.add(node_id=4, node_epoch=epoch)
    await alter(driver, change)
    await until(lambda: "finished" in caplog.text)
    assert [line for line in told(caplog) if "mov" in line] == [
        "moving replicas of partition 0 of 'orders' and 1 more",
        "cancelled the move of partition 1 of 'orders'",
        "finished the move of partition 0 of 'orders'",
    ]


async def test_an_unclean_election_is_a_warning(driver: ControllerDriver) -> None:
    topic_id = (await driver.create(partitions=2)).topic.topic_id
    command = metadata.MetadataCommand()
    command.elect_leaders.elections.add(topic_id=topic_id, partition=0, leader=2)
    command.elect_leaders.elections.add(topic_id=topic_id, partition=1, leader=2, unclean=True)
    result = metadata.MetadataResult(changes=[metadata.ChangeResult()] * 2)
    text = "a replica that was not in sync now leads partition 1 of 'orders': acknowledged records may be lost"
    assert event_lines(command, result, driver.view.image) == [EventLogLine(text, logging.WARNING)]


async def fenced_and_back(driver: ControllerDriver, start_ids: list[bytes]) -> None:
    """Let node 3 be silent until it is fenced, and register again."""
    for _ in range(2):
        driver.now_ms += 1_000
        for node in (driver.view.image.nodes[1], driver.view.image.nodes[2]):
            await driver.controller.heartbeat(pb.HeartbeatRequest(node_id=node.node_id, node_epoch=node.node_epoch), T)
    driver.controller.wake()
    await until(lambda: driver.view.image.nodes[3].fenced)
    await driver.register(3, start_ids=start_ids)


async def test_rule_72_the_fences_of_a_process_that_flaps_are_summed_up(driver: ControllerDriver, caplog) -> None:
    for _ in range(10):
        await fenced_and_back(driver, [driver.view.image.nodes[3].start_id])
    await driver.controller.stop()
    lines = [line for line in told(caplog) if "node 3" in line]
    assert sum(line.startswith("!fenced") for line in lines) == 2
    assert lines[-1].startswith("!left out 16 lines about failures and returns of node 3")
    assert lines[-1].endswith("node 3 is back, with Penstock 1")


async def test_the_fence_of_each_new_process_is_logged(driver: ControllerDriver, caplog) -> None:
    for start in range(10):
        await fenced_and_back(driver, [driver.view.image.nodes[3].start_id, bytes([start]) * 16])
    assert sum(line.startswith("!fenced node 3") for line in told(caplog)) == 10


async def test_rule_72_a_follower_that_keeps_leaving_the_isr_is_summed_up(driver: ControllerDriver, caplog) -> None:
    topic_id = (await driver.create(assignments=assigned([1, 2, 3]))).topic.topic_id
    told(caplog)
    for epoch in range(0, 20, 2):
        await alter(driver, metadata.IsrChange(topic_id=topic_id, leader=1, partition_epoch=epoch, isr=[1, 2]))
        back = metadata.IsrChange(topic_id=topic_id, leader=1, partition_epoch=epoch + 1, isr=[1, 2, 3])
        back.node_epochs.add(node_id=3, node_epoch=driver.view.image.nodes[3].node_epoch)
        await alter(driver, back)
    assert told(caplog)[4:] == ["!node 3 keeps failing soon after it returns: further lines are summed up"]
