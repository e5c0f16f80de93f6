"""Balance plans: nodes get about the same bytes and leaderships, and no partition loses copies or racks."""

from collections import Counter
from dataclasses import replace
from random import Random

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from penstock.client import TopicPartition
from penstock.client.admin.move_plans import TOLERANCE, BrokerLoads, PartitionPlacement, balanced
from penstock.protocol.topology import ClusterTopology

pytestmark = pytest.mark.long

MIB = 1 << 20


def partition(index: int, replicas: tuple[int, ...], mib: int) -> PartitionPlacement:
    """Return a partition of topic t that is in sync everywhere."""
    return PartitionPlacement(TopicPartition("t", index), replicas, replicas, mib * MIB)


def test_a_new_node_gets_its_share_and_what_is_balanced_stays() -> None:
    partitions = [partition(index, (index % 3 + 1, (index + 1) % 3 + 1), 10) for index in range(24)]
    racks = dict.fromkeys((1, 2, 3, 4), "")
    load = BrokerLoads.of(racks, partitions)
    plan = balanced(partitions, load)
    assert all(len(set(replicas)) == 2 for replicas in plan.values())
    assert {load.weights[node] for node in racks} == {12 * 11 * MIB}
    assert {load.leaders[node] for node in racks} == {6}
    copied = sum(4 in replicas for replicas in plan.values())
    assert copied == 12, "more was copied than the new node's share"
    settled = [partition(one.name.partition, plan.get(one.name, one.replicas), 10) for one in partitions]
    assert balanced(settled, BrokerLoads.of(racks, settled)) == {}


def test_leaderships_are_spread_without_copying() -> None:
    partitions = [partition(index, (1, 2, 3), 1) for index in range(9)]
    load = BrokerLoads.of({1: "", 2: "", 3: ""}, partitions)
    plan = balanced(partitions, load)
    assert load.leaders == {1: 3, 2: 3, 3: 3}
    assert all(set(replicas) == {1, 2, 3} for replicas in plan.values())


def test_a_leadership_that_must_pass_through_another_node_gets_there() -> None:
    partitions = [partition(0, (1, 2), 1), partition(1, (1, 2), 1), partition(2, (2, 3), 1)]
    load = BrokerLoads.of({1: "", 2: "", 3: ""}, partitions)
    balanced(partitions, load, tolerance=9.0)
    assert load.leaders == {1: 1, 2: 1, 3: 1}


PLACES = st.lists(
    st.tuples(st.permutations([1, 2, 3, 4, 5]), st.integers(1, 3), st.integers(0, 200)), min_size=1, max_size=40
)


@settings(max_examples=150, deadline=None)
@given(PLACES, st.lists(st.sampled_from("abc"), min_size=5, max_size=5))
def test_every_plan_keeps_copies_and_racks_and_makes_the_spread_no_worse(
    places: list[tuple[list[int], int, int]], names: list[str]
) -> None:
    racks = dict(zip((1, 2, 3, 4, 5), names, strict=True))
    before = [partition(index, tuple(order[:count]), mib) for index, (order, count, mib) in enumerate(places)]
    load, former = BrokerLoads.of(racks, before), BrokerLoads.of(racks, before)
    plan = balanced(before, load)
    after = [partition(index, plan.get(one.name, one.replicas), places[index][2]) for index, one in enumerate(before)]
    for old, new in zip(before, after, strict=True):
        assert len(set(new.replicas)) == len(old.replicas)
        assert len({racks[node] for node in new.replicas}) >= len({racks[node] for node in old.replicas})
    assert BrokerLoads.of(racks, after) == load, "the load was not counted as planned"
    assert spread(load.weights) <= max(spread(former.weights), TOLERANCE)


def spread(weights: Counter[int]) -> int:
    """Return how far the nodes are apart."""
    found = [weights[node] for node in (1, 2, 3, 4, 5)]
    return max(found) - min(found)


# ---- each topic

FIVE = dict.fromkeys((1, 2, 3, 4, 5), "")


def topic(name: str, count: int, mib: int, nodes: tuple[int, ...], factor: int = 3) -> list[PartitionPlacement]:
    """Return partitions of one size that take turns on these nodes."""
    placed = [tuple(nodes[(index + at) % len(nodes)] for at in range(factor)) for index in range(count)]
    return [PartitionPlacement(TopicPartition(name, at), one, one, mib * MIB) for at, one in enumerate(placed)]


