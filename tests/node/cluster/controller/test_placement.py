"""Placement: spread over nodes and racks, leaders balanced, deterministic."""

from collections import Counter
from collections.abc import Iterator
from dataclasses import replace

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from penstock.node.cluster.controller.placement import ReplicaCountCache, TooFewNodesError, candidates, place
from penstock.raft.metadata.image import EMPTY_IMAGE, Address, MetadataImage, NodeInfo, PartitionInfo, TopicInfo
from penstock.raft.metadata.topic_config import TopicConfig


def image_of(racks: dict[int, str]) -> MetadataImage:
    """Return live nodes in racks."""
    nodes = {
        node_id: NodeInfo(node_id, node_id, b"s", b"t", Address("h", 1), Address("h", 2), rack)
        for node_id, rack in racks.items()
    }
    return replace(EMPTY_IMAGE, nodes=nodes)


def with_topic(image: MetadataImage, placed: list[tuple[int, ...]], name: str = "t") -> MetadataImage:
    """Return the image with a topic on these replicas."""
    partitions = tuple(
        PartitionInfo(index, replicas, replicas, (), replicas[0], 0, 0, 1) for index, replicas in enumerate(placed)
    )
    topic = TopicInfo(name.encode(), name, TopicConfig(), partitions)
    return replace(image, topics={**image.topics, topic.topic_id: topic})


CLUSTERS = st.dictionaries(st.integers(1, 9), st.sampled_from(["a", "b", "c"]), min_size=1, max_size=7)


@settings(max_examples=100, deadline=None)
@given(CLUSTERS, st.integers(1, 40), st.integers(1, 5), st.integers(0, 2**64))
def test_every_partition_is_spread_and_the_topic_balanced(
    racks: dict[int, str], partitions: int, factor: int, seed: int
) -> None:
    factor = min(factor, len(racks))
    placed = place(image_of(racks), partitions, factor, seed)
    assert len(placed) == partitions
    leaders = Counter(replicas[0] for replicas in placed)
    assert max(leaders.values()) - min(leaders[node] for node in racks) <= 1
    for replicas in placed:
        assert len(set(replicas)) == factor
        assert set(replicas) <= racks.keys()
        used = Counter(racks[node] for node in replicas)
        assert len(used) == min(factor, len(set(racks.values()))), "a rack was used twice while another was free"
    assert placed == place(image_of(racks), partitions, factor, seed)


@settings(max_examples=50, deadline=None)
@given(st.integers(3, 7), st.integers(1, 60), st.integers(0, 99))
def test_replicas_are_balanced_where_racks_do_not_matter(nodes: int, partitions: int, seed: int) -> None:
    placed = place(image_of(dict.fromkeys(range(1, nodes + 1), "")), partitions, 3, seed)
    held = Counter(node for replicas in placed for node in replicas)
    assert max(held.values()) - min(held[node] for node in range(1, nodes + 1)) <= 2


def test_many_small_topics_balance_over_the_cluster() -> None:
    image = image_of({1: "", 2: "", 3: ""})
    for number in range(30):
        image = with_topic(image, place(image, 1, 3, seed=number * 7919), f"t{number}")
    assert Counter(ReplicaCountCache().load_of(image.topics).leaders) == {1: 10, 2: 10, 3: 10}


def test_added_partitions_go_on_where_the_topic_stands() -> None:
    image = with_topic(image_of({1: "", 2: "", 3: ""}), [(1, 2, 3), (1, 3, 2)])
    added = place(image, 4, 3, seed=0, present=image.topics[b"t"])
    assert Counter(replicas[0] for replicas in added) == {2: 2, 3: 2}


def test_seconds_in_line_differ_so_that_a_dead_nodes_partitions_spread() -> None:
    placed = place(image_of({1: "", 2: "", 3: ""}), 12, 3, seed=0)
    seconds = Counter(replicas[1] for replicas in placed if replicas[0] == 1)
    assert len(seconds) == 2, placed


def absent(image: MetadataImage, *node_ids: int) -> MetadataImage:
    """Return the image with these nodes down."""
    down = {node_id: replace(image.nodes[node_id], fenced=True) for node_id in node_ids}
    return replace(image, nodes={**image.nodes, **down})


def test_fenced_and_draining_nodes_get_nothing_while_there_are_others() -> None:
    image = absent(image_of({1: "", 2: "", 3: "", 4: ""}), 1)
    image = replace(image, nodes={**image.nodes, 2: replace(image.nodes[2], draining=True)})
    assert candidates(image) == {3: "", 4: ""}
    assert {node for replicas in place(image, 9, 2, 0) for node in replicas} == {3, 4}


def test_replicas_that_do_not_fit_on_live_nodes_wait_for_the_others() -> None:
    image = absent(image_of({1: "", 2: "", 3: "", 4: "", 5: ""}), 1, 2, 3)
    placed = place(image, 12, 3, 0)
    assert all({4, 5} < set(replicas) for replicas in placed)
    assert Counter(node for replicas in placed for node in replicas) == {1: 4, 2: 4, 3: 4, 4: 12, 5: 12}


def test_with_a_node_down_the_preferred_leaders_are_those_of_the_whole_cluster() -> None:
    placed = place(absent(image_of({1: "", 2: "", 3: ""}), 3), 9, 3, 0)
    assert Counter(replicas[0] for replicas in placed) == {1: 3, 2: 3, 3: 3}


def test_absent_nodes_are_taken_from_racks_that_are_not_used_yet() -> None:
    image = absent(image_of({1: "a", 2: "a", 3: "b", 4: "c"}), 2, 4)
    assert {frozenset(replicas) for replicas in place(image, 9, 3, 0)} == {frozenset({1, 3, 4})}


def test_more_replicas_than_nodes_or_no_live_node_is_refused() -> None:
    image = image_of({1: "", 2: ""})
    with pytest.raises(TooFewNodesError, match=r"replication factor 3 .* number of nodes, 2"):
        place(image, 1, 3, 0)
    with pytest.raises(TooFewNodesError):
        place(absent(image, 1, 2), 1, 1, 0)
    with pytest.raises(TooFewNodesError):
        place(image, 1, 0, 0)


class Counted(tuple[PartitionInfo, ...]):
    """Partitions that count how often they are gone through."""

    __slots__ = ()
    times = 0

    def __iter__(self) -> Iterator[PartitionInfo]:
        Counted.times += 1
        return super().__iter__()


def test_placing_a_topic_does_not_count_the_partitions_of_all_others_again() -> None:
    image = with_topic(image_of({1: "", 2: "", 3: ""}), [(1, 2, 3)] * 4, "first")
    first = image.topics[b"first"]
    image = replace(image, topics={b"first": replace(first, partitions=Counted(first.partitions))})
    place(image, 1, 3, 0)
    Counted.times = 0
    for number in range(5):
        image = with_topic(image, place(image, 2, 3, number), f"t{number}")
    assert Counted.times == 0
    known = ReplicaCountCache()
    known.load_of(image.topics)
    del (less := dict(image.topics))[b"t1"]
    assert known.load_of(less) == ReplicaCountCache().load_of(less), "as if it had been counted from the beginning"
