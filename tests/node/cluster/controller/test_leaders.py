"""Preferred leaders: they get their partitions back some time after they are in sync, and only a few at a time."""

from penstock.internal.v1 import metadata_pb2 as pb
from penstock.node.cluster.controller.election import (
    PREFERRED_AT_ONCE,
    PREFERRED_PAUSE_MS,
    PendingElectionTracker,
    preferred_election,
)
from penstock.v1 import common_pb2 as common
from tests.raft.metadata.metadata_world import World

DELAY_MS = 10_000
COUNT = PREFERRED_AT_ONCE + 7


def back_in_sync() -> World:
    """Return a world in which node 1 should lead many partitions, is in sync, and leads none."""
    world = World.with_nodes()
    world.create("t", *[(1, 2, 3)] * COUNT)
    changes = [
        pb.Election(
            topic_id=world.topic().topic_id, partition=index, leader=2, leader_node_epoch=node_epoch, isr=[1, 2, 3]
        )
        for index in range(COUNT)
        for node_epoch in [world.image.nodes[2].node_epoch]
    ]
    world.do(elect_leaders=pb.ElectLeaders(elections=changes))
    assert {info.leader for info in world.topic().partitions} == {2}
    return world


def test_leaderships_return_after_a_while_a_few_at_a_time() -> None:
    world, watch = back_in_sync(), PendingElectionTracker(DELAY_MS)
    watch.update(world.image, 0)
    assert watch.due(DELAY_MS - 1) == []
    first = watch.due(DELAY_MS)
    assert [election.leader for election in first] == [1] * PREFERRED_AT_ONCE
    world.do(elect_leaders=pb.ElectLeaders(elections=first))
    watch.update(world.image, DELAY_MS + 1)
    assert watch.due(DELAY_MS + PREFERRED_PAUSE_MS - 1) == []
    assert len(watch.due(DELAY_MS + PREFERRED_PAUSE_MS)) == COUNT - PREFERRED_AT_ONCE


def test_a_node_that_stops_gives_up_all_leaderships_at_once() -> None:
    world, watch = back_in_sync(), PendingElectionTracker(DELAY_MS)
    world.do(drain_node=pb.DrainNode(node_id=2, node_epoch=world.image.nodes[2].node_epoch))
    watch.update(world.image, 0)
    assert len(watch.due(0)) == COUNT


def test_by_command_a_preferred_leader_leads_at_once_if_it_is_in_sync() -> None:
    world = back_in_sync()
    asked = common.TopicPartition(topic_id=world.topic().topic_id, partition=0)
    election = preferred_election(world.image, asked)
    assert isinstance(election, pb.Election)
    world.do(elect_leaders=pb.ElectLeaders(elections=[election]))
    assert world.partition().leader == 1
    assert preferred_election(world.image, asked) == pb.ChangeResult()
    world.fence(1)
    refused = preferred_election(world.image, asked)
    assert isinstance(refused, pb.ChangeResult)
    assert refused.refusal == pb.REFUSAL_INELIGIBLE_MEMBER
    assert "node 1, the preferred leader of partition 0, is not in sync" in refused.detail
    gone = preferred_election(world.image, common.TopicPartition(topic_id=b"x" * 16))
    assert isinstance(gone, pb.ChangeResult)
    assert gone.refusal == pb.REFUSAL_UNKNOWN_TOPIC
