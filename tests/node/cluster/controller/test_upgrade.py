"""How a cluster below the oldest feature level gets there: the controller's steps, and the nodes' sessions."""

from dataclasses import replace

import pytest

from penstock.client.local.ports import free_ports
from penstock.internal.v1 import controller_pb2 as controller
from penstock.internal.v1 import metadata_pb2 as pb
from penstock.node.cluster.controller import core
from penstock.node.cluster.controller.core import REGISTRATIONS_MS
from penstock.node.cluster.controller.upgrade import ClusterUpgrade
from penstock.protocol.reasons import Reason
from penstock.raft.metadata.command import OLDEST_LEVEL, SUPPORTED_LEVEL, encode
from tests.node.cluster.controller.controller_driver import ControllerDriver, T, refusal, registration
from tests.node.cluster.metadata_cluster import MetadataCluster
from tests.raft.metadata.metadata_world import CLUSTER, UUID, World
from tests.waiting import until

LEVELS = range(1, OLDEST_LEVEL)


def stopped(level, upgraded):
    """Return a cluster of three at this level, after these nodes have come back with today's version."""
    world = World.with_nodes(3, level=level)
    world.create("t", (3, 1, 2), (3,), minimum=1)
    world.supported_level = SUPPORTED_LEVEL
    for node_id in upgraded:
        world.restart(node_id, f"new-{node_id}")
    return world


def steps(world, unconnected=(), now_ms=1):
    upgrade, kinds = ClusterUpgrade(f"upgraded:{UUID}", 1), []
    while world.image.feature_level < OLDEST_LEVEL:
        if not (commands := upgrade.next_commands(world.image, unconnected, now_ms)):
            break
        for command in commands:
            assert not world.apply(encode(command)).refusal
            kinds.append(command.WhichOneof("kind"))
    return kinds


@pytest.mark.parametrize("level", LEVELS)
def test_each_level_is_raised_at_once_when_all_nodes_are_back_and_the_cluster_has_a_uuid_then(level):
    world = stopped(level, (1, 2, 3))
    assert "register_node" not in steps(world, now_ms=0)
    assert world.image.feature_level == OLDEST_LEVEL
    assert world.image.cluster_uuid.endswith(UUID)


@pytest.mark.parametrize("level", LEVELS)
def test_an_absent_node_is_fenced_and_gets_its_partitions_back_when_it_returns(level):
    world = stopped(level, (1, 2))
    before = world.image.nodes[3]
    assert steps(world, unconnected={3})[:2] == ["register_node", "fence_node"]
    after = world.image.nodes[3]
    assert world.image.feature_level == OLDEST_LEVEL
    assert after == replace(before, node_epoch=after.node_epoch, fenced=True, supported_level=OLDEST_LEVEL)
    assert world.restart(3, "late").kept_places
    alone = world.image.topics[world.image.topic_ids["t"]].partitions[1]
    assert 3 in (*alone.isr, *alone.elr)


def test_a_node_is_not_absent_while_it_is_connected_or_the_cluster_starts():
    assert steps(stopped(21, (1, 2))) == steps(stopped(21, (1, 2)), unconnected={3}, now_ms=0) == []


async def test_the_controller_serves_only_sessions_while_an_old_node_runs_and_says_what_to_do():
    driver, connected = ControllerDriver(), {1, 2}
    driver.raft.is_connected, driver.raft.cluster_uuid = connected.__contains__, "upgraded:"
    driver.raft.apply(encode(pb.MetadataCommand(genesis={"cluster_id": CLUSTER, "feature_level": 4})))
    driver.raft.apply(encode(pb.MetadataCommand(register_node={"registration": registration(2, supported_level=4)})))
    await driver.rule(nodes=1)
    driver.now_ms += REGISTRATIONS_MS
    asked = controller.RequireLevelRequest(feature_level=OLDEST_LEVEL)
    assert (await refusal(driver.create())).reason is Reason.NO_CONTROLLER
    assert (await refusal(driver.controller.require_level(asked, T))).reason is Reason.NO_CONTROLLER

    beat = controller.HeartbeatRequest(node_id=2, node_epoch=driver.view.image.nodes[2].node_epoch)
    await driver.controller.heartbeat(beat, T)
    for call in (driver.controller.require_level(asked, T), driver.register(2, supported_level=OLDEST_LEVEL - 1)):
        error = await refusal(call)
        assert error.reason is Reason.UNSUPPORTED
        assert "nodes [2] run a version before 0.22: to upgrade, stop all nodes" in error.message
    assert driver.view.image.feature_level == 4

    connected.remove(2)
    await until(lambda: driver.view.image.feature_level == OLDEST_LEVEL)
    await driver.controller.stop()


async def test_no_node_serves_before_the_raise_and_settings_that_were_dropped_are_registered_after_it(
    tmp_path, monkeypatch
):
    monkeypatch.setattr(core, "SUPPORTED_LEVEL", 11)
    next_commands, held = ClusterUpgrade.next_commands, [True]
    monkeypatch.setattr(ClusterUpgrade, "next_commands", lambda *args: [] if held else next_commands(*args))
    cluster = MetadataCluster(tmp_path, list(free_ports(1)))
    node = cluster.nodes[1]
    node.machine = "a"
    node.format()
    await node.start()
    try:
        await until(lambda: node.session.node_epoch is not None and 1 in node.view.image.nodes)
        assert (node.session.serving, node.view.image.nodes[1].machine) == (False, "")
        held.clear()
        await until(lambda: node.session.serving)
        assert (node.view.image.feature_level, node.view.image.nodes[1].machine) == (OLDEST_LEVEL, "a")
    finally:
        await node.stop()
