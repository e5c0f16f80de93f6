"""Changes of limits: whole or not at all, repeatable, limited."""

import pytest

from penstock.internal.v1 import metadata_pb2 as pb
from penstock.raft.metadata import apply_access
from penstock.raft.metadata.quotas import QuotaEntity
from tests.raft.metadata.metadata_world import World
from tests.raft.metadata.quota_world import quota, quotas


@pytest.fixture
def world() -> World:
    return World.with_nodes()


def test_a_change_says_only_what_it_changes(world: World) -> None:
    quotas(world, quota(user="alice", a=1, b=2), quota(user="alice", client_id="", a=3), quota(ip="::1", c=4))
    quotas(world, quota(["a", "none"], user="alice", d=0.5), quota("c", ip="::1"))
    assert world.image.quotas == {QuotaEntity("alice"): {"b": 2, "d": 0.5}, QuotaEntity("alice", ""): {"a": 3}}


def test_a_change_of_nothing_leaves_the_table_as_it_is(world: World) -> None:
    quotas(world, quota(user="alice", a=1))
    before = world.image.quotas
    quotas(world, quota(user="alice", a=1), quota("a", user="bob"))
    assert world.image.quotas is before


@pytest.mark.parametrize(
    "change",
    [
        quota(a=1),
        quota(user="x" * 1_001, a=1),
        quota(user="bob", a=0),
        quota(user="bob", a=float("nan")),
        quota(user="bob", a=float("inf")),
        quota(user="bob", **{"": 1}),
        quota(user="bob", **{str(number): 1 for number in range(21)}),
    ],
)
def test_a_command_has_no_effect_if_one_of_its_changes_is_refused(world: World, change: pb.QuotaChange) -> None:
    assert quotas(world, quota(user="alice", a=1), change).refusal == pb.REFUSAL_MALFORMED
    assert not world.image.quotas


def test_the_number_of_those_who_have_limits_is_limited(world: World, monkeypatch: pytest.MonkeyPatch) -> None:
    quotas(world, quota(user="a", a=1), quota(user="b", a=1))
    monkeypatch.setattr(apply_access, "MAX_QUOTAS", 1)
    assert quotas(world, quota(user="c", a=1)).refusal == pb.REFUSAL_LIMIT
    assert not quotas(world, quota(user="b", a=2)).refusal