def carried_out(
    before: list[PartitionPlacement], racks: dict[int, str], topology: ClusterTopology | None = None
) -> list[PartitionPlacement]:
    """Return the partitions after a balance, and check that a second one plans nothing."""
    plan = balanced(before, BrokerLoads.of(racks, before, topology))
    after = [replace(one, replicas=plan.get(one.name, one.replicas)) for one in before]
    assert balanced(after, BrokerLoads.of(racks, after, topology)) == {}
    return after


def received(before: list[PartitionPlacement], after: list[PartitionPlacement]) -> Counter[int]:
    """Return the weight that each node copies."""
    found: Counter[int] = Counter()
    for old, new in zip(before, after, strict=True):
        found.update(dict.fromkeys(set(new.replicas) - set(old.replicas), old.weight))
    return found


def shares(partitions: list[PartitionPlacement], name: str) -> tuple[list[int], list[int]]:
    """Return how many replicas and leaders of a topic the five nodes have, sorted."""
    own = [one.replicas for one in partitions if one.name.topic == name]
    held, led = Counter(node for one in own for node in one), Counter(one[0] for one in own)
    return sorted(held[node] for node in FIVE), sorted(led[node] for node in FIVE)


@pytest.mark.parametrize("mib", [5, 100, 5_000])
def test_from_three_to_five_nodes_the_largest_topic_is_spread_and_only_new_nodes_copy(mib: int) -> None:
    old = (1, 2, 3)
    before = [*topic("large", 12, mib, old), *topic("__offsets", 32, 0, old), *topic("small", 6, 1, old)]
    after = carried_out(before, FIVE)
    assert shares(after, "large") == ([7, 7, 7, 7, 8], [2, 2, 2, 3, 3])
    assert all(set(one.replicas) - set(old) == set(one.replicas) - set(one.isr) for one in after)
    leaders = BrokerLoads.of(FIVE, after).leaders.values()
    assert max(leaders) - min(leaders) <= 1


def test_nodes_that_are_even_swap_nothing_because_their_disks_would_keep_both() -> None:
    before = [*topic("a", 10, 50, (4, 5), 2), *topic("b", 15, 50, (1, 2, 3), 2)]
    assert not received(before, carried_out(before, FIVE))


def test_with_swap_topics_that_have_nodes_to_themselves_are_mixed() -> None:
    before = [*topic("a", 10, 50, (4, 5), 2), *topic("b", 15, 50, (1, 2, 3), 2)]
    plan = balanced(before, BrokerLoads.of(FIVE, before), swap=True)
    after = [replace(one, replicas=plan.get(one.name, one.replicas)) for one in before]
    assert shares(after, "a") == ([4] * 5, [2] * 5)
    assert shares(after, "b") == ([6] * 5, [3] * 5)
    assert balanced(after, BrokerLoads.of(FIVE, after), swap=True) == {}


def uneven_topics(seed: int, nodes: int, *shapes: tuple[int, int]) -> list[PartitionPlacement]:
    """Return topics of these partition counts and MiB with three replicas. Each size is off by up to a fifth."""
    random = Random(seed)
    sizes = [(str(at), index, mib) for at, (count, mib) in enumerate(shapes) for index in range(count)]
    turns = topic("", len(sizes), 0, tuple(range(1, nodes + 1)))
    return [
        replace(one, name=TopicPartition(name, index), size_bytes=int(mib * MIB * random.uniform(0.8, 1.2)))
        for one, (name, index, mib) in zip(turns, sizes, strict=True)
    ]


@pytest.mark.parametrize("seed", range(8))
def test_from_six_to_eight_nodes_the_old_disks_hardly_grow(seed: int) -> None:
    racks = dict.fromkeys(range(1, 9), "")
    before = uneven_topics(seed, 6, (6, 100), (12, 1_000), (3, 1_000), (6, 10_000))
    had, copied = BrokerLoads.of(racks, before).weights, received(before, carried_out(before, racks))
    assert max(had[node] + copied[node] for node in racks) <= 1.15 * max(had.values())
    assert copied.total() <= 1.25 * (copied[7] + copied[8])


@pytest.mark.parametrize("seed", [0, 3, 4, 5, 6])  # With these sizes, an even placement exists.
def test_small_partitions_make_up_for_large_ones_until_the_nodes_are_within_the_tolerance(seed: int) -> None:
    racks = dict.fromkeys((1, 2, 3, 4), "")
    before = uneven_topics(seed, 3, (12, 100), (3, 100), (3, 30_000), (6, 1_000), (1, 10_000), (3, 1_000))
    load = BrokerLoads.of(racks, carried_out(before, racks))
    assert all(abs(load.weights[node] - load.average()) <= TOLERANCE * load.average() for node in racks)


