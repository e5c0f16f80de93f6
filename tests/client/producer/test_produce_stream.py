"""Which batches a stream puts into its next request. Without a network."""

import asyncio
import random
from collections.abc import AsyncIterator
from types import SimpleNamespace
from typing import Any

import pytest

from penstock.client.clock import SystemClock
from penstock.client.producer.accumulator import AccumulatorLimits, RecordAccumulator
from penstock.client.producer.dispatcher import STUCK_MS
from penstock.client.producer.produce_stream import HOLD_MS, IN_LINE_MS, LeaderProduceStream, PartitionSendQueue
from penstock.client.producer.sequencing import InFlightBatchWindow
from penstock.client.tasks import end_tasks
from penstock.protocol.backoff import Backoff
from penstock.protocol.reasons import Reason
from penstock.v1 import common_pb2, record_pb2
from penstock.v1 import producer_service_pb2 as pb

BATCH_BYTES = 400


class Owner:
    """Counts attempts."""

    def __init__(self) -> None:
        self.attempts = 0

    def next_attempt(self) -> int:
        self.attempts += 1
        return self.attempts

    def told_to_wait(self, address: str, wait_ms: int) -> None:
        """The window has tests of its own."""


class Clock(SystemClock):
    """A clock that stands still."""

    now_ms = 1_000

    def monotonic_ms(self) -> int:
        return self.now_ms


class Bench:
    """A stream, and lanes whose leader it is connected to."""

    def __init__(self, lanes: int) -> None:
        self.clock = Clock()
        self.accumulator = RecordAccumulator(
            AccumulatorLimits(BATCH_BYTES, 1 << 20, 5, 1000, record_pb2.COMPRESSION_NONE), lambda: 0
        )
        owner: Any = Owner()
        template = pb.ProduceRequest(acks=common_pb2.ACKS_ALL)
        self.stream = LeaderProduceStream("leader", owner, self.accumulator, template, self.clock)
        self.lanes = [PartitionSendQueue(b"t" * 16, "orders", partition) for partition in range(lanes)]
        for lane in self.lanes:
            lane.window = InFlightBatchWindow(lane.closed, Backoff(random.Random(1)), idempotent=True, max_in_flight=5)
            lane.window.adopt(1, 0)
            self.accumulator.fit(lane, 10_000)

    def due(self, lane: PartitionSendQueue, size: int = 10) -> None:
        """Add a record whose linger time is over."""
        self.accumulator.append_record(lane, None, b"x" * size, (), 7, None)
        assert lane.open is not None
        lane.open.due = True
        self.stream.mark(lane)

    def collect(self) -> list[int]:
        """Return the partitions in the next request; [] if there is none."""
        request = self.stream._collect() if self.stream._may_send() else None
        return [] if request is None else [batch.partition for batch in pb.ProduceRequest.FromString(request).batches]


@pytest.fixture
async def bench() -> Bench:
    """A request with batches of the first two lanes has no answer yet. The other two lanes are empty."""
    made = Bench(4)
    for lane in made.lanes[:2]:
        made.due(lane)
    assert made.collect() == [0, 1]
    return made


async def test_batches_wait_for_the_answer_to_the_request_before_and_go_on_filling(bench: Bench) -> None:
    waiting, other = bench.lanes[2:]
    bench.due(waiting)
    assert bench.collect() == []
    bench.due(waiting)
    bench.due(other, BATCH_BYTES - 100)
    bench.accumulator.append_record(other, None, b"x" * (BATCH_BYTES - 100), (), 7, None)  # closes the one before it
    assert bench.collect() == []
    bench.stream._take(1)
    assert bench.collect() == []  # half an answer
    bench.stream._wake.clear()
    bench.stream._take(2)
    assert bench.stream._wake.is_set()
    assert bench.collect() == [2, 3]
    assert [flight.batch.record_count for flight in waiting.window.flights] == [2]
    assert bench.collect() == []  # of this request there is no answer


async def test_an_answer_that_does_not_come_holds_up_nobody_for_long(bench: Bench) -> None:
    bench.due(bench.lanes[2])
    bench.clock.now_ms += HOLD_MS - 1
    assert bench.collect() == []
    bench.stream._wake.clear()
    await bench.stream._wake.wait()  # it looks again by itself
    bench.clock.now_ms += 1
    assert bench.collect() == [2]
    bench.stream._take(1)
    bench.stream._take(2)
    bench.due(bench.lanes[3])
    assert bench.collect() == []  # an answer to an older request changes nothing
    bench.stream._take(3)
    assert bench.collect() == [3]


async def test_no_timer_ends_the_wait_for_an_answer_unless_a_batch_waits() -> None:
    bench, written = Bench(2), asyncio.Queue[bytes]()
    writer = asyncio.create_task(
        bench.stream._write(SimpleNamespace(write=written.put, done=bool), SimpleNamespace(is_behind=False))
    )
    bench.due(bench.lanes[0])
    await written.get()
    assert bench.stream._hold is None
    bench.due(bench.lanes[1])
    await asyncio.sleep(0)
    assert bench.stream._hold is not None
    bench.clock.now_ms += HOLD_MS
    await written.get()
    await end_tasks([writer])


