"""Balance plans: nodes get about the same bytes and leaderships, and no partition loses copies or racks."""

from collections import Counter

from hypothesis import given, settings
from hypothesis import strategies as st

from penstock.client import TopicPartition
from penstock.client.admin.move_plans import TOLERANCE, BrokerLoads, PartitionPlacement, balanced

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
