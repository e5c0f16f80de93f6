"""Where partitions are asked for, one, several and collections are accepted, in both clients."""

from collections.abc import Callable
from typing import Any

import pytest

from penstock.client import Consumer, InvalidRequestError, TopicPartition, blocking
from penstock.client.consumer.options import partitions_of
from tests.client.conftest import ServedCluster
from tests.client.reference_server import Cluster

P0, P1 = TopicPartition("orders", 0), TopicPartition("orders", 1)
WAYS: dict[str, tuple[Any, ...]] = {
    "one by one": (P0, P1),
    "the assignment": ((P0, P1),),
    "a list": ([P0, P1],),
    "a mapping": ({P0: 5, P1: 7},),
    "from JSON": ([["orders", 0], ["orders", 1]],),
    "plain tuples": (("orders", 0), ("orders", 1)),
    "a set of one, and one": ({P0}, P1),
    "mixed": (P0, [P1]),
}


@pytest.mark.parametrize("way", WAYS)
def test_all_ways_mean_the_same(way: str) -> None:
    given = WAYS[way]
    assert partitions_of(*given) == [P0, P1]


@pytest.mark.parametrize("given", [("orders",), ("orders", 0), (None,), ([P0, "orders"],), ([[P0]],)])
def test_anything_else_is_refused_with_what_to_pass(given: Any) -> None:
    with pytest.raises(TypeError, match=r"is no partition: pass TopicPartition\('orders', 0\), or a collection"):
        partitions_of(*given)


def forms(present: tuple[TopicPartition, ...]) -> list[tuple[Any, ...]]:
    return [present, (present,), (list(present),)]


async def test_pause_and_resume_with_asyncio(cluster: Cluster) -> None:
    cluster.create("orders", 2)
    async with Consumer(cluster.bootstrap(), topics="orders") as consumer:
        check(consumer.pause, consumer.resume, consumer.paused, consumer.assignment())


def test_pause_and_resume_without_asyncio(served: ServedCluster) -> None:
    served.cluster.create("orders", 2)
    with blocking.Consumer(served.cluster.bootstrap(), topics="orders") as consumer:
        check(consumer.pause, consumer.resume, consumer.paused, consumer.assignment())


def check(
    pause: Callable[..., None],
    resume: Callable[..., None],
    paused: Callable[[], tuple[TopicPartition, ...]],
    assigned: tuple[TopicPartition, ...],
) -> None:
    assert assigned == (P0, P1)
    for given in forms(assigned):
        pause(*given)
        assert paused() == assigned
        resume(*given)
        assert paused() == ()
    pause(P1)
    resume(paused())
    assert paused() == ()
    with pytest.raises(InvalidRequestError, match="not assigned"):
        pause([P0, TopicPartition("orders", 9)])
    assert paused() == ()


async def test_one_partition_where_a_collection_is_expected(cluster: Cluster) -> None:
    cluster.create("orders", 2)
    one: Any = P1
    async with Consumer(cluster.bootstrap()) as consumer:
        await consumer.assign(one, start="earliest")
        assert consumer.assignment() == (P1,)
        assert await consumer.end_offsets(one) == {P1: 0}
