"""Plans of another number of replicas: the new ones go where there is room, and none goes that is needed."""

import pytest

from penstock.client import InvalidRequestError, TopicPartition
from penstock.client.admin.move_plans import (
    BrokerLoads,
    PartitionPlacement,
    balanced,
    with_replication_factor,
    without_node,
)

pytestmark = pytest.mark.long

MIB = 1 << 20


def partition(
    index: int, replicas: tuple[int, ...], mib: int = 1, isr: tuple[int, ...] | None = None
) -> PartitionPlacement:
    """Return a partition of topic t, in sync everywhere unless given otherwise."""
    return PartitionPlacement(TopicPartition("t", index), replicas, replicas if isr is None else isr, mib * MIB)


def planned(partitions: list[PartitionPlacement], factor: int, racks: dict[int, str]) -> dict[int, tuple[int, ...]]:
    """Return the new replicas by partition."""
    plan = with_replication_factor(partitions, factor, BrokerLoads.of(racks, partitions))
    return {name.partition: replicas for name, replicas in plan.items()}


def test_new_replicas_go_to_the_emptiest_nodes_and_the_preferred_leaders_stay() -> None:
    racks = {1: "", 2: "", 3: "", 4: ""}
    assert planned([partition(0, (1,), 50), partition(1, (2,), 10)], 2, racks) == {0: (1, 3), 1: (2, 4)}


def test_another_rack_comes_before_an_emptier_node() -> None:
    partitions = [partition(0, (1,)), partition(1, (3,), 90)]
    assert planned(partitions, 2, {1: "a", 2: "a", 3: "b"})[0] == (1, 3)


def test_a_replica_that_is_behind_goes_first_then_one_whose_rack_has_another() -> None:
    racks = {1: "a", 2: "b", 3: "a"}
    assert planned([partition(0, (1, 2, 3), isr=(1, 3))], 2, racks) == {0: (1, 3)}
    assert planned([partition(0, (1, 2, 3))], 2, racks) == {0: (1, 2)}
    assert planned([partition(0, (3, 1, 2), isr=(1, 2))], 2, racks) == {0: (1, 2)}


def test_what_is_so_already_is_left_out_and_what_is_impossible_is_refused() -> None:
    racks = {1: "", 2: ""}
    assert planned([partition(0, (1, 2))], 2, racks) == {}
    with pytest.raises(InvalidRequestError, match="needs another live node"):
        planned([partition(0, (1, 2))], 3, racks)
    with pytest.raises(InvalidRequestError, match="below 1"):
        planned([partition(0, (1, 2))], 0, racks)


def test_a_node_that_leaves_is_replaced_in_its_place_by_the_successor_where_it_can() -> None:
    racks = {1: "", 2: "", 3: ""}
    partitions = [partition(0, (4, 1)), partition(1, (2, 4)), partition(2, (1, 2)), partition(3, (4, 3), 9)]
    load = BrokerLoads.of(racks, partitions)
    plan = without_node(partitions, 4, load, successor=3)
    assert {name.partition: replicas for name, replicas in plan.items()} == {0: (3, 1), 1: (2, 3), 3: (1, 3)}
    with pytest.raises(InvalidRequestError, match="needs another live node"):
        without_node([partition(0, (1, 2, 3, 4))], 4, BrokerLoads.of(racks, []))


@pytest.mark.parametrize(
    ("others", "voters", "replicas"),
    [
        ((2, 3, 4, 5), {1}, (2, 3, 4, 5, 1)),
        ((2, 3, 4, 5), set(), (2, 3, 4, 5)),
        ((2, 3, 4, 5, 6), {1}, (6, 2, 3, 4, 5)),
    ],
    ids=["a voter keeps it", "a former voter gives it up", "another node takes it"],
)
def test_the_fifth_replica_of_an_internal_topic_keeps_no_node_from_leaving(others, voters, replicas) -> None:
    name, load = TopicPartition("__queues", 0), BrokerLoads(dict.fromkeys(others, ""), voters=frozenset(voters))
    assert without_node([PartitionPlacement(name, (1, 2, 3, 4, 5), (1, 2, 3, 4, 5), 0)], 1, load) == {name: replicas}
    with pytest.raises(InvalidRequestError, match="needs another live node"):
        without_node([PartitionPlacement(name, (1, 2, 3), (1, 2, 3), 0)], 1, BrokerLoads({2: "", 3: ""}))


def test_balancing_puts_no_third_of_five_replicas_into_a_rack() -> None:
    racks = dict(enumerate("aabbca", 1))
    partitions = [partition(index, (1, 2, 3, 4, 5), 10) for index in range(12)]
    plan = balanced(partitions, BrokerLoads.of(racks, partitions))
    assert any(6 in replicas for replicas in plan.values())
    assert {"".join(sorted(racks[node] for node in replicas)) for replicas in plan.values()} == {"aabbc"}
