"""The state of the tiers' location is replaced by compare-and-set."""

import pytest

from penstock.internal.v1 import metadata_pb2 as pb
from penstock.raft.metadata.command import CATALOG_LEVEL
from penstock.raft.metadata.records import decode_image, encode_image
from penstock.v1.backup_service_pb2 import TierLocationState
from tests.raft.metadata.golden import update_location
from tests.raft.metadata.metadata_world import World


def state(sequence: int, catalog: str, created_ms: int = 10, failure: str = "") -> TierLocationState:
    return TierLocationState(catalog=catalog, sequence=sequence, created_ms=created_ms, report={"failure": failure})


CURRENT = state(5, "five", failure="old")


@pytest.fixture
def world() -> World:
    world = World.with_nodes(1)
    update_location(world, 0, CURRENT)
    return world


@pytest.mark.parametrize("new", [state(6, "six", 20), state(9, "nine", 1), state(5, "five", failure="new")])
def test_a_later_catalog_or_a_report_replaces_the_whole_state(world: World, new: TierLocationState) -> None:
    assert not update_location(world, 5, new).refusal
    assert world.image.tier_location == new
    assert decode_image(encode_image(world.image)) == world.image


def test_a_repeated_commit_succeeds_and_keeps_the_later_report(world: World) -> None:
    assert not update_location(world, 4, state(5, "five")).refusal
    assert world.image.tier_location == CURRENT


@pytest.mark.parametrize(
    ("former", "new"),
    [
        (4, state(5, "rival")),
        (4, state(6, "six")),
        (4, state(4, "four")),
        (6, state(7, "seven")),
        (6, state(5, "five")),
        (5, state(4, "five")),
        (5, state(5, "rival")),
        (5, state(5, "five", created_ms=11)),
    ],
)
def test_any_other_update_is_stale(world: World, former: int, new: TierLocationState) -> None:
    assert update_location(world, former, new).refusal == pb.REFUSAL_STALE
    assert world.image.tier_location == CURRENT


def test_a_run_can_report_before_the_first_catalog() -> None:
    world, failed = World.with_nodes(1), TierLocationState(report={"failure": "no bucket"})
    assert not update_location(world, 0, failed).refusal
    assert decode_image(encode_image(world.image)).tier_location == failed


def test_the_state_needs_its_feature_level() -> None:
    world = World.with_nodes(1, level=CATALOG_LEVEL - 1)
    assert update_location(world, 0, CURRENT).refusal == pb.REFUSAL_UNSUPPORTED
    assert world.image.tier_location == TierLocationState()
