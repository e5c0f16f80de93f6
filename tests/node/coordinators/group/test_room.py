"""Which groups make room near a limit."""

from penstock.node.coordinators.group.offsets.usage import DAY_MS, GroupUsage, Runs
from penstock.node.coordinators.group.room import CLUSTER, choose_removals, may_remove


def idle_since(last_ms, runs=Runs.ONE, has_offsets=True):
    return GroupUsage(runs, last_ms, last_ms, has_offsets)


def test_only_a_group_that_was_used_once_may_lose_its_offsets():
    assert [runs for runs in Runs if may_remove(idle_since(0, runs), 7 * DAY_MS, 0)] == [Runs.ONE]
    assert not may_remove(idle_since(1), 7 * DAY_MS, 0)


def test_the_operators_retention_is_kept_near_a_limit_too():
    assert not may_remove(idle_since(0), 89 * DAY_MS, 90 * DAY_MS)


def test_groups_without_offsets_go_first_and_then_the_oldest():
    empty = idle_since(9, has_offsets=False)
    groups = {"new": idle_since(3), "old": idle_since(1), "x": empty, "y": empty}
    assert [name for name, _ in choose_removals(groups, {CLUSTER: 1})] == ["x", "y"]
    assert [name for name, _ in choose_removals(groups, {CLUSTER: 3})] == ["x", "y", "old"]


def test_what_goes_for_a_quota_makes_room_in_the_cluster_too():
    groups = {"ads.a": idle_since(5), "ads.b": idle_since(6), "shop.a": idle_since(1), "shop.b": idle_since(2)}
    assert choose_removals(groups, {"ads.": 1, CLUSTER: 1}) == [("ads.a", "ads.")]
    assert choose_removals(groups, {"ads.": 1, CLUSTER: 2}) == [("shop.a", CLUSTER), ("ads.a", "ads.")]
