"""How a fetcher goes on after errors that overlap. Without a network."""

import asyncio
import random
from collections.abc import AsyncIterator
from types import SimpleNamespace
from typing import Any

import pytest

from penstock.client.clock import SystemClock
from penstock.client.consumer import fetcher as fetcher_module
from penstock.client.consumer.cursor import PartitionCursor
from penstock.client.consumer.fetcher import ConsumerFetcher
from penstock.client.errors import make_error
from penstock.client.network.callee import ClusterIdentityGuard
from penstock.client.network.catalog import MetadataCatalog
from penstock.client.records import PartitionOffset, TopicPartition
from penstock.protocol.errors import PenstockError
from penstock.protocol.reasons import Reason
from penstock.v1.cluster_service_pb2 import ClusterMetadata

ORDERS = TopicPartition("orders", 0)


class Clock(SystemClock):
    """A clock whose waits are over at once."""

    async def sleep_ms(self, duration_ms: float) -> None:
        await asyncio.sleep(0)


class Stream:
    """Notes which cursors are assigned."""

    address = "leader:1"

    def __init__(self) -> None:
        self.assigned: set[PartitionCursor] = set()

    def assign(self, cursor: PartitionCursor) -> None:
        self.assigned.add(cursor)

    def unassign(self, cursor: PartitionCursor) -> None:
        self.assigned.discard(cursor)

    def fail(self, fetcher: ConsumerFetcher, cursor: PartitionCursor, reason: Reason) -> None:
        """The leader ends the assignment."""
        self.assigned.discard(cursor)
        fetcher.failed(cursor, PenstockError(reason, "injected"))


class Bench:
    """A fetcher that reads one partition from the stream."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch) -> None:
        self.catalog = MetadataCatalog(lambda *_: Stream.address)
        self.lead(0)
        metadata = SimpleNamespace(
            catalog=self.catalog,
            listeners=[],
            refresh_soon=lambda *_: None,
            missing=lambda name: make_error(Reason.ACCESS_DENIED, f"may not read {name}"),
        )
        config: Any = SimpleNamespace(
            after_deletion="earliest", isolation="read_committed", request_timeout_ms=1, rack=None
        )
        session: Any = SimpleNamespace(
            connections=SimpleNamespace(cluster=ClusterIdentityGuard()),
            metadata=metadata,
            clock=Clock(),
            rng=random.Random(1),
        )
        self.fetcher, self.stream, self.answers = ConsumerFetcher(config, session), Stream(), asyncio.Event()
        self.answer: int | PenstockError = 5
        monkeypatch.setattr(self.fetcher, "_stream_to", lambda _: self.stream)
        monkeypatch.setattr(fetcher_module, "list_offsets", self._list_offsets)
        self.cursor = self.fetcher.add_partition(ORDERS, 0)

    def lead(self, leader_epoch: int) -> None:
        """Begin another leadership."""
        metadata = ClusterMetadata(brokers=[{"node_id": 1}])
        metadata.topics.add(name="orders", topic_id=b"t" * 16).partitions.add(leader=1, leader_epoch=leader_epoch)
        self.catalog.learn(metadata, ["orders"])

    async def recovered(self) -> None:
        """Let the lookup of the offset end, and wait until the recovery is over."""
        mending = self.fetcher._mending[self.cursor]
        self.answers.set()
        await mending

    async def _list_offsets(self, *_: object) -> dict[TopicPartition, PartitionOffset]:
        await self.answers.wait()
        if isinstance(self.answer, PenstockError):
            raise self.answer
        return {ORDERS: PartitionOffset(*ORDERS, self.answer, None, 0)}


@pytest.fixture
async def bench(monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[Bench]:
    made = Bench(monkeypatch)
    yield made
    await made.fetcher.close()


async def test_an_error_during_the_recovery_from_another_one_does_not_end_the_reading(bench: Bench) -> None:
    bench.stream.fail(bench.fetcher, bench.cursor, Reason.OFFSET_BELOW_START)
    await asyncio.sleep(0)
    bench.lead(1)
    bench.fetcher._metadata_changed(["orders"])
    assert bench.stream.assigned == {bench.cursor}
    bench.cursor.fetch_offset = 7  # the new leader had records there, and then ends the assignment, too
    bench.stream.fail(bench.fetcher, bench.cursor, Reason.NOT_LEADER)
    await bench.recovered()
    assert bench.stream.assigned == {bench.cursor}
    assert bench.cursor.fetch_offset == 7


@pytest.mark.parametrize("reason", [Reason.OFFSET_BELOW_START, Reason.OFFSET_ABOVE_END])
async def test_reading_goes_on_after_a_time_without_a_leader(bench: Bench, reason: Reason) -> None:
    bench.answer = make_error(Reason.LEADER_NOT_AVAILABLE, "injected")
    bench.stream.fail(bench.fetcher, bench.cursor, reason)
    await bench.recovered()
    assert bench.stream.assigned == {bench.cursor}
    assert not bench.fetcher.errors


async def test_what_a_former_leader_has_said_does_not_stop_the_reading_at_the_next_one(bench: Bench) -> None:
    bench.answer = -1  # its log ends before the position
    bench.stream.fail(bench.fetcher, bench.cursor, Reason.OFFSET_ABOVE_END)
    await asyncio.sleep(0)
    bench.lead(1)
    bench.fetcher._metadata_changed(["orders"])
    await bench.recovered()
    assert bench.stream.assigned == {bench.cursor}
    assert not bench.fetcher.errors


@pytest.mark.parametrize("is_told_first_by_the_leader", [True, False])
async def test_a_denial_that_leader_and_metadata_tell_at_once_is_raised_once(
    bench: Bench, is_told_first_by_the_leader: bool
) -> None:
    if is_told_first_by_the_leader:
        bench.stream.fail(bench.fetcher, bench.cursor, Reason.ACCESS_DENIED)
    bench.catalog.learn(ClusterMetadata(), ["orders"])
    bench.fetcher._metadata_changed(["orders"])
    if is_told_first_by_the_leader:
        await bench.recovered()
    assert [error.reason for error in bench.fetcher.errors] == [Reason.ACCESS_DENIED]
    bench.fetcher.errors.clear()  # the application got it
    bench.fetcher.stop(bench.cursor, make_error(Reason.ACCESS_DENIED, "once more"))
    assert not bench.fetcher.errors