def test_swapping_comes_to_rest_although_large_partitions_cannot_be_even() -> None:
    racks = dict.fromkeys(range(1, 9), "")
    for seed in range(10):
        before = carried_out(uneven_topics(seed, 6, (6, 10_000), (3, 30_000)), racks)
        plan = balanced(before, BrokerLoads.of(racks, before), swap=True)
        after = [replace(one, replicas=plan.get(one.name, one.replicas)) for one in before]
        assert balanced(after, BrokerLoads.of(racks, after), swap=True) == {}


def test_a_light_topic_and_its_leaders_stay_even_if_heavier_partitions_can_even_out_the_nodes() -> None:
    nodes = tuple(FIVE)
    before = [*topic("huge", 1, 8_000, (1,), 1), *topic("heavy", 40, 1_000, nodes, 1), *topic("t", 20, 10, nodes, 1)]
    assert shares(carried_out(before, FIVE), "t") == ([4] * 5, [4] * 5)


def test_a_node_that_one_partition_fills_gets_no_share_of_other_topics() -> None:
    before = [*topic("huge", 1, 1_000, (1,), 1), *topic("t", 20, 50, (2, 3, 4, 5), 1)]
    assert carried_out(before, FIVE) == before


def test_small_topics_are_not_copied_for_their_own_sake() -> None:
    before = [one for at in range(20) for one in topic(f"t{at}", 2, 50, (at % 5 + 1,), 1)]
    assert carried_out(before, FIVE) == before


@settings(max_examples=40, deadline=None)
@given(st.lists(st.tuples(st.integers(5, 20), st.integers(0, 200)), min_size=1, max_size=4))
def test_after_new_nodes_no_topic_is_left_on_some_of_them(sizes: list[tuple[int, int]]) -> None:
    before = [one for at, size in enumerate(sizes) for one in topic(str(at), *size, (1, 2, 3))]
    after = carried_out(before, FIVE)
    held, led = shares(after, str(max(range(len(sizes)), key=lambda at: sizes[at][0] * (sizes[at][1] + 1))))
    assert held[-1] - held[0] <= 2
    assert led[-1] - led[0] <= 2


@settings(max_examples=60, deadline=None)
@given(PLACES, st.lists(st.sampled_from("abc"), min_size=5, max_size=5), st.booleans(), st.integers(4, 5))
def test_a_plan_for_several_topics_keeps_racks_and_machines_and_is_final(
    places: list[tuple[list[int], int, int]], names: list[str], has_machines: bool, live: int
) -> None:
    racks = dict(zip(FIVE, names, strict=True))
    topology = ClusterTopology(racks, {node: f"m{node % 3}" for node in FIVE} if has_machines else {})
    racks = {node: rack for node, rack in racks.items() if node <= live}
    before = [
        replace(partition(index, tuple(order[:count]), mib), name=TopicPartition(f"t{index % 3}", index))
        for index, (order, count, mib) in enumerate(places)
    ]
    counted = topology if has_machines else ClusterTopology(racks)
    for old, new in zip(before, carried_out(before, racks, topology), strict=True):
        assert len(set(new.replicas)) == len(old.replicas)
        assert set(new.replicas) <= {*old.replicas, *racks}
        assert counted.spread(new.replicas) >= counted.spread(old.replicas)


@pytest.mark.parametrize("full", [(1, 2, 3), (3,)])
def test_full_nodes_give_their_share_to_a_new_node(full: tuple[int, ...]) -> None:
    partitions = [partition(index, (1, 2, 3), 10) for index in range(12)]
    racks = {node: "" for node in (1, 2, 3, 4) if node not in full}
    load = BrokerLoads.of(racks, partitions, full=dict.fromkeys(full, ""))
    balanced(partitions, load)
    assert load.weights == dict.fromkeys((1, 2, 3, 4), 9 * 11 * MIB)


def test_a_full_node_gets_nothing_however_little_it_has() -> None:
    partitions = [partition(index, (1, 2), 10) for index in range(12)]
    load = BrokerLoads.of({1: "", 2: "", 4: ""}, partitions, full={3: ""})
    balanced(partitions, load)
    assert load.weights[3] == 0
    assert max(load.weights.values()) == 8 * 11 * MIB


def test_a_new_replica_avoids_the_rack_of_one_that_stays_on_a_full_node() -> None:
    one = partition(0, (1, 2), 10)
    load = BrokerLoads.of({3: "a", 4: "b"}, [one], ClusterTopology({1: "a", 2: "b", 3: "a", 4: "b"}))
    assert load.best(one, [1]) == 4
