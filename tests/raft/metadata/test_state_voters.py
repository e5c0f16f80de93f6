"""Voters that come and go: one at a time, never without a majority, and complete when the configuration says so."""

import pytest

from penstock.internal.v1 import metadata_pb2 as pb
from penstock.raft.metadata.image import PendingVoterChange
from penstock.raft.metadata.records import decode_image, encode_image
from tests.raft.metadata.metadata_world import World, id16


@pytest.fixture
def world() -> World:
    """Three voters, and node 4, which is none."""
    made = World.with_nodes(4)
    made.do(admit_voter=pb.AdmitVoter(node_id=4, voter=False))
    return made


def change(world: World, node_id: int, *, voter: bool) -> str:
    """Ask for a change; the refusal, if there is one."""
    result = world.do(change_voters=pb.ChangeVoters(node_id=node_id, voter=voter))
    assert (result.refusal == pb.REFUSAL_UNSPECIFIED) == (result.detail == "")
    return result.detail


def test_a_change_lasts_until_the_configuration_has_it(world: World) -> None:
    assert change(world, 4, voter=True) == ""
    assert world.image.voter_change == PendingVoterChange(4, voter=True)
    assert decode_image(encode_image(world.image)) == world.image
    world.do(admit_voter=pb.AdmitVoter(node_id=3, voter=True, journal_id=id16("journal-3")))
    assert world.image.voter_change is not None
    world.do(admit_voter=pb.AdmitVoter(node_id=4, voter=True, journal_id=id16("journal-4")))
    assert (world.image.voter_change, world.image.nodes[4].voter) == (None, True)


def test_one_node_at_a_time_and_the_opposite_turns_back(world: World) -> None:
    change(world, 4, voter=True)
    assert "still adds voter 4" in change(world, 1, voter=False)
    assert change(world, 4, voter=False) == ""
    assert world.image.voter_change == PendingVoterChange(4, voter=False)


def test_what_is_so_already_changes_nothing(world: World) -> None:
    assert change(world, 4, voter=False) == ""
    assert change(world, 1, voter=True) == ""
    assert world.image.voter_change is None


def test_a_majority_must_be_left(world: World) -> None:
    assert "no node 9 is registered" in change(world, 9, voter=True)
    world.fence(3)
    assert "without voter 1, 2 would be left, and [3] are down: no majority" in change(world, 1, voter=False)
    assert change(world, 3, voter=False) == ""  # it is down itself
    world.fence(4)
    assert "still removes voter 3" in change(world, 4, voter=True)
    world.do(admit_voter=pb.AdmitVoter(node_id=3, voter=False))
    assert "node 4 is down" in change(world, 4, voter=True)


def test_there_are_one_to_five_voters() -> None:
    world = World.with_nodes(6)
    world.do(admit_voter=pb.AdmitVoter(node_id=6, voter=False))
    assert "there are 5 voters, which is the limit" in change(world, 6, voter=True)
    for node_id in (5, 4, 3, 2):
        assert change(world, node_id, voter=False) == ""
        world.do(admit_voter=pb.AdmitVoter(node_id=node_id, voter=False))
    assert "node 1 is the only voter" in change(world, 1, voter=False)


def test_a_node_that_is_to_vote_is_not_forgotten(world: World) -> None:
    change(world, 4, voter=True)
    world.fence(4)
    removal = pb.RemoveNode(node_id=4, node_epoch=world.image.nodes[4].node_epoch)
    assert "about to become a voter" in world.do(remove_node=removal).detail
