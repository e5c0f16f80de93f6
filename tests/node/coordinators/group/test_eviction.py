"""Which groups are evicted for a new one."""

from types import SimpleNamespace

from penstock.internal.v1.group_room_pb2 import IdleGroup
from penstock.node.coordinators.group import eviction
from penstock.node.coordinators.group.eviction import CLUSTER, Shortage, choose_removals, may_remove, shortages
from penstock.node.coordinators.group.offsets.usage import DAY_MS, GroupUsage, Runs
from penstock.raft.metadata.image import ConsumerGroupMetadata, MetadataImage


def idle_since(last_ms, runs=Runs.ONE, has_offsets=True):
    return GroupUsage(runs, last_ms, last_ms, has_offsets)


def test_only_a_group_that_was_used_once_may_lose_its_offsets():
    assert [runs for runs in Runs if may_remove(idle_since(0, runs), 7 * DAY_MS, 0)] == [Runs.ONE]
    assert not may_remove(idle_since(1), 7 * DAY_MS, 0)


def test_the_operators_retention_is_kept_near_a_limit_too():
    assert not may_remove(idle_since(0), 89 * DAY_MS, 90 * DAY_MS)


def test_groups_without_offsets_go_first_and_then_the_oldest():
    times = {"new": 3, "old": 1, "x": 9}
    groups = [IdleGroup(group_id=name, has_offsets=name != "x", last_used_ms=ms) for name, ms in times.items()]
    assert choose_removals(groups, Shortage(1, 1)) == ["x"]
    assert choose_removals(groups, Shortage(1, 2)) == ["x", "old"]
    assert choose_removals(groups, Shortage(4, 4)) == []  # a lowered quota would refuse the new group all the same


def image_with(*names, quota):
    groups = {name: ConsumerGroupMetadata(name, 1, 2) for name in names}
    return MetadataImage(groups=groups, prefix_quotas={"ads.": SimpleNamespace(limits={"groups": quota})})


def test_there_is_a_shortage_only_for_a_new_group_at_a_limit():
    assert shortages(image_with("ads.a", "ads.b", quota=3), {"ads.c": False}) == {}
    full = image_with("ads.a", "ads.b", quota=2)
    assert shortages(full, {}) == shortages(full, {"ads.b": False, "shop.a": False, "ads.copy": True}) == {}
    assert shortages(full, {"ads.c": False, "ads.d": False}) == {"ads.": (1, 2)}


def test_a_group_that_its_own_quota_refuses_costs_no_neighbour_its_group(monkeypatch):
    monkeypatch.setattr(eviction, "MAX_GROUPS", 2)
    image = image_with("ads.a", "shop.a", quota=1)
    assert shortages(image, {"ads.b": False}) == {"ads.": (1, 1)}
    assert shortages(image, {"shop.b": False}) == {CLUSTER: (1, 1)}
