"""The steps that change the voters, and their order."""

from dataclasses import replace

from penstock.internal.v1 import metadata_pb2 as pb
from penstock.node.cluster.controller.voter_changes import (
    AddVoter,
    RecordVoterAdded,
    RecordVoterRemoved,
    RemoveVoter,
    TransferRaftLeadership,
    next_change,
)
from tests.node.cluster.controller.test_core import voters
from tests.raft.metadata.metadata_world import World


def wishing(node_id: int, *, voter: bool) -> World:
    """Three voters, and node 4, which is none; an operator wants something of a node."""
    world = World.with_nodes(4)
    world.do(admit_voter=pb.AdmitVoter(node_id=4, voter=False))
    world.do(change_voters=pb.ChangeVoters(node_id=node_id, voter=voter))
    return world


def test_a_node_is_added_and_then_recorded_as_a_voter() -> None:
    world = wishing(4, voter=True)
    journal = world.image.nodes[4].journal_id
    assert next_change(world.image, voters(1, 2, 3), 1) == AddVoter(4, "node4:9092", journal)
    step = next_change(world.image, voters(1, 2, 3) | {4: journal}, 1)
    assert step == RecordVoterAdded(4, journal)
    world.do(admit_voter=step.command().admit_voter)
    assert next_change(world.image, voters(1, 2, 3) | {4: journal}, 1) is None


def test_a_node_is_removed_before_it_is_recorded_as_no_voter() -> None:
    world = wishing(3, voter=False)
    assert next_change(world.image, voters(1, 2, 3), 1) == RemoveVoter(3)
    step = next_change(world.image, voters(1, 2), 1)
    assert step == RecordVoterRemoved(3)
    world.do(admit_voter=step.command().admit_voter)
    assert next_change(world.image, voters(1, 2), 1) is None


def test_a_leader_hands_over_before_it_is_removed() -> None:
    world = wishing(3, voter=False)
    assert next_change(world.image, voters(1, 2, 3), 3) == TransferRaftLeadership()


def test_a_step_waits_for_a_majority_of_the_voters_that_are_left() -> None:
    world = wishing(3, voter=False)
    world.fence(2)
    assert next_change(world.image, voters(1, 2, 3), 1) is None
    world.register(2)
    assert next_change(world.image, voters(1, 2, 3), 1) == RemoveVoter(3)


def test_a_voter_that_is_down_can_be_removed_and_one_that_is_down_is_not_added() -> None:
    world = wishing(3, voter=False)
    world.fence(3)
    assert next_change(world.image, voters(1, 2, 3), 1) == RemoveVoter(3)
    world = wishing(4, voter=True)
    world.fence(4)
    assert next_change(world.image, voters(1, 2, 3), 1) is None


def test_rule_27_a_lost_disk_comes_first_unless_its_node_is_to_leave() -> None:
    for leaving, expected in ((3, RecordVoterRemoved(3)), (2, AddVoter(3, "node3:9092", b"new"))):
        world = wishing(leaving, voter=False)
        lost = replace(world.image.nodes[3], may_vote=False, journal_id=b"new")
        world.image = replace(world.image, nodes={**world.image.nodes, 3: lost})
        assert next_change(world.image, voters(1, 2), 1) == expected


def test_a_registration_that_crossed_the_removal_is_corrected() -> None:
    world = World.with_nodes(3)
    assert next_change(world.image, voters(1, 2), 1) == RecordVoterRemoved(3)
