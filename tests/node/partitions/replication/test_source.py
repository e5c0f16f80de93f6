"""The leader's side of a stream: two credits (rule 29), sessions, and reads that fail."""

import asyncio
from types import SimpleNamespace
from typing import Any

import pytest

from penstock.internal.v1 import replication_pb2 as pb
from penstock.node.partitions.replication import source
from penstock.node.partitions.replication.events import ReplicaSessionKey
from penstock.node.partitions.replication.source import FollowerSession, FollowerStream
from penstock.node.partitions.replication.tail import LogTailCache, TailCacheBudget
from penstock.node.partitions.replication.wire import SLOTS_PER_STREAM, ReplicateRequestFields, read_request
from penstock.protocol.batch import NewRecord, build, header_of
from penstock.storage import LogBatch, PartitionKey, StorageError


def batch(offset: int) -> LogBatch:
    message = build([NewRecord(None, b"x" * 100, 1)])
    return LogBatch(offset, offset, 1, 0, header_of(message), message.SerializeToString())


class FakeDependencies:
    node_id = 1
    cluster_id = "c"

    def __init__(self) -> None:
        self.reads = 0

    def now_ms(self) -> int:
        return 1_000

    def replica(self, key: PartitionKey) -> None:
        return None

    def follower_disconnected(self, node_id: int) -> None:
        pass

    def follower_connected(self, node_id: int) -> None:
        pass

    async def read_seed(self, log: Any, first_id: int, limit: int) -> Any:
        return log.seed_portion(first_id, limit)

    async def read_for_follower(self, follower: int, log: Any, start: int, max_bytes: int) -> list[LogBatch]:
        self.reads += 1
        return [batch(offset) for offset in range(start, log.state.log_end_offset)]


class FakeLeader:
    """Ten batches; how far each follower was sent."""

    def __init__(self, next_offset: int) -> None:
        self.next_offset = self.acked = next_offset

    def is_in_flight(self, follower: int, session: ReplicaSessionKey, end_offset: int) -> bool:
        return self.acked < end_offset

    def next_push(self, follower: int, session: ReplicaSessionKey) -> int:
        return self.next_offset

    def report(self, follower: int, session: ReplicaSessionKey, last_stable_offset: int | None) -> tuple[int, ...]:
        return session.slot, 0, 0, 0, 0, 0

    def on_pushed(self, follower: int, session: ReplicaSessionKey, end_offset: int) -> None:
        self.next_offset = end_offset


def slot_of(stream: FollowerStream, number: int, *, cold: bool) -> tuple[FollowerSession, FakeLeader]:
    tail = LogTailCache(TailCacheBudget(1 << 20), 5)
    for offset in range(5, 10):
        tail.add_batch(batch(offset))
    leader = FakeLeader(0 if cold else 5)
    bounds = SimpleNamespace(epochs=SimpleNamespace(log_end_offset=10))
    log = SimpleNamespace(state=SimpleNamespace(log_end_offset=5))
    replica: Any = SimpleNamespace(
        leading=lambda: SimpleNamespace(leader=leader, log=bounds),
        owner=SimpleNamespace(participant=SimpleNamespace(is_used=False)),
        tail=tail,
        log=log,
        key=PartitionKey(bytes(16), number),
        name=f"{number} of 'orders'",
    )
    slot = stream._slots[number] = FollowerSession(stream, replica, ReplicaSessionKey(1, 1, number))
    return slot, leader


async def settle(stream: FollowerStream) -> None:
    """Make messages until nothing more can be sent."""
    for _ in range(10):
        stream._message()
        await asyncio.sleep(0)
        await asyncio.gather(*stream._reads)


async def test_rule_29_without_cold_credit_the_caught_up_partition_goes_on() -> None:
    host = FakeDependencies()
    stream = FollowerStream(host, None)
    (behind, cold), (tailing, hot) = slot_of(stream, 1, cold=True), slot_of(stream, 2, cold=False)
    stream._credit = {False: 1_000_000, True: 0}
    behind.wake()
    tailing.wake()
    await settle(stream)
    assert (cold.next_offset, hot.next_offset, host.reads) == (0, 10, 0)
    stream._credit[True] = 1_000_000
    await settle(stream)
    assert cold.next_offset == 10


