"""Where a consumer with a rack reads, and how it goes to the leader and back. Without a network."""

import asyncio
import random
from collections.abc import AsyncIterator
from types import SimpleNamespace
from typing import Any

import pytest

from penstock.client import Consumer, InvalidRequestError
from penstock.client.consumer.fetcher import MAX_FAULTS, ConsumerFetcher
from penstock.client.consumer.options import ConsumerConfig
from penstock.client.network.callee import ClusterIdentityGuard
from penstock.client.network.catalog import MetadataCatalog
from penstock.client.records import TopicPartition
from penstock.protocol.errors import PenstockError
from penstock.protocol.reasons import Reason
from penstock.v1 import cluster_service_pb2, consumer_service_pb2

LEADER, FOLLOWER = "node1:1", "node2:1"


class Bench:
    """A fetcher in rack b, whose partition has its leader in rack a. Also its clock, which the test moves."""

    def __init__(self) -> None:
        self.now_ms, self._moved = 0, asyncio.Event()
        self.catalog = MetadataCatalog()
        metadata = SimpleNamespace(catalog=self.catalog, listeners=[], refresh_soon=lambda *_: None)
        connections = SimpleNamespace(cluster=ClusterIdentityGuard())
        session = SimpleNamespace(connections=connections, metadata=metadata, clock=self, rng=random.Random(1))
        self.fetcher = ConsumerFetcher(ConsumerConfig(rack="b"), session)
        self.fetcher._stream_to = lambda address: SimpleNamespace(address=address, assign=id, unassign=id)
        self.tell()
        self.cursor = self.fetcher.add_partition(TopicPartition("orders", 0), 0)

    def tell(self, isr: tuple[int, ...] = (1, 2, 3), leaders_rack: str = "a", **follower: Any) -> None:
        """New metadata arrives."""
        racks = enumerate((leaders_rack, "b", "c"), start=1)
        brokers = [{"node_id": node, "host": f"node{node}", "port": 1, "rack": rack} for node, rack in racks]
        brokers[1] |= follower
        topic = {"name": "orders", "topic_id": b"t" * 16, "partitions": [{"leader": 1, "isr": isr}]}
        self.catalog.learn(cluster_service_pb2.ClusterMetadata(brokers=brokers, topics=[topic]), None)
        self.fetcher._metadata_changed(["orders"])

    @property
    def place(self) -> str:
        return self.fetcher._stream_of[self.cursor].address

    def monotonic_ms(self) -> int:
        return self.now_ms

    async def sleep_ms(self, _: float) -> None:
        await self._moved.wait()
        self._moved.clear()

    async def seconds_at_leader(self) -> int:
        began_ms = self.now_ms
        while self.place == LEADER and self.now_ms < began_ms + 100_000:
            self.now_ms += 1_000
            self._moved.set()
            await asyncio.sleep(0)
        return (self.now_ms - began_ms) // 1_000


@pytest.fixture
async def bench() -> AsyncIterator[Bench]:
    made = Bench()
    yield made
    await made.fetcher.close()
    assert not made.fetcher.errors


@pytest.mark.parametrize(
    "change",
    [
        {"isr": (1, 3)},
        {"leaders_rack": "b"},
        {"rack": "c"},
        {"fenced": True},
        {"draining": True},
        {"host": "node3"},
        {"host": "node-2-has-no-listener-outside.invalid"},
    ],
    ids=str,
)
async def test_only_a_follower_that_is_nearer_in_sync_and_addressable_is_chosen(bench: Bench, change: dict) -> None:
    assert bench.place == FOLLOWER
    bench.tell(**change)
    assert bench.place == LEADER
    bench.tell()
    assert bench.place == FOLLOWER


@pytest.mark.parametrize(
    "reason", [Reason.NOT_LEADER, Reason.OFFSET_BELOW_START, Reason.DIVERGED, Reason.RECORDS_LOST, Reason.ACCESS_DENIED]
)
async def test_rule_88_no_error_of_a_follower_moves_or_stops_the_consumer(bench: Bench, reason: Reason) -> None:
    bench.fetcher.failed(bench.cursor, PenstockError(reason, "injected"))
    assert (bench.place, bench.cursor.fetch_offset, bench.fetcher._mending) == (LEADER, 0, {})


async def test_the_pauses_grow_while_a_follower_refuses_and_begin_anew_after_it_has_served(bench: Bench) -> None:
    pauses = []
    for served_ms in (*[0] * 8, 60_000):
        bench.now_ms += served_ms
        bench.fetcher.failed(bench.cursor, PenstockError(Reason.NOT_LEADER, "injected"))
        bench.tell()
        pauses.append(await bench.seconds_at_leader())
    assert pauses == [1, 2, 4, 8, 16, 32, 60, 60, 1]


async def test_a_follower_that_cannot_be_reached_is_left_for_a_minute(bench: Bench) -> None:
    bench.fetcher.broken(LEADER, [], None)
    assert bench.place == FOLLOWER
    bench.fetcher.broken(FOLLOWER, [], None)
    assert await bench.seconds_at_leader() == 60


async def test_the_faults_of_a_followers_stream_do_not_add_up_to_an_error(bench: Bench) -> None:
    bench.cursor._faults = MAX_FAULTS - 1
    bench.fetcher.broken(FOLLOWER, [bench.cursor], PenstockError(Reason.INTERNAL, "injected"))
    assert bench.place == LEADER


async def test_a_wrong_batch_of_a_follower_is_fetched_from_the_leader(bench: Bench) -> None:
    consumed = consumer_service_pb2.ConsumedPartition(batches=[{"base_offset": 5, "last_offset": 5, "batch": {}}])
    bench.fetcher.received(bench.cursor, consumed, None)
    assert (bench.place, bench.cursor.fetch_offset) == (LEADER, 0)


@pytest.mark.parametrize(
    "options", [{"rack": 1}, {"rack": "r" * 1_025}, {"rack": "\ud800"}, {"rack": "a", "queue": "q"}]
)
def test_a_rack_that_cannot_work_is_refused(options: dict) -> None:
    with pytest.raises(InvalidRequestError, match="rack"):
        Consumer("localhost:1", topics="orders", **options)