@pytest.mark.parametrize("writes", [0, 1])
async def test_a_call_that_has_ended_gets_no_batch_and_the_next_call_does(writes: int) -> None:
    """Without idempotence that batch would have an unknown outcome, although nothing was sent."""
    bench, written = Bench(2), []

    async def write(request: bytes) -> None:
        written.append(request)
        bench.stream._take(1)
        bench.due(bench.lanes[1])

    bench.due(bench.lanes[0])
    call = SimpleNamespace(write=write, done=lambda: len(written) >= writes)
    await asyncio.wait_for(bench.stream._write(call, SimpleNamespace(is_behind=False)), 60)
    assert (len(written), bench.stream._take_all()) == (writes, [])
    assert bench.stream._wake.is_set()
    assert bench.collect() == [writes]


async def test_what_waits_goes_when_the_request_is_lost_or_its_lanes_have_gone(bench: Bench) -> None:
    bench.due(bench.lanes[2])
    assert bench.collect() == []
    for lane in bench.lanes[:2]:
        bench.stream.forget(lane)
    assert bench.collect() == [2]
    bench.due(bench.lanes[3])
    assert bench.collect() == []
    bench.stream._wake.clear()
    assert bench.stream._take_all() == [bench.lanes[2]]
    assert bench.stream._wake.is_set()
    assert bench.collect() == [3]


async def test_while_the_leader_reads_nothing_a_missing_answer_is_no_silence(bench: Bench) -> None:
    async def answers() -> AsyncIterator[pb.ProduceResponse]:
        yield pb.ProduceResponse(throttle_time_ms=5_000)

    assert bench.stream.oldest_attempt_ms() == 1_000
    await bench.stream._read(answers())
    assert bench.stream.oldest_attempt_ms() == 6_000


async def test_a_leader_that_lets_a_request_wait_and_says_so_is_not_silent(bench: Bench) -> None:
    """Else all producers of an overloaded cluster give their streams up, and send everything again."""

    async def answers() -> AsyncIterator[pb.ProduceResponse]:
        yield pb.ProduceResponse()

    bench.clock.now_ms += 60_000
    assert bench.stream.silence_ms() == 60_000
    await bench.stream._read(answers())
    bench.clock.now_ms += 500
    assert bench.stream.silence_ms() == 500
    assert bench.stream.hindrance().reason is Reason.OVERLOADED, "the cause, if a batch runs out of time now"
    bench.clock.now_ms += IN_LINE_MS
    assert bench.stream.hindrance() is None


@pytest.mark.parametrize("is_busy", [False, True])
async def test_a_late_leader_is_doubted_unless_it_says_that_it_is_busy(bench: Bench, is_busy: bool) -> None:
    """Else all producers of an overloaded cluster ask for its metadata every second."""

    async def answers() -> AsyncIterator[pb.ProduceResponse]:
        yield pb.ProduceResponse(results=[] if is_busy else [pb.BatchResult(batch_number=99)])

    bench.clock.now_ms += STUCK_MS
    assert not bench.stream.is_stuck(STUCK_MS)
    await bench.stream._read(answers())
    bench.clock.now_ms += IN_LINE_MS
    assert bench.stream.is_stuck(STUCK_MS) is not is_busy
    bench.clock.now_ms += 1
    assert bench.stream.is_stuck(STUCK_MS)


async def test_who_is_above_a_limit_is_told_so(bench: Bench) -> None:
    async def answers() -> AsyncIterator[pb.ProduceResponse]:
        yield pb.ProduceResponse(throttle_time_ms=5_000)

    assert bench.stream.hindrance() is None
    await bench.stream._read(answers())
    hindrance = bench.stream.hindrance()
    assert hindrance is not None
    bench.clock.now_ms += 3_600_000
    assert bench.stream.hindrance() is None
    window = bench.lanes[0].window
    for batch in [flight.batch for flight in window.flights]:
        batch.deadline_ms = 0
    (failed,) = window.expire(1, hindrance)
    assert failed.error is not None
    assert failed.error.reason is Reason.OUTCOME_UNKNOWN  # it was sent
    assert "quota" in str(failed.error)


async def test_the_log_names_the_limit_once(bench: Bench, caplog: pytest.LogCaptureFixture) -> None:
    async def answers() -> AsyncIterator[pb.ProduceResponse]:
        for pause_ms in (0, 5_000, 5_000):
            yield pb.ProduceResponse(throttle_time_ms=pause_ms, quota="request_percentage" if pause_ms else "")

    await bench.stream._read(answers())
    (record,) = caplog.records
    assert record.message.startswith("the limit request_percentage of this user")
    assert record.message in str(bench.stream.hindrance())