async def test_rule_29_without_hot_credit_the_partition_behind_goes_on_until_it_has_caught_up() -> None:
    host = FakeDependencies()
    stream = FollowerStream(host, None)
    (behind, cold), (tailing, hot) = slot_of(stream, 1, cold=True), slot_of(stream, 2, cold=False)
    stream._credit = {False: 0, True: 1_000_000}
    behind.wake()
    tailing.wake()
    await settle(stream)
    assert (cold.next_offset, hot.next_offset) == (5, 5)
    stream._credit[False] = 1
    await settle(stream)
    assert cold.next_offset + hot.next_offset == 11  # the last batch may overdraw


async def test_a_stream_says_how_long_sent_records_have_waited_and_what_it_has_delivered() -> None:
    stream = FollowerStream(FakeDependencies(), None)
    slot, leader = slot_of(stream, 1, cold=False)
    slot.wake()
    await settle(stream)
    assert stream.take_load(1_000) == (0, 0)  # without credit, nothing was sent
    stream._take(ReplicateRequestFields(0, [], 1_000_000, 500), None)
    await settle(stream)
    assert [stream.take_load(now_ms) for now_ms in (1_200, 4_000)] == [(200, 1_000_500), (3_000, 0)]
    later_slot, later_leader = slot_of(stream, 2, cold=False)
    later_slot.wake()
    await settle(stream)
    leader.acked = 10
    assert stream.take_load(4_200) == (3_200, 0)  # what was sent meanwhile still waits, though nothing follows it
    later_leader.acked = 10
    assert stream.take_load(4_400) == (0, 0)


async def test_a_partition_with_little_to_send_does_not_wait_for_one_that_has_used_up_the_credit() -> None:
    stream = FollowerStream(FakeDependencies(), None)
    slot, leader = slot_of(stream, 1, cold=False)
    stream._credit, stream._debt_bytes = {False: -100, True: 0}, 100
    slot.wake()
    await settle(stream)
    assert leader.next_offset == 5  # this has its limit, too
    stream._debt_bytes = 101
    await settle(stream)
    assert leader.next_offset == 10


async def test_a_read_of_the_store_that_fails_is_repeated(monkeypatch: pytest.MonkeyPatch) -> None:
    class FailsOnce(FakeDependencies):
        async def read_for_follower(self, follower: int, log: Any, start: int, max_bytes: int) -> list[LogBatch]:
            found = await super().read_for_follower(follower, log, start, max_bytes)
            if self.reads == 1:
                raise StorageError("for once")
            return found

    monkeypatch.setattr(source, "READ_PAUSE_MS", 0)
    stream = FollowerStream(FailsOnce(), None)
    slot, leader = slot_of(stream, 1, cold=True)
    stream._credit = {False: 1_000_000, True: 1_000_000}
    slot.wake()
    await settle(stream)
    assert leader.next_offset == 10


class Shell:
    """Notes what the stream tells a replica and its leader's core."""

    is_quiescent = False

    def __init__(self) -> None:
        self.told: list[tuple[str, int]] = []
        self.core = SimpleNamespace(leader=self)

    def leading(self) -> Any:
        return self.core

    def on_open(self, slot: FollowerSession, position: Any) -> None:
        self.told.append(("open", position.fetch_offset))

    def on_fetch(self, follower: int, session: ReplicaSessionKey, position: Any) -> None:
        self.told.append(("fetch", position.fetch_offset))


def opening(slot: int, offset: int) -> pb.OpenPartition:
    return pb.OpenPartition(slot=slot, topic_id=bytes(16), position=pb.FetchPosition(fetch_offset=offset))


async def test_a_fetch_in_the_same_message_as_the_opening_of_its_session_is_heard() -> None:
    shell = Shell()
    host: Any = SimpleNamespace(replica=lambda _: shell)
    stream = FollowerStream(host, None)
    fetch = pb.FetchPartition(slot=1, position=pb.FetchPosition(fetch_offset=5))
    stream._take(*read_request(pb.ReplicateRequest(opens=[opening(1, 4)], fetches=[fetch]).SerializeToString()))
    assert shell.told == [("open", 4), ("fetch", 5)]


async def test_a_slot_beyond_the_last_one_ends_the_stream_so_that_the_follower_begins_anew() -> None:
    shell = Shell()
    host: Any = SimpleNamespace(replica=lambda _: shell)
    stream = FollowerStream(host, None)
    stream._take(*read_request(pb.ReplicateRequest(opens=[opening(SLOTS_PER_STREAM, 4)]).SerializeToString()))
    assert (shell.told, stream._closing.is_set()) == ([], True)
